//! Verifies every copy of the retained groups, and has damaged ones re-replicated. A start checks only the heads of older groups, and a
//! read stops at the first intact copy, so nothing else finds such damage before the other copies are lost.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use cairn_journal::{JournalError, Reader, RecordLocation, WriterMode};
use tokio::time::sleep;

use crate::drive_log::{check_group, read_group};
use crate::group::{GroupName, GroupNumber, StoredName};
use crate::oplog::Shared;
use crate::read::report_damage;

const INITIAL_DELAY: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Leaves the drives to appends most of the time.
const GROUP_INTERVAL: Duration = Duration::from_millis(10);

/// Runs until the log is dropped.
pub(crate) async fn run(log: Weak<Shared>) {
    sleep(INITIAL_DELAY).await;
    while let Some(last) = log.upgrade().map(|shared| shared.pipeline().tracker.acknowledged()) {
        let mut after = GroupNumber::ZERO;
        while let Some(verified) = verify_next(&log, after).await.filter(|verified| *verified < last) {
            after = verified;
            sleep(GROUP_INTERVAL).await;
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the number of the group that was verified. A drive that hangs does not keep the log alive.
async fn verify_next(log: &Weak<Shared>, after: GroupNumber) -> Option<GroupNumber> {
    let writer_mode = log.upgrade()?.writer_mode();
    let (name, locations) = log.upgrade()?.pipeline().next_to_scrub(after)?;
    for (position, location) in locations {
        let Some(reader) = log.upgrade()?.drive(position).reader.clone() else { continue };
        let verify = move || verify_on_device(&reader, location, name);
        let verified = match writer_mode {
            WriterMode::Task => verify(),
            WriterMode::Thread => {
                tokio::task::spawn_blocking(verify).await.unwrap_or_else(|error| Err(error.to_string()))
            }
        };
        if let Err(reason) = verified {
            report_damage(&log.upgrade()?, name, (position, location), &reason);
        }
    }
    Some(name.number)
}

/// Bypasses the page cache, if the filesystem allows that. Blocks.
fn verify_on_device(reader: &Reader, location: RecordLocation, name: GroupName) -> Result<(), String> {
    let group = match reader.read_record_direct(location, &StoredName::Group(name).encode()) {
        Ok(record) => check_group(record, name),
        Err(JournalError::Io { source, .. }) if source.kind() == io::ErrorKind::Unsupported => {
            read_group(reader, location, name)
        }
        Err(error) => Err(error.to_string()),
    };
    group.map(drop)
}

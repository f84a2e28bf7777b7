//! Verifies every copy of the retained groups, and has damaged ones re-replicated. A start checks only the heads of older groups, and a
//! read stops at the first intact copy, so nothing else finds such damage before the other copies are lost.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use cairn_journal::{JournalError, Reader, RecordLocation, WriterMode};
use tokio::time::sleep;

use crate::drive_log::{check_group, read_group};
use crate::group::{GroupName, GroupNumber, StoredName};
use crate::oplog::{Shared, apply_effects};
use crate::pipeline::Effects;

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
    let mut damaged = Vec::new();
    let mut has_intact_copy = false;
    for (position, location) in locations {
        let drive = log.upgrade()?.drive(position);
        let id = drive.id;
        let Some(reader) = drive.reader.clone() else { continue };
        drop(drive);
        let verify = move || verify_on_device(&reader, location, name);
        let verified = match writer_mode {
            WriterMode::Task => verify(),
            WriterMode::Thread => {
                tokio::task::spawn_blocking(verify).await.unwrap_or_else(|error| Err(error.to_string()))
            }
        };
        match verified {
            Ok(()) => has_intact_copy = true,
            Err(reason) => damaged.push((position, id, reason)),
        }
    }
    let shared = log.upgrade()?;
    // The group may have been purged meanwhile.
    if !shared.pipeline().is_retained(name.number) {
        return Some(name.number);
    }
    // One copy is kept, because its error may be transient. Without the others, the status reports the group as under-replicated.
    if !has_intact_copy && let Some((_, drive, reason)) = damaged.pop() {
        tracing::error!(%drive, %name, reason, "an operation log group has no readable copy");
    }
    for (position, drive, reason) in damaged {
        tracing::warn!(%drive, %name, reason, "replacing a damaged copy of an operation log group");
        let mut effects = Effects::default();
        shared.pipeline().forget_copy(position, name.number, &mut effects);
        apply_effects(&shared, effects);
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

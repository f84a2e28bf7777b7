//! Verifies every copy of the retained groups, and has damaged ones re-replicated. Without this scrub, a damaged copy could go
//! unnoticed until the others are lost too: startup checks only the headers of older groups, and a read stops at the first intact
//! copy.
//!
//! The scrub also verifies each segment's record list and the epoch records. If they are damaged, it has the drive rewritten.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::EpochId;
use cairn_journal::{JournalError, Reader, Record, RecordLocation, RecordName, WriterMode};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::drive_log::check_group;
use crate::group::{GroupNumber, StoredName};
use crate::oplog::{Shared, apply_effects};
use crate::pipeline::Effects;
use crate::read::report_damage;
use crate::segments::Rewrite;

const INITIAL_DELAY: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Damage starts a pass at once. If more damage is found, the next pass waits this long, and the delay then doubles.
const REPEAT_DELAY_MIN: Duration = Duration::from_secs(60);
const REPEAT_DELAY_MAX: Duration = Duration::from_secs(3600);

/// The damaged copies needed in one pass to suspect the whole drive. Fewer may be due to a few bad blocks.
const UNREADABLE_COPIES_MIN: usize = 8;

/// The pause between groups, which leaves the drives free for appends most of the time.
const GROUP_INTERVAL: Duration = Duration::from_millis(10);

/// Runs until the log is dropped.
pub(crate) async fn run(log: Weak<Shared>, found_damage: Arc<Notify>) {
    sleep(INITIAL_DELAY).await;
    let mut delay = GROUP_INTERVAL;
    let mut suspects = BTreeSet::new();
    while let Some(last) = log.upgrade().map(|shared| shared.pipeline().tracker.acknowledged()) {
        let drives = log.upgrade().map(|shared| shared.pipeline().tracker.healthy().to_vec());
        for drive in drives.unwrap_or_default() {
            verify_structure(&log, drive).await;
        }
        let mut after = GroupNumber::ZERO;
        let mut counts = BTreeMap::new();
        while let Some(verified) = verify_next(&log, after, &mut counts).await.filter(|verified| *verified < last) {
            after = verified;
            sleep(GROUP_INTERVAL).await;
        }
        if let Some(shared) = log.upgrade() {
            exclude_unreadable(&shared, &counts, &mut suspects);
        }
        if timeout(INTERVAL, found_damage.notified()).await.is_ok() {
            // Back off, so that a drive that fails every read is not rewritten continuously.
            sleep(delay).await;
            delay = (2 * delay).clamp(REPEAT_DELAY_MIN, REPEAT_DELAY_MAX);
        } else {
            delay = GROUP_INTERVAL;
        }
    }
}

/// The group copies that a scrub pass has verified on one drive.
#[derive(Default)]
struct Counts {
    intact: usize,
    damaged: usize,
}

/// Excludes a drive that has returned no intact copy in two passes. Otherwise its writes could still succeed, and each unreadable
/// replacement would count as a copy.
fn exclude_unreadable(shared: &Arc<Shared>, counts: &BTreeMap<usize, Counts>, suspects: &mut BTreeSet<usize>) {
    for (&drive, count) in counts {
        if count.intact > 0 {
            suspects.remove(&drive);
        } else if count.damaged >= UNREADABLE_COPIES_MIN && !suspects.insert(drive) {
            let source = io::Error::other("none of the written data can be read back");
            let path = shared.pipeline().dirs[drive].clone();
            let error = Arc::new(JournalError::Io { operation: "verify", path, source });
            let mut effects = Effects::default();
            let mut pipeline = shared.pipeline();
            // Exclude the drive only if other drives have every group: the exclusion may restart the log, which needs them all.
            if pipeline.is_complete_without(drive) {
                pipeline.exclude_drive(drive, error, shared.clock().elapsed(), &mut effects);
            }
            drop(pipeline);
            apply_effects(shared, effects);
        }
    }
}

/// Verifies the next group, and returns its number. `log` is weak, so that a hung read does not keep the log open.
async fn verify_next(
    log: &Weak<Shared>,
    after: GroupNumber,
    counts: &mut BTreeMap<usize, Counts>,
) -> Option<GroupNumber> {
    let writer_mode = log.upgrade()?.writer_mode;
    let (name, locations) = log.upgrade()?.pipeline().next_to_scrub(after)?;
    for (position, location) in locations {
        let Some(reader) = log.upgrade()?.drive(position).reader.clone() else { continue };
        let verify = move || {
            let record = read_on_device(&reader, location, &StoredName::Group(name).encode());
            check_group(record.map_err(|error| error.to_string())?, name)
        };
        if let Err(reason) = blocking(writer_mode, verify).await {
            report_damage(&log.upgrade()?, name, (position, location), &reason);
            counts.entry(position).or_default().damaged += 1;
        } else {
            counts.entry(position).or_default().intact += 1;
        }
    }
    Some(name.number)
}

/// Verifies the lists of records in a drive's segments, and its epoch records.
async fn verify_structure(log: &Weak<Shared>, drive: usize) -> Option<()> {
    let writer_mode = log.upgrade()?.writer_mode;
    let reader = log.upgrade()?.drive(drive).reader.clone()?;
    let (epoch, epoch_segment) = log.upgrade().map(|shared| {
        let pipeline = shared.pipeline();
        (pipeline.epoch.id, pipeline.segments[drive].epoch)
    })?;
    for segment in reader.segments() {
        let reader = reader.clone();
        let verify = move || match epochs_on_device(&reader, segment) {
            Ok(found) if Some(segment) == epoch_segment && !found.contains(&epoch) => {
                Err("the epoch record is missing".into())
            }
            Ok(_) => Ok(()),
            Err(_) if !reader.segments().contains(&segment) => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(reason) = blocking(writer_mode, verify).await {
            let shared = log.upgrade()?;
            let mut pipeline = shared.pipeline();
            let rewrite = &mut pipeline.segments[drive].rewrite;
            // Request a rewrite, unless one in progress will already replace this segment.
            if rewrite.is_none_or(|rewrite| matches!(rewrite, Rewrite::Below(first_new) if segment >= first_new)) {
                *rewrite = Some(Rewrite::Wanted);
                drop(pipeline);
                tracing::warn!(drive = %shared.drive(drive).id, segment, reason, "rewriting the operation log on a damaged drive");
            }
        }
    }
    Some(())
}

/// Reads the epoch records of a segment with blocking I/O, and returns their ids.
fn epochs_on_device(reader: &Reader, segment: u32) -> Result<Vec<EpochId>, JournalError> {
    let mut epochs = Vec::new();
    for record in reader.list_on_device(segment)? {
        if let Some(StoredName::Epoch(epoch)) = StoredName::decode(&record.name) {
            read_on_device(reader, record.location, &record.name)?;
            epochs.push(epoch);
        }
    }
    Ok(epochs)
}

/// Reads a record with blocking I/O, and bypasses the page cache if the filesystem allows that.
fn read_on_device(reader: &Reader, location: RecordLocation, name: &RecordName) -> Result<Record, JournalError> {
    match reader.read_record_direct(location, name) {
        Err(JournalError::Io { source, .. }) if source.kind() == io::ErrorKind::Unsupported => {
            reader.read_record(location, name)
        }
        read => read,
    }
}

async fn blocking<T: Send + 'static>(
    writer_mode: WriterMode,
    verify: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    match writer_mode {
        WriterMode::Task => verify(),
        WriterMode::Thread => tokio::task::spawn_blocking(verify).await.unwrap_or_else(|error| Err(error.to_string())),
    }
}

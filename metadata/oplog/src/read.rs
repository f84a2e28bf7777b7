//! Reads entries from the entry cache, the page cache or a drive, in that order. Every group is verified. If a copy is corrupt or
//! unreadable, the next one is read, and the bad one is replaced in the background.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::{Reader, RecordLocation, WriterMode};

use crate::drive_log::{StoredGroup, check_group, read_group};
use crate::error::OpLogError;
use crate::group::{GroupName, StoredName};
use crate::oplog::{Shared, apply_effects};
use crate::pipeline::{Effects, EntryLocation};

/// See [`crate::OpLog::read`].
pub(crate) async fn read(shared: &Arc<Shared>, range: Range<u64>, bytes_max: usize) -> Result<Vec<Bytes>, OpLogError> {
    let mut entries: Vec<Bytes> = Vec::new();
    let mut bytes = 0;
    let (mut index, mut has_retried) = (range.start, false);
    while index < range.end && (entries.is_empty() || bytes < bytes_max) {
        let found = lookup(shared, index, range.end)?;
        let batch = match found {
            Found::Cached(batch) => batch,
            Found::Stored(located) => {
                let has_moved = || {
                    shared
                        .pipeline()
                        .locate(index)
                        .is_some_and(|now| now.locations.iter().any(|copy| !located.locations.contains(copy)))
                };
                match read_stored(shared, located.name, &located.locations).await {
                    Ok(group) => extract_entries(&group, &located, index, range.end),
                    // Retry once if the group has new copies: the repair of a damaged drive may have removed the old segment
                    // after the lookup.
                    Err(_) if !std::mem::replace(&mut has_retried, true) && has_moved() => continue,
                    // Return the entries read so far, so that an error always refers to the first requested entry.
                    Err(_) if !entries.is_empty() => break,
                    Err(error) => return Err(error),
                }
            }
        };
        for entry in batch {
            if !entries.is_empty() && bytes + entry.len() > bytes_max {
                return Ok(entries);
            }
            bytes += entry.len();
            index += 1;
            entries.push(entry);
        }
    }
    Ok(entries)
}

enum Found {
    Cached(Vec<Bytes>),
    Stored(EntryLocation),
}

fn lookup(shared: &Shared, index: u64, end: u64) -> Result<Found, OpLogError> {
    let pipeline = shared.pipeline();
    if !pipeline.contains(index) {
        return Err(OpLogError::NotFound { index });
    }
    let cached: Vec<Bytes> = (index..end)
        .map_while(|index| pipeline.cache.get(index).cloned().filter(|_| pipeline.contains(index)))
        .collect();
    if !cached.is_empty() {
        return Ok(Found::Cached(cached));
    }
    let located = pipeline.locate(index).ok_or(OpLogError::NotFound { index })?;
    assert!(located.name.number <= pipeline.tracker.acknowledged(), "an entry stays cached until it is durable");
    Ok(Found::Stored(located))
}

fn extract_entries(group: &StoredGroup, located: &EntryLocation, index: u64, end: u64) -> Vec<Bytes> {
    let entries = group.head.records[located.ordinal].entries(&group.body_of(located.ordinal));
    let live_end = located.first_index + located.count;
    let indexes = located.first_index..live_end.min(end);
    indexes.zip(entries).filter(|(at, _)| *at >= index).map(|(_, entry)| entry).collect()
}

pub(crate) async fn read_kept(shared: &Arc<Shared>, name: GroupName) -> Result<StoredGroup, OpLogError> {
    let locations = {
        let pipeline = shared.pipeline();
        pipeline.stored.get(&name.number).map(|stored| pipeline.in_read_order(stored))
    };
    read_stored(shared, name, &locations.unwrap_or_default()).await
}

/// Reads the first intact copy of a group.
pub(crate) async fn read_stored(
    shared: &Arc<Shared>,
    name: GroupName,
    locations: &[(usize, RecordLocation)],
) -> Result<StoredGroup, OpLogError> {
    let mut detail = String::new();
    for &(drive, location) in locations {
        let open_drive = shared.drive(drive);
        let Some(reader) = &open_drive.reader else { continue };
        match read_from(shared.writer_mode, reader, location, name).await {
            Ok(group) => return Ok(group),
            Err(reason) => {
                report_damage(shared, name, (drive, location), &reason);
                detail.push_str(&format!("{}: {reason}; ", open_drive.id));
            }
        }
    }
    Err(OpLogError::Unreadable { name, detail })
}

/// Schedules the replacement of an unreadable copy. Until it is replaced, the group is reported as under-replicated.
pub(crate) fn report_damage(shared: &Arc<Shared>, name: GroupName, copy: (usize, RecordLocation), reason: &str) {
    let mut effects = Effects::default();
    let was_counted = shared.pipeline().mark_damaged(name.number, copy, &mut effects);
    if was_counted {
        tracing::warn!(drive = %shared.drive(copy.0).id, %name, reason, "replacing a damaged copy of an operation log group");
        shared.found_damage.notify_one();
    }
    apply_effects(shared, effects);
}

async fn read_from(
    writer_mode: WriterMode,
    reader: &Reader,
    location: RecordLocation,
    name: GroupName,
) -> Result<StoredGroup, String> {
    let expected = StoredName::Group(name).encode();
    if let Some(Ok(record)) = reader.read_record_cached(location, &expected) {
        return check_group(record, name);
    }
    match writer_mode {
        WriterMode::Task => reader.simulate(|| read_group(reader, location, name)).await,
        WriterMode::Thread => {
            let reader = reader.clone();
            let read = tokio::task::spawn_blocking(move || read_group(&reader, location, name)).await;
            read.unwrap_or_else(|error| Err(error.to_string()))
        }
    }
}

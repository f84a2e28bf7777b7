//! Reads entries from the entry cache, the page cache or a drive, in that order. Every group is verified. If a copy is corrupt or
//! unreadable, the next one is read, and the bad one is replaced in the background.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_journal::{Reader, RecordLocation, WriterMode};

use crate::contents::EntrySpan;
use crate::drive_log::{StoredGroup, check_group, read_group};
use crate::error::OpLogError;
use crate::group::{GroupName, GroupNumber, StoredName};
use crate::oplog::{Shared, apply_effects};
use crate::past::Section;
use crate::pipeline::Effects;

/// See [`crate::OpLog::read`].
pub(crate) async fn read(shared: &Arc<Shared>, range: Range<u64>, bytes_max: usize) -> Result<Vec<Bytes>, OpLogError> {
    let mut entries: Vec<Bytes> = Vec::new();
    let mut bytes = 0;
    let mut index = range.start;
    while index < range.end && (entries.is_empty() || bytes < bytes_max) {
        let batch = match read_batch(shared, index, range.end).await {
            Ok(batch) => batch,
            // Return the entries read so far, so that this error always refers to the first requested entry.
            Err(OpLogError::Unreadable { .. }) if !entries.is_empty() => break,
            Err(error) => return Err(error),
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

/// Reads the entry at `index`, and the following ones before `end` that are cached with it or were appended with it.
async fn read_batch(shared: &Arc<Shared>, index: u64, end: u64) -> Result<Vec<Bytes>, OpLogError> {
    let span = match lookup(shared, index, end)? {
        Found::Cached(batch) => return Ok(batch),
        Found::Stored(span) => span,
        Found::Past(section) => find_in_past(shared, section, index).await?,
    };
    let group = read_numbered(shared, span.group, index).await?;
    Ok(extract_entries(&group, span, index, end))
}

enum Found {
    Cached(Vec<Bytes>),
    Stored(EntrySpan),
    Past(Section),
}

fn lookup(shared: &Shared, index: u64, end: u64) -> Result<Found, OpLogError> {
    let mut pipeline = shared.pipeline();
    if !pipeline.contains(index) {
        return Err(OpLogError::NotFound { index });
    }
    let cached: Vec<Bytes> = (index..end)
        .map_while(|index| pipeline.cache.get(index).cloned().filter(|_| pipeline.contains(index)))
        .collect();
    if !cached.is_empty() {
        return Ok(Found::Cached(cached));
    }
    if let Some(unread) = pipeline.contents.past().section(index) {
        let known = pipeline.section.take_if(|section| section.contains(index));
        return Ok(Found::Past(known.unwrap_or(unread)));
    }
    let span = pipeline.contents.find(index).ok_or(OpLogError::NotFound { index })?;
    assert!(span.group <= pipeline.tracker.acknowledged(), "an entry stays cached until it is durable");
    Ok(Found::Stored(span))
}

/// Reads the groups of a section backward, until the one with the entry `index` is known.
async fn find_in_past(shared: &Arc<Shared>, mut section: Section, index: u64) -> Result<EntrySpan, OpLogError> {
    let found = loop {
        if let Some(span) = section.find(index) {
            break Ok(span);
        }
        let Some(number) = section.next_group() else { break Err(OpLogError::NotFound { index }) };
        match read_numbered(shared, number, index).await {
            Ok(group) => section.add(&group.head),
            Err(error) => break Err(error),
        }
    };
    shared.pipeline().section = Some(section);
    found
}

/// Reads a retained group on behalf of the entry `index`.
async fn read_numbered(shared: &Arc<Shared>, number: GroupNumber, index: u64) -> Result<StoredGroup, OpLogError> {
    let locate = || -> Result<_, OpLogError> {
        let pipeline = shared.pipeline();
        let stored = pipeline.stored.get(&number).ok_or(OpLogError::NotFound { index })?;
        Ok((GroupName { epoch: stored.epoch, number }, pipeline.in_read_order(stored)))
    };
    let (name, locations) = locate()?;
    let result = read_stored(shared, name, &locations).await;
    // Retry once if the group has new copies: the repair of a damaged drive may have removed the old segment after the lookup.
    if result.is_err() {
        let (_, current) = locate()?;
        if current.iter().any(|copy| !locations.contains(copy)) {
            return read_stored(shared, name, &current).await;
        }
    }
    result
}

fn extract_entries(group: &StoredGroup, span: EntrySpan, index: u64, end: u64) -> Vec<Bytes> {
    let entries = group.head.records[span.ordinal].entries(&group.body_of(span.ordinal));
    let live_end = span.first_index + span.count;
    let indexes = span.first_index..live_end.min(end);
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

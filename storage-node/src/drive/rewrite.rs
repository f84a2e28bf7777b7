//! Frees the space that hole punching leaves behind, by copying the live chunks out of a partly deleted segment. On some filesystems
//! that is all the space of the deleted chunks. On the others, it is the header of each group.
//!
//! ```text
//! lock name -> read and verify -> append the copy (write, sync) -> read it back -> index -> delete the old record
//! ```
//!
//! The journal removes a segment when its last record is deleted. A crash may leave both the old record and its copy; the next
//! start then keeps the copy.
//!
//! Rewriting gains nothing where hole punching has worked, and loses space where a filesystem snapshot keeps the old segment. So
//! each round measures its effect: if the free space has grown, the next round rewrites more segments. Otherwise the job pauses,
//! for longer each time.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_core::{ChunkError, ChunkName};
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_journal::files::Space;
use cairn_journal::{Append, JournalError, Record, RecordInfo, RecordLocation};
use tokio::time::{Instant, sleep};

use super::{Drive, DriveInner};
use crate::scrub::DamageSink;
use crate::verify;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// btrfs and ZFS show freed space only after their next commit, which takes up to 30 seconds by default.
const SETTLE_SECONDS: u32 = 40;

const PAUSE_MAX: Duration = Duration::from_secs(3600);

/// A segment is never rewritten with less than this share deleted, which bounds the bytes copied per byte freed.
const THRESHOLD_PERCENT_MIN: u64 = 5;

/// Bounds the space that a round wastes if a new filesystem snapshot keeps the old segments from being freed.
const ROUND_SEGMENTS_MAX: usize = 16;

/// The size limit of a batch of moved chunks, for which other writes must wait. A batch exceeds it by at most one chunk.
const BATCH_BYTES: u64 = 4 * MIB;

/// Where holes free space, a segment is rewritten only if that frees at least this much, and at least as much as it copies.
const UNPUNCHED_BYTES_MIN: u64 = MIB;

/// The percentage of a segment that must be deleted before a rewrite is worthwhile. It falls as the disk fills up.
fn threshold_percent(space: Space, headroom_bytes: u64) -> u64 {
    (space.available_bytes.saturating_sub(headroom_bytes) / (space.total_bytes / 100).max(1))
        .clamp(THRESHOLD_PERCENT_MIN, 50)
}

/// The state of the drive after a round of rewrites that freed no space.
struct Paused {
    until: Instant,
    live_bytes: u64,
    available_bytes: u64,
}

pub(crate) struct SegmentRewriter {
    drive: Arc<DriveInner>,
    sink: Arc<dyn DamageSink>,
    round_segments: usize,
    pause: Duration,
    paused: Option<Paused>,
    /// The ordinal and live bytes of each segment with a chunk that could not be copied. When repair deletes that chunk, the live
    /// bytes change, and the segment is tried again.
    stuck: BTreeSet<(u32, u64)>,
}

impl Job for SegmentRewriter {
    type Cursor = ();

    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, (): &mut ()) -> Result<Step, JobError> {
        let mut segments = self.drive.reader().sparse_segments();
        self.stuck =
            segments.iter().map(|it| (it.ordinal, it.live_bytes)).filter(|it| self.stuck.contains(it)).collect();
        segments.retain(|it| !self.stuck.contains(&(it.ordinal, it.live_bytes)));
        let punches = self.drive.filesystem.punches;
        if punches {
            segments.retain(|it| it.unpunched_bytes >= it.live_bytes.max(UNPUNCHED_BYTES_MIN));
        }
        if segments.is_empty() || self.drive.write_status().is_err() {
            return Ok(Step::Idle);
        }
        let space = self.drive.space().await?;
        let threshold = threshold_percent(space, self.drive.headroom_bytes);
        if !punches {
            segments.retain(|it| it.dead_bytes * 100 >= it.length * threshold);
        }
        if segments.is_empty() || self.is_paused(space, threshold) {
            return Ok(Step::Idle);
        }
        cx.report(&Step::More);
        // Rewrite the emptiest segments first, because their copies need the least space. Among similar segments the oldest go
        // first, because release 0.2.0 preallocated them on btrfs.
        segments.sort_by_key(|it| it.live_bytes * 4 / it.length);
        let before = space.available_bytes + self.drive.appended_bytes();
        let mut expected_bytes = 0;
        for segment in segments.iter().take(self.round_segments) {
            match self.rewrite(segment.ordinal).await {
                // Not an error: the filesystem may not yet have freed the space of the segments just rewritten.
                Err(ChunkError::Full(_)) => break,
                result => result?,
            }
            expected_bytes += if punches { segment.unpunched_bytes / 2 } else { segment.length * threshold / 200 };
        }
        for _ in 0..SETTLE_SECONDS {
            if self.drive.space().await?.available_bytes + self.drive.appended_bytes() > before + expected_bytes {
                self.round_segments = (self.round_segments * 4).min(ROUND_SEGMENTS_MAX);
                self.pause = CHECK_INTERVAL;
                self.paused = None;
                return Ok(Step::More);
            }
            sleep(Duration::from_secs(1)).await;
        }
        self.round_segments = 1;
        self.pause = (self.pause * 4).min(PAUSE_MAX);
        let available_bytes = self.drive.space().await?.available_bytes;
        self.paused = Some(Paused {
            until: Instant::now() + self.pause,
            live_bytes: self.drive.totals.lock().live_bytes,
            available_bytes,
        });
        Ok(Step::Idle)
    }

    async fn wait(&mut self) {
        sleep(CHECK_INTERVAL).await;
    }
}

impl SegmentRewriter {
    pub fn new(drive: &Drive, sink: Arc<dyn DamageSink>) -> Self {
        Self {
            drive: drive.inner.clone(),
            sink,
            round_segments: 1,
            pause: CHECK_INTERVAL,
            paused: None,
            stuck: BTreeSet::new(),
        }
    }

    /// Whether the pause after a round that freed nothing continues. It ends early if the free space has changed by a quarter, as
    /// when a filesystem snapshot is deleted. The longest pause lasts while the drive is unchanged and not full, so that the disk
    /// can spin down.
    fn is_paused(&self, space: Space, threshold: u64) -> bool {
        self.paused.as_ref().is_some_and(|paused| {
            let is_idle = self.pause == PAUSE_MAX
                && threshold > THRESHOLD_PERCENT_MIN
                && paused.live_bytes == self.drive.totals.lock().live_bytes;
            space.available_bytes.abs_diff(paused.available_bytes) <= paused.available_bytes / 4
                && (Instant::now() < paused.until || is_idle)
        })
    }

    async fn rewrite(&mut self, ordinal: u32) -> Result<(), ChunkError> {
        let drive = &self.drive;
        let mut records = match drive.run_blocking(move |drive| Ok(drive.reader().sealed_records(ordinal))).await? {
            Ok(records) => VecDeque::from(records),
            Err(JournalError::Gone(_)) => return Ok(()),
            Err(error) => {
                tracing::warn!(drive = %drive.id, %error, "cannot list the chunks of a segment, so it is not rewritten");
                VecDeque::new()
            }
        };
        while !records.is_empty() {
            let started = Instant::now();
            // Move the batch in a task of its own, so that cancelling this job cannot leave a copy that is missing from the
            // index.
            records = drive.join_result(tokio::spawn(drive.clone().move_batch(records, self.sink.clone())).await)??;
            // Pause for as long as the batch took, so that clients get at least half of the disk's time.
            sleep(started.elapsed()).await;
        }
        let left = drive.reader().sparse_segments().into_iter().find(|segment| segment.ordinal == ordinal);
        self.stuck.extend(left.map(|segment| (ordinal, segment.live_bytes)));
        Ok(())
    }
}

impl DriveInner {
    async fn space(self: &Arc<Self>) -> Result<Space, ChunkError> {
        self.run_blocking(|drive| {
            drive.dir.files().space(&drive.dir.chunks()).map_err(|error| drive.unavailable(error.to_string()))
        })
        .await
    }

    /// The space taken by new chunks and preallocation. A round adds it to the free space, so that concurrent writes do not hide
    /// what the round has freed.
    fn appended_bytes(&self) -> u64 {
        let unused_bytes = if self.filesystem.preallocates { self.journal.usage().unused_bytes } else { 0 };
        self.totals.lock().added_bytes + unused_bytes
    }

    /// Moves one batch from the front of `records`, skipping records that no longer exist. Returns the rest.
    async fn move_batch(
        self: Arc<Self>,
        mut records: VecDeque<RecordInfo>,
        sink: Arc<dyn DamageSink>,
    ) -> Result<VecDeque<RecordInfo>, ChunkError> {
        self.ensure_writable()?;
        let mut sources = Vec::new();
        let mut copies = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(record) = records.pop_front()
        {
            let Some(name) = verify::chunk_name(&record.name) else { continue };
            // Holding several name locks cannot deadlock, because no other task waits for a name lock while holding one.
            let held = self.names.lock(name).await;
            if self.lookup(&name)? != Some(record.location) {
                continue;
            }
            if let Some(read) = self.read_intact(name, record.location).await? {
                bytes += record.location.stored_bytes();
                copies.push(Append::new(record.name, read.header.header, vec![read.body]));
                sources.push((name, record, held));
            } else if let Err(error) = self.read_back(name).await {
                sink.damaged(name, self.id, &error);
            }
        }
        if copies.is_empty() {
            return Ok(records);
        }
        let locations = self.journal.append_copies(copies).await.map_err(|error| self.write_error(&error))?;
        sources.drain(locations.len()..).rev().for_each(|(_, record, _)| records.push_front(record));
        let mut result = Ok(records);
        for ((name, record, _held), copy) in sources.into_iter().zip(locations) {
            result = self.keep_one(name, &record, copy).await.and(result);
        }
        result
    }

    /// Deletes the original if the copy reads back intact from the device. Otherwise deletes the copy.
    async fn keep_one(
        self: &Arc<Self>,
        name: ChunkName,
        original: &RecordInfo,
        copy: RecordLocation,
    ) -> Result<(), ChunkError> {
        let read = self.read_intact(name, copy).await;
        if let Ok(None) = read {
            self.dir.errors().count_damaged_chunk();
        }
        let is_intact = matches!(read, Ok(Some(_)));
        if is_intact {
            self.index.insert(&name, copy).map_err(|error| self.index_error(&error))?;
            self.heads.remove(&name);
        }
        let obsolete = if is_intact { original.location } else { copy };
        self.journal.punch(obsolete, original.name).await.map_err(|error| self.punch_error(name, &error))?;
        if !is_intact {
            // Make the deletion of the bad copy durable. Otherwise the next start would prefer the copy to the original.
            self.journal.sync().await.map_err(|error| self.write_error(&error))?;
        }
        Ok(())
    }

    async fn read_intact(
        self: &Arc<Self>,
        name: ChunkName,
        location: RecordLocation,
    ) -> Result<Option<Record>, ChunkError> {
        let is_intact = |record: &Record| {
            let read = |range: std::ops::Range<u64>| Ok(record.body.slice(range.start as usize..range.end as usize));
            verify::chunk_head(&record.header).and_then(|head| verify::body(&head, read)).is_ok()
        };
        let record =
            self.run_blocking(move |drive| Ok(drive.read_on_device(name, location).ok().filter(is_intact))).await?;
        if record.is_none() {
            tracing::warn!(drive = %self.id, %name, %location, "a record is damaged or unreadable, so its chunk is not moved");
        }
        Ok(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threshold_follows_the_free_share() {
        for (available_bytes, percent) in [(0, 5), (120, 5), (300, 20), (1000, 50)] {
            assert_eq!(threshold_percent(Space { available_bytes, total_bytes: 1000 }, 100), percent);
        }
    }
}

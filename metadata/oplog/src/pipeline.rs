//! The group commit pipeline, from queued records to acknowledgements.
//!
//! All state is under one lock, which is never held during I/O. The appending thread forms the next group if the limit on
//! in-flight groups allows it. Otherwise the journal thread that completes a group forms the next, after acknowledging its own. A
//! single append therefore needs only one thread handoff to the drives and one back.
//!
//! ```text
//! enqueue -> queue -> form -> r journals -> synced -> acknowledged in order -> callbacks
//!                      ^---------------------------------------'
//! ```
//!
//! Submitting a write (which may complete immediately) and running a callback must not happen under the lock. Both are
//! collected in [`Effects`], which the caller applies after releasing it.

mod change;
mod copies;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{DriveId, EpochId, MonotonicTime, checks};
use cairn_journal::{Append, JournalError, RecordLocation};

use crate::cache::EntryCache;
use crate::contents::{Contents, NotConsecutive};
use crate::drive_mask::DriveMask;
use crate::epoch::EpochRecord;
use crate::error::{DriveFailure, OpLogError};
use crate::group::{GroupHead, GroupNumber, StoredName};
use crate::hedging::{Timeouts, WriteTimers};
use crate::in_flight::{GroupWrite, InFlightGroups, TooFewDrives};
use crate::options::Limits;
use crate::past::{Section, Summary};
use crate::record::{RecordHead, TooLarge};
use crate::segments::{Reclaim, SegmentUsage};

use change::Attempt;

pub(crate) use change::EpochProgress;
pub(crate) use copies::{CopyTask, ReplicationGoal};

/// Called once with the result of an append.
pub(crate) type Callback = Box<dyn FnOnce(Result<(), OpLogError>) + core::marker::Send>;

/// A body with at least this many small parts is copied into one buffer, because a vectored write accepts a limited
/// number of parts and the body is written r times.
const COALESCE_PARTS_MIN: usize = 32;
const COALESCE_PART_BYTES_MAX: usize = 16 << 10;

/// The records of one append, which are written in the same group.
pub(crate) struct AppendRequest {
    pub heads: Vec<RecordHead>,
    pub body: Vec<Bytes>,
    /// The entries with their indexes, for the cache.
    pub entries: Vec<(u64, Bytes)>,
    /// If the records include a checkpoint, the last entry that it covers.
    pub covers: Option<u64>,
    pub callback: Callback,
}

struct Queued {
    covers: Option<u64>,
    heads: Vec<RecordHead>,
    body: Vec<Bytes>,
    lowest_index: Option<u64>,
    callback: Callback,
}

struct InFlightGroup {
    number: GroupNumber,
    append: Append,
    floor: GroupNumber,
    lowest_index: Option<u64>,
    callbacks: Vec<Callback>,
}

/// Actions to perform after the lock is released.
#[derive(Default)]
pub(crate) struct Effects {
    pub writes: Vec<(GroupWrite, Append)>,
    pub callbacks: Vec<(Callback, Result<(), OpLogError>)>,
    /// A group was formed, so the hedging task must be woken.
    pub group_formed: bool,
    /// Groups are under-replicated, so the re-replication task must be woken.
    pub under_replicated: bool,
    /// A group was acknowledged or the log stopped, so the tasks that wait for progress must be woken.
    pub progressed: bool,
    pub wake_recorder: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct GroupLocations {
    pub epoch: EpochId,
    pub locations: Vec<(usize, RecordLocation)>,
    /// Copies that could not be read, at most one per drive. They do not count as replicas, but reads try them last: the error
    /// may be transient.
    pub damaged: Vec<(usize, RecordLocation)>,
}

impl GroupLocations {
    pub fn new(epoch: EpochId, locations: Vec<(usize, RecordLocation)>) -> Self {
        Self { epoch, locations, damaged: Vec::new() }
    }
}

/// Counted since the log was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub groups: u64,
    pub records: u64,
    pub hedged: u64,
    pub copied: u64,
    pub damaged: u64,
}

/// The mutable state of a running log.
pub(crate) struct Pipeline {
    pub epoch: Arc<EpochRecord>,
    pub tracker: InFlightGroups,
    pub contents: Contents,
    pub cache: EntryCache,
    /// The section of the past that was read last. Reads are usually sequential.
    pub section: Option<Section>,
    pub stored: BTreeMap<GroupNumber, GroupLocations>,
    pub segments: Vec<SegmentUsage>,
    pub counters: Counters,
    pub failed: Vec<DriveFailure>,
    /// Drives that were excluded because they were full or hung. They are retried periodically.
    pub retried: BTreeSet<usize>,
    /// See [`crate::OpLog::take_damaged_copies`].
    pub damaged_copies: BTreeMap<DriveId, u64>,
    /// The number of under-replicated groups; see [`Self::next_under_replicated`].
    pub under_replicated: usize,
    /// The last group for which re-replication found no readable copy.
    pub unreadable: Option<GroupNumber>,
    /// The first group that is still needed, as recorded in the last acknowledged group. Earlier groups may be removed.
    pub floor_acknowledged: GroupNumber,
    pub closing: bool,
    /// The highest group number that the record in the witness file allows. Later groups wait until that record is renewed.
    pub group_limit: Option<GroupNumber>,
    /// When this group is acknowledged, the task that writes the witness file is woken.
    pub wake_recorder_at: Option<GroupNumber>,
    /// The epoch that a reconfiguration is writing.
    attempt: Option<Attempt>,
    /// Epochs whose record was written to some drives, but in which no group was written. The next epoch lists them as ancestors
    /// without valid groups.
    abandoned: Vec<Arc<EpochRecord>>,
    /// Set during an epoch change, when no groups may be formed.
    paused: bool,
    drives: Vec<DriveId>,
    /// The journal directories, for error messages.
    pub dirs: Vec<PathBuf>,
    copies: usize,
    timers: WriteTimers,
    timeouts: Timeouts,
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    queue_bytes_max: usize,
    in_flight: VecDeque<InFlightGroup>,
    in_flight_max: usize,
    /// The index of the next entry. Unlike `contents`, this and `purged_index` already include the effect of queued records.
    next_index: Option<u64>,
    purged_index: Option<u64>,
    pub last_formed: GroupNumber,
    /// The floor recorded in the last group formed.
    floor: GroupNumber,
    replay_from: Option<GroupNumber>,
    limits: Limits,
    stopped: Option<OpLogError>,
}

pub(crate) struct PipelineInit {
    pub epoch: Arc<EpochRecord>,
    pub drives: Vec<DriveId>,
    pub dirs: Vec<PathBuf>,
    pub timeouts: Timeouts,
    pub tracker: InFlightGroups,
    pub contents: Contents,
    pub stored: BTreeMap<GroupNumber, GroupLocations>,
    pub segments: Vec<SegmentUsage>,
    pub floor: GroupNumber,
    pub replay_from: Option<GroupNumber>,
    pub limits: Limits,
    pub cache_bytes: usize,
    pub queue_bytes: usize,
    pub groups_in_flight: usize,
    pub stopped: Option<OpLogError>,
}

impl Pipeline {
    pub fn new(init: PipelineInit) -> Self {
        assert!(init.groups_in_flight > 0, "at least one group must be allowed in flight");
        let mut pipeline = Self {
            copies: init.epoch.quorum.copies_len(),
            epoch: init.epoch,
            last_formed: init.tracker.acknowledged(),
            tracker: init.tracker,
            next_index: init.contents.next_index(),
            purged_index: init.contents.purged().map(|(index, _)| index),
            contents: init.contents,
            cache: EntryCache::new(init.cache_bytes),
            stored: init.stored,
            segments: init.segments,
            counters: Counters::default(),
            failed: Vec::new(),
            retried: BTreeSet::new(),
            damaged_copies: BTreeMap::new(),
            under_replicated: 0,
            unreadable: None,
            floor_acknowledged: init.floor,
            closing: false,
            group_limit: None,
            wake_recorder_at: None,
            attempt: None,
            abandoned: Vec::new(),
            paused: false,
            drives: init.drives,
            dirs: init.dirs,
            timers: WriteTimers::default(),
            timeouts: init.timeouts,
            queue: VecDeque::new(),
            queued_bytes: 0,
            queue_bytes_max: init.queue_bytes,
            in_flight: VecDeque::new(),
            in_flight_max: init.groups_in_flight,
            floor: init.floor,
            replay_from: init.replay_from,
            section: None,
            limits: init.limits,
            stopped: init.stopped,
        };
        pipeline.count_under_replicated();
        pipeline
    }

    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.in_flight.is_empty()
    }

    /// Whether no further append will be acknowledged.
    pub fn has_ended(&self) -> bool {
        self.stopped.is_some() || (self.closing && self.is_idle())
    }

    pub fn set_group_limit(&mut self, limit: Option<GroupNumber>, now: MonotonicTime, effects: &mut Effects) {
        self.group_limit = limit;
        self.form_groups(now, effects);
    }

    pub fn take_recorder_wakeup(&mut self) -> bool {
        let acknowledged = self.tracker.acknowledged();
        self.wake_recorder_at.take_if(|group| *group <= acknowledged).is_some()
            || self.group_limit.is_some_and(|limit| limit <= acknowledged)
    }

    /// Whether an append can be attempted. True for a stopped log, so that waiters receive its error.
    pub fn has_capacity(&self) -> bool {
        self.queued_bytes < self.queue_bytes_max || self.stopped.is_some()
    }

    pub const fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub const fn stopped(&self) -> Option<&OpLogError> {
        self.stopped.as_ref()
    }

    /// The first live index, including queued records.
    pub fn first_index(&self) -> Option<u64> {
        let first =
            match (self.contents.first_index(), self.queue.iter().filter_map(|request| request.lowest_index).min()) {
                (Some(formed), Some(queued)) => Some(formed.min(queued)),
                (formed, queued) => formed.or(queued),
            }?;
        let first = self.purged_index.map_or(first, |purged| first.max(purged + 1));
        let next = self.next_index?;
        if first < next { Some(first) } else { None }
    }

    /// The index after the last entry, including queued records.
    pub const fn next_index(&self) -> Option<u64> {
        self.next_index
    }

    /// Whether an entry is live, including queued records.
    pub fn contains(&self, index: u64) -> bool {
        self.first_index().is_some_and(|first| index >= first) && self.next_index.is_some_and(|next| index < next)
    }

    /// Queues an append. On error, nothing is queued and the callback is not called.
    pub fn enqueue(
        &mut self,
        request: AppendRequest,
        now: MonotonicTime,
        effects: &mut Effects,
    ) -> Result<(), OpLogError> {
        if let Some(stopped) = &self.stopped {
            return Err(stopped.clone());
        }
        if self.closing {
            return Err(OpLogError::Closed);
        }
        let (head_bytes, body_bytes) = self.check_size(&request)?;
        // The new append's size is not counted, so one append may exceed the limit. A caller that has waited for `has_capacity`
        // is thus not refused for being large.
        if !self.has_capacity() {
            return Err(OpLogError::Busy);
        }
        let (next_index, purged_index) = self.indexes_after(&request.heads)?;
        (self.next_index, self.purged_index) = (next_index, purged_index);
        let lowest_index = request.entries.iter().map(|(index, _)| *index).min();
        self.update_cache(&request.heads, request.entries);
        self.queued_bytes += head_bytes + body_bytes;
        self.queue.push_back(Queued {
            covers: request.covers,
            heads: request.heads,
            body: request.body,
            lowest_index,
            callback: request.callback,
        });
        self.form_groups(now, effects);
        Ok(())
    }

    fn check_size(&self, request: &AppendRequest) -> Result<(usize, usize), TooLarge> {
        let head: usize = request.heads.iter().map(RecordHead::head_bytes_max).sum();
        let body: usize = request.body.iter().map(Bytes::len).sum();
        let control = request.heads.iter().filter(|head| !matches!(head, RecordHead::Append { .. }));
        let control = control.map(|head| head.head_bytes_max() - 64).max().unwrap_or(0);
        let check = |what, found: usize, max: usize| {
            if found > max { Err(TooLarge { what, found: found as u64, max: max as u64 }) } else { Ok(()) }
        };
        check("control record size", control, self.limits.control)?;
        check("append header size", head, self.limits.head)?;
        check("append size", body, self.limits.body)?;
        Ok((head, body))
    }

    /// Computes the next index and the purged index after these records.
    fn indexes_after(&self, heads: &[RecordHead]) -> Result<(Option<u64>, Option<u64>), NotConsecutive> {
        let (mut next, mut purged) = (self.next_index, self.purged_index);
        for head in heads {
            match head {
                RecordHead::Append { first_index, lengths, .. } => {
                    if let Some(expected) = next.filter(|next| next != first_index) {
                        return Err(NotConsecutive { found: *first_index, expected });
                    }
                    next = first_index.checked_add(lengths.len() as u64);
                    if next.is_none() {
                        return Err(NotConsecutive { found: *first_index, expected: 0 });
                    }
                }
                RecordHead::Truncate { from_index } => next = next.map(|next| next.min(*from_index)),
                RecordHead::Purge { up_to_index, .. } => {
                    purged = Some(purged.map_or(*up_to_index, |purged| purged.max(*up_to_index)));
                    next = Some(next.map_or(up_to_index + 1, |next| next.max(up_to_index + 1)));
                }
                RecordHead::Vote { .. } | RecordHead::Committed { .. } | RecordHead::Checkpoint { .. } => {}
            }
        }
        Ok((next, purged))
    }

    fn update_cache(&mut self, heads: &[RecordHead], entries: Vec<(u64, Bytes)>) {
        let mut entries = entries.into_iter();
        for head in heads {
            match head {
                RecordHead::Append { lengths, .. } => {
                    for (index, entry) in entries.by_ref().take(lengths.len()) {
                        self.cache.insert(index, entry);
                    }
                }
                RecordHead::Truncate { from_index } => self.cache.truncate(*from_index),
                RecordHead::Purge { up_to_index, .. } => self.cache.purge(*up_to_index),
                RecordHead::Vote { .. } | RecordHead::Committed { .. } | RecordHead::Checkpoint { .. } => {}
            }
        }
    }

    /// Forms groups from the queue until the in-flight limit is reached.
    fn form_groups(&mut self, now: MonotonicTime, effects: &mut Effects) {
        while self.stopped.is_none()
            && !self.paused
            && self.group_limit.is_none_or(|limit| self.last_formed < limit)
            && self.in_flight.len() < self.in_flight_max
            && !self.queue.is_empty()
        {
            let requests = self.take_requests();
            self.form_group(requests, now, effects);
        }
    }

    /// Forms one group and starts its writes. `requests` is empty for the first group of an epoch, which only shows recovery that
    /// the epoch has begun.
    fn form_group(&mut self, requests: Vec<Queued>, now: MonotonicTime, effects: &mut Effects) {
        let number = self.last_formed.next();
        let mut heads: Vec<RecordHead> = requests.iter().flat_map(|request| request.heads.iter().cloned()).collect();
        let purges = heads.iter().any(|head| matches!(head, RecordHead::Purge { .. }));
        let covers = requests.iter().rev().find_map(|request| request.covers);
        if purges || covers.is_some() {
            let rewritten = self.contents.control_records().into_iter();
            let rewritten = rewritten.map(|record| record.split().expect("the record was accepted before").0);
            heads.splice(0..0, rewritten.collect::<Vec<_>>());
        }
        for (ordinal, head) in heads.iter().enumerate() {
            self.contents.apply(head, number, ordinal).expect("the indexes were checked by enqueue");
        }
        if purges {
            // Raise the floor: groups before the first live entry are no longer needed, because this group repeats their control
            // records.
            let first_live = self.contents.first_group().unwrap_or(number);
            self.floor = first_live.min(self.tracker.acknowledged().next()).max(self.floor);
        }
        let summary = covers.and_then(|index| self.advance_replay(index));
        self.counters.groups += 1;
        self.counters.records += heads.len() as u64;
        let acknowledged = self.tracker.acknowledged();
        let epoch = self.epoch.id;
        assert!(!self.paused, "no group is formed during an epoch change");
        assert!(self.floor <= acknowledged.next(), "the floor passes only acknowledged groups");
        assert!(self.is_live_from(self.floor), "the floor passes no group with a live entry");
        let head = GroupHead {
            epoch,
            number,
            acknowledged,
            floor: self.floor,
            records: heads,
            replay_from: self.replay_from,
            summary,
        };
        let lowest_index = requests.iter().filter_map(|request| request.lowest_index).min();
        let (body, callbacks): (Vec<Vec<Bytes>>, Vec<Callback>) =
            requests.into_iter().map(|request| (request.body, request.callback)).unzip();
        let name = StoredName::Group(head.name()).encode();
        let encoded = head.encode();
        let body = coalesce(body.into_iter().flatten().collect());
        if checks::is_expensive_enabled() {
            assert_eq!(GroupHead::decode(&encoded).as_ref(), Ok(&head), "recovery can decode every group header");
            assert!(head.verify(&body.concat()), "a group's body matches the hashes in its header");
        }
        let append = Append::new(name, encoded, body);
        self.last_formed = number;
        self.in_flight.push_back(InFlightGroup {
            number,
            append: append.clone(),
            floor: self.floor,
            lowest_index,
            callbacks,
        });
        self.timers.on_formed(number, now);
        effects.group_formed = true;
        match self.tracker.launch(number) {
            Ok(targets) => {
                self.stored.insert(number, GroupLocations::new(epoch, Vec::new()));
                for drive in targets.iter() {
                    self.timers.on_sent(drive, number, now);
                }
                let writes = targets.iter().map(|drive| (GroupWrite { number, drive }, append.clone()));
                effects.writes.extend(writes);
            }
            Err(too_few) => self.stop(too_few, effects),
        }
    }

    /// Moves the entries up to `index` into the past, for the next start. The group that is being formed repeats the control records.
    fn advance_replay(&mut self, index: u64) -> Option<Summary> {
        let (replay_from, summary) = self.contents.summarize(index, self.tracker.acknowledged().next())?;
        self.replay_from = Some(replay_from);
        Some(summary)
    }

    /// Whether all live entries are in this group or in later ones.
    fn is_live_from(&self, floor: GroupNumber) -> bool {
        self.contents.first_group().is_none_or(|first| first >= floor)
    }

    fn take_requests(&mut self) -> Vec<Queued> {
        let mut requests = Vec::new();
        let mut head = 0;
        let mut body = 0;
        while let Some(request) = self.queue.front() {
            let request_head: usize = request.heads.iter().map(RecordHead::head_bytes_max).sum();
            let request_body: usize = request.body.iter().map(Bytes::len).sum();
            if !requests.is_empty()
                && (head + request_head > self.limits.head || body + request_body > self.limits.body)
            {
                break;
            }
            head += request_head;
            body += request_body;
            self.queued_bytes -= request_head + request_body;
            requests.extend(self.queue.pop_front());
        }
        requests
    }

    /// Handles the completion of a group write on one drive.
    pub fn on_written(
        &mut self,
        write: GroupWrite,
        result: Result<RecordLocation, Arc<JournalError>>,
        now: MonotonicTime,
        effects: &mut Effects,
    ) {
        self.timers.on_completed(write.drive, write.number, result.is_ok(), now);
        match result {
            Ok(location) => {
                self.segments[write.drive].record_group(location.segment, write.number);
                if let Some(stored) = self.stored.get_mut(&write.number) {
                    stored.locations.push((write.drive, location));
                }
                if self.stopped.is_none() {
                    self.tracker.on_synced(write.drive, write.number);
                    self.acknowledge(effects);
                    self.form_groups(now, effects);
                }
            }
            Err(source) => self.exclude_drive(write.drive, source, now, effects),
        }
    }

    /// Excludes a failed drive. Its pending writes are redirected, and its synced groups are re-replicated.
    pub fn exclude_drive(
        &mut self,
        drive: usize,
        source: Arc<JournalError>,
        now: MonotonicTime,
        effects: &mut Effects,
    ) {
        let was_healthy = self.tracker.healthy().contains(&drive);
        if was_healthy {
            let name = self.drives[drive];
            tracing::warn!(drive = %name, error = %source, "the operation log stopped using a drive after an error");
            if matches!(*source, JournalError::Full { .. }) {
                self.retried.insert(drive);
            }
            self.failed.push(DriveFailure { drive: name, source });
        }
        self.timers.remove_drive(drive);
        if self.stopped.is_some() {
            return;
        }
        match self.tracker.on_failed(drive) {
            Ok(writes) => self.resend(writes, now, effects),
            Err(too_few) => return self.stop(too_few, effects),
        }
        if was_healthy {
            self.count_under_replicated();
            effects.under_replicated |= self.under_replicated > 0;
        }
    }

    /// Hedges slow writes and excludes drives that have timed out. Returns the time until the next check, or `None` if
    /// nothing is outstanding.
    pub fn check_timers(&mut self, now: MonotonicTime, effects: &mut Effects) -> Option<Duration> {
        let due = self.timers.due(now, self.timeouts, self.tracker.acknowledged());
        for number in due.slow {
            let writes = self.tracker.hedge(number);
            if !writes.is_empty() {
                self.counters.hedged += 1;
                tracing::warn!(%number, ?writes, "slow operation log write; also writing to another drive");
                self.resend(writes, now, effects);
            }
        }
        for number in due.stalled {
            if let Some(write) = self.tracker.add_target(number) {
                tracing::warn!(%number, ?write, "no drive has completed an operation log write; trying one more drive");
                self.resend(vec![write], now, effects);
            }
        }
        for drive in due.timed_out {
            // Mark the drive for a later retry: if the hung write completes, its journal is intact and can be used again. If the
            // write fails, the journal rejects every retry.
            if self.tracker.healthy().contains(&drive) {
                self.retried.insert(drive);
            }
            let source = io::ErrorKind::TimedOut.into();
            let error = JournalError::Io { operation: "wait for", path: self.dirs[drive].clone(), source };
            self.exclude_drive(drive, Arc::new(error), now, effects);
        }
        due.wait
    }

    fn resend(&mut self, writes: Vec<GroupWrite>, now: MonotonicTime, effects: &mut Effects) {
        for write in writes {
            let group = self.in_flight.iter().find(|group| group.number == write.number);
            let append = group.expect("a tracked group is in flight").append.clone();
            self.timers.on_sent(write.drive, write.number, now);
            effects.writes.push((write, append));
        }
    }

    fn acknowledge(&mut self, effects: &mut Effects) {
        let acknowledged = self.tracker.acknowledged();
        while self.in_flight.front().is_some_and(|oldest| oldest.number <= acknowledged) {
            let group = self.in_flight.pop_front().expect("the queue is not empty");
            let holders = self.stored[&group.number].locations.iter().map(|(drive, _)| *drive);
            let members: DriveMask = holders.filter(|&drive| self.epoch.quorum.contains(self.drives[drive])).collect();
            assert!(members.len() >= self.epoch.quorum.copies_len(), "r members have synced an acknowledged group");
            assert!(group.floor >= self.floor_acknowledged, "the floor never moves back");
            self.floor_acknowledged = group.floor;
            effects.progressed = true;
            if !self.failed.is_empty() && self.is_under_replicated(group.number) {
                // A drive failed after it had synced the group. That sync counts for the acknowledgement, but the copy must now
                // be replaced.
                self.under_replicated += 1;
                effects.under_replicated = true;
            }
            effects.callbacks.extend(group.callbacks.into_iter().map(|callback| (callback, Ok(()))));
        }
        self.timers.on_acknowledged(acknowledged);
        effects.wake_recorder |= self.take_recorder_wakeup();
        let in_flight = self.in_flight.iter().map(|group| group.lowest_index);
        let queued = self.queue.iter().map(|request| request.lowest_index);
        let lowest = in_flight.chain(queued).flatten().min();
        self.cache.evict(lowest.unwrap_or(u64::MAX));
    }

    /// Stops the log and fails all pending and future appends.
    fn stop(&mut self, too_few: TooFewDrives, effects: &mut Effects) {
        let error = OpLogError::Stopped { too_few, failed: self.failed.clone() };
        tracing::error!(%error, "the operation log lost its write quorum. If the node does not recover by itself, repair the drives or free space, and restart it");
        let waiting = self.in_flight.drain(..).flat_map(|group| group.callbacks);
        let waiting = waiting.chain(self.queue.drain(..).map(|request| request.callback));
        effects.callbacks.extend(waiting.map(|callback| (callback, Err(error.clone()))));
        self.queued_bytes = 0;
        effects.progressed = true;
        self.stopped = Some(error);
    }

    /// Forgets purged groups and returns the segments that may be removed from each drive.
    pub fn reclaim(&mut self) -> Vec<Reclaim> {
        let floor = self.floor_acknowledged;
        self.stored = self.stored.split_off(&floor);
        assert!(self.is_live_from(floor), "no group with a live entry is reclaimed");
        if checks::is_expensive_enabled() {
            let mut retained = (floor.0..=self.tracker.acknowledged().0).map(GroupNumber);
            assert!(retained.all(|it| self.stored.contains_key(&it)), "every group from the floor on stays known");
            assert!(self.contents.is_consecutive(), "the live entries are consecutive, in the order of their groups");
        }
        if self.under_replicated > 0 {
            self.count_under_replicated();
        }
        let healthy: DriveMask = self.tracker.healthy().iter().copied().collect();
        let drives = self.segments.iter().enumerate().filter(|(drive, _)| healthy.contains(*drive));
        drives.filter_map(|(drive, segments)| segments.reclaim(drive, floor)).collect()
    }
}

fn coalesce(parts: Vec<Bytes>) -> Vec<Bytes> {
    let bytes: usize = parts.iter().map(Bytes::len).sum();
    if parts.len() < COALESCE_PARTS_MIN || bytes / parts.len() > COALESCE_PART_BYTES_MAX {
        return parts;
    }
    let mut coalesced = Vec::with_capacity(bytes);
    for part in &parts {
        coalesced.extend_from_slice(part);
    }
    vec![coalesced.into()]
}

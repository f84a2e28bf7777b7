//! [`OpLog`], the public interface of the log, and the code that performs the pipeline's I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::idle::IdleTracker;
use cairn_core::lock::{Mutex, MutexGuard, RwLock};
use cairn_core::task::essential;
use cairn_core::{Clock, DriveId, Entropy};
use cairn_journal::{JournalHandle, Reader, WriterMode};
use tokio::sync::{Notify, oneshot};

use crate::contents::Contents;
use crate::drive_log::DriveLog;
use crate::epoch::{EpochRecord, LogIdentity};
use crate::error::OpLogError;
use crate::group::{GroupHead, GroupName, GroupNumber};
use crate::hedging::Timeouts;
use crate::in_flight::InFlightGroups;
use crate::options::{LogDrive, Options};
use crate::pipeline::{AppendRequest, Callback, Effects, GroupLocations, Pipeline, PipelineInit};
use crate::reconfigure::{Reconfiguration, ReconfigureError};
use crate::record::LogRecord;
use crate::recover::{KeptGroup, KeptGroups};
use crate::recovered::{Recovered, StartReport};
use crate::rereplication::{monitor_drive, rereplicate};
use crate::segments::{Reclaim, SegmentUsage};
use crate::start::{Started, epoch_append, start};
use crate::stats::Stats;
use crate::witness::recorder::{Recorder, Update};

/// How long to wait for a journal to close. One that takes longer is recovered at the next startup, as after a crash.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest that a slow drive, or a change of the drive set, can delay a checkpoint.
const REPEAT_EPOCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The operation log of one voter. Cheap to clone.
#[derive(Clone)]
pub struct OpLog {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pipeline: Mutex<Pipeline>,
    /// Indexed by the pipeline's drive positions. Positions are never reused; a released drive keeps a closed entry.
    drives: RwLock<Vec<Arc<OpenDrive>>>,
    pub options: Options,
    pub entropy: Arc<dyn Entropy>,
    pub writer_mode: WriterMode,
    /// Writes the witness file. `None` if there is no witness file, or if the log is read-only.
    pub recorder: Option<Arc<Recorder>>,
    /// Wakes the re-replication task.
    under_replicated: Arc<Notify>,
    /// See [`OpLog::wait_for_unreadable_group`].
    pub found_unreadable: Notify,
    /// Wakes the scrub when damage is found, because damage often extends to neighboring blocks.
    pub found_damage: Arc<Notify>,
    /// Wakes tasks that wait for queue capacity or for a change in the pipeline's state.
    progress: Notify,
    /// Wakes the hedging task when a group is formed.
    group_formed: Arc<Notify>,
    /// Serializes segment reclamation.
    pub reclaim_lock: tokio::sync::Mutex<()>,
    /// Serializes reconfiguration.
    pub reconfigure_lock: tokio::sync::Mutex<()>,
}

/// A drive of a running log. It is writable only if it has stored the current epoch record.
pub(crate) struct OpenDrive {
    pub id: DriveId,
    pub reader: Option<Reader>,
    handle: Option<JournalHandle>,
}

impl OpenDrive {
    pub fn new(id: DriveId, reader: Option<Reader>, handle: Option<JournalHandle>) -> Self {
        Self { id, reader, handle }
    }

    pub fn is_open(&self) -> bool {
        self.reader.is_some() || self.handle.is_some()
    }

    /// Whether a write has failed. The drive cannot be written again until the log is reopened.
    pub fn is_poisoned(&self) -> bool {
        self.handle.as_ref().is_some_and(|handle| handle.poisoned().is_some())
    }

    /// `None` if the drive is not open for writing.
    pub fn handle(&self) -> Option<&JournalHandle> {
        self.handle.as_ref()
    }
}

/// Completes when the appended records and all earlier ones are durable on r drives.
#[derive(Debug)]
pub struct Completion {
    receiver: oneshot::Receiver<Result<(), OpLogError>>,
}

impl Future for Completion {
    type Output = Result<(), OpLogError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.receiver).poll(context).map(|receiver| receiver.unwrap_or(Err(OpLogError::Closed)))
    }
}

impl OpLog {
    /// Recovers the log from its drives and starts a new epoch. Must be called within a tokio runtime. With
    /// [`WriterMode::Task`] all I/O blocks that runtime; with [`WriterMode::Thread`] it runs on dedicated threads.
    ///
    /// If the available drives contain everything that was acknowledged but do not form a write quorum, the log is
    /// opened read-only ([`StartReport::read_only`]).
    ///
    /// [`OpLogError::Rejected`] and the errors for newer formats leave the log's contents unchanged.
    /// [`OpLogError::NotStarted`] means that drives failed while the new epoch was written.
    pub async fn open(
        drives: Vec<LogDrive>,
        identity: LogIdentity,
        options: Options,
        entropy: Arc<dyn Entropy>,
        writer_mode: WriterMode,
    ) -> Result<(Self, Recovered), OpLogError> {
        let begin = {
            let (options, entropy) = (options.clone(), entropy.clone());
            move || {
                let started = start(drives, identity, &options, &entropy, writer_mode)?;
                let contents = read_contents(&started)?;
                Ok((started, contents))
            }
        };
        let (started, contents) = match writer_mode {
            WriterMode::Task => begin(),
            WriterMode::Thread => match tokio::task::spawn_blocking(begin).await {
                Ok(result) => result,
                Err(error) => match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    // The runtime is shutting down.
                    Err(_) => Err(OpLogError::Closed),
                },
            },
        }?;
        Self::run(started, contents, options, entropy, writer_mode)
    }

    fn run(
        started: Started,
        contents: Contents,
        options: Options,
        entropy: Arc<dyn Entropy>,
        writer_mode: WriterMode,
    ) -> Result<(Self, Recovered), OpLogError> {
        let present: Vec<DriveId> = started.drives.iter().map(|log| log.drive.id).collect();
        let report = StartReport::of(&started, &present);
        let Started { drives: logs, kept, epoch, has_epoch, failed, read_only, record, .. } = started;
        let first = epoch.kept.next();
        let own = (!read_only).then_some(GroupName { epoch: epoch.id, number: first });
        let stored = locate_groups(&logs, kept.groups.iter().map(|group| group.name).chain(own));
        let mut drives = Vec::new();
        let dirs = logs.iter().map(DriveLog::dir).collect();
        let mut segments = Vec::new();
        let mut healthy = Vec::new();
        for (position, log) in logs.into_iter().enumerate() {
            let rewrite = log.rewrite;
            let (id, journal, locations) = log.into_parts();
            let highest = locations.highest(|name| epoch.includes(name));
            let epoch_segment = locations.epoch(epoch.id).map(|location| location.segment);
            // No writes are in flight yet, so `highest` describes every segment up to the newest one completely.
            let newest = highest.keys().copied().chain(epoch_segment).max().unwrap_or(0);
            segments.push(SegmentUsage { highest, newest, epoch: epoch_segment, rewrite });
            let reader = journal.as_ref().map(|journal| journal.reader().clone());
            let handle = match journal {
                Some(journal) if has_epoch.contains(position) && epoch.quorum.contains(id) => {
                    healthy.push(position);
                    let name = format!("log-{id}");
                    let handle = JournalHandle::start(journal, writer_mode, &name, JournalHandle::QUEUE_BYTES);
                    Some(handle.map_err(|error| OpLogError::Unusable { drive: id, source: Arc::new(error) })?)
                }
                _ => None,
            };
            drives.push(Arc::new(OpenDrive { id, reader, handle }));
        }
        let acknowledged = if read_only { kept.last } else { first };
        let epoch = Arc::new(epoch);
        let mut pipeline = Pipeline::new(PipelineInit {
            epoch: epoch.clone(),
            drives: present,
            dirs,
            timeouts: options.timeouts(),
            tracker: InFlightGroups::new(epoch.quorum.copies_len(), healthy, acknowledged),
            contents,
            stored,
            segments,
            floor: kept.floor,
            replay_from: kept.replay_from,
            limits: options.limits(),
            cache_bytes: options.cache_bytes,
            queue_bytes: options.queue_bytes,
            groups_in_flight: options.groups_in_flight,
            stopped: read_only.then_some(OpLogError::ReadOnly),
        });
        let record = if read_only { None } else { record };
        pipeline.group_limit = record.as_ref().and_then(|record| record.limit);
        let shared = Arc::new(Shared {
            recorder: options.witness.clone().zip(record).map(|(witness, record)| Recorder::new(witness, record)),
            pipeline: Mutex::new(pipeline),
            drives: RwLock::new(drives),
            options,
            entropy,
            writer_mode,
            under_replicated: Arc::new(Notify::new()),
            found_unreadable: Notify::new(),
            found_damage: Arc::default(),
            progress: Notify::new(),
            group_formed: Arc::new(Notify::new()),
            reclaim_lock: tokio::sync::Mutex::new(()),
            reconfigure_lock: tokio::sync::Mutex::new(()),
        });
        spawn_tasks(&shared, read_only);
        let log = Self { shared };
        let recovered = Recovered::new(&log, kept, report, failed);
        Ok((log, recovered))
    }

    /// Queues records to be written in order, all in the same group. Does not block, and the entries are readable
    /// immediately. `done` is called when they are durable on r drives. It runs on a drive's thread and must be short.
    ///
    /// Fails with [`OpLogError::Busy`], [`OpLogError::TooLarge`], [`OpLogError::NotConsecutive`],
    /// [`OpLogError::Closed`], [`OpLogError::ReadOnly`] or [`OpLogError::Stopped`]. In that case nothing is queued and
    /// `done` is not called.
    pub fn append_with(
        &self,
        records: Vec<LogRecord>,
        done: impl FnOnce(Result<(), OpLogError>) + Send + 'static,
    ) -> Result<(), OpLogError> {
        self.append_covering(records, None, done)
    }

    /// Like [`Self::append_with`]. `covers` is the last entry that a checkpoint among the records covers.
    pub(crate) fn append_covering(
        &self,
        records: Vec<LogRecord>,
        covers: Option<u64>,
        done: impl FnOnce(Result<(), OpLogError>) + Send + 'static,
    ) -> Result<(), OpLogError> {
        let request = to_request(records, covers, Box::new(done))?;
        let mut effects = Effects::default();
        let taken = self.shared.pipeline().enqueue(request, self.shared.clock().elapsed(), &mut effects);
        apply_effects(&self.shared, effects);
        taken
    }

    /// Like [`Self::append_with`], but returns a future. Dropping the future does not cancel the append.
    pub fn append(&self, records: Vec<LogRecord>) -> Result<Completion, OpLogError> {
        let (done, receiver) = oneshot::channel();
        // The send fails if the caller has dropped the future.
        self.append_with(records, move |result| drop(done.send(result)))?;
        Ok(Completion { receiver })
    }

    /// Durably appends a checkpoint that covers this log's entries up to `index`. Later starts neither read nor need those entries,
    /// which must never be truncated.
    ///
    /// Fails like [`Self::append_with`].
    pub async fn checkpoint(&self, index: u64, payload: Bytes) -> Result<(), OpLogError> {
        let (done, receiver) = oneshot::channel();
        let records = vec![LogRecord::Checkpoint { payload }];
        self.append_covering(records, Some(index), move |result| drop(done.send(result)))?;
        Completion { receiver }.await?;
        if tokio::time::timeout(REPEAT_EPOCH_TIMEOUT, self.repeat_epoch_record()).await.is_err() {
            tracing::debug!("timed out repeating the epoch record after a checkpoint");
        }
        Ok(())
    }

    /// Appends the epoch record to each drive again, because the earlier copy is now among the groups of the past. If that fails, a
    /// start uses the earlier copy.
    async fn repeat_epoch_record(&self) {
        // The lock blocks epoch changes.
        let _guard = self.shared.reclaim_lock.lock().await;
        let (epoch, healthy) = {
            let pipeline = self.shared.pipeline();
            (pipeline.epoch.clone(), pipeline.tracker.healthy().to_vec())
        };
        let mut appends = Vec::new();
        for drive in healthy {
            let Some(handle) = self.shared.drive(drive).handle().cloned() else { continue };
            let record = epoch_append(&epoch);
            appends.push((drive, tokio::spawn(async move { handle.append(record).await })));
        }
        for (drive, append) in appends {
            match append.await {
                Ok(Ok(location)) => self.shared.pipeline().segments[drive].record_epoch(location.segment),
                // The next group that is written to this drive excludes it.
                Ok(Err(error)) => tracing::debug!(drive, %error, "cannot repeat the epoch record"),
                // The runtime is shutting down.
                Err(_) => {}
            }
        }
    }

    /// Waits until the queue has capacity. This reserves nothing, so an append may still return [`OpLogError::Busy`].
    pub async fn wait_for_capacity(&self) {
        self.shared.wait_until(Pipeline::has_capacity).await;
    }

    /// Reads consecutive entries from the start of `range`, up to `bytes_max` but at least one. Recent entries come
    /// from the cache, and older ones from the first drive with an intact copy.
    ///
    /// Fails with [`OpLogError::NotFound`] or [`OpLogError::Unreadable`].
    pub async fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Bytes>, OpLogError> {
        crate::read::read(&self.shared, range, bytes_max).await
    }

    /// Durably purges entries up to and including `up_to_index`, then reclaims disk space. The latest vote, commit index and
    /// checkpoint are written again first, since the groups that store them may be removed.
    ///
    /// Fails like [`Self::append_with`]. Segments that cannot be removed are retried at the next purge.
    pub async fn purge(&self, up_to_index: u64, payload: Bytes) -> Result<(), OpLogError> {
        self.append(vec![LogRecord::Purge { up_to_index, payload }])?.await?;
        self.reclaim().await;
        Ok(())
    }

    /// Removes the segments that contain only purged groups.
    pub async fn reclaim(&self) {
        let _guard = self.shared.reclaim_lock.lock().await;
        let reclaims = self.shared.pipeline().reclaim();
        for reclaim in reclaims {
            self.reclaim_drive(reclaim).await;
        }
    }

    async fn reclaim_drive(&self, reclaim: Reclaim) {
        let open_drive = self.shared.drive(reclaim.drive);
        let OpenDrive { id, reader: Some(reader), handle: Some(handle) } = &*open_drive else { return };
        let removable: Vec<u32> = reader
            .segments()
            .into_iter()
            .filter(|segment| *segment < reclaim.below && !reclaim.needed.contains(segment))
            .collect();
        // If the segment with the epoch record will be removed, append another copy first. Without one, recovery would take the
        // drive for one that has lost its log.
        if removable.contains(&reclaim.epoch_segment) {
            let epoch = self.shared.pipeline().epoch.clone();
            match handle.append(epoch_append(&epoch)).await {
                Ok(location) => self.shared.pipeline().segments[reclaim.drive].record_epoch(location.segment),
                Err(source) => {
                    let mut effects = Effects::default();
                    let now = self.shared.clock().elapsed();
                    self.shared.pipeline().exclude_drive(reclaim.drive, source, now, &mut effects);
                    return apply_effects(&self.shared, effects);
                }
            }
        }
        for segment in removable {
            if let Err(error) = handle.remove_segment(segment).await {
                tracing::warn!(drive = %id, segment, %error, "cannot remove an operation log segment");
                return;
            }
            self.shared.pipeline().segments[reclaim.drive].highest.remove(&segment);
        }
    }

    /// If a group has no readable copy, returns the index up to which the log must be purged to be rid of it. Until then, that
    /// group would prevent the next start.
    pub fn unreadable_up_to(&self) -> Option<u64> {
        let pipeline = self.shared.pipeline();
        let number = pipeline.unreadable.filter(|&it| pipeline.is_retained(it) && pipeline.is_under_replicated(it))?;
        pipeline.contents.index_to_purge(number)
    }

    /// The number of damaged copies of groups that were found on each drive since the previous call.
    pub fn take_damaged_copies(&self) -> BTreeMap<DriveId, u64> {
        std::mem::take(&mut self.shared.pipeline().damaged_copies)
    }

    /// Whether any copy of a group was found damaged since startup. If so, there may be more damage that the scrub has not
    /// reached.
    pub fn has_seen_damage(&self) -> bool {
        self.shared.pipeline().counters.damaged > 0
    }

    /// Whether a restart would fail now: a group has no intact copy, or too many drives have damaged segments that are not yet
    /// rewritten. Only the running node can repair that.
    pub fn has_damage_that_prevents_a_start(&self) -> bool {
        self.shared.pipeline().has_damage_that_prevents_a_start()
    }

    /// Waits until a group is found unreadable. The notification repeats every minute until the group is read or purged. Only one
    /// task may wait.
    pub async fn wait_for_unreadable_group(&self) {
        loop {
            self.shared.found_unreadable.notified().await;
            if self.unreadable_up_to().is_some() {
                return;
            }
        }
    }

    pub fn stats(&self) -> Stats {
        let drives = self.shared.drives();
        let pipeline = self.shared.pipeline();
        let id = |drive: &usize| drives[*drive].id;
        let usage = drives.iter();
        let awaited = pipeline.awaited(self.shared.clock().elapsed());
        let rewrites = pipeline.tracker.healthy().iter().filter_map(|&drive| pipeline.rewrite_of(drive)).count();
        Stats {
            epoch: pipeline.epoch.clone(),
            healthy: pipeline.tracker.healthy().iter().map(id).collect(),
            failed: pipeline.failed.iter().map(|failure| failure.drive).collect(),
            failures: pipeline.failed.clone(),
            awaited: awaited.map(|(drive, waited)| (id(&drive), waited)).collect(),
            unacknowledged_for: pipeline.unacknowledged_for(self.shared.clock().elapsed()),
            stopped: pipeline.stopped().is_some(),
            under_replicated: pipeline.under_replicated + rewrites,
            copied: pipeline.counters.copied,
            acknowledged: pipeline.tracker.acknowledged(),
            floor: pipeline.floor_acknowledged,
            first_index: pipeline.first_index(),
            next_index: pipeline.next_index(),
            queued_bytes: pipeline.queued_bytes(),
            cached_bytes: pipeline.cache.bytes(),
            groups: pipeline.counters.groups,
            records: pipeline.counters.records,
            hedged: pipeline.counters.hedged,
            usage: usage.filter_map(|drive| Some((drive.id, drive.reader.as_ref()?.usage()))).collect(),
        }
    }

    /// Changes the drive set or the number of copies while the log is running. Returns the new epoch, or `None` if
    /// nothing needs to change. Appends are paused for about three syncs. Idempotent.
    ///
    /// After an error the log continues unchanged, unless it has stopped.
    pub async fn reconfigure(&self, change: Reconfiguration) -> Result<Option<Arc<EpochRecord>>, ReconfigureError> {
        crate::reconfigure::reconfigure(&self.shared, change).await
    }

    /// Updates the witness file with the current epoch. If that is unchanged, writes the last record again, in case the earlier
    /// write failed. Waits a bounded time.
    pub async fn refresh_witness(&self) {
        if let Some(recorder) = &self.shared.recorder {
            recorder.update(&self.shared, Update::Refresh).await;
        }
    }

    /// Closes the journals of retired drives so that they can be unmounted. Members of the drive set are skipped;
    /// remove them with [`Self::reconfigure`] first.
    pub async fn release_drives(&self, drives: &BTreeSet<DriveId>) {
        crate::reconfigure::release_drives(&self.shared, drives).await;
    }

    /// Rejects further appends, writes the queued ones and closes the journals.
    ///
    /// Fails with [`OpLogError::Stopped`] if some records could not be written. A journal that cannot be closed is
    /// recovered at the next startup, as after a crash.
    pub async fn close(&self) -> Result<(), OpLogError> {
        self.shared.pipeline().closing = true;
        // Wait for a reconfiguration in progress to finish or abort.
        let _no_change = self.shared.reconfigure_lock.lock().await;
        self.shared.wait_until(Pipeline::is_idle).await;
        if let Some(recorder) = &self.shared.recorder {
            recorder.update(&self.shared, Update::Close).await;
        }
        let drives = self.shared.drives();
        let closing = drives.iter().filter_map(|drive| Some(close_drive(drive.id, drive.handle()?)));
        for closed in closing.map(tokio::spawn).collect::<Vec<_>>() {
            // The task fails only if the runtime is shutting down.
            drop(closed.await);
        }
        match self.shared.pipeline().stopped() {
            Some(OpLogError::ReadOnly) | None => Ok(()),
            Some(stopped) => Err(stopped.clone()),
        }
    }
}

impl fmt::Debug for OpLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpLog").field("epoch", &self.shared.pipeline().epoch.id).finish_non_exhaustive()
    }
}

impl Shared {
    pub(crate) fn idle(&self) -> IdleTracker {
        self.options.idle.clone()
    }

    pub fn pipeline(&self) -> MutexGuard<'_, Pipeline> {
        self.pipeline.lock()
    }

    /// All drives, indexed by position.
    pub fn drives(&self) -> Vec<Arc<OpenDrive>> {
        self.drives.read().clone()
    }

    pub fn drives_len(&self) -> usize {
        self.drives.read().len()
    }

    pub fn drive(&self, position: usize) -> Arc<OpenDrive> {
        self.drives.read()[position].clone()
    }

    pub fn find(&self, id: DriveId) -> Option<(usize, Arc<OpenDrive>)> {
        self.drives().into_iter().enumerate().find(|(_, drive)| drive.id == id)
    }

    /// Adds or reopens a drive and returns its position. Groups are written to it only after it joins the drive set.
    pub fn admit(&self, drive: OpenDrive, dir: PathBuf, segments: SegmentUsage) -> usize {
        let mut drives = self.drives.write();
        let position = self.pipeline().admit(drive.id, dir, segments);
        let drive = Arc::new(drive);
        match drives.get_mut(position) {
            Some(known) => *known = drive,
            None => drives.push(drive),
        }
        position
    }

    /// Stops using a drive for both reads and writes.
    pub fn release(&self, position: usize) {
        let mut drives = self.drives.write();
        let id = drives[position].id;
        drives[position] = Arc::new(OpenDrive::new(id, None, None));
    }

    pub async fn wait_until(&self, ready: impl Fn(&Pipeline) -> bool) {
        loop {
            let progress = self.progress.notified();
            if ready(&self.pipeline()) {
                return;
            }
            progress.await;
        }
    }

    pub fn notify_progress(&self) {
        self.progress.notify_waiters();
    }

    pub fn clock(&self) -> &dyn Clock {
        &*self.options.clock
    }

    pub const fn timeouts(&self) -> Timeouts {
        self.options.timeouts()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.group_formed.notify_one();
        self.under_replicated.notify_one();
        if let Some(recorder) = &self.recorder {
            recorder.wake.notify_one();
        }
    }
}

pub(crate) fn close_drive(id: DriveId, handle: &JournalHandle) -> impl Future<Output = ()> + Send + 'static {
    let handle = handle.clone();
    async move {
        match tokio::time::timeout(CLOSE_TIMEOUT, handle.close()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(drive = %id, %error, "cannot close the operation log journal"),
            Err(_) => tracing::warn!(drive = %id, "timed out closing the operation log journal"),
        }
    }
}

/// Submits writes and runs callbacks. The pipeline lock must not be held: a stopped journal calls a write's callback immediately,
/// and that takes the lock.
pub(crate) fn apply_effects(shared: &Arc<Shared>, effects: Effects) {
    let mut todo = vec![effects];
    while let Some(effects) = todo.pop() {
        let Effects { writes, callbacks, group_formed, under_replicated, progressed, wake_recorder } = effects;
        for (write, append) in writes {
            let open_drive = shared.drive(write.drive);
            let handle = open_drive.handle().expect("the drive is open for writing");
            let shared_handle = shared.clone();
            let submitted = handle.submit(append, move |result| {
                let mut effects = Effects::default();
                shared_handle.pipeline().on_written(write, result, shared_handle.clock().elapsed(), &mut effects);
                apply_effects(&shared_handle, effects);
            });
            if let Err(error) = submitted {
                let mut effects = Effects::default();
                shared.pipeline().exclude_drive(write.drive, Arc::new(error), shared.clock().elapsed(), &mut effects);
                todo.push(effects);
            }
        }
        if group_formed {
            shared.group_formed.notify_one();
        }
        if under_replicated {
            shared.under_replicated.notify_one();
        }
        if wake_recorder && let Some(recorder) = &shared.recorder {
            recorder.wake.notify_one();
        }
        for (callback, result) in callbacks {
            callback(result);
        }
        if progressed {
            shared.progress.notify_waiters();
        }
    }
}

async fn hedge_slow_writes(log: Weak<Shared>, group_formed: Arc<Notify>) {
    loop {
        let wait = {
            let Some(shared) = log.upgrade() else { return };
            let mut effects = Effects::default();
            let wait = shared.pipeline().check_timers(shared.clock().elapsed(), &mut effects);
            apply_effects(&shared, effects);
            wait
        };
        match wait {
            Some(wait) => tokio::time::sleep(wait).await,
            // Nothing is in flight. Forming a group or dropping the log sends a notification.
            None => group_formed.notified().await,
        }
    }
}

/// Starts the background tasks. They hold weak references, so that they do not keep the log open.
fn spawn_tasks(shared: &Arc<Shared>, read_only: bool) {
    if !read_only {
        tokio::spawn(essential("log hedging", hedge_slow_writes(Arc::downgrade(shared), shared.group_formed.clone())));
        tokio::spawn(essential(
            "log re-replication",
            rereplicate(Arc::downgrade(shared), shared.under_replicated.clone()),
        ));
        for drive in 0..shared.drives_len() {
            tokio::spawn(essential("log drive monitor", monitor_drive(Arc::downgrade(shared), drive)));
        }
    }
    tokio::spawn(essential("log scrub", crate::scrub::run(Arc::downgrade(shared), shared.found_damage.clone())));
    if let Some(recorder) = shared.recorder.clone() {
        tokio::spawn(essential("log witness", recorder.run(Arc::downgrade(shared))));
    }
}

/// Finds the copies of each group on the drives.
fn locate_groups(logs: &[DriveLog], names: impl Iterator<Item = GroupName>) -> BTreeMap<GroupNumber, GroupLocations> {
    let mut stored = BTreeMap::new();
    for name in names {
        let locations = logs.iter().enumerate().filter_map(|(drive, log)| Some((drive, log.locations.group(name)?)));
        stored.insert(name.number, GroupLocations::new(name.epoch, locations.collect()));
    }
    stored
}

fn to_request(records: Vec<LogRecord>, covers: Option<u64>, callback: Callback) -> Result<AppendRequest, OpLogError> {
    assert!(!records.is_empty(), "an append must contain at least one record");
    let mut request = AppendRequest {
        heads: Vec::with_capacity(records.len()),
        body: Vec::new(),
        entries: Vec::new(),
        covers,
        callback,
    };
    for record in records {
        if let LogRecord::Append { first_index, entries } = &record {
            request.entries.extend((*first_index..).zip(entries.iter().cloned()));
        }
        let (head, body) = record.split()?;
        request.heads.push(head);
        request.body.extend(body);
    }
    Ok(request)
}

/// Computes the log's contents by replaying the groups that recovery has kept, except those of the past.
fn read_contents(started: &Started) -> Result<Contents, OpLogError> {
    let KeptGroups { groups, floor, replay_from, .. } = &started.kept;
    let mut contents = Contents::default();
    let mut summary = None;
    for group in groups.iter().filter(|group| Some(group.name.number) >= *replay_from) {
        let head = read_group_head(&started.drives, group)?;
        for (ordinal, record) in head.records.iter().enumerate() {
            contents
                .apply(record, group.name.number, ordinal)
                .map_err(|source| OpLogError::Inconsistent { name: group.name, source })?;
        }
        if head.summary.is_some() && head.replay_from == *replay_from {
            summary = head.summary;
        }
    }
    if let Some(replay_from) = *replay_from {
        let summary = summary.ok_or(OpLogError::NoSummary { replay_from })?;
        contents.add_past(&summary, replay_from, *floor);
    }
    contents.finish_replay();
    Ok(contents)
}

/// Reads a group's header from the first drive that can supply it. If none can, the error has the reason for each drive.
fn read_group_head(logs: &[DriveLog], group: &KeptGroup) -> Result<GroupHead, OpLogError> {
    let mut detail = String::new();
    for drive in group.holders.iter() {
        let log = &logs[drive];
        match log.read_head(group.name) {
            Ok(head) => return Ok(head),
            Err(reason) => detail.push_str(&format!("{}: {reason}; ", log.drive.id)),
        }
    }
    Err(OpLogError::Unreadable { name: group.name, detail })
}

//! Keeps the witness's record of a running log up to date.
//!
//! The record is a lease on group numbers: the log forms no group beyond `limit`, so a later group on a drive proves the record
//! outdated. The lease is renewed when half is used, and sized by the log's growth since the last renewal, so a steady load never
//! waits. If the witness fails or hangs, the log continues past the stored limit, and the stored record then confirms nothing.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::EpochId;
use cairn_core::lock::Mutex;
use cairn_journal::WriterMode;
use tokio::sync::Notify;

use super::{LEASE_GROUPS_MIN, LogState, Witness, WitnessRecord, is_end_recorded};
use crate::group::GroupNumber;
use crate::oplog::{Shared, apply_effects};
use crate::pipeline::{Effects, Pipeline};

/// The longest delay before an acknowledged group is recorded in the witness.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// The longest that a slow witness delays appends.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for updates other than a renewal. A close that is not recorded counts as a crash.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);

/// A new lease is this multiple of the groups used since the last record. Renewal happens when half is used, so the lease doubles
/// until it lasts for [`RECORD_INTERVAL`].
const LEASE_GROWTH_FACTOR: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Update {
    /// Repeats the last record, unless the epoch has changed.
    Refresh,
    Renew,
    Close,
}

#[derive(Debug)]
pub(crate) struct Recorder {
    witness: Arc<dyn Witness>,
    /// The last record that was given to the witness, which may have failed to store it.
    pub recorded: Mutex<WitnessRecord>,
    /// Held until a write to the witness returns, so that a hung disk blocks only one thread.
    writing: Arc<tokio::sync::Mutex<()>>,
    pub wake: Notify,
}

impl Recorder {
    pub fn new(witness: Arc<dyn Witness>, recorded: WitnessRecord) -> Arc<Self> {
        Arc::new(Self { witness, recorded: Mutex::new(recorded), writing: Arc::default(), wake: Notify::new() })
    }

    /// Renews the record until the log ends. While the log is idle and has the smallest lease, it sets no timer and writes
    /// nothing.
    pub async fn run(self: Arc<Self>, log: Weak<Shared>) {
        loop {
            let WitnessRecord { epoch, acknowledged, limit, .. } = *self.recorded.lock();
            let Some(is_recorded) = log.upgrade().map(|shared| is_end_recorded(&shared.pipeline().epoch)) else {
                return;
            };
            let lease = limit.map(|limit| limit.0 - acknowledged.0);
            if lease.is_none_or(|lease| lease <= LEASE_GROUPS_MIN) {
                self.wait_for(&log, epoch, is_recorded.then(|| acknowledged.next())).await;
            }
            tokio::select! {
                biased;
                () = self.wait_for(&log, epoch, lease.map(|lease| GroupNumber(acknowledged.0 + lease / 2))) => {}
                () = tokio::time::sleep(RECORD_INTERVAL) => {}
            }
            let Some(shared) = log.upgrade().filter(|shared| !shared.pipeline().has_ended()) else { return };
            self.update(&shared, Update::Renew).await;
        }
    }

    /// Waits until `group` is acknowledged, the lease is used up, an epoch other than `epoch` is recorded, or the log is dropped.
    async fn wait_for(&self, log: &Weak<Shared>, epoch: EpochId, group: Option<GroupNumber>) {
        let is_waiting = |shared: Arc<Shared>| {
            let mut pipeline = shared.pipeline();
            pipeline.wake_recorder_at = group;
            !pipeline.take_recorder_wakeup() && self.recorded.lock().epoch == epoch
        };
        while log.upgrade().is_some_and(is_waiting) {
            self.wake.notified().await;
        }
    }

    pub async fn update(self: &Arc<Self>, shared: &Arc<Shared>, update: Update) {
        let timeout = if update == Update::Renew { RENEWAL_TIMEOUT } else { WRITE_TIMEOUT };
        if tokio::time::timeout(timeout, self.write(shared, update)).await.is_err() {
            if shared.pipeline().group_limit.is_some() {
                tracing::warn!(
                    "the witness in the state directory is slow; the operation log continues without waiting for it"
                );
            }
            set_limit(shared, None);
        }
    }

    async fn write(self: &Arc<Self>, shared: &Arc<Shared>, update: Update) {
        let writing = self.writing.clone().lock_owned().await;
        shared.wait_until(|pipeline| is_proven(pipeline) || pipeline.has_ended()).await;
        let Some(record) = self.next_record(&mut shared.pipeline(), update) else { return };
        let recorder = self.clone();
        let log = Arc::downgrade(shared);
        let write = move || {
            recorder.witness.record(&record);
            let previous = std::mem::replace(&mut *recorder.recorded.lock(), record.clone());
            if let Some(shared) = log.upgrade() {
                set_limit(&shared, record.limit);
            }
            if previous.epoch != record.epoch {
                recorder.wake.notify_one();
            }
            drop(writing);
        };
        match shared.writer_mode {
            WriterMode::Task => write(),
            WriterMode::Thread => {
                // Propagate a panic. Ignore any other error, which means that the runtime is shutting down.
                if let Err(Ok(panic)) = tokio::task::spawn_blocking(write).await.map_err(|error| error.try_into_panic())
                {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }

    fn next_record(&self, pipeline: &mut Pipeline, update: Update) -> Option<WitnessRecord> {
        let previous = self.recorded.lock().clone();
        // After a close has been recorded, only the next start may write to the witness.
        if previous.state == LogState::Closed || !is_proven(pipeline) {
            return None;
        }
        if update == Update::Refresh && previous.epoch == pipeline.epoch.id {
            return Some(previous);
        }
        let mut record = WitnessRecord::of(&pipeline.epoch);
        if is_end_recorded(&pipeline.epoch) {
            record.acknowledged = pipeline.tracker.acknowledged();
            let growth = if previous.limit.is_some() { record.acknowledged.0 - previous.acknowledged.0 } else { 0 };
            let mut lease = LEASE_GROUPS_MIN.max(LEASE_GROWTH_FACTOR * growth);
            if pipeline.has_ended() {
                record.state = LogState::Closed;
                lease = 0;
            }
            record.limit = record.limit.map(|_| GroupNumber(pipeline.last_formed.0 + lease));
        }
        // Obey the lower of the old and new limits, because a crash during the write may leave either record.
        pipeline.group_limit = pipeline.group_limit.into_iter().chain(record.limit).min();
        Some(record)
    }
}

fn is_proven(pipeline: &Pipeline) -> bool {
    pipeline.tracker.acknowledged() > pipeline.epoch.kept
}

fn set_limit(shared: &Arc<Shared>, limit: Option<GroupNumber>) {
    let mut effects = Effects::default();
    shared.pipeline().set_group_limit(limit, shared.clock().elapsed(), &mut effects);
    apply_effects(shared, effects);
}

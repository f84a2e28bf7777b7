//! Tracks the progress of each kind of repair job: the work done and remaining, the rate, and the estimated time left.
//!
//! Each scan counts the remaining work over all stripes, not only those in its plan; jobs that the scan does not cover
//! report their own. Completed work is subtracted until the next count. The estimate uses the rate of the last minute,
//! and is omitted if nothing has moved in that time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::MonotonicTime;
use cairn_core::lock::{Mutex, MutexGuard};
pub use cairn_jobs::repair::{RepairJob, RepairJobKind};
use cairn_state_machine::rows::migration::Volume;

const RATE_WINDOW: Duration = Duration::from_secs(60);

/// Steps that finish within this time share one sample, which bounds the number of samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The wait reason shown while repair is paused.
pub const PAUSED: &str = cairn_metadata_jobs::REPAIR_PAUSED;

/// Whether the scan counts this job's remaining work. The other jobs report it themselves.
fn is_counted_by_scan(kind: RepairJobKind) -> bool {
    use RepairJobKind::{Collect, Compact, Pack, Profile, Transition};
    !matches!(kind, Profile | Transition | Compact | Pack | Collect)
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub chunks: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn of(chunks: usize, chunk_bytes: u32) -> Self {
        Self { chunks: chunks as u64, bytes: chunks as u64 * u64::from(chunk_bytes) }
    }

    pub fn add(&mut self, other: Self) {
        self.chunks += other.chunks;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.chunks = self.chunks.saturating_sub(other.chunks);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }
}

impl From<Volume> for Amount {
    fn from(volume: Volume) -> Self {
        Self { chunks: volume.versions, bytes: volume.bytes }
    }
}

/// The outstanding work found by a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Backlog(pub BTreeMap<RepairJobKind, Amount>);

impl Backlog {
    pub fn count(&mut self, kind: RepairJobKind, amount: Amount) {
        self.0.entry(kind).or_default().add(amount);
    }

    pub fn of(&self, kind: RepairJobKind) -> Amount {
        self.0.get(&kind).copied().unwrap_or_default()
    }
}

/// The progress of all jobs. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct RepairJobs(Arc<Mutex<BTreeMap<RepairJobKind, Tally>>>);

#[derive(Debug, Default)]
pub struct Tally {
    done: Amount,
    left: Amount,
    pub rate: RateEstimator,
    wait: Option<Wait>,
    /// The chunks examined since the job last had no work left. Used for `percent_done`.
    examined: u64,
}

/// Why a job does not progress.
#[derive(Debug)]
enum Wait {
    /// Repair was paused at the job's last step. This remains until the next step, even if repair has been resumed.
    Paused,
    Other(String),
}

impl Tally {
    fn set_left(&mut self, left: Amount) {
        if self.left.chunks == 0 {
            self.examined = 0;
        }
        self.left = left;
    }
}

impl RepairJobs {
    /// The jobs that have completed or remaining work.
    pub fn all(&self, now: MonotonicTime) -> Vec<RepairJob> {
        self.describe(now, true)
    }

    /// Like [`Self::all`], but a job that stopped for a pause is shown as blocked only if `is_still_paused` is true.
    pub fn describe(&self, now: MonotonicTime, is_still_paused: bool) -> Vec<RepairJob> {
        let job = |(&kind, progress): (&RepairJobKind, &Tally)| {
            let speed = progress.rate.bytes_per_second(now);
            let blocked_by = progress.wait.as_ref().and_then(|wait| match wait {
                Wait::Paused => is_still_paused.then_some(PAUSED),
                Wait::Other(reason) => Some(reason.as_str()),
            });
            RepairJob {
                kind,
                chunks_done: progress.done.chunks,
                bytes_done: progress.done.bytes,
                chunks_left: progress.left.chunks,
                bytes_left: progress.left.bytes,
                percent_done: (100 * progress.examined)
                    .checked_div(progress.examined + progress.left.chunks)
                    .unwrap_or(100) as u8,
                bytes_per_second: speed,
                seconds_left: speed
                    .filter(|_| progress.left.chunks > 0)
                    .map(|speed| progress.left.bytes.div_ceil(speed)),
                blocked_by: blocked_by.filter(|_| progress.left.chunks > 0).map(str::to_owned),
            }
        };
        self.lock().iter().filter(|(_, found)| found.done.chunks + found.left.chunks > 0).map(job).collect()
    }

    /// The rate at which chunks were moved or rebuilt in the last minute, if any were.
    pub fn bytes_per_second(&self, now: MonotonicTime) -> Option<u64> {
        let moving = |kind: &RepairJobKind| is_counted_by_scan(*kind);
        self.lock().iter().filter(|(kind, _)| moving(kind)).filter_map(|(_, job)| job.rate.bytes_per_second(now)).max()
    }

    /// Replaces the remaining work with a scan's counts.
    pub fn set_backlog(&self, backlog: &Backlog) {
        let mut jobs = self.lock();
        for (kind, progress) in jobs.iter_mut().filter(|(kind, _)| is_counted_by_scan(**kind)) {
            progress.set_left(backlog.of(*kind));
            progress.wait = None;
        }
        for (&kind, &left) in &backlog.0 {
            jobs.entry(kind).or_default().left = left;
        }
    }

    /// Starts measuring a job's rate.
    pub fn begin(&self, kind: RepairJobKind, now: MonotonicTime) {
        let mut jobs = self.lock();
        let progress = jobs.entry(kind).or_default();
        progress.wait = None;
        progress.rate.begin(now);
    }

    /// Sets the remaining work of a job that the scan does not count, and starts measuring its rate.
    pub fn set_remaining(&self, kind: RepairJobKind, left: Amount, now: MonotonicTime) {
        self.begin(kind, now);
        self.lock().entry(kind).or_default().set_left(left);
    }

    /// Starts measuring a job's rate, and raises its remaining work to `left` if it is lower.
    pub(crate) fn begin_with(&self, kind: RepairJobKind, left: Amount, now: MonotonicTime) {
        self.begin(kind, now);
        if let Some(progress) = self.lock().get_mut(&kind).filter(|progress| progress.left.chunks < left.chunks) {
            progress.set_left(left);
        }
    }

    pub fn record_done(&self, kind: RepairJobKind, amount: Amount, now: MonotonicTime) {
        self.record_examined(kind, amount, amount, now);
    }

    /// Records work that was examined, of which only `done` had to be rewritten. The estimate is based on the amount
    /// examined.
    pub fn record_examined(&self, kind: RepairJobKind, examined: Amount, done: Amount, now: MonotonicTime) {
        let mut jobs = self.lock();
        let progress = jobs.entry(kind).or_default();
        progress.done.add(done);
        progress.examined += examined.chunks;
        progress.left.subtract(examined);
        progress.rate.add(examined.bytes, now);
    }

    pub fn set_wait_reason(&self, kind: RepairJobKind, reason: String) {
        self.lock().entry(kind).or_default().wait = Some(Wait::Other(reason));
    }

    /// Records that all jobs that move data are paused.
    pub(crate) fn pause_all(&self) {
        let mut jobs = self.lock();
        let moving = jobs.iter_mut().filter(|(kind, _)| **kind != RepairJobKind::Collect);
        moving.for_each(|(_, progress)| progress.wait = Some(Wait::Paused));
    }

    /// Clears all progress when another daemon becomes the leader.
    pub fn clear(&self) {
        self.lock().clear();
    }

    pub fn lock(&self) -> MutexGuard<'_, BTreeMap<RepairJobKind, Tally>> {
        self.0.lock()
    }
}

/// Samples of bytes completed over time. The first sample only marks the start of the window.
#[derive(Debug, Default)]
pub struct RateEstimator(pub VecDeque<(MonotonicTime, u64)>);

impl RateEstimator {
    pub fn begin(&mut self, now: MonotonicTime) {
        // Keep the samples after a pause shorter than the window, so that the pause lowers the measured rate.
        if self.0.back().is_none_or(|(last, _)| now.since(*last) > RATE_WINDOW) {
            self.0.clear();
            self.0.push_back((now, 0));
        }
    }

    fn add(&mut self, bytes: u64, now: MonotonicTime) {
        self.begin(now);
        match self.0.back_mut() {
            Some((last, sum)) if *sum > 0 && now.since(*last) < SAMPLE_INTERVAL => *sum += bytes,
            _ => self.0.push_back((now, bytes)),
        }
        while self.0.len() > 2 && self.0.front().is_some_and(|(first, _)| now.since(*first) > RATE_WINDOW) {
            self.0.pop_front();
        }
    }

    pub fn bytes_per_second(&self, now: MonotonicTime) -> Option<u64> {
        let ((first, _), (last, _)) = (self.0.front()?, self.0.back()?);
        if now.since(*last) > RATE_WINDOW {
            return None;
        }
        let bytes: u64 = self.0.iter().skip(1).map(|(_, bytes)| bytes).sum();
        let span = now.since(*first);
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        // A single step is too little to estimate a rate.
        (span >= SAMPLE_INTERVAL).then(|| bytes.saturating_mul(1000) / millis).filter(|&speed| speed > 0)
    }
}

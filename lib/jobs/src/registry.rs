//! The jobs of one process: what each has reported, and the rule for when one is stuck.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::lock::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::catalog::{self, JobSpec, RunsOn};
use crate::job::{JobError, Step};
use crate::status::{JobState, JobStatus, error_chain};
use crate::store::{Gate, JobStore};

const FAILING_MAX: Duration = Duration::from_secs(15 * 60);
const SILENT_MAX: Duration = Duration::from_secs(3600);
const BLOCKED_MAX: Duration = Duration::from_secs(24 * 3600);

/// Two failures less than this far apart belong to one series, even if other steps succeed between them. A job in which one
/// bucket of many keeps failing thus becomes stuck too.
const FAILURE_GAP_MAX: Duration = Duration::from_secs(150);

/// A successful step resets how long the job has been blocked only if it was last blocked at least this long ago. Otherwise
/// progress in other buckets would hide one that stays blocked.
const BLOCKED_GAP_MAX: Duration = Duration::from_secs(15 * 60);

/// Limits the texts in a status, because the statuses of all jobs must fit in one control message.
const TEXT_BYTES_MAX: usize = 300;

/// The registry of the jobs in this process. Clones share it. A job is listed for as long as its task exists.
#[derive(Debug, Clone, Default)]
pub struct Jobs(Arc<Mutex<Vec<Weak<Instance>>>>);

impl Jobs {
    /// One status for each job that this process has, in the order of the catalog.
    pub fn statuses(&self) -> Vec<JobStatus> {
        catalog::ALL.iter().filter_map(|spec| self.status(spec)).collect()
    }

    pub fn status(&self, spec: &JobSpec) -> Option<JobStatus> {
        self.instances(spec).iter().map(|instance| instance.status()).reduce(|mut merged, other| {
            merged.merge(other);
            merged
        })
    }

    /// The name of each stuck job, and the reason. Node probes call this, so it reads rows only if a job seems stuck.
    pub fn stuck(&self) -> Vec<(String, String)> {
        let seems_stuck = |spec: &JobSpec| self.instances(spec).iter().any(|instance| instance.record().status().stuck);
        let stuck = catalog::ALL
            .iter()
            .filter(|spec| seems_stuck(spec))
            .filter_map(|spec| self.status(spec))
            .filter(|status| status.stuck);
        stuck.map(|status| (status.name, status.reason.unwrap_or_default())).collect()
    }

    /// A failpoint: makes the job panic at its current await.
    pub fn inject_panic(&self, spec: &JobSpec) {
        self.instances(spec).iter().for_each(|instance| instance.panic_request.notify_one());
    }

    fn instances(&self, spec: &JobSpec) -> Vec<Arc<Instance>> {
        let all = self.0.lock();
        all.iter().filter_map(Weak::upgrade).filter(|instance| instance.spec.name == spec.name).collect()
    }

    pub(crate) fn register(&self, spec: &'static JobSpec, store: Option<Arc<dyn JobStore>>) -> Arc<Instance> {
        let status = JobStatus { state: JobState::Idle, ..JobStatus::new(spec) };
        let record = Mutex::new(Record { status, ..Record::default() });
        let instance = Arc::new(Instance { spec, store, record, panic_request: Notify::new() });
        let mut all = self.0.lock();
        all.retain(|instance| instance.strong_count() > 0);
        all.push(Arc::downgrade(&instance));
        instance
    }
}

/// One running copy of a job. A job such as the scrub has one for each drive.
#[derive(Debug)]
pub(crate) struct Instance {
    pub spec: &'static JobSpec,
    pub store: Option<Arc<dyn JobStore>>,
    pub panic_request: Notify,
    record: Mutex<Record>,
}

impl Instance {
    pub fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }

    pub fn gate(&self) -> Result<Gate, JobError> {
        self.store.as_ref().map_or(Ok(Gate::Open), |store| store.gate(self.spec))
    }

    /// The job's status, corrected by the current [`Gate`]. A job that is waiting for work has not noticed that it was paused or
    /// has lost its lease.
    fn status(&self) -> JobStatus {
        let mut status = self.record().status();
        // An on-demand job is never stuck: a failure is not retried, and the administrator has received the error.
        status.stuck &= self.spec.runs_on != RunsOn::Request;
        let held = |state, reason| JobStatus { state, reason, stuck: false, ..status.clone() };
        match self.gate() {
            Ok(Gate::Open) => status,
            Ok(Gate::MovesNoData(_)) if status.state == JobState::Failing => status,
            Ok(Gate::MovesNoData(reason)) => held(JobState::Paused, Some(reason.to_owned())),
            Ok(Gate::Standby) => held(JobState::Standby, None),
            Ok(Gate::Paused(reason)) => held(JobState::Paused, Some(reason)),
            Ok(Gate::Blocked(reason)) => held(JobState::Blocked, Some(reason.to_owned())),
            Err(error) => {
                JobStatus { state: JobState::Failing, reason: Some(shorten(&error_chain(&*error))), ..status }
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    pub status: JobStatus,
    /// When the current step began, or last checked whether the job may run. `None` between steps.
    pub heartbeat: Option<Instant>,
    blocked_since: Option<Instant>,
    last_blocked: Option<Instant>,
    /// When the latest series of failures began.
    failing_since: Option<Instant>,
    last_failure: Option<Instant>,
}

impl Record {
    pub fn report(&mut self, step: &Step) {
        self.status.steps += u64::from(*step == Step::More);
        self.status.reason = None;
        let blocked_since = self.blocked_since.take();
        self.status.state = match step {
            Step::More => {
                self.blocked_since =
                    blocked_since.filter(|_| self.last_blocked.is_some_and(|at| at.elapsed() < BLOCKED_GAP_MAX));
                JobState::Running
            }
            Step::Delegated => JobState::Running,
            Step::Idle => JobState::Idle,
            Step::Blocked(reason) => {
                self.status.reason = Some(shorten(reason));
                self.last_blocked = Some(Instant::now());
                self.blocked_since = blocked_since.or(self.last_blocked);
                JobState::Blocked
            }
        };
    }

    pub fn fail(&mut self, error: &str) {
        if !self.is_in_failure_series() {
            self.failing_since = Some(Instant::now());
        }
        self.last_failure = Some(Instant::now());
        self.status.state = JobState::Failing;
        self.status.failures += 1;
        self.status.last_error = Some(shorten(error));
        self.status.reason = self.status.last_error.clone();
    }

    fn is_in_failure_series(&self) -> bool {
        self.status.state == JobState::Failing || self.last_failure.is_some_and(|at| at.elapsed() < FAILURE_GAP_MAX)
    }

    /// Whether the series of failures has lasted for `limit`. If the latest step succeeded, the series is measured only up to its
    /// last failure.
    fn has_failed_for(&self, limit: Duration) -> bool {
        let (Some(first), Some(last)) = (self.failing_since, self.last_failure) else { return false };
        let end = if self.status.state == JobState::Failing { Instant::now() } else { last };
        self.is_in_failure_series() && end.duration_since(first) >= limit
    }

    fn status(&self) -> JobStatus {
        let exceeds = |since: Option<Instant>, limit| since.is_some_and(|since| since.elapsed() >= limit);
        let mut status = self.status.clone();
        status.last_error_age_seconds = self.last_failure.map(|at| at.elapsed().as_secs());
        status.stuck = status.state == JobState::Blocked && exceeds(self.blocked_since, BLOCKED_MAX);
        if self.heartbeat.is_some() {
            status.state = status.state.max(JobState::Running);
        }
        if exceeds(self.heartbeat, SILENT_MAX) {
            status.stuck = true;
            status.reason = Some("its current step has made no progress for an hour".to_owned());
        } else if self.has_failed_for(FAILING_MAX) {
            status.stuck = true;
            status.state = JobState::Failing;
            status.reason.clone_from(&status.last_error);
        }
        status
    }
}

fn shorten(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ")
}

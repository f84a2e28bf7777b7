//! The runtime with a scripted job and a store in memory, in simulated time.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_jobs::catalog::{AUDIT, EXPIRATION};
use cairn_jobs::{
    Context, Cursor, Gate, Job, JobError, JobSpec, JobState, JobStore, Jobs, OnDemand, Report, Runner, Step,
};
use futures::future::BoxFuture;
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Store {
    is_standby: Mutex<bool>,
    cursor: Mutex<Vec<u8>>,
}

impl JobStore for Store {
    fn gate(&self, _: &JobSpec) -> Result<Gate, JobError> {
        Ok(if *self.is_standby.lock() { Gate::Standby } else { Gate::Open })
    }

    fn cursor(&self, _: &JobSpec) -> Result<Vec<u8>, JobError> {
        Ok(self.cursor.lock().clone())
    }

    fn save_cursor(&self, _: &'static JobSpec, cursor: Vec<u8>) -> BoxFuture<'_, Result<(), JobError>> {
        *self.cursor.lock() = cursor;
        Box::pin(ready(Ok(())))
    }
}

#[derive(Default)]
struct Count(u32);

impl Cursor for Count {
    fn save(&self) -> Vec<u8> {
        self.0.to_string().into()
    }

    fn restore(saved: &[u8]) -> Option<Self> {
        str::from_utf8(saved).ok()?.parse().ok().map(Self)
    }

    fn describe(&self) -> Option<String> {
        Some(self.0.to_string())
    }
}

/// Decides the outcome of a step from its number. With `None` the step hangs.
type Script = fn(u32) -> Option<Result<Step, JobError>>;

struct Scripted(Script);

impl Job for Scripted {
    type Cursor = Count;
    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, _: &Context, count: &mut Count) -> Result<Step, JobError> {
        sleep(SECOND).await;
        count.0 += 1;
        let Some(outcome) = self.0(count.0) else { return pending().await };
        outcome
    }

    async fn wait(&mut self) {
        sleep(MINUTE).await;
    }
}

fn start(store: Arc<Store>, script: Script) -> (Jobs, Runner) {
    let jobs = Jobs::default();
    let runner = Runner::new(&jobs, store);
    runner.spawn(EXPIRATION, &script, Scripted);
    (jobs, runner)
}

#[tokio::test(start_paused = true)]
async fn job_without_progress_becomes_stuck() {
    let cases: [(Script, u32, &str); 6] = [
        (|_| Some(Err("broken".into())), 15, "broken"),
        (|step| Some(if step % 2 == 1 { Err("one bucket".into()) } else { Ok(Step::Idle) }), 15, "one bucket"),
        (|_| panic!("bug"), 15, "panic: bug"),
        (|_| None, 60, "its current step has made no progress for an hour"),
        (|_| Some(Ok(Step::Blocked("no drives".into()))), 24 * 60, "no drives"),
        (|step| Some(Ok(if step == 500 { Step::More } else { Step::Blocked("one tier".into()) })), 24 * 60, "one tier"),
    ];
    for (script, minutes, reason) in cases {
        let (jobs, runner) = start(Arc::default(), script);
        sleep(MINUTE * minutes).await;
        assert!(jobs.stuck().is_empty(), "{reason}");
        sleep(MINUTE * 2).await;
        assert_eq!(jobs.stuck(), [(EXPIRATION.name.to_owned(), reason.to_owned())]);
        runner.stop().await;
        assert!(jobs.statuses().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_recovers_is_no_longer_stuck() {
    let (jobs, _runner) =
        start(Arc::default(), |step| Some(if step < 150 { Err("broken".into()) } else { Ok(Step::More) }));
    sleep(MINUTE * 20).await;
    assert!(jobs.statuses()[0].stuck);
    sleep(MINUTE * 10).await;
    let status = &jobs.statuses()[0];
    assert_eq!((status.stuck, status.state, status.failures), (false, JobState::Running, 149));
}

#[tokio::test(start_paused = true)]
async fn job_that_recovers_just_before_the_limit_never_becomes_stuck() {
    // With the backoff between them, the 94 failures take almost 14 minutes, just less than the time after which a job counts as
    // stuck.
    let (jobs, _runner) =
        start(Arc::default(), |step| Some(if step < 95 { Err("broken".into()) } else { Ok(Step::More) }));
    for minute in 1..=20 {
        sleep(MINUTE).await;
        assert!(jobs.stuck().is_empty(), "after {minute} minutes");
    }
    assert_eq!(jobs.statuses()[0].failures, 94);
}

#[tokio::test(start_paused = true)]
async fn cursor_is_saved_at_intervals_and_loaded_with_each_lease() {
    let store = Arc::new(Store::default());
    *store.cursor.lock() = b"from a newer release".to_vec();
    let (jobs, runner) = start(store.clone(), |_| Some(Ok(Step::More)));
    sleep(MINUTE + SECOND * 25).await;
    assert_eq!(*store.cursor.lock(), b"20");
    *store.is_standby.lock() = true;
    sleep(SECOND * 3).await;
    assert_eq!(jobs.statuses()[0].position, None);
    *store.cursor.lock() = b"500".to_vec();
    *store.is_standby.lock() = false;
    sleep(SECOND * 7 / 2).await;
    runner.stop().await;
    assert_eq!(*store.cursor.lock(), b"503");
}

#[derive(Clone)]
struct Failure(Option<String>);

impl Report for Failure {
    fn is_finished(&self) -> bool {
        self.0.is_some()
    }

    fn fail(&mut self, reason: String) {
        self.0 = Some(reason);
    }
}

#[tokio::test(start_paused = true)]
async fn requested_work_reports_why_it_ended() {
    for (reason, state) in [
        ("broken", JobState::Failing),
        ("panic: failpoint audit", JobState::Failing),
        ("it was stopped", JobState::Idle),
    ] {
        let jobs = Jobs::default();
        let work = OnDemand::start(&jobs, AUDIT, Failure(None), |_| async {
            sleep(MINUTE).await;
            Err("broken")
        });
        assert_eq!(work.clone().wait(SECOND).await.0, None);
        assert_eq!(jobs.statuses()[0].state, JobState::Running);
        match reason {
            "broken" => {}
            "it was stopped" => work.stop(),
            _ => jobs.inject_panic(AUDIT),
        }
        assert_eq!(work.clone().wait(MINUTE).await.0.unwrap(), reason);
        sleep(MINUTE * 60).await;
        assert_eq!((jobs.statuses()[0].state, jobs.statuses()[0].stuck), (state, false));
    }
}

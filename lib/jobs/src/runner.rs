//! Runs a group of jobs that share a session, and are stopped together.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::backoff::Backoff;
use cairn_core::task::restarting;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::catalog::{JobSpec, RunsOn};
use crate::context::Context;
use crate::job::{Cursor, Job, JobError, Step};
use crate::registry::Jobs;
use crate::store::{Gate, JobStore};

/// How often a busy job saves its cursor, which bounds the work repeated after a crash. Work that finishes sooner stores no
/// cursor.
pub const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The final save of a cursor has a short timeout, because the quorum may already be gone at shutdown.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_millis(500);

const GATE_INTERVAL: Duration = Duration::from_millis(250);

const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub struct Runner {
    jobs: Jobs,
    store: Option<Arc<dyn JobStore>>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Runner {
    pub fn new(jobs: &Jobs, store: Arc<dyn JobStore>) -> Self {
        Self { store: Some(store), ..Self::local(jobs) }
    }

    /// For jobs that need no metadata.
    pub fn local(jobs: &Jobs) -> Self {
        Self { jobs: jobs.clone(), ..Self::default() }
    }

    /// Supervised loops and helpers must return when this is cancelled.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Runs a job, which `create` makes from a clone of `deps`.
    pub fn spawn<D, J>(&self, spec: &'static JobSpec, deps: &D, create: impl Fn(D) -> J + Send + 'static)
    where
        D: Clone + Send + 'static,
        J: Job,
    {
        assert!(!J::Cursor::IS_STORED || spec.runs_on == RunsOn::RepairLeader, "the repair lease fences all cursors");
        let cx = self.register(spec);
        let deps = deps.clone();
        let create = Box::new(move || create(deps.clone()));
        // The driver is created outside the task, so that it and its cursor survive a panic.
        let driver = Arc::new(tokio::sync::Mutex::new(Driver { cx: cx.clone(), create, cursor: None }));
        self.start(cx, move || {
            let driver = driver.clone();
            async move { driver.lock().await.run().await }.boxed()
        });
    }

    /// Adds a job to the registry without running it, and returns the context to pass to [`Self::supervise`].
    pub fn register(&self, spec: &'static JobSpec) -> Context {
        let instance = self.jobs.register(spec, self.store.clone());
        Context { instance, stop: self.stop.clone(), tasks: self.tasks.clone() }
    }

    /// Runs a loop that does its own scheduling, and reports to `cx`. Each run gets a fresh clone of `initial`, so it inherits no
    /// half-changed state from one that panicked.
    pub fn supervise<T, F>(&self, cx: Context, initial: T, run: impl Fn(T) -> F + Send + 'static)
    where
        T: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        assert!(cx.instance.spec.cannot_pause.is_some(), "only the steps of a job pass the gate");
        self.start(cx, move || run(initial.clone()).boxed());
    }

    /// Like [`Self::supervise`], for a task that only passes information to jobs. It is not in the registry, and so has no
    /// status.
    pub fn spawn_helper<T, F>(&self, name: &'static str, initial: T, run: impl Fn(T) -> F + Send + 'static)
    where
        T: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.spawn(restarting(name, self.stop.clone().cancelled_owned(), move || run(initial.clone())));
    }

    fn start(&self, cx: Context, run: impl Fn() -> BoxFuture<'static, ()> + Send + 'static) {
        self.spawn_helper(cx.instance.spec.name, cx, move |cx| cx.watch(run()));
    }

    /// Stops all jobs, and returns when their tasks have ended and released the metadata and the drives.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

struct Driver<J: Job> {
    cx: Context,
    create: Box<dyn Fn() -> J + Send>,
    /// `None` until this node holds the job's lease and has loaded the stored cursor.
    cursor: Option<J::Cursor>,
}

impl<J: Job> Driver<J> {
    async fn run(&mut self) {
        let cx = self.cx.clone();
        let mut job = None;
        cx.stop.run_until_cancelled(job.insert((self.create)()).wait()).await;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        let mut save_at = Instant::now() + SAVE_INTERVAL;
        while !cx.stop.is_cancelled() {
            let result = self.step(&mut job).await;
            match &result {
                Ok(step) => {
                    cx.report(step);
                    backoff.reset();
                }
                Err(error) => cx.failed(&**error),
            }
            if matches!(result, Ok(Step::More)) && Instant::now() < save_at {
                tokio::task::yield_now().await;
                continue;
            }
            cx.stop.run_until_cancelled(self.save()).await;
            match (result, &mut job) {
                (Ok(Step::More), _) => {}
                (Ok(_), Some(job)) => cx.stop.run_until_cancelled(job.wait()).await.unwrap_or_default(),
                (Ok(_), None) => {
                    let idle = cx.instance.store.as_ref().map(|store| store.idle()).unwrap_or_default();
                    cx.stop.run_until_cancelled(idle.sleep(GATE_INTERVAL)).await;
                }
                (Err(_), _) => cx.sleep(backoff.next_delay()).await,
            }
            save_at = Instant::now() + SAVE_INTERVAL;
        }
        if tokio::time::timeout(LAST_SAVE_TIMEOUT, self.save()).await.is_err() {
            tracing::info!(job = cx.instance.spec.name, "the newest cursor was not stored before the shutdown");
        }
    }

    /// Runs one step of the job, or drops the job if it may not run on this node now.
    async fn step(&mut self, job: &mut Option<J>) -> Result<Step, JobError> {
        let cx = &self.cx;
        let gate = cx.instance.gate()?;
        if !gate.admits_steps() {
            *job = None;
        }
        if gate == Gate::Standby {
            self.cursor = None;
            publish_position(cx, None);
            return Ok(Step::Idle);
        }
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            unloaded => unloaded.insert(load(cx)?),
        };
        if !gate.admits_steps() {
            return Ok(Step::Idle);
        }
        cx.instance.record().heartbeat = Some(Instant::now());
        let step = Box::pin(job.get_or_insert_with(&self.create).step(cx, cursor));
        let result = if J::STOPS_MID_STEP {
            cx.stop.run_until_cancelled(step).await.unwrap_or(Ok(Step::Idle))
        } else {
            step.await
        };
        cx.instance.record().heartbeat = None;
        publish_position(cx, cursor.describe());
        match result? {
            // Report a paused job as idle instead of blocked, so that a long pause does not make it count as stuck.
            Step::Blocked(_) if gate != Gate::Open => Ok(Step::Idle),
            step => Ok(step),
        }
    }

    async fn save(&mut self) {
        let Some(saved) = self.cursor.as_ref().filter(|_| J::Cursor::IS_STORED).map(Cursor::save) else { return };
        let Some(store) = &self.cx.instance.store else { return };
        if let Err(error) = store.save_cursor(self.cx.instance.spec, saved).await {
            self.cx.failed(&*error);
        }
    }
}

fn load<C: Cursor>(cx: &Context) -> Result<C, JobError> {
    let spec = cx.instance.spec;
    let saved = cx.instance.store.as_ref().map_or(Ok(Vec::new()), |store| store.cursor(spec))?;
    if saved.is_empty() {
        return Ok(C::default());
    }
    let cursor = C::restore(&saved).unwrap_or_else(|| {
        tracing::warn!(job = spec.name, "cannot decode the stored cursor; starting from the beginning");
        C::default()
    });
    cx.instance.record().status.resumed = true;
    publish_position(cx, cursor.describe());
    Ok(cursor)
}

fn publish_position(cx: &Context, position: Option<String>) {
    let mut record = cx.instance.record();
    record.status.resumed &= position.is_some();
    record.status.position = position;
}

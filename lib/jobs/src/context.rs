//! The handle through which a running job reports its state, sleeps, and learns that it must stop.

use std::error::Error;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::task::{message_of, restarting};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::job::Step;
use crate::registry::Instance;
use crate::status::error_chain;

#[derive(Debug, Clone)]
pub struct Context {
    pub(crate) instance: Arc<Instance>,
    pub(crate) stop: CancellationToken,
    pub(crate) tasks: TaskTracker,
}

impl Context {
    /// Whether a long step may continue: the node is not stopping, and the job is not paused and has not lost its lease. Also
    /// records a heartbeat, so that the step does not count as stuck. Returns false if the metadata cannot be read; the runner
    /// reports that error.
    pub fn may_continue(&self) -> bool {
        if let Some(heartbeat) = &mut self.instance.record().heartbeat {
            *heartbeat = Instant::now();
        }
        !self.stop.is_cancelled() && self.instance.gate().is_ok_and(|gate| gate.admits_steps())
    }

    /// Ends early if the node is stopping.
    pub async fn sleep(&self, duration: Duration) {
        self.stop.run_until_cancelled(tokio::time::sleep(duration)).await;
    }

    /// Pauses for as long as the work since `started` took.
    pub async fn yield_to_clients(&self, started: Instant) {
        self.sleep(started.elapsed()).await;
    }

    /// Sets the reported state of a job that runs its own loop. A [`Job`](crate::Job) need not call this, because the runner
    /// does.
    pub fn report(&self, step: &Step) {
        self.instance.record().report(step);
    }

    /// Logs and counts an error after which the job goes on.
    pub fn failed(&self, error: &dyn Error) {
        let error = error_chain(error);
        tracing::warn!(job = self.instance.spec.name, error, "a background job failed; it will be retried");
        self.count_failure(&error);
    }

    /// Counts an error without logging it, for a job that has already logged it.
    pub fn count_failure(&self, error: &str) {
        self.instance.record().fail(error);
    }

    /// Runs a part of the job in its own task until the handle is dropped, and restarts it after a panic.
    pub fn spawn_worker(&self, start: impl Fn() -> BoxFuture<'static, ()> + Send + 'static) -> AbortOnDropHandle<()> {
        let cx = self.clone();
        let start = move || cx.clone().count_panic(start());
        AbortOnDropHandle::new(self.tasks.spawn(restarting(
            self.instance.spec.name,
            std::future::pending::<()>(),
            start,
        )))
    }

    /// Runs the job's main future, with the failpoint of [`Jobs::inject_panic`](crate::Jobs::inject_panic).
    pub(crate) async fn watch<T: Send + 'static>(self, work: BoxFuture<'static, T>) -> T {
        let instance = self.instance.clone();
        instance.record().heartbeat = None;
        let with_failpoint = async move {
            tokio::select! {
                biased;
                () = instance.panic_request.notified() => panic!("failpoint {}", instance.spec.name),
                output = work => output,
            }
        };
        self.count_panic(with_failpoint.boxed()).await
    }

    async fn count_panic<T>(self, work: BoxFuture<'static, T>) -> T {
        AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|panic| {
            self.count_failure(&format!("panic: {}", message_of(&*panic)));
            self.instance.record().status.panics += 1;
            resume_unwind(panic)
        })
    }
}

//! Work that an administrator starts on one node and then polls, such as an audit. If it fails, it is not restarted, and the next
//! poll returns the failure.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::task::message_of;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::catalog::JobSpec;
use crate::context::Context;
use crate::job::Step;
use crate::registry::Jobs;
use crate::runner::Runner;

/// The progress of the work, and then its result.
pub trait Report: Clone + Send + Sync + 'static {
    fn is_finished(&self) -> bool;

    fn fail(&mut self, reason: String);
}

/// A handle to the running work. Its task is aborted when the last clone is dropped.
#[derive(Debug, Clone)]
pub struct OnDemand<R> {
    report: watch::Receiver<R>,
    cx: Context,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl<R: Report> OnDemand<R> {
    /// Starts the task. `run` must send its progress to the channel, and send its result before it returns.
    pub fn start<F, E>(jobs: &Jobs, spec: &'static JobSpec, initial: R, run: impl FnOnce(watch::Sender<R>) -> F) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: std::fmt::Display + 'static,
    {
        let cx = Runner::local(jobs).register(spec);
        cx.report(&Step::More);
        let (sender, report) = watch::channel(initial);
        let work = run(sender.clone()).map(|result| result.map_err(|error| error.to_string()));
        let task = tokio::spawn(Self::run(cx.clone(), work.boxed(), sender));
        Self { report, cx, _task: Arc::new(AbortOnDropHandle::new(task)) }
    }

    async fn run(cx: Context, work: BoxFuture<'static, Result<(), String>>, sender: watch::Sender<R>) {
        let watched = AssertUnwindSafe(cx.clone().watch(work)).catch_unwind();
        let failure = match cx.stop.run_until_cancelled(watched).await {
            Some(Ok(Ok(()))) => return cx.report(&Step::Idle),
            Some(Ok(Err(error))) => {
                cx.count_failure(&error);
                error
            }
            Some(Err(panic)) => format!("panic: {}", message_of(&*panic)),
            None => {
                cx.report(&Step::Idle);
                "it was stopped".to_owned()
            }
        };
        tracing::info!(job = cx.instance.spec.name, failure, "a requested job has ended without a result");
        sender.send_modify(|report| report.fail(failure));
    }

    pub fn poll(&self) -> R {
        self.report.borrow().clone()
    }

    /// Returns the result, or the progress after `timeout`.
    pub async fn wait(mut self, timeout: Duration) -> R {
        drop(tokio::time::timeout(timeout, self.report.wait_for(R::is_finished)).await);
        self.poll()
    }

    pub fn stop(&self) {
        self.cx.stop.cancel();
    }
}

//! Spawns and tracks all background tasks of a node, so that shutdown can wait for them.

use std::future::Future;

use cairn_core::task::essential;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// The tasks of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    runtime: Handle,
    tracker: TaskTracker,
    pub stopping: CancellationToken,
}

impl Tasks {
    /// Must be called inside the tokio runtime on which the tasks will run.
    pub(crate) fn new() -> Self {
        Self { runtime: Handle::current(), tracker: TaskTracker::new(), stopping: CancellationToken::new() }
    }

    /// Spawns a task from any thread. The task must exit when [`Self::stopping`] is cancelled. Its panic ends the process.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tracker.spawn_on(essential("metadata", task), &self.runtime);
    }

    /// Spawns a task that may be dropped at any await, and drops it when the node stops.
    pub(crate) fn spawn_until_stopped(&self, task: impl Future<Output = ()> + Send + 'static) {
        let stopping = self.stopping();
        self.spawn(async move {
            tokio::select! {
                biased;
                () = stopping.cancelled() => {}
                () = task => {}
            }
        });
    }

    pub fn stopping(&self) -> CancellationToken {
        self.stopping.clone()
    }

    /// Cheaper than [`Self::stopping`], whose clone of the token takes a lock twice. That matters because every read calls this.
    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Cancels all tasks and waits for them to exit.
    pub async fn stop(&self) {
        self.stopping.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}

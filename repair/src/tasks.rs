//! A group of long-lived tasks that are restarted after a panic, and stopped together.

use cairn_core::task::restarting;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

#[derive(Debug, Default)]
pub(crate) struct Tasks {
    /// Every task must return when this is cancelled.
    pub stop: CancellationToken,
    handles: Vec<JoinHandle<()>>,
}

impl Tasks {
    /// Each run gets a fresh clone of `initial`, so it inherits no half-changed state from one that panicked.
    pub fn spawn<T, F>(&mut self, name: &'static str, initial: T, run: impl Fn(T) -> F + Send + 'static)
    where
        T: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let stopped = self.stop.clone().cancelled_owned();
        self.handles.push(tokio::spawn(restarting(name, stopped, move || run(initial.clone()))));
    }

    pub async fn join(self) {
        for task in self.handles {
            if let Err(error) = task.await {
                tracing::error!(%error, "a repair task was aborted");
            }
        }
    }
}

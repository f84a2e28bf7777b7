//! The results of the checks that only a node itself can make, and that are too slow to repeat for every status: its key files,
//! Vault, and the master keys that the objects need. `admin::inspect` makes the checks, and the node info RPC carries the results.

use std::sync::OnceLock;
use std::time::Duration;

use cairn_admin_api::api::kms::NodeKeys;
use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_core::lock::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Longer than a node waits for Vault.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(4);

/// Inspections are normally a minute apart. If the last one is older than this, the next one hangs.
const AGE_MAX: Duration = Duration::from_secs(5 * 60);

const REQUESTS_MAX: usize = 64;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Inspection {
    /// The messages do not name the node that has made them.
    pub problems: Vec<Problem>,
    /// `None` if the node does not serve S3.
    pub keys: Option<NodeKeys>,
    /// Whether some checks have not finished, so that there may be further problems.
    pub is_incomplete: bool,
}

#[derive(Debug, Default)]
pub struct Inspector {
    state: Mutex<State>,
    /// Not set in the simulator, which has no key files to inspect.
    requests: OnceLock<mpsc::Sender<oneshot::Sender<()>>>,
}

#[derive(Debug, Default)]
struct State {
    latest: Inspection,
    /// When `latest` was published, or else when the inspections were started.
    since: Option<Instant>,
    /// Whether a caller has given up waiting for the checks that are running.
    is_overdue: bool,
}

impl Inspector {
    /// Returns the requests for a new inspection. Panics if called twice.
    pub fn start(&self) -> mpsc::Receiver<oneshot::Sender<()>> {
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        self.requests.set(sender).expect("the inspections are started only once");
        self.publish(Inspection { is_incomplete: true, ..Inspection::default() });
        receiver
    }

    pub fn publish(&self, latest: Inspection) {
        *self.state.lock() = State { latest, since: Some(Instant::now()), is_overdue: false };
    }

    pub fn latest(&self) -> Inspection {
        let state = self.state.lock();
        let mut latest = state.latest.clone();
        if state.since.is_some_and(|since| since.elapsed() > AGE_MAX) {
            let message = "the checks of the keys have not finished for five minutes, so new faults would go unnoticed";
            let next = "Check the filesystems that hold the state directory, the key files and the drives.";
            latest
                .problems
                .push(Problem::new(ProblemKind::NodeUnchecked, Severity::Warning, message, next).about("keys"));
            latest.is_incomplete = false;
        }
        latest
    }

    /// Waits for an inspection that begins after this call. If that takes long, the previous results are marked as incomplete.
    pub async fn refresh(&self) {
        let Some(requests) = self.requests.get() else { return };
        if self.state.lock().is_overdue {
            return;
        }
        let (reply, done) = oneshot::channel();
        // If the queue is full, an inspection is about to begin anyway. If it is closed, the node is stopping.
        if requests.try_send(reply).is_ok() && tokio::time::timeout(REFRESH_TIMEOUT, done).await.is_err() {
            let mut state = self.state.lock();
            state.is_overdue = true;
            state.latest.is_incomplete = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn inspection_that_hangs_needs_attention() {
        let inspector = Inspector::default();
        let _requests = inspector.start();
        inspector.publish(Inspection::default());
        tokio::time::advance(AGE_MAX).await;
        assert_eq!(inspector.latest().problems, []);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(inspector.latest().problems[0].severity.needs_attention());
    }
}

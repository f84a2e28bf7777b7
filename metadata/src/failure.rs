//! Records a fatal failure of the node. The first cause is kept and reported to all waiters.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::checkpoint::corruption_marker::CorruptionMarker;
use crate::error::NodeFailure;

/// Whether and why the node has failed. Clones share state.
#[derive(Debug, Clone, Default)]
pub(crate) struct FailureSignal {
    cause: Arc<OnceLock<NodeFailure>>,
    wait: CancellationToken,
    /// The marker file, which is written if the cause of the failure is the LSM store.
    marker: Option<CorruptionMarker>,
}

impl FailureSignal {
    pub(crate) fn with_marker(marker: CorruptionMarker) -> Self {
        Self { marker: Some(marker), ..Self::default() }
    }

    /// Stops the node. Later causes are assumed to follow from the first and are only logged.
    pub(crate) fn fail(&self, cause: NodeFailure) {
        tracing::error!(%cause, "metadata node failed and is stopping");
        // Write the marker before waking the waiters, which terminate the process.
        if let (NodeFailure::Rows { .. }, Some(marker), None) = (&cause, &self.marker, self.cause.get()) {
            marker.create();
        }
        if self.cause.set(cause).is_ok() {
            self.wait.cancel();
        }
    }

    pub(crate) fn cause(&self) -> Option<NodeFailure> {
        self.cause.get().cloned()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.cause.get().is_some()
    }

    pub(crate) async fn wait(&self) -> NodeFailure {
        self.wait.cancelled().await;
        self.cause().expect("the cause is set before the token is cancelled")
    }
}

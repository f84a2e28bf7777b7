//! Records a fatal failure of the node. The first cause is kept and reported to all waiters.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::error::NodeFailure;
use crate::suspicion::Suspicion;

/// Whether and why the node has failed. Clones share state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Failure {
    cause: Arc<OnceLock<NodeFailure>>,
    happened: CancellationToken,
    /// Written if the LSM store is the cause.
    suspicion: Option<Suspicion>,
}

impl Failure {
    pub(crate) fn noting(suspicion: Suspicion) -> Self {
        Self { suspicion: Some(suspicion), ..Self::default() }
    }

    /// Stops the node. Later causes are assumed to follow from the first and are only logged.
    pub(crate) fn fail(&self, cause: NodeFailure) {
        tracing::error!(%cause, "metadata node failed and is stopping");
        // Write the marker before waking the waiters, which terminate the process.
        if let (NodeFailure::Rows { .. }, Some(suspicion), None) = (&cause, &self.suspicion, self.cause.get()) {
            suspicion.leave();
        }
        if self.cause.set(cause).is_ok() {
            self.happened.cancel();
        }
    }

    pub(crate) fn cause(&self) -> Option<NodeFailure> {
        self.cause.get().cloned()
    }

    pub(crate) fn has_happened(&self) -> bool {
        self.cause.get().is_some()
    }

    /// Waits until the node fails.
    pub(crate) async fn happened(&self) -> NodeFailure {
        self.happened.cancelled().await;
        self.cause().expect("the cause is set before the token is cancelled")
    }
}

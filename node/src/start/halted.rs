//! A node that cannot apply a log entry, because that panics, stays up and names the entry (`docs/design/metadata.md#failures`).
//!
//! It responds with 503. A cluster node also keeps its log open for a recovery, and serves its chunks. Every start tries the entry again.

use cairn_admin_api::api::node::halted_remedy;
use cairn_core::NodeId;
use cairn_metadata::{ApplyPanic, NodeFailure};

use crate::metadata_store::MetadataStore;
use crate::start::failure::StartFailure;
use crate::start::phase::{Phase, Startup};
use crate::terminal;

/// Part of the line that a halted node prints in place of its banner.
pub const ANNOUNCEMENT: &str = "has halted";

pub(crate) fn enter(startup: &Startup, node: NodeId, panic: &ApplyPanic) {
    terminal::notice(format_args!("this node {ANNOUNCEMENT}, because {panic}. {}", halted_remedy(panic.index.0)));
    startup.enter(Phase::Halted { node, index: panic.index });
}

/// Runs `starting`, the rest of a standalone server's start. If that fails because a log entry panics or the log has stopped, the
/// store is stopped too. A panic is then returned in place of the error that it caused.
pub(super) async fn unless_halted<T>(
    store: MetadataStore,
    starting: impl Future<Output = Result<T, StartFailure>>,
) -> Result<T, StartFailure> {
    match (starting.await, store.node.status().failure) {
        (Err(_), Some(cause @ NodeFailure::Panicked(_))) => {
            store.stop().await?;
            Err(StartFailure::Stopped(cause))
        }
        (Err(failure), _) if !store.report.read_only && store.log.stats().stopped => {
            if let Err(error) = store.stop().await {
                tracing::info!(error = format!("{error:#}"), "errors while stopping after a failed start");
            }
            Err(failure)
        }
        (started, _) => started,
    }
}

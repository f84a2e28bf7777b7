//! A node that cannot apply a log entry, because that panics, stays up and names the entry (ADR 0105).
//!
//! It responds with 503. A cluster node also keeps its log open for a recovery, and serves its chunks. Every start tries the entry again.

use cairn_admin_api::api::node::halted_remedy;
use cairn_core::NodeId;
use cairn_metadata::{ApplyPanic, NodeFailure};

use crate::metadata_store::MetadataStore;
use crate::start::phase::{Phase, Startup};
use crate::terminal;

/// In the line that a halted node prints in place of its banner.
pub const ANNOUNCEMENT: &str = "has halted";

pub(crate) fn enter(startup: &Startup, node: NodeId, panic: &ApplyPanic) {
    terminal::notice(format_args!("this node {ANNOUNCEMENT}, because {panic}. {}", halted_remedy(panic.index.0)));
    startup.enter(Phase::Halted { node, index: panic.index });
}

/// Runs the rest of a standalone server's start. If an entry has panicked, or does so meanwhile, stops the store and fails with that.
pub(crate) async fn unless_halted<T>(
    store: MetadataStore,
    starting: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let panic = match store.node.halted() {
        Some(panic) => panic.clone(),
        None => match (starting.await, store.node.status().failure) {
            (Err(_), Some(NodeFailure::Panicked(panic))) => panic,
            (started, _) => return started,
        },
    };
    store.stop().await?;
    Err(NodeFailure::Panicked(panic).into())
}

//! A node that cannot apply a log entry, because that panics, stays up and names the entry (ADR 0105).
//!
//! It responds with 503. A cluster node also keeps its log open for a recovery, and serves its chunks. Every start tries the entry again.

use cairn_admin_api::api::node::halted_remedy;
use cairn_core::NodeId;
use cairn_metadata::{ApplyPanic, NodeFailure};

use crate::runtime::metadata_store::{MetadataStore, apply_panic};
use crate::runtime::process::Process;
use crate::runtime::service_manager;
use crate::runtime::standalone;
use crate::runtime::startup::{Phase, Startup};
use crate::terminal;

/// In the line that a halted node prints in place of its banner.
pub const ANNOUNCEMENT: &str = "has halted";

pub(super) fn enter(startup: &Startup, node: NodeId, panic: &ApplyPanic) {
    terminal::notice(format_args!("this node {ANNOUNCEMENT}, because {panic}. {}", halted_remedy(panic.index.0)));
    startup.enter(Phase::Halted { node, index: panic.index });
}

/// Runs the rest of a standalone server's start. If an entry has panicked, or does so meanwhile, stops the store and fails with that.
pub(super) async fn unless_halted<T>(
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

/// If an entry's panic has caused `error`, a standalone server responds with 503 until a shutdown signal. Otherwise returns the error.
///
/// `settings` are the arguments that `cairn recover` needs, if they are not those of the server.
pub(super) async fn hold(
    process: &mut Process,
    node: NodeId,
    settings: Option<&str>,
    error: anyhow::Error,
) -> anyhow::Result<()> {
    let Some(panic) = apply_panic(&error) else { return Err(error) };
    enter(&process.startup, node, panic);
    if let Some(settings) = settings {
        terminal::notice(format_args!("the whole command is `cairn recover --before {} {settings}`", panic.index.0));
    }
    standalone::record(process, node)?;
    process.begin_not_ready()?;
    terminal::print(format_args!("Cairn {ANNOUNCEMENT} on {}", process.s3_endpoint()));
    service_manager::ready(process.startup.phase().message());
    process.interrupt.received().await
}

//! The kinds of server process. Each prepares its drives and keys, and gives the main loop a way to start and to serve.

pub mod cluster_node;
pub mod dev;
pub mod server;

use cairn_core::NodeId;

use crate::process::{Process, banner, service_manager};
use crate::start::failure::StartFailure;
use crate::start::halted::{self, ANNOUNCEMENT};
use crate::terminal;

/// Returns `failure`, unless its cause is a log entry that panics when applied. In that case the standalone server stays up, and
/// responds with 503 until a shutdown signal.
///
/// `settings` are the arguments that the operator must give to `cairn recover`, if they differ from those of the server.
async fn wait_if_halted(
    process: &mut Process,
    node: NodeId,
    settings: Option<&str>,
    failure: StartFailure,
) -> anyhow::Result<()> {
    let Some(panic) = failure.panic() else { return Err(failure.into()) };
    halted::enter(&process.startup, node, panic);
    if let Some(settings) = settings {
        terminal::notice(format_args!("the whole command is `cairn recover --before {} {settings}`", panic.index.0));
    }
    banner::record(process, node)?;
    process.begin_not_ready()?;
    terminal::print(format_args!("Cairn {ANNOUNCEMENT} on {}", process.s3_endpoint()));
    service_manager::ready(process.startup.phase().message());
    process.interrupt.received().await
}

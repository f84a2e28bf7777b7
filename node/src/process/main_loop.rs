//! The main loop of every server process (`docs/design/process.md#the-main-loop`).
//!
//! ```text
//! start -> serve -> finish the running requests -> stop the components -> exit
//!   ^                                                      |
//!   +---- recoverable failure, new address or generation --+
//! ```

use std::path::PathBuf;
use std::time::Duration;

use cairn_metadata::NodeFailure;

use crate::process::Process;
use crate::process::restart::{self, RestartPolicy, StopReason};
use crate::start::NodeRuntime;
use crate::start::failure::StartFailure;
use crate::start::shutdown::StopError;
use crate::start::storage_only::StorageNode;
use crate::terminal;

const START_ATTEMPTS_MAX: u32 = 20;
const START_RETRY_DELAY: Duration = Duration::from_millis(500);

/// What differs between `cairn dev`, a standalone server, a cluster node and a storage-only node.
pub(super) trait Mode {
    /// Whether this mode restarts after the failure. `added` lists the drives that were added since the last start.
    fn restarts_after(&self, _cause: &NodeFailure, _added: &[PathBuf]) -> bool {
        true
    }

    /// Starts the components, and serves until they must be stopped. Returns `None` if a shutdown interrupted the start.
    async fn start_and_serve(
        &mut self,
        process: &mut Process,
    ) -> Result<Option<(Components, StopReason)>, StartFailure>;
}

pub(super) enum Components {
    Full(Box<NodeRuntime>),
    StorageOnly(Box<StorageNode>),
}

impl Components {
    fn added_drives(&self) -> Vec<PathBuf> {
        match self {
            Self::Full(runtime) => runtime.added_drives(),
            Self::StorageOnly(node) => node.added_drives(),
        }
    }

    async fn stop(self) -> Result<(), StopError> {
        match self {
            Self::Full(runtime) => Box::pin(runtime.stop()).await,
            Self::StorageOnly(node) => Box::pin(node.stop()).await,
        }
    }
}

/// Runs until a shutdown or an unrecoverable failure.
pub(super) async fn run<M: Mode>(process: &mut Process, mode: &mut M) -> Result<(), StartFailure> {
    let mut policy = RestartPolicy::default();
    let mut started = Box::pin(mode.start_and_serve(process)).await?;
    while let Some((components, reason)) = started {
        let added = components.added_drives();
        // This start had to drop drives from the log. Those drives caused the previous restart, so a further failure is a new
        // problem: reset the limit on repeated restarts.
        if matches!(&components, Components::Full(runtime) if runtime.store.was_forced()) {
            policy = RestartPolicy::default();
        }
        match reason {
            StopReason::Exit(result) => {
                let stopped = components.stop().await;
                return Ok(result.and(stopped.map_err(anyhow::Error::from))?);
            }
            StopReason::Restart(reason) => {
                terminal::notice(format_args!("{reason}; restarting"));
                if !restart::stopped_completely(components.stop()).await {
                    return Err(anyhow::anyhow!("the node could not be restarted").into());
                }
            }
            StopReason::Removed(removal) => {
                if !restart::stopped_completely(components.stop()).await || !policy.admit() {
                    return Err(StartFailure::Other(removal.into()));
                }
                terminal::notice(format_args!("{removal}; restarting"));
            }
            StopReason::Failed(cause) => {
                let has_stopped = restart::stopped_completely(components.stop()).await;
                // A drive's write error bypasses the limit on restarts, because the next start drops a drive that keeps failing,
                // if it can.
                let is_drive_at_fault = matches!(cause, NodeFailure::Log(_)) && process.env.faults.take_write_failure();
                if !has_stopped
                    || !(is_drive_at_fault || (mode.restarts_after(&cause, &added) && policy.should_restart(&cause)))
                {
                    return Err(StartFailure::Stopped(cause));
                }
                terminal::notice(format_args!("{cause}; restarting with the working drives"));
            }
        }
        process.is_restart = true;
        process.find_drives(added)?;
        started = start_again(process, mode).await?;
    }
    Ok(())
}

/// Starts again after a stop. If that start fails because of a write error on a drive, it is retried, at most
/// `START_ATTEMPTS_MAX` times.
async fn start_again<M: Mode>(
    process: &mut Process,
    mode: &mut M,
) -> Result<Option<(Components, StopReason)>, StartFailure> {
    let mut attempts = 1;
    loop {
        match Box::pin(mode.start_and_serve(process)).await {
            Err(failure) if attempts < START_ATTEMPTS_MAX && process.env.faults.take_write_failure() => {
                terminal::notice(format_args!("{:#}; trying again", anyhow::Error::from(failure)));
                tokio::time::sleep(START_RETRY_DELAY).await;
                attempts += 1;
            }
            started => return started,
        }
    }
}

//! In-process restart after a failure of the log or the LSM store.
//!
//! ```text
//! too few log drives, or unreadable runs -> stop all components -> start again and inspect the drives
//!     standalone:   the log is complete -> continue, or serve reads and report why writes fail
//!     cluster node: the log is unusable -> rejoin under a new member id
//! ```
//!
//! The process keeps its listening socket, so connections wait meanwhile. If the node fails again soon after a restart, the
//! process exits and leaves the restart to the service manager, unless the cause is a new write error on a drive.

use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use cairn_metadata::NodeFailure;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::start::member::Removal;
use crate::start::shutdown::StopError;

/// Do not restart again if the previous restart was less than this long ago.
const RESTART_INTERVAL_MIN: Duration = Duration::from_secs(30);

/// Why a node has stopped serving.
#[derive(Debug)]
pub enum StopReason {
    /// The process ends with this result.
    Exit(anyhow::Result<()>),
    /// The node's address or generation has changed, or a drive has returned. The string says which.
    Restart(String),
    /// [`RestartPolicy`] decides whether the node starts again.
    Failed(NodeFailure),
    /// The node was removed from the Raft group. It restarts to get a new member id, unless it has just restarted.
    Removed(Removal),
}

impl StopReason {
    pub fn drive_cleared() -> Self {
        Self::Restart("a failed drive has been cleared".to_owned())
    }
}

#[derive(Debug, Default)]
pub struct RestartPolicy {
    last: Option<Instant>,
}

impl RestartPolicy {
    /// Whether to restart after this failure. Call it once for each failure.
    pub fn should_restart(&mut self, cause: &NodeFailure) -> bool {
        match cause {
            NodeFailure::Log(_) | NodeFailure::Rows { .. } => self.admit(),
            // Always restart, because the failure cannot repeat. After a divergence, the next start opens no log. After a panic,
            // the next start applies the entry or halts before it.
            NodeFailure::Diverged { .. } | NodeFailure::Panicked(_) => true,
            // An entry that this release cannot apply would fail again.
            NodeFailure::Entry { .. } | NodeFailure::Outdated { .. } | NodeFailure::Raft(_) => false,
        }
    }

    /// Counts a restart, unless the previous one was too recent. Returns whether it may take place.
    pub fn admit(&mut self) -> bool {
        let now = Instant::now();
        let is_due = self.last.is_none_or(|last| now.duration_since(last) >= RESTART_INTERVAL_MIN);
        if is_due {
            self.last = Some(now);
        }
        is_due
    }
}

/// Waits for the components to stop, ignoring errors caused by the original failure. Returns false if one did not stop in time:
/// it may hold the directory locks forever, so the process must exit.
pub async fn stopped_completely(stopping: impl Future<Output = Result<(), StopError>>) -> bool {
    let Err(error) = stopping.await else { return true };
    tracing::info!(error = format!("{error:#}"), "errors while stopping for a restart");
    matches!(error, StopError::Failed(_))
}

/// Duplicates a listener. While no copy accepts connections, they wait in the kernel's queue.
pub fn duplicate_listener(listener: &TcpListener) -> io::Result<TcpListener> {
    let descriptor = listener.as_fd().try_clone_to_owned()?;
    TcpListener::from_std(std::net::TcpListener::from(descriptor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn restarts_are_rate_limited() {
        let log = || NodeFailure::Log("two of three drives are gone".into());
        let mut policy = RestartPolicy::default();
        assert!(!policy.should_restart(&NodeFailure::Entry { index: 7, reason: "from a later release".into() }));
        assert!(policy.should_restart(&log()));
        assert!(!policy.should_restart(&log()), "no second restart within the interval");
        tokio::time::advance(RESTART_INTERVAL_MIN).await;
        assert!(policy.should_restart(&log()));
    }

    #[tokio::test]
    async fn connection_waits_between_two_listeners() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        drop(duplicate_listener(&listener).unwrap());
        let client = tokio::net::TcpStream::connect(address).await.unwrap();
        let next = duplicate_listener(&listener).unwrap();
        let (_, peer) = next.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
    }
}

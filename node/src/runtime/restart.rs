//! In-process restart after a failure of the log or the LSM store.
//!
//! ```text
//! too few log drives, or unreadable runs -> stop all components -> start again and inspect the drives
//!     standalone:   the log is complete -> continue, or serve reads and report why writes fail
//!     cluster node: the log is unusable -> rejoin under a new member id
//! ```
//!
//! The process keeps its listening socket, so connections wait meanwhile. If it fails again soon, it exits and leaves
//! the restart to the service manager.

use std::future::Future;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use cairn_metadata::NodeFailure;
use cairn_storage_node::DirError;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::runtime::shutdown::LeftBehind;

/// Do not restart again if the previous restart was less than this long ago.
const LIFE_LEAST: Duration = Duration::from_secs(30);

/// How long to wait for a directory lock, which the last reader of a closed drive may still hold.
const LOCKS_MAX: Duration = Duration::from_secs(5);

const LOCKS_REST: Duration = Duration::from_millis(50);

/// Why serving stopped.
#[derive(Debug)]
pub enum Ended {
    /// A shutdown signal arrived.
    Asked,
    /// A failure requires a restart.
    Failed(Failed),
}

/// What a restart needs from the previous run.
#[derive(Debug)]
pub struct Failed {
    pub cause: NodeFailure,
    /// The directories of drives added since startup, which are not in the configuration yet.
    pub taken_in: Vec<PathBuf>,
}

/// Decides whether to restart in process.
#[derive(Debug, Default)]
pub struct Again {
    last: Option<Instant>,
}

impl Again {
    /// Whether to restart after this failure. Call it once for each failure.
    pub fn after(&mut self, cause: &NodeFailure) -> bool {
        let now = Instant::now();
        let mends = match cause {
            NodeFailure::Log(_) | NodeFailure::Rows { .. } => true,
            // An entry that this release cannot apply would fail again.
            NodeFailure::Entry { .. } | NodeFailure::Raft(_) => false,
        };
        let soon = self.last.is_some_and(|last| now.duration_since(last) < LIFE_LEAST);
        if mends && !soon {
            self.last = Some(now);
        }
        mends && !soon
    }
}

/// Waits for the components to stop, ignoring errors caused by the original failure. Returns false if one was
/// abandoned: it may hold the directory locks forever, so the process must exit.
pub async fn roles_end(ending: impl Future<Output = anyhow::Result<()>>) -> bool {
    let Err(error) = ending.await else { return true };
    tracing::info!(error = format!("{error:#}"), "errors while stopping for a restart");
    !error.is::<LeftBehind>()
}

/// Retries `open` while a directory is still locked by this process or a killed predecessor.
pub async fn patiently<T>(open: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let until = Instant::now() + LOCKS_MAX;
    loop {
        match open() {
            Err(error) if matches!(error.downcast_ref(), Some(DirError::Locked(_))) && Instant::now() < until => {
                tokio::time::sleep(LOCKS_REST).await;
            }
            opened => return opened,
        }
    }
}

/// Duplicates a listener. While no copy accepts connections, they wait in the kernel's queue.
pub fn another(listener: &TcpListener) -> io::Result<TcpListener> {
    let same = listener.as_fd().try_clone_to_owned()?;
    TcpListener::from_std(std::net::TcpListener::from(same))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn restarts_are_rate_limited() {
        let log = || NodeFailure::Log("two of three drives are gone".into());
        let mut again = Again::default();
        assert!(!again.after(&NodeFailure::Entry { index: 7, reason: "from a later release".into() }));
        assert!(again.after(&log()));
        assert!(!again.after(&log()), "no second restart within the interval");
        tokio::time::advance(LIFE_LEAST).await;
        assert!(again.after(&log()));
    }

    #[tokio::test]
    async fn connection_waits_between_two_listeners() {
        let kept = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = kept.local_addr().unwrap();
        drop(another(&kept).unwrap());
        let client = tokio::net::TcpStream::connect(address).await.unwrap();
        let next = another(&kept).unwrap();
        let (_, peer) = next.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
    }
}

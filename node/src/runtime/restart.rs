//! A process whose log or rows have failed begins again by itself, where another start is what mends it.
//!
//! ```text
//! too few drives of the log are left, or its rows cannot be read -> the roles end -> a start, which looks what each drive has
//!     alone:           all of the log is there -> goes on, or is read and says why nothing can be written
//!     in a cluster:    too little of it is     -> takes part under another id, with what the others have
//! ```
//! Connections wait meanwhile: the process keeps its address. What fails again soon is for whoever looks after processes.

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

/// Who fails sooner than this after another start has nothing to expect of a third one.
const LIFE_LEAST: Duration = Duration::from_secs(30);

/// How long what was open a moment ago may stay locked: the last that reads from it may be about to let it go.
const LOCKS_MAX: Duration = Duration::from_secs(5);

/// How often a lock is tried.
const LOCKS_REST: Duration = Duration::from_millis(50);

/// How the roles of a process came to their end.
#[derive(Debug)]
pub enum Ended {
    /// Somebody asked for it.
    Asked,
    /// Something failed that only another start mends.
    Failed(Failed),
}

/// What another start needs to know of the one before.
#[derive(Debug)]
pub struct Failed {
    /// What failed.
    pub cause: NodeFailure,
    /// Directories of drives that were taken in since, which no list has yet.
    pub taken_in: Vec<PathBuf>,
}

/// Remembers when the process began again.
#[derive(Debug, Default)]
pub struct Again {
    last: Option<Instant>,
}

impl Again {
    /// Whether to begin again after this. To be asked once for each failure.
    pub fn after(&mut self, cause: &NodeFailure) -> bool {
        let now = Instant::now();
        let mends = match cause {
            NodeFailure::Log(_) | NodeFailure::Rows { .. } => true,
            // What this release cannot apply it cannot apply the next time either.
            NodeFailure::Entry { .. } | NodeFailure::Raft(_) => false,
        };
        let soon = self.last.is_some_and(|last| now.duration_since(last) < LIFE_LEAST);
        if mends && !soon {
            self.last = Some(now);
        }
        mends && !soon
    }
}

/// Waits for the end of the roles, whose errors are consequences of what failed before. Whether they came to it: what is left behind
/// may hold the directories for ever, and then only the end of the process is left.
pub async fn roles_end(ending: impl Future<Output = anyhow::Result<()>>) -> bool {
    let Err(error) = ending.await else { return true };
    tracing::info!(error = format!("{error:#}"), "not everything ended in order");
    !error.is::<LeftBehind>()
}

/// Opens directories that this process, or one that was just killed, may still be letting go.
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

/// Another listener at the same address: connections that come while nobody accepts them wait in the kernel's queue.
pub fn another(listener: &TcpListener) -> io::Result<TcpListener> {
    let same = listener.as_fd().try_clone_to_owned()?;
    TcpListener::from_std(std::net::TcpListener::from(same))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_begins_again_once_and_then_after_a_while() {
        let log = || NodeFailure::Log("two of three drives are gone".into());
        let mut again = Again::default();
        assert!(!again.after(&NodeFailure::Entry { index: 7, reason: "from a later release".into() }));
        assert!(again.after(&log()));
        assert!(!again.after(&log()), "it did not help");
        tokio::time::advance(LIFE_LEAST).await;
        assert!(again.after(&log()));
    }

    #[tokio::test]
    async fn who_comes_between_two_listeners_waits() {
        let kept = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = kept.local_addr().unwrap();
        drop(another(&kept).unwrap());
        let client = tokio::net::TcpStream::connect(address).await.unwrap();
        let next = another(&kept).unwrap();
        let (_, peer) = next.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
    }
}

//! Detects the exit of the process that started this one.
//!
//! It polls, because the parent-death signal exists only on Linux, and also fires when only the starting thread ends.

use std::time::Duration;

use anyhow::Context as _;
use cairn_platform::process::has_exited;
use rustix::process::getppid;
use tokio_util::sync::CancellationToken;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub struct Parent {
    exit: CancellationToken,
}

impl Parent {
    /// Watches the process with this id, or else the current parent. Fails if it has exited.
    pub fn watch(pid: Option<u32>) -> anyhow::Result<Self> {
        let current = || getppid().map(|pid| pid.as_raw_nonzero().get().cast_unsigned());
        // A parent id of 1 usually means that the real parent has exited, because process 1 adopts orphans.
        let pid = pid.or(current().filter(|pid| *pid != 1)).context(
            "the parent process has already exited, or is outside this container. If it is process 1, use --exit-with-parent=1",
        )?;
        // If `pid` is the direct parent, check that `getppid` still returns it, which works even if the id is reused. If a
        // subshell or a wrapper is in between, check whether a process with that id still runs.
        let is_direct = current() == Some(pid);
        let is_alive = move || if is_direct { current() == Some(pid) } else { !has_exited(pid) };
        anyhow::ensure!(is_alive(), "the parent process {pid} has already exited");
        let exit = CancellationToken::new();
        let parent = Self { exit: exit.clone() };
        std::thread::Builder::new().name("parent".to_owned()).spawn(move || {
            while is_alive() {
                std::thread::sleep(POLL_INTERVAL);
            }
            exit.cancel();
        })?;
        Ok(parent)
    }

    pub async fn exited(&self) {
        self.exit.cancelled().await;
    }
}

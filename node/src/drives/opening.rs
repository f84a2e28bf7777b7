//! Opens the drives of a node in parallel, each on its own thread, and prints the progress of a slow start.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::fault::{Fault, FaultKind};
use cairn_journal::WriterMode;
use cairn_storage_node::{Drive, DriveDir, DriveOptions, OpenError, OpenProgress};
use futures::future::join_all;
use tokio::sync::oneshot;

use crate::environment::Environment;
use crate::terminal;

const PRINT_INTERVAL: Duration = Duration::from_secs(10);

/// A drive that makes no progress for this long counts as failed. The drives of a node that is still opening them are
/// never declared lost, so one hung disk would otherwise keep all of them unavailable and unrepaired.
const STALL_TIMEOUT: Duration = Duration::from_secs(15 * 60);

type Opened = Result<Arc<Drive>, OpenError>;

/// Returns the results in the order of `dirs`. A simulation opens the drives one after the other, on the calling task.
pub async fn open_all(env: &Environment, dirs: &[Arc<DriveDir>], options: &DriveOptions) -> Vec<Opened> {
    if env.writer_mode == WriterMode::Task {
        return dirs
            .iter()
            .map(|dir| Drive::open(dir.clone(), options, env.clock.clone(), env.entropy.clone()))
            .collect();
    }
    join_all(dirs.iter().map(|dir| open_on_thread(env, dir, options))).await
}

/// Opens the drive on a thread of its own. With `spawn_blocking`, a hung disk would block the runtime's shutdown.
async fn open_on_thread(env: &Environment, dir: &Arc<DriveDir>, options: &DriveOptions) -> Opened {
    let drive = dir.identity().drive;
    let failed = |reason: String| OpenError::Directory { drive, reason: Fault::new(FaultKind::Failed, reason) };
    let progress = Arc::new(OpenProgress::default());
    let (sender, mut receiver) = oneshot::channel();
    let open = {
        let (dir, options, progress) = (dir.clone(), options.clone(), progress.clone());
        let (clock, entropy) = (env.clock.clone(), env.entropy.clone());
        // The receiver is gone if the start was canceled or the drive stalled.
        move || drop(sender.send(Drive::open_with_progress(dir, &options, clock, entropy, &progress)))
    };
    let thread = std::thread::Builder::new().name(format!("open-{drive}"));
    thread.spawn(open).map_err(|error| failed(format!("cannot start a thread to open it: {error}")))?;
    let (mut previous, mut stalled) = (progress.steps(), Duration::ZERO);
    while stalled < STALL_TIMEOUT {
        if let Ok(opened) = tokio::time::timeout(PRINT_INTERVAL, &mut receiver).await {
            return opened.map_err(|_| failed("the thread that opened it panicked".to_owned()))?;
        }
        let (done, total) = progress.steps();
        stalled = if (done, total) == previous { stalled + PRINT_INTERVAL } else { Duration::ZERO };
        previous = (done, total);
        terminal::notice(format_args!("opening drive {}: {}%", dir.path().display(), 100 * done / total.max(1)));
    }
    Err(failed(format!("opening it made no progress for {} minutes; check the disk", STALL_TIMEOUT.as_secs() / 60)))
}

//! Supervision of long-lived tasks. A task that panics is either restarted and reported, or ends the process.
//!
//! A task can be restarted if it derives its state from the rows or the drives. A task that owns a queue, or state that others
//! depend on, cannot: it is *essential*. Panics are recorded for the whole process, not for each node.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt;
use minicbor::{Decode, Encode};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::backoff::Backoff;
use crate::lock::Mutex;

const RESTART_DELAY_MIN: Duration = Duration::from_secs(1);

/// The longest restart delay. The delay is reset to the minimum once a task has run for this long.
const RESTART_DELAY_MAX: Duration = Duration::from_secs(60);

/// How long a panic is reported.
const REPORTED_FOR: Duration = Duration::from_secs(3600);

/// Limits a panic message, so that the records of all tasks fit in one control message.
const MESSAGE_BYTES_MAX: usize = 200;

static PANICS: Mutex<BTreeMap<&str, (Instant, TaskPanic)>> = Mutex::new(BTreeMap::new());
static EXITS_ON_PANIC: AtomicBool = AtomicBool::new(false);

/// A task that has panicked and is restarted.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct TaskPanic {
    #[n(0)]
    pub task: String,
    /// How often the task has panicked since the process started.
    #[n(1)]
    pub count: u64,
    /// The message of the last panic.
    #[n(2)]
    pub message: String,
}

/// The tasks of this process that have panicked within the last hour.
pub fn recent_panics() -> Vec<TaskPanic> {
    let panics = PANICS.lock();
    panics.values().filter(|(time, _)| time.elapsed() < REPORTED_FOR).map(|(_, panic)| panic.clone()).collect()
}

/// The start of a panic's message.
pub fn message_of(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

fn record(task: &'static str, panic: &(dyn Any + Send)) {
    let message = message_of(panic).replace(char::is_control, " ");
    tracing::error!(task, panic = message, "a background task panicked and will be restarted");
    let mut panics = PANICS.lock();
    let count = panics.get(task).map_or(0, |(_, earlier)| earlier.count) + 1;
    panics.insert(task, (Instant::now(), TaskPanic { task: task.to_owned(), count, message }));
}

/// Runs the future that `start` returns. After a panic it waits and starts another, unless `stopped` completes first.
pub async fn restarting<F: Future<Output = ()>>(
    name: &'static str,
    stopped: impl Future,
    mut start: impl FnMut() -> F,
) {
    let mut stopped = pin!(stopped);
    let mut backoff = Backoff::new(RESTART_DELAY_MIN, RESTART_DELAY_MAX);
    loop {
        let started = tokio::time::Instant::now();
        match AssertUnwindSafe(Box::pin(start())).catch_unwind().await {
            Ok(()) => return,
            Err(panic) => record(name, &*panic),
        }
        if started.elapsed() >= RESTART_DELAY_MAX {
            backoff.reset();
        }
        if tokio::time::timeout(backoff.next_delay(), &mut stopped).await.is_ok() {
            return;
        }
    }
}

/// Like [`restarting`], for the body of a thread. The delay does not grow, because a shutdown cannot interrupt it.
pub fn restarting_thread(name: &'static str, mut run: impl FnMut()) {
    while let Err(panic) = catch_unwind(AssertUnwindSafe(&mut run)) {
        record(name, &*panic);
        std::thread::sleep(RESTART_DELAY_MIN);
    }
}

/// Sets whether the panic of an [`essential`] task ends the process. It is off in tests, which run many nodes in one process.
pub fn set_exit_on_panic(exits: bool) {
    EXITS_ON_PANIC.store(exits, Ordering::Relaxed);
}

/// Exits the process at once if `task` panics. An orderly shutdown might wait for the dead task, and an abrupt exit loses nothing
/// that was acknowledged.
pub fn essential<F: Future>(name: &'static str, task: F) -> impl Future<Output = F::Output> {
    AssertUnwindSafe(task).catch_unwind().map(move |result| {
        result.unwrap_or_else(|panic| {
            if EXITS_ON_PANIC.load(Ordering::Relaxed) {
                tracing::error!(
                    task = name,
                    panic = message_of(&*panic),
                    "stopping, because an essential task panicked. Start the node again, and report this bug"
                );
                std::process::exit(1);
            }
            resume_unwind(panic)
        })
    })
}

/// Runs a computation that a client can make long, and meanwhile moves the other tasks of this tokio worker to another thread.
/// Otherwise one such request per core would stall the node, including Raft. The caller bounds how many run at once.
pub fn run_long<T>(work: impl FnOnce() -> T) -> T {
    let has_workers = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_workers { tokio::task::block_in_place(work) } else { work() }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::process::Command;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_long_computation() {
        let computation = tokio::spawn(async {
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            run_long(move || receiver.recv_timeout(Duration::from_secs(60)))
        });
        assert_eq!(computation.await.unwrap(), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn task_is_restarted_with_a_growing_delay_and_reported() {
        let began = tokio::time::Instant::now();
        let mut starts = Vec::new();
        restarting("flaky", pending::<()>(), || {
            starts.push(began.elapsed().as_secs());
            let run = starts.len();
            async move { assert!(run > 8, "run\n{run}") }
        })
        .await;
        assert_eq!(starts, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert!(recent_panics().contains(&TaskPanic { task: "flaky".into(), count: 8, message: "run 8".into() }));
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_task_is_not_restarted() {
        restarting("stopped", async {}, || async { panic!("always") }).await;
        assert!(recent_panics().contains(&TaskPanic { task: "stopped".into(), count: 1, message: "always".into() }));
    }

    #[tokio::test]
    async fn panic_of_an_essential_task_ends_the_process() {
        const IS_CHILD: &str = "ESSENTIAL_TASK_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            set_exit_on_panic(true);
            tokio::spawn(essential("test", async { panic!("broken") })).await.unwrap_err();
            return;
        }
        let mut child = Command::new(std::env::current_exe().unwrap());
        let output = child.arg("panic_of_an_essential_task").env(IS_CHILD, "1").output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{output:?}");
    }
}

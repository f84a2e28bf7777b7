//! The two runtimes of a server (ADR 0159).
//!
//! A runtime polls its tasks in the order in which they became ready. If Raft shared one with thousands of busy client connections,
//! each step of a commit would wait until all of them had been served, and the whole cluster would slow down with one node. Client
//! connections, and the tasks that their requests spawn, therefore have a runtime of their own.

use std::io;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

/// Far above tokio's default of 512, which a few dozen busy drives would use up. Each drive and pool has its own, lower limit.
const BLOCKING_THREADS_MAX: usize = 4096;

/// How long a stopping server waits for the threads of a runtime that are blocked on disk I/O. A hung disk may block one forever.
const BLOCKED_THREAD_TIMEOUT: Duration = Duration::from_secs(1);

static CLIENT_RUNTIME: OnceLock<Handle> = OnceLock::new();

/// Runs a server until it shuts down. A process calls this once.
pub fn run<T>(server: impl Future<Output = T>) -> io::Result<T> {
    let (node, clients) = (start_runtime("cairn-node")?, start_runtime("cairn-clients")?);
    CLIENT_RUNTIME.set(clients.handle().clone()).expect("a process runs one server");
    cairn_core::task::set_exit_on_panic(true);
    let result = node.block_on(Box::pin(server));
    // The node has stopped. Do not exit on a panic now: a leftover task may panic because its timers and threads are gone.
    cairn_core::task::set_exit_on_panic(false);
    clients.shutdown_timeout(BLOCKED_THREAD_TIMEOUT);
    node.shutdown_timeout(BLOCKED_THREAD_TIMEOUT);
    Ok(result)
}

fn start_runtime(name: &str) -> io::Result<Runtime> {
    Builder::new_multi_thread().thread_name(name).max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build()
}

/// The runtime for listeners that clients connect to. Without [`run`], as in a test, it is the current one.
pub(crate) fn client_runtime() -> Handle {
    CLIENT_RUNTIME.get().cloned().unwrap_or_else(Handle::current)
}

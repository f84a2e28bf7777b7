//! The `cairn` binary: parses the command line, runs the command, and reports a failure as one line and an exit code.
//!
//! Exit codes: 0 success, 1 failure, 2 usage error, 3 the command ran and found a problem (see the help of each command).

use std::io::Write as _;
use std::process::ExitCode;

use cairn::commands::Cli;
use cairn::commands::pasteable::with_connection;
use cairn_node::peers::duplicate::{AlreadyRunning, RefusedEarlier};

// Linux only: on macOS, jemalloc has no background thread to return memory.
#[cfg(all(target_os = "linux", feature = "jemalloc"))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    Cli::from_arguments().and_then(Cli::run).unwrap_or_else(|error| {
        // Not `eprintln!`, which panics if standard error is closed.
        writeln!(std::io::stderr(), "cairn: {}", with_connection(&one_line(&error))).unwrap_or_default();
        // The systemd unit does not restart the server after exit code 3.
        if error.is::<AlreadyRunning>() || error.is::<RefusedEarlier>() { ExitCode::from(3) } else { ExitCode::FAILURE }
    })
}

/// Joins an error and its causes, skipping any cause that an outer message already includes.
fn one_line(error: &anyhow::Error) -> String {
    let mut line = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !line.contains(&cause) {
            line = format!("{line}: {cause}");
        }
    }
    line.replace('\n', " ")
}

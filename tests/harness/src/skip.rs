//! Reports a test that cannot run on this machine.

use std::io::Write;

/// Prints why the calling test is skipped, or fails it if `CAIRN_NO_SKIP` is set, as it is in CI.
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CAIRN_NO_SKIP").is_none(), "cannot run this test: {reason}");
    let thread = std::thread::current();
    // `eprintln!` would be captured by the test runner, and discarded when the test passes.
    writeln!(std::io::stderr(), "SKIPPED {}: {reason}", thread.name().unwrap_or("test")).expect("stderr is writable");
}

//! Reports a test that cannot run on this machine.

use std::io::Write;

/// Prints why the calling test is skipped, or fails it if `CAIRN_NO_SKIP` is set, as it is in CI.
pub fn skip(reason: &str) {
    assert!(std::env::var_os("CAIRN_NO_SKIP").is_none(), "cannot run this test: {reason}");
    let thread = std::thread::current();
    // `eprintln!` would be captured by the test runner, and discarded when the test passes.
    // One write keeps the line whole, although servers write to the same pipe. `cargo verify` reads it for its summary.
    let line = format!("SKIPPED {}: {reason}\n", thread.name().unwrap_or("test"));
    std::io::stderr().write_all(line.as_bytes()).expect("stderr is writable");
}

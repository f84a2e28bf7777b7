//! Faults that tests inject into a real process.

pub(crate) mod clock_skew;
pub mod lost_writes;

/// For tests: applying a log entry that names this object key panics. The key comes from an environment variable, so that offline
/// commands and child processes see it too.
pub(crate) fn panic_on_key() -> Option<String> {
    std::env::var("CAIRN_TEST_PANIC_ON_KEY").ok()
}

//! Faults that tests inject into a real process.

pub(crate) mod clock_skew;
pub mod lost_writes;

/// The object key whose log entries panic when applied. An environment variable, so that offline commands and child processes see
/// it too.
pub(crate) fn panic_on_key() -> Option<String> {
    std::env::var("CAIRN_TEST_PANIC_ON_KEY").ok()
}

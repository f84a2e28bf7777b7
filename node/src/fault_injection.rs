//! Faults that tests inject into a real process.

pub(crate) mod clock_skew;
pub mod lost_writes;

/// The object key whose log entries panic when they are applied. A variable, so that it also reaches offline commands and child processes.
pub(crate) fn panic_on_key() -> Option<String> {
    std::env::var("CAIRN_TEST_PANIC_ON_KEY").ok()
}

//! The switch for assertions that are too expensive for a server. The simulator and the model tests turn it on.
//!
//! Tests and `cargo dev` share one build, so this cannot be `debug_assert!` or a Cargo feature. An expensive assertion
//! performs no I/O and changes no state, so that a seed takes the same course with and without it.

use std::sync::atomic::{AtomicBool, Ordering};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables the expensive assertions for the rest of the process.
pub fn enable_expensive() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub fn is_expensive_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

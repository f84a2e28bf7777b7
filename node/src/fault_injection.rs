//! Faults that tests inject into a real process.

pub(crate) mod clock_skew;
pub mod lost_writes;

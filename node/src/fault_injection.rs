//! Faults that tests inject into a real process.

pub mod clock_skew;
pub mod lost_writes;

//! Tests of the LSM store through its public interface.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod compaction;
mod disposable;
mod faults;
mod harness;
mod model;
mod receiving;

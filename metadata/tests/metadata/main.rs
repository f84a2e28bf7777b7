//! Deterministic simulation tests of the whole metadata node: the real log and LSM store on a simulated disk, network
//! and clock.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod chaos;
mod checkpoints;
mod clocks;
mod cluster;
mod cold_reads;
mod compaction;
mod corruption;
mod crashes;
mod differential;
mod divergence;
mod elections;
mod lagging;
mod lifecycle;
mod linearizability;
mod log;
mod membership;
mod node_failures;
mod query;
mod sessions;
mod shedding;
mod speculation;
mod threads;
mod transfer;
mod unit;
mod upgrade;
mod voters;
mod world;

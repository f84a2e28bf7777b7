//! Deterministic simulation tests of the whole metadata node: the real log and LSM store on a simulated disk, network
//! and clock.

mod changes;
mod chaos;
mod clocks;
mod cluster;
mod compaction;
mod crashes;
mod elections;
mod foresight;
mod history;
mod lagging;
mod lifecycle;
mod log;
mod losses;
mod rot;
mod rows_agree;
mod runs;
mod sessions;
mod shedding;
mod upgrade;
mod voters;
mod world;

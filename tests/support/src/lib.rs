//! Implementations of Cairn's interfaces for tests and the simulator. The program does not contain this crate.
//!
//! - [`faulty_fs`]: a filesystem in memory, with power failures and I/O errors
//! - [`memory_drives`]: chunk stores in memory, with injected faults
//! - [`simulated_network`]: a network with delays, resets and partitions
//! - [`chunk_conformance`]: the test suite that every chunk store must pass

pub mod chunk_conformance;
pub mod faulty_fs;
pub mod memory_drives;
pub mod simulated_network;

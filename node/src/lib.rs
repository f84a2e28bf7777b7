//! One running Cairn process.

pub mod admin;
pub mod config;
pub mod console;
pub mod control;
pub mod drives;
pub mod fault_injection;
pub mod format;
pub mod metrics;
pub mod peers;
pub mod runtime;

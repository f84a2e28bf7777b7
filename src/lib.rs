//! The `cairn` command line.

pub mod cli;
pub mod client;
pub mod commands;
pub mod dev;
pub mod logging;
pub mod output;

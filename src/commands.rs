//! One module for each command group.

pub mod audit;
pub mod bench;
pub mod bucket;
pub mod bucket_limit;
pub mod doctor;
pub mod drain;
pub mod drive;
pub mod env;
pub mod init;
pub mod join;
pub mod log;
pub mod node;
pub mod node_setup;
pub mod placement;
pub mod profile;
pub mod quarantine;
pub mod raft;
pub mod rebalance;
pub mod repair;
pub mod secret;
pub mod server;
pub mod unreadable;
pub mod zone;

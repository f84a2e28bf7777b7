//! The drives of this node: discovery, opening, replacement and registration in the cluster topology.

pub mod dev_layout;
pub(crate) mod discovery;
mod fullness_log;
pub(crate) mod local;
pub mod locked;
pub(crate) mod log_drives;
pub(crate) mod names;
mod opening;
pub(crate) mod raft_identity;
pub(crate) mod replacement;
pub mod topology;

//! The drives of this node: discovery, opening, replacement and registration in the cluster topology.

pub mod dev_layout;
pub mod discovery;
mod fullness_log;
pub(crate) mod generation;
pub(crate) mod layout;
pub(crate) mod local;
pub mod locked;
pub(crate) mod log_drives;
pub mod markers;
pub mod metadata_drives;
pub(crate) mod names;
pub(crate) mod opening;
pub(crate) mod raft_identity;
pub mod read_only;
pub mod registry;
pub mod remembered;
pub(crate) mod replacement;
pub mod report;
pub mod topology;
pub(crate) mod usage;
pub mod user_state;
pub mod watchdog;
pub mod witness;

//! The drives of this node: discovery, opening, replacement and registration in the cluster topology.

pub mod dev_layout;
pub mod device;
pub mod discovery;
pub mod fullness_log;
pub mod local;
pub mod log_drives;
pub mod names;
pub mod replacement;
pub mod topology;

//! Executes the steps of a plan. Each step is complete only when the drives have verified the data and the log has
//! committed the change.

pub mod abandon;
pub mod collect;
pub mod condemn;
pub mod move_position;
pub mod remove;
pub mod reshape;
pub mod retire;
pub mod rewrite;

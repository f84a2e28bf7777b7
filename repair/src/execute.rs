//! Executes the steps of a plan. Each step is complete only when the drives have verified the data and the log has
//! committed the change.

pub mod compact;
pub mod dispatch;
pub mod failpoints;
pub mod inline;
pub mod move_extents;
pub mod move_position;
pub mod pipeline;
pub mod profile_change;
pub mod remove_drive;
pub mod rewrite;
pub mod rewriter;
pub mod worker;

//! The procedures with which an operator changes a running cluster. Each first checks that its change is safe.

pub mod bucket_profile;
pub mod drain;
pub mod node_removal;
pub mod secret_rotation;
pub mod voters;

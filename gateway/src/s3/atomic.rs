//! Requests that change several keys of a bucket atomically: commits and RenameObject (`docs/design/history.md#atomic-commits`).
//!
//! Both build a [`group::Group`], in which each member is authorized as the equivalent S3 request.

pub mod commit;
mod document;
mod group;
pub mod rename;
pub mod sources;

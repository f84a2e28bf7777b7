//! Garbage collection: deletes the chunks of garbage rows that are due, and then the rows. A crash in between,
//! or a second daemon that collects the same drive, only causes a harmless repeated deletion.
//!
//! - [`queues`]: which drives a daemon collects, and their garbage
//! - `worker`: the tasks that delete it and run the steps below
//! - [`abandon`], [`retire`]: release manifests and upload parts
//! - [`condemn`]: turns orphans into garbage

pub mod abandon;
pub mod condemn;
pub mod queues;
pub mod retire;
pub(crate) mod worker;

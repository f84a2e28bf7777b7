//! Request records and their consumers.
//!
//! ```text
//! request -> notes -> last byte sent, or aborted -> RequestRecord -+-> observers (the node's trace and access log)
//!                                                                  +-> bucket_logs -> delivery -> log object
//!                                                                  +-> the trace, if the request is sampled
//! ```
//! A record is built only if an observer is active, the request is sampled or its bucket is logged. No consumer makes a
//! request wait.

pub mod bucket_logs;
mod delivery;
pub mod log_line;
pub mod record;
pub mod recorder;
pub mod running;
pub mod sampler;

//! Request records and their consumers (ADR 0065).
//!
//! ```text
//! request -> notes -> last byte sent, or aborted -> RequestRecord -+-> observers (the node's trace and access log)
//!                                                                  +-> bucket_logs -> delivery -> log object
//! ```
//! A record is built only if an observer is active or the request's bucket is logged. No consumer makes a request wait.

pub mod bucket_logs;
mod delivery;
mod log_line;
pub mod record;
pub mod recorder;

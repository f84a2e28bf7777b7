//! The RPC client.
//!
//! - [`pool`]: peer addresses and reusable connections, limited per class
//! - [`lane`]: a dedicated connection that delivers calls in order
//! - `connection`: one authenticated connection, with one call at a time
//! - `backoff`: the delay before reconnecting to an unreachable peer

mod backoff;
mod connection;
pub mod lane;
pub mod pool;

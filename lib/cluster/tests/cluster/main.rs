//! Tests of RPC, remote drives and membership between nodes.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod calls;
mod chunk_stores;
mod encrypted;
mod health;
mod membership;
mod sharing;
mod strangers;
mod support;

//! Notifications, replication and migration between real Cairn processes and real counterparts on loopback.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod admin;
mod conditions;
mod distant;
mod job_runtime;
mod migration;
mod notify;
mod replication;
mod takeover;
mod through;
mod tiers;

use std::time::Duration;

use cairn_harness::long;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// Polls until `check` returns a value.
async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

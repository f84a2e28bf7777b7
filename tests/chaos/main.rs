//! Chaos tests: real servers and clusters with crashes and drive failures. Every acknowledged write must survive.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod alerts;
mod backup;
mod bug_report;
mod capacity;
mod change_feed;
mod checked_client;
mod clocks;
mod cluster;
mod data_loss;
mod dead_disk;
mod detached;
mod diagnostics;
mod disaster;
mod divergence;
mod draining;
mod extract;
mod failure_domains;
mod formation;
mod full;
mod growing;
mod halted;
mod history;
mod idle;
mod jobs_command;
mod key_files;
mod kill;
mod large_rebuild;
mod leak;
mod lifecycle;
mod linearizability;
mod load_balancer;
mod log;
mod log_failover;
mod lost_drives;
mod lost_writes;
mod membership;
mod metadata_drives;
mod mirror;
mod network;
mod node_tls;
mod packing;
mod pages;
mod platforms;
mod power_failure;
mod problems;
mod profiles;
mod quota;
mod recover;
mod redundancy_status;
mod releases;
mod repair_crashes;
mod report;
mod rescue;
mod revocation;
mod rollback;
mod rolling_restart;
mod scrubbing;
mod secret;
mod soak;
mod standalone;
mod standby;
mod startup;
mod storage_only;
mod tables;
mod temporary;
mod timeline;
mod upgrade;
mod usage_limit;
mod user_state;
mod verdict;
mod voters;
mod wire_versions;
mod workload;

use cairn_harness::long;

const CAIRN: &str = env!("CARGO_BIN_EXE_cairn");

/// The `cairn` binary for the format tests. It can be a build for another processor (`docs/reference/platforms.md`).
fn cross_program() -> String {
    std::env::var("CAIRN_CROSS_PROGRAM").unwrap_or_else(|_| CAIRN.to_owned())
}

/// Removes a drive directory under a running server. Retries, because the server may create files concurrently.
fn destroy(disk: impl AsRef<std::path::Path>) {
    while let Err(error) = std::fs::remove_dir_all(&disk) {
        assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty, "{error}");
    }
}

//! Metrics of this node's LSM tree: its levels, and failed flushes and compactions.

use cairn_admin_api::api::metadata::MetadataLocation;
use cairn_metadata::MetadataStatus;
use prometheus_client::registry::Registry;

use crate::metrics::register::{counter, gauge};

pub fn register(registry: &mut Registry, status: &MetadataStatus) {
    let failures = &status.maintenance;
    gauge(
        registry,
        "metadata_levels",
        "Levels of the metadata LSM tree; flushes wait at 64",
        status.rows.levels as u64,
    );
    let reads = status.device_reads;
    counter(registry, "metadata_device_reads", "Reads of metadata blocks that had to wait for a drive", reads.started);
    counter(
        registry,
        "metadata_device_reads_rejected",
        "Metadata reads of clients that failed because too many were waiting for a drive",
        reads.rejected,
    );
    counter(registry, "metadata_flush_failures", "Flushes of metadata that failed", failures.flushes);
    counter(registry, "metadata_compaction_failures", "Compactions of metadata that failed", failures.compactions);
    let failing = u64::from(failures.compaction_error.is_some());
    gauge(registry, "metadata_compaction_failing", "Whether a failed compaction is waiting to be retried", failing);
}

pub fn register_location(registry: &mut Registry, location: &MetadataLocation) {
    gauge(registry, "metadata_runs", "Files that hold the rows", location.runs);
    gauge(registry, "metadata_cached_runs", "Runs with a disposable copy on a metadata drive", location.cached_runs);
    let problems = location.problems().count() as u64;
    gauge(registry, "metadata_drive_problems", "Metadata drives that are missing, failed or too small", problems);
}

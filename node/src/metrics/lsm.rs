//! Metrics of this node's LSM tree: its levels, and failed flushes and compactions.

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
    counter(registry, "metadata_flush_failures", "Flushes of metadata that failed", failures.flushes);
    counter(registry, "metadata_compaction_failures", "Compactions of metadata that failed", failures.compactions);
    let failing = u64::from(failures.compaction_error.is_some());
    gauge(registry, "metadata_compaction_failing", "Whether a failed compaction is waiting to be retried", failing);
}

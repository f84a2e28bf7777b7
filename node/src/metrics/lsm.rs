//! Metrics of this node's metadata runs: how many there are, and failed flushes and compactions.

use cairn_metadata::MetadataStatus;
use prometheus_client::registry::Registry;

use crate::metrics::table::{number, total};

pub fn register(registry: &mut Registry, status: &MetadataStatus) {
    let failures = &status.maintenance;
    number(registry, "metadata_runs", "Sorted runs of metadata; flushes wait at 64", status.rows.runs as u64);
    total(registry, "metadata_flush_failures", "Flushes of metadata that failed", failures.flushes);
    total(registry, "metadata_compaction_failures", "Compactions of metadata that failed", failures.compactions);
    let failing = u64::from(failures.compaction_error.is_some());
    number(registry, "metadata_compaction_failing", "Whether a failed compaction is waiting to be retried", failing);
}

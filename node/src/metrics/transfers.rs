//! Metrics of notifications, replication and migrations. They are labeled by target, not by bucket, to keep the series few.

use cairn_admin_api::api::consumer::{ConsumerTotals, Transfers};
use prometheus_client::registry::Registry;

use crate::metrics::register::{counters, gauge, gauges};

pub fn register(registry: &mut Registry, transfers: &Transfers) {
    let labels = |it: &ConsumerTotals| vec![("target", it.target.clone()), ("kind", it.kind.to_string())];
    let each = |of: fn(&ConsumerTotals) -> u64| transfers.targets.iter().map(move |it| (labels(it), of(it)));
    gauges(registry, "consumers", "Buckets that send to a target", each(|it| it.consumers));
    gauges(registry, "consumers_failing", "Consumers whose latest attempt failed", each(|it| it.failing));
    gauges(registry, "consumer_lag_seconds", "Age of the oldest unprocessed change", each(|it| it.lag_seconds));
    counters(registry, "consumer_sent", "Events or objects sent", each(|it| it.sent));
    counters(registry, "consumer_sent_bytes", "Bytes of the objects sent", each(|it| it.sent_bytes));
    gauges(registry, "consumer_gaps", "Consumers that have missed changes", each(|it| it.gaps));
    gauges(registry, "consumer_differences", "Keys that differ from their replicas", each(|it| it.differences));
    gauges(registry, "consumer_failures", "Changes that could not be delivered", each(|it| it.failures));
    for (name, help, value) in [
        ("migrations", "Migrations that have not been finished or cancelled", transfers.migrations),
        ("migrations_failing", "Migrations whose latest attempt failed", transfers.migrations_failing),
        ("migration_done_versions", "Versions that migrations have completed", transfers.migrated_versions),
        ("migration_done_bytes", "Bytes that migrations have completed", transfers.migrated_bytes),
        ("migration_pruned_bytes", "Bytes of source files that were deleted after their copy", transfers.pruned_bytes),
        ("migration_findings", "Keys that could not be copied, or that differ", transfers.migration_findings),
    ] {
        gauge(registry, name, help, value);
    }
}

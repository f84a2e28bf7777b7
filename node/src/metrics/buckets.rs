//! The usage, the quotas and the traffic of each bucket. Usage is the same on every node, and traffic is per process.

use cairn_gateway::{BUCKETS_WITH_METRICS_MAX, BucketCounters, BucketTraffic};
use cairn_metadata::View;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Quota};
use cairn_state_machine::{Row, RowError};
use prometheus_client::registry::Registry;

use crate::metrics::register::{Labels, counters, gauges};

struct Sample {
    labels: Labels,
    ledger: BucketLedgerRow,
    quota: Quota,
    traffic: BucketCounters,
}

/// Registers nothing if a row cannot be read.
pub fn register(registry: &mut Registry, view: &View, traffic: &BucketTraffic) -> Result<(), RowError> {
    let oldest = BucketRow::page(view, None, BUCKETS_WITH_METRICS_MAX)?;
    let ids: Vec<_> = oldest.iter().map(|(id, _)| *id).collect();
    let mut samples = Vec::new();
    for ((id, row), traffic) in oldest.into_iter().zip(traffic.read(&ids)) {
        let ledger = BucketLedgerRow::get(view, &id)?.unwrap_or_default();
        let labels = vec![("bucket", row.name.to_string())];
        samples.push(Sample { labels, ledger, quota: row.quota.unwrap_or_default(), traffic });
    }
    let if_set =
        |of: fn(&Sample) -> Option<u64>| samples.iter().filter_map(move |it| Some((it.labels.clone(), of(it)?)));
    let each = |of: fn(&Sample) -> u64| samples.iter().map(move |it| (it.labels.clone(), of(it)));
    gauges(registry, "bucket_objects", "Objects in a bucket", each(|it| it.ledger.objects));
    gauges(registry, "bucket_bytes", "Total size of all versions in a bucket", each(|it| it.ledger.bytes));
    gauges(registry, "bucket_quota_bytes", "Size quota of a bucket that has one", if_set(|it| it.quota.bytes));
    gauges(registry, "bucket_quota_objects", "Object quota of a bucket that has one", if_set(|it| it.quota.objects));
    counters(registry, "bucket_requests", "Completed requests for a bucket", each(|it| it.traffic.requests.get()));
    let help = "Requests for a bucket that got a status of 400 to 499";
    counters(registry, "bucket_client_errors", help, each(|it| it.traffic.client_errors.get()));
    let help = "Requests for a bucket that got a status of 500 or more";
    counters(registry, "bucket_server_errors", help, each(|it| it.traffic.server_errors.get()));
    let help = "Bytes read from the bodies of requests for a bucket";
    counters(registry, "bucket_received_bytes", help, each(|it| it.traffic.received_bytes.get()));
    let help = "Declared bytes of the bodies of responses for a bucket";
    counters(registry, "bucket_sent_bytes", help, each(|it| it.traffic.sent_bytes.get()));
    Ok(())
}

//! Objects and bytes by remaining redundancy, in total and for each bucket with degraded objects.

use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::status::{ObjectCount, RedundancyCounts};
use prometheus_client::registry::Registry;

use crate::metrics::register::{Labels, gauge, gauges};

pub fn register(registry: &mut Registry, status: &ClusterStatus) {
    let degraded = &status.degraded;
    let age = degraded.since_ms.map_or(0, |since| status.as_of_ms.saturating_sub(since) / 1000);
    gauge(registry, "degraded_seconds", "Seconds since some data became degraded", age);
    // Omitted until the first scan has finished.
    let total = degraded.counted_at_index.map(|_| by_margin(&degraded.total, &[])).unwrap_or_default();
    let each = |rows: &[(Labels, ObjectCount)], of: fn(&ObjectCount) -> u64| -> Vec<(Labels, u64)> {
        rows.iter().map(|(labels, count)| (labels.clone(), of(count))).collect()
    };
    let objects = "Objects by the number of further drive losses that they survive; \"healthy\" means full redundancy";
    gauges(registry, "objects_by_margin", objects, each(&total, |count| count.objects));
    gauges(
        registry,
        "bytes_by_margin",
        "Bytes of objects, including noncurrent versions, by the number of further drive losses that they survive",
        each(&total, |count| count.bytes),
    );
    let buckets = degraded.buckets.iter();
    let buckets: Vec<_> = buckets.flat_map(|bucket| by_margin(&bucket.counts, &[("bucket", &bucket.name)])).collect();
    let objects = "Objects by margin, for each bucket that has degraded objects";
    gauges(registry, "bucket_objects_by_margin", objects, each(&buckets, |count| count.objects));
    let bytes =
        "Bytes of objects, including noncurrent versions, by the number of further drive losses that they survive";
    gauges(registry, "bucket_bytes_by_margin", bytes, each(&buckets, |count| count.bytes));
}

fn by_margin(counts: &RedundancyCounts, labels: &[(&'static str, &str)]) -> Vec<(Labels, ObjectCount)> {
    let RedundancyCounts { healthy: whole, by_margin, unreachable, lost } = counts;
    let named = [("healthy", whole), ("unreachable", unreachable), ("lost", lost)];
    let named = named.into_iter().map(|(margin, count)| (margin.to_owned(), *count));
    let numbered = by_margin.iter().map(|(margin, count)| (margin.to_string(), *count));
    let labelled = |(margin, count): (String, ObjectCount)| {
        let mut labels: Labels = labels.iter().map(|&(name, value)| (name, value.to_owned())).collect();
        labels.push(("margin", margin));
        (labels, count)
    };
    named.chain(numbered).map(labelled).collect()
}

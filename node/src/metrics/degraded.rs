//! Objects and bytes by how safe they are, in all and in the buckets where something is exposed.

use cairn_repair::exposure::count::{Count, Tally};
use prometheus_client::registry::Registry;

use crate::admin::status::Status;
use crate::metrics::table::{Labels, number, numbers};

/// Has it told.
pub fn register(registry: &mut Registry, status: &Status) {
    let exposure = &status.exposure;
    let age = exposure.since_ms.map_or(0, |since| status.as_of_ms.saturating_sub(since) / 1000);
    number(registry, "exposed_seconds", "For how long something has been less safe than promised", age);
    // Nothing is told while nobody has counted.
    let total = exposure.counted_at_index.map(|_| by_margin(&exposure.total, &[])).unwrap_or_default();
    let each = |rows: &[(Labels, Count)], of: fn(&Count) -> u64| -> Vec<(Labels, u64)> {
        rows.iter().map(|(labels, count)| (labels.clone(), of(count))).collect()
    };
    let objects = "Objects by the further losses that they survive: as many as promised is \"whole\"";
    numbers(registry, "objects_by_margin", objects, each(&total, |count| count.objects));
    numbers(registry, "bytes_by_margin", "Their bytes, older versions included", each(&total, |count| count.bytes));
    let buckets = exposure.buckets.iter();
    let buckets: Vec<_> = buckets.flat_map(|bucket| by_margin(&bucket.holds, &[("bucket", &bucket.name)])).collect();
    let objects = "The same for each bucket in which something is exposed";
    numbers(registry, "bucket_objects_by_margin", objects, each(&buckets, |count| count.objects));
    let bytes = "Their bytes, older versions included";
    numbers(registry, "bucket_bytes_by_margin", bytes, each(&buckets, |count| count.bytes));
}

fn by_margin(tally: &Tally, labels: &[(&'static str, &str)]) -> Vec<(Labels, Count)> {
    let Tally { whole, by_margin, unreachable, lost } = tally;
    let ends = [("whole", whole), ("unreachable", unreachable), ("lost", lost)];
    let ends = ends.into_iter().map(|(margin, count)| (margin.to_owned(), *count));
    let between = by_margin.iter().map(|(margin, count)| (margin.to_string(), *count));
    let labelled = |(margin, count): (String, Count)| {
        let mut labels: Labels = labels.iter().map(|&(name, value)| (name, value.to_owned())).collect();
        labels.push(("margin", margin));
        (labels, count)
    };
    ends.chain(between).map(labelled).collect()
}

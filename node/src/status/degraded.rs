//! The degraded objects in the status: how many, in which buckets, and since when.

use cairn_admin_api::api::status::{DegradedBucket, DegradedObjects, ObjectCount, RedundancyCounts, Usage};
use cairn_core::WallTime;
use cairn_repair::StatusTracker;
use cairn_repair::status::health::count::{Count, Tally};
use cairn_state_machine::{RowError, RowSource};

use super::bucket_name;

const BUCKETS_MAX: usize = 1000;

/// Counts the objects by redundancy. The repair daemon supplies counts only while chunks are unavailable; otherwise all objects
/// in the ledgers are healthy.
pub(super) fn objects(
    rows: &impl RowSource,
    repair_status: &StatusTracker,
    usage: &Usage,
) -> Result<DegradedObjects, RowError> {
    let redundancy = repair_status.redundancy();
    let mut objects =
        DegradedObjects { since_ms: redundancy.degraded_since.map(WallTime::as_millis), ..DegradedObjects::default() };
    let Some(counted) = repair_status.health_report() else {
        if let Some(index) = redundancy.as_of_index.filter(|_| repair_status.unavailable().is_empty()) {
            objects.counted_at_index = Some(index.0);
            objects.total.healthy =
                ObjectCount { objects: usage.objects, versions: usage.versions, bytes: usage.bytes };
        }
        return Ok(objects);
    };
    let mut degraded: Vec<_> = counted.buckets.iter().filter(|(_, tally)| tally.is_degraded()).collect();
    degraded.sort_by_key(|(_, tally)| core::cmp::Reverse((tally.lost.versions, tally.unreachable.versions)));
    for (id, tally) in degraded.iter().take(BUCKETS_MAX) {
        let name = bucket_name(rows, **id)?;
        objects.buckets.push(DegradedBucket { name, counts: counts(tally) });
    }
    Ok(DegradedObjects {
        counted_at_index: Some(counted.as_of_index.0),
        truncated: counted.is_lower_bound,
        total: counts(&counted.total),
        more_buckets: degraded.len().saturating_sub(BUCKETS_MAX),
        ..objects
    })
}

fn counts(tally: &Tally) -> RedundancyCounts {
    let count = |Count { objects, versions, bytes }| ObjectCount { objects, versions, bytes };
    RedundancyCounts {
        healthy: count(tally.intact),
        by_margin: tally.by_margin.iter().map(|(margin, each)| (*margin, count(*each))).collect(),
        unreachable: count(tally.unreachable),
        lost: count(tally.lost),
    }
}

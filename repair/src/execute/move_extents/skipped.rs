//! Tracks the buckets in which a walk has skipped extents because their stripes are degraded. Such a bucket is not walked again
//! until the set of unavailable chunks changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::BucketId;

use crate::execute::rewrite::DEGRADED;
use crate::status::health::Unavailable;

#[derive(Debug, Default)]
pub struct SkippedExtents(BTreeMap<BucketId, Walk>);

#[derive(Debug)]
struct Walk {
    /// The chunks that were unavailable during the walk, or `None` if that set changed meanwhile.
    unavailable: Option<Arc<Unavailable>>,
    extents: u64,
    has_ended: bool,
}

impl SkippedExtents {
    /// Records one step of the walk over a bucket: the chunks `unavailable` at its start, and how many `extents` it skipped.
    pub fn record(&mut self, bucket: BucketId, unavailable: Arc<Unavailable>, extents: u64, has_ended: bool) {
        let walk = match self.0.remove(&bucket).filter(|walk| !walk.has_ended) {
            Some(walk) => Walk {
                extents: walk.extents + extents,
                has_ended,
                unavailable: walk.unavailable.filter(|it| *it == unavailable),
            },
            None => Walk { unavailable: Some(unavailable), extents, has_ended },
        };
        if walk.extents > 0 {
            self.0.insert(bucket, walk);
        }
    }

    /// Removes the buckets without work. Also removes and returns the waiting buckets that should be walked again, because the
    /// unavailable chunks have changed.
    pub fn refresh(&mut self, has_work: impl Fn(&BucketId) -> bool, unavailable: &Unavailable) -> Vec<BucketId> {
        self.0.retain(|bucket, _| has_work(bucket));
        let changed =
            self.0.iter().filter(|(_, walk)| walk.has_ended && walk.unavailable.as_deref() != Some(unavailable));
        let changed: Vec<BucketId> = changed.map(|(bucket, _)| *bucket).collect();
        self.0.retain(|bucket, _| changed.binary_search(bucket).is_err());
        changed
    }

    pub fn is_waiting(&self, bucket: BucketId) -> bool {
        self.0.get(&bucket).is_some_and(|walk| walk.has_ended)
    }

    pub fn count(&self) -> u64 {
        self.0.values().map(|walk| walk.extents).sum()
    }

    pub fn wait_reason(&self) -> Option<&'static str> {
        (!self.0.is_empty()).then_some(DEGRADED)
    }
}

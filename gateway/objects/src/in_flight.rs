//! Bounds the uncommitted bytes of a bucket with a quota.
//!
//! The state machine enforces a quota at the commit, but a large upload writes its chunks before that. Without this bound,
//! uploads that never finish could fill the drives. With it, each node holds at most one quota of uncommitted bytes per bucket.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use cairn_core::BucketId;
use cairn_state_machine::Rejection;
use cairn_state_machine::outcome::QuotaUnit;

/// The declared sizes of this node's large uploads in progress, for each bucket with a quota.
#[derive(Debug, Default)]
pub struct InFlight(Mutex<BTreeMap<BucketId, u64>>);

/// Counts one upload until it is dropped.
#[derive(Debug)]
pub struct InFlightClaim<'a> {
    in_flight: &'a InFlight,
    bucket: BucketId,
    bytes: u64,
}

impl InFlight {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<BucketId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts an upload, unless the uploads in progress alone would exceed the quota. Stored bytes are not added, because an
    /// upload may replace them.
    pub fn claim(&self, bucket: BucketId, bytes: u64, quota: u64) -> Result<InFlightClaim<'_>, Rejection> {
        let mut buckets = self.lock();
        let total = buckets.get(&bucket).unwrap_or(&0).saturating_add(bytes);
        if total > quota {
            return Err(Rejection::QuotaExceeded { limit: quota, unit: QuotaUnit::Bytes });
        }
        buckets.insert(bucket, total);
        Ok(InFlightClaim { in_flight: self, bucket, bytes })
    }
}

impl Drop for InFlightClaim<'_> {
    fn drop(&mut self) {
        let mut buckets = self.in_flight.lock();
        match buckets.get(&self.bucket).unwrap_or(&0) - self.bytes {
            0 => buckets.remove(&self.bucket),
            left => buckets.insert(self.bucket, left),
        };
    }
}

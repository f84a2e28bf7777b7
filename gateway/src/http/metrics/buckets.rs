//! Counts the requests and the traffic of each bucket.
//!
//! Only the oldest [`BUCKETS_WITH_METRICS_MAX`] buckets are counted. These have the lowest ids, so every node chooses the same
//! ones, and a tenant cannot displace them by creating buckets.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::BucketId;
use cairn_core::lock::ShardedRwLock;
use prometheus_client::metrics::counter::Counter;

use super::CompletedRequest;

pub const BUCKETS_WITH_METRICS_MAX: usize = 1000;

#[derive(Debug, Clone, Default)]
pub struct BucketCounters {
    pub requests: Counter,
    /// Responses with a status of 400 to 499.
    pub client_errors: Counter,
    /// Responses with a status of 500 or more.
    pub server_errors: Counter,
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
}

impl BucketCounters {
    fn count(&self, request: &CompletedRequest) {
        self.requests.inc();
        if request.status >= 500 {
            self.server_errors.inc();
        } else if request.status >= 400 {
            self.client_errors.inc();
        }
        self.received_bytes.inc_by(request.received_bytes);
        self.sent_bytes.inc_by(request.sent_bytes);
    }
}

/// Clones share the same counters.
#[derive(Debug, Clone, Default)]
pub struct BucketTraffic(Arc<ShardedRwLock<BTreeMap<BucketId, BucketCounters>>>);

impl BucketTraffic {
    pub fn count(&self, bucket: BucketId, request: &CompletedRequest) {
        {
            let counted = self.0.read();
            if let Some(counters) = counted.get(&bucket) {
                return counters.count(request);
            }
            let is_newest = counted.last_key_value().is_some_and(|(newest, _)| bucket > *newest);
            if is_newest && counted.len() >= BUCKETS_WITH_METRICS_MAX {
                return;
            }
        }
        let mut counted = self.0.write();
        counted.entry(bucket).or_default().count(request);
        if counted.len() > BUCKETS_WITH_METRICS_MAX {
            counted.pop_last();
        }
    }

    /// Returns the counters of `oldest`, which must be the ids of the oldest existing buckets in ascending order. Frees the
    /// counters of deleted buckets.
    pub fn read(&self, oldest: &[BucketId]) -> Vec<BucketCounters> {
        let mut counted = self.0.write();
        // A higher id may belong to a bucket that was created after the caller listed them.
        counted.retain(|id, _| oldest.binary_search(id).is_ok() || oldest.last().is_none_or(|last| id > last));
        oldest.iter().map(|id| counted.get(id).cloned().unwrap_or_default()).collect()
    }
}

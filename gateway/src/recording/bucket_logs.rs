//! Buffers the lines of S3 server access logs, and decides when they are delivered.
//!
//! Each logged bucket has one open batch. A batch is sealed when it is large or old enough, and becomes one log object.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::{BucketId, WallTime};
use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::http::request_notes::LoggedBucket;
pub use crate::recording::delivery::Delivery;

/// The size at which a batch is sealed.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// The size of all batches, including those that are being delivered. Further lines are dropped.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

const CONCURRENT_DELIVERIES_MAX: usize = 16;

/// The number of buckets for which a loss is remembered until their next log object.
const LOSSES_MAX: usize = 10_000;

/// How long the last batches may take to be delivered at shutdown. Without a quorum they never are.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

const DAY_MILLIS: u64 = 86_400_000;

#[derive(Debug)]
pub struct Batch {
    pub bucket: Arc<LoggedBucket>,
    /// The time of the first request. All requests of a batch are from the same day, which partitioned keys name.
    pub first: WallTime,
    pub text: String,
    lines: u64,
    due: Instant,
}

#[derive(Debug, Default)]
struct Buffers {
    open: BTreeMap<BucketId, Batch>,
    sealed: VecDeque<Batch>,
    bytes: usize,
    /// The lines that each bucket has lost since its last log object.
    losses: BTreeMap<BucketId, u64>,
    dropped: u64,
}

impl Buffers {
    /// Returns whether a batch was opened or sealed.
    fn append(&mut self, bucket: &Arc<LoggedBucket>, time: WallTime, line: &str, due: Instant) -> bool {
        if self.bytes + line.len() > BUFFERED_BYTES_MAX {
            self.dropped += 1;
            self.remember_loss(bucket.id, 1);
            return false;
        }
        let fits = |batch: &Batch| {
            batch.bucket == *bucket
                && batch.first.as_millis() / DAY_MILLIS == time.as_millis() / DAY_MILLIS
                && batch.text.len() + line.len() <= BATCH_BYTES_MAX
        };
        let opens = !self.open.get(&bucket.id).is_some_and(fits);
        if opens {
            self.sealed.extend(self.open.remove(&bucket.id));
        }
        let new = || Batch { bucket: Arc::clone(bucket), first: time, text: String::new(), lines: 0, due };
        let batch = self.open.entry(bucket.id).or_insert_with(new);
        batch.text.push_str(line);
        batch.lines += 1;
        self.bytes += line.len();
        opens
    }

    fn remember_loss(&mut self, bucket: BucketId, lines: u64) {
        if self.losses.len() < LOSSES_MAX || self.losses.contains_key(&bucket) {
            *self.losses.entry(bucket).or_default() += lines;
        }
    }

    /// Seals the batches that `is_due` selects, and takes some of the sealed ones.
    fn take(&mut self, is_due: impl Fn(&Batch) -> bool) -> Vec<Batch> {
        if self.sealed.len() < CONCURRENT_DELIVERIES_MAX {
            self.sealed.extend(self.open.extract_if(.., |_, batch| is_due(batch)).map(|(_, batch)| batch));
        }
        let count = self.sealed.len().min(CONCURRENT_DELIVERIES_MAX);
        self.sealed.drain(..count).collect()
    }
}

#[derive(Debug)]
pub struct BucketLogs {
    delivery: Delivery,
    /// How long a batch stays open.
    interval: Duration,
    buffers: Mutex<Buffers>,
    changed: Notify,
}

impl BucketLogs {
    pub fn new(delivery: Delivery, interval: Duration) -> Self {
        Self { delivery, interval, buffers: Mutex::default(), changed: Notify::new() }
    }

    fn buffers(&self) -> MutexGuard<'_, Buffers> {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn append(&self, bucket: &Arc<LoggedBucket>, time: WallTime, line: &str) {
        let due = Instant::now() + self.interval;
        if self.buffers().append(bucket, time, line, due) {
            self.changed.notify_one();
        }
    }

    /// The number of lines that did not fit or could not be delivered.
    pub fn dropped(&self) -> u64 {
        self.buffers().dropped
    }

    /// Delivers batches as they become due. After `stop`, delivers all of them and returns.
    pub async fn run(&self, stop: &CancellationToken) {
        let expired = async {
            stop.cancelled().await;
            tokio::time::sleep(FLUSH_TIMEOUT).await;
        };
        tokio::select! {
            biased;
            () = self.deliver_until(stop) => {}
            () = expired => tracing::warn!(bytes = self.buffers().bytes, "server access logs were lost at shutdown"),
        }
    }

    async fn deliver_until(&self, stop: &CancellationToken) {
        loop {
            let (stopping, now) = (stop.is_cancelled(), Instant::now());
            let batches = self.buffers().take(|batch| stopping || batch.due <= now);
            if !batches.is_empty() {
                join_all(batches.into_iter().map(|batch| self.deliver(batch))).await;
                continue;
            }
            if stopping {
                return;
            }
            let next = self.buffers().open.values().map(|batch| batch.due).min();
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(next.unwrap_or(now)), if next.is_some() => {}
            }
        }
    }

    async fn deliver(&self, batch: Batch) {
        let (bucket, bytes, lines) = (Arc::clone(&batch.bucket), batch.text.len(), batch.lines);
        let lost = self.buffers().losses.remove(&bucket.id).unwrap_or(0);
        let result = self.delivery.deliver(batch, lost).await;
        self.buffers().bytes -= bytes;
        if let Err(error) = result {
            let (source, target) = (bucket.name.as_str(), bucket.config.target_name.as_str());
            tracing::warn!(%error, source, target_bucket = target, lines, "cannot deliver a server access log");
            let mut buffers = self.buffers();
            buffers.dropped += lines;
            buffers.remember_loss(bucket.id, lost + lines);
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::BucketName;
    use cairn_state_machine::rows::identity::EntityId;
    use cairn_state_machine::rows::logging::{BucketLogging, LogKeyFormat};

    use super::*;

    fn bucket(prefix: &str) -> Arc<LoggedBucket> {
        let (id, name) = (BucketId(1), BucketName::new("photos").unwrap());
        let config = BucketLogging {
            target: id,
            target_name: name.clone(),
            prefix: prefix.into(),
            key_format: LogKeyFormat::Simple,
        };
        Arc::new(LoggedBucket { id, name, account: EntityId::DEFAULT_ACCOUNT, config })
    }

    #[test]
    fn lines_beyond_the_memory_bound_are_dropped_and_counted() {
        let (mut buffers, line) = (Buffers::default(), "x".repeat(BATCH_BYTES_MAX));
        let fitting = BUFFERED_BYTES_MAX / BATCH_BYTES_MAX;
        for _ in 0..fitting + 3 {
            buffers.append(&bucket(""), WallTime(0), &line, Instant::now());
        }
        assert_eq!((buffers.sealed.len() + buffers.open.len(), buffers.bytes), (fitting, BUFFERED_BYTES_MAX));
        assert_eq!((buffers.dropped, buffers.losses[&BucketId(1)]), (3, 3));
    }

    #[test]
    fn a_new_day_or_configuration_seals_the_batch() {
        let mut buffers = Buffers::default();
        for (prefix, time) in [("a", 0), ("a", 1), ("a", DAY_MILLIS), ("b", DAY_MILLIS)] {
            buffers.append(&bucket(prefix), WallTime(time), "line\n", Instant::now());
        }
        assert_eq!(Vec::from_iter(buffers.take(|_| false).iter().map(|batch| batch.lines)), [2, 1]);
        assert_eq!(buffers.take(|_| true).len(), 1);
    }
}

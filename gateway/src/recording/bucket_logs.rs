//! Buffers the lines of S3 server access logs, and decides when they are delivered.
//!
//! All lines wait in one [`FairQueue`]. A bucket is due when its lines are large or old enough. When it then gets its turn, its
//! oldest lines become one log object.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::share::{FairQueue, FairSemaphore, Share, ShareAccount, Ticket};
use cairn_core::{BucketId, WallTime};
use cairn_state_machine::rows::identity::EntityId;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::http::request_notes::LoggedBucket;
pub use crate::recording::delivery::Delivery;

/// The maximum size of a log object.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// The limit on the memory of all lines that wait for delivery.
pub const BUFFERED_BYTES_MAX: usize = 32 << 20;

/// The estimated memory of a line without its text.
pub const LINE_BYTES: usize = 256;

/// The longest delivery interval while the buffer is more than half full.
const EARLY_INTERVAL: Duration = Duration::from_secs(1);

const CONCURRENT_DELIVERIES_MAX: usize = 16;

/// The number of a bucket's dropped lines is reported in its next log object. This many buckets per account keep such a count.
const LOSSES_MAX: usize = 10_000;

/// How long the last batches may take to be delivered at shutdown. Without a quorum they never are.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

pub const DAY_MILLIS: u64 = 86_400_000;

#[derive(Debug)]
pub struct Batch {
    pub bucket: Arc<LoggedBucket>,
    /// The time of the first request. A batch covers only one day, because the key of a log object can contain the date.
    pub first: WallTime,
    pub text: String,
    pub lines: u64,
}

#[derive(Debug)]
pub struct Line {
    pub bucket: Arc<LoggedBucket>,
    pub time: WallTime,
    pub added: Instant,
    pub text: String,
}

impl Line {
    fn belongs_with(&self, bucket: &Arc<LoggedBucket>, time: WallTime) -> bool {
        self.bucket == *bucket && self.time.as_millis() / DAY_MILLIS == time.as_millis() / DAY_MILLIS
    }
}

/// The buffered lines of one bucket. The bucket is either in [`Buffers::open`], or due for delivery and waiting for
/// [`Buffers::take`].
#[derive(Debug)]
pub struct Backlog {
    account: EntityId,
    pub lines: BTreeSet<Ticket>,
    bytes: usize,
    opened: Instant,
}

#[derive(Debug)]
pub struct Buffers {
    pub lines: FairQueue<Line>,
    pub backlogs: BTreeMap<BucketId, Backlog>,
    /// The buckets whose log lines are not yet due for delivery, the oldest first.
    open: BTreeSet<(Instant, BucketId)>,
    /// The buckets that are due for delivery early, because their lines need more than one log object.
    full: Vec<BucketId>,
    /// The lines that each bucket has lost since its last log object.
    pub losses: BTreeMap<EntityId, BTreeMap<BucketId, u64>>,
    pub dropped: u64,
}

/// Returns the share that pays for a line's memory. A full buffer drops lines of the largest share, so callers could otherwise
/// hide a request by flooding. The share belongs to the account that owns the log, and each other account counts as one of its
/// users. A flood thus displaces neither another owner's lines nor another caller's.
fn charged_share(owner: EntityId, caller: Share) -> Share {
    match caller.account {
        ShareAccount::Id(account) if account == owner.0 => caller,
        ShareAccount::Id(account) => Share::new(owner.0, account),
        ShareAccount::Anonymous | ShareAccount::Server => Share::new(owner.0, u64::MAX).at(caller.source),
    }
}

impl Default for Buffers {
    fn default() -> Self {
        Self {
            lines: FairQueue::new(BUFFERED_BYTES_MAX),
            backlogs: BTreeMap::new(),
            open: BTreeSet::new(),
            full: Vec::new(),
            losses: BTreeMap::new(),
            dropped: 0,
        }
    }
}

impl Buffers {
    fn is_under_pressure(&self) -> bool {
        self.lines.weight() > BUFFERED_BYTES_MAX / 2
    }

    /// Buffers a line. Returns whether the delivery loop must wake up, because a delivery may now be due earlier.
    pub fn append(&mut self, caller: Share, line: Line) -> bool {
        let LoggedBucket { id, account, .. } = *line.bucket;
        let was_idle = self.open.is_empty();
        let was_under_pressure = self.is_under_pressure();
        let backlog = self.backlogs.entry(id).or_insert_with(|| {
            self.open.insert((line.added, id));
            Backlog { account, lines: BTreeSet::new(), bytes: 0, opened: line.added }
        });
        backlog.bytes += line.text.len();
        let (ticket, dropped) = self.lines.push(charged_share(account, caller), LINE_BYTES + line.text.len(), line);
        backlog.lines.insert(ticket);
        for (ticket, line) in dropped {
            let backlog = self.backlogs.get_mut(&line.bucket.id).expect("each line is in a backlog");
            backlog.lines.remove(&ticket);
            backlog.bytes -= line.text.len();
            self.dropped += 1;
            self.remember_loss(&line.bucket, 1);
        }
        self.check_full(id);
        was_idle || !self.full.is_empty() || was_under_pressure != self.is_under_pressure()
    }

    /// Makes a bucket due for delivery early if its lines need more than one log object.
    fn check_full(&mut self, id: BucketId) {
        let backlog = &self.backlogs[&id];
        let [first, last] = [backlog.lines.first(), backlog.lines.last()].map(|ticket| self.lines.get(*ticket?));
        let is_mixed = first.zip(last).is_some_and(|(first, last)| !last.belongs_with(&first.bucket, first.time));
        if (is_mixed || backlog.bytes > BATCH_BYTES_MAX) && self.open.remove(&(backlog.opened, id)) {
            self.full.push(id);
        }
    }

    fn remember_loss(&mut self, bucket: &LoggedBucket, lines: u64) {
        let losses = self.losses.entry(bucket.account).or_default();
        if losses.len() < LOSSES_MAX || losses.contains_key(&bucket.id) {
            *losses.entry(bucket.id).or_default() += lines;
        }
    }

    /// When the next bucket in `open` becomes due for delivery.
    fn next_due(&self, interval: Duration) -> Option<Instant> {
        let interval = if self.is_under_pressure() { interval.min(EARLY_INTERVAL) } else { interval };
        self.open.first().map(|(opened, _)| *opened + interval)
    }

    /// The buckets whose lines have become due for delivery since the last call.
    pub fn take_due(&mut self, interval: Duration, now: Instant) -> Vec<BucketId> {
        let mut due = std::mem::take(&mut self.full);
        while self.next_due(interval).is_some_and(|time| time <= now) {
            due.extend(self.open.pop_first().map(|(_, id)| id));
        }
        due
    }

    /// Takes the oldest lines of a bucket that is due. Returns `None` if all of them have been dropped.
    pub fn take(&mut self, id: BucketId) -> Option<Batch> {
        let mut backlog = self.backlogs.remove(&id)?;
        let first = self.lines.get(*backlog.lines.first()?)?;
        let text = String::with_capacity(backlog.bytes.min(BATCH_BYTES_MAX));
        let mut batch = Batch { bucket: Arc::clone(&first.bucket), first: first.time, text, lines: 0 };
        while let Some(&ticket) = backlog.lines.first() {
            let line = self.lines.get(ticket).expect("a backlog has only queued lines");
            let fits = batch.lines == 0 || batch.text.len() + line.text.len() <= BATCH_BYTES_MAX;
            if !fits || !line.belongs_with(&batch.bucket, batch.first) {
                backlog.opened = line.added;
                self.open.insert((backlog.opened, id));
                self.backlogs.insert(id, backlog);
                self.check_full(id);
                break;
            }
            batch.text.push_str(&line.text);
            batch.lines += 1;
            backlog.bytes -= line.text.len();
            backlog.lines.remove(&ticket);
            self.lines.remove(ticket);
        }
        Some(batch)
    }
}

#[derive(Debug)]
pub struct BucketLogs {
    delivery: Delivery,
    /// How long lines are collected before they are delivered together.
    interval: Duration,
    buffers: Mutex<Buffers>,
    deliveries: FairSemaphore,
    changed: Notify,
}

impl BucketLogs {
    pub fn new(delivery: Delivery, interval: Duration) -> Self {
        let deliveries = FairSemaphore::new(CONCURRENT_DELIVERIES_MAX).with_reserve();
        Self { delivery, interval, buffers: Mutex::new(Buffers::default()), deliveries, changed: Notify::new() }
    }

    pub fn append(&self, bucket: &Arc<LoggedBucket>, caller: Share, time: WallTime, text: &str) {
        let line = Line { bucket: Arc::clone(bucket), time, added: Instant::now(), text: text.to_owned() };
        if self.buffers.lock().append(caller, line) {
            self.changed.notify_one();
        }
    }

    /// The number of lines that did not fit or could not be delivered.
    pub fn dropped(&self) -> u64 {
        self.buffers.lock().dropped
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
            () = expired => tracing::warn!(bytes = self.buffers.lock().lines.weight(), "server access logs were lost at shutdown"),
        }
    }

    async fn deliver_until(&self, stop: &CancellationToken) {
        let mut deliveries = FuturesUnordered::new();
        loop {
            let is_stopping = stop.is_cancelled();
            let interval = if is_stopping { Duration::ZERO } else { self.interval };
            let now = Instant::now();
            let due = self.buffers.lock().take_due(interval, now);
            deliveries.extend(due.into_iter().map(|id| self.deliver(id)));
            if is_stopping && deliveries.is_empty() {
                return;
            }
            let next = self.buffers.lock().next_due(interval);
            tokio::select! {
                biased;
                () = stop.cancelled(), if !is_stopping => {}
                Some(()) = deliveries.next() => {}
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(next.unwrap_or(now)), if next.is_some() => {}
            }
        }
    }

    async fn deliver(&self, id: BucketId) {
        let account = self.buffers.lock().backlogs[&id].account;
        let _permit = self.deliveries.acquire(Share::of_account(account.0), 1).await;
        let Some(batch) = self.buffers.lock().take(id) else { return };
        // Wake the delivery loop, because the lines that did not fit into this batch may be due too.
        self.changed.notify_one();
        let bucket = Arc::clone(&batch.bucket);
        let lines = batch.lines;
        let lost = self.buffers.lock().losses.get_mut(&account).and_then(|losses| losses.remove(&id)).unwrap_or(0);
        let result = Box::pin(self.delivery.deliver(batch, lost)).await;
        if let Err(error) = result {
            let (source, target) = (bucket.name.as_str(), bucket.config.target_name.as_str());
            tracing::warn!(%error, source, target_bucket = target, lines, "cannot deliver a server access log");
            let mut buffers = self.buffers.lock();
            buffers.dropped += lines;
            buffers.remember_loss(&bucket, lost + lines);
        }
    }
}

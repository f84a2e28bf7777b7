//! A job that scans buckets one page at a time. It moves on to the next account after each page, and to an account's next bucket
//! after [`PAGES_PER_TURN`] pages.
//!
//! A bucket that fails or is blocked keeps its position and waits for the next interval, while the others go on. A periodic scan
//! of a bucket is skipped if the bucket has not changed, and the previous scan found nothing that would be due by now.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::{BucketId, LogIndex};
use cairn_jobs::{Context, Cursor, Job, JobError, Step, error_chain};
use cairn_metadata::Client;
use cairn_state_machine::Row;
use cairn_state_machine::rows::background::JOB_CURSOR_BYTES_MAX;
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow};
use cairn_state_machine::rows::migration::Volume;
use minicbor::{Decode, Decoder, Encode};
use tokio::time::Instant;

use crate::round_robin::RoundRobin;

/// After this many pages of one bucket, the walk switches to the same account's next bucket.
const PAGES_PER_TURN: u64 = 16;

pub trait BucketVisitor: Send + 'static {
    /// Where the walk continues in a bucket; the default is the beginning. Any amount of time can pass between two pages.
    type Position: Default + Clone + Encode<()> + for<'b> Decode<'b, ()> + Send + 'static;

    /// The buckets to walk. Called once in each interval.
    fn due(&mut self) -> impl Future<Output = Result<BTreeMap<BucketId, Due>, JobError>> + Send;

    fn visit_page(
        &mut self,
        cx: &Context,
        bucket: BucketId,
        from: Self::Position,
    ) -> impl Future<Output = Result<Visited<Self::Position>, JobError>> + Send;

    /// Receives an estimate of what is left to examine, and the reason if the walk is blocked.
    fn publish(&self, _left: Volume, _blocked: Option<&str>) {}

    /// The reason to report the job as blocked although no bucket is due, or `None` to report it as idle.
    fn wait_reason(&self) -> Option<&'static str> {
        None
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Due {
    /// Identifies the settings that the walk applies. When it changes, the walk starts again at once.
    #[n(0)]
    pub settings: u64,
    /// The number of the current period. A finished walk is not repeated until it changes. With `None`, the walk is repeated in
    /// each interval.
    #[n(1)]
    pub period: Option<u64>,
}

#[derive(Debug)]
pub enum Visited<P> {
    /// `next` is `None` at the end of the bucket.
    Page {
        examined: Volume,
        next: Option<P>,
        /// The first [`Due::period`] in which a visited entry will need work, if the bucket does not change. 0 if unknown.
        first_due: u64,
    },
    Blocked(&'static str),
}

/// The latest walk over each bucket.
#[derive(Debug, Default)]
pub struct Walks<P> {
    unfinished: BTreeMap<BucketId, Walk<P>>,
    /// Finished walks are not saved in the cursor, so a new leader repeats them.
    finished: BTreeMap<BucketId, (Due, Forecast)>,
}

/// What a walk has learned about future work: the visited pages need none before the period `first_due`, unless the bucket
/// changes after the log index `as_of`.
#[derive(Debug, Clone, Copy, Encode, Decode)]
struct Forecast {
    #[n(0)]
    as_of: LogIndex,
    #[n(1)]
    first_due: u64,
}

#[derive(Debug, Encode, Decode)]
struct Walk<P> {
    #[n(0)]
    due: Due,
    #[n(1)]
    position: P,
    #[n(2)]
    pages: u64,
    #[n(3)]
    examined: Volume,
    #[n(4)]
    forecast: Forecast,
}

impl<P: Default + Encode<()> + for<'b> Decode<'b, ()> + Send + 'static> Cursor for Walks<P> {
    /// If the walks exceed `JOB_CURSOR_BYTES_MAX`, only those that have come furthest are saved.
    fn save(&self) -> Vec<u8> {
        let mut begun: Vec<_> = self.unfinished.iter().filter(|(_, walk)| walk.pages > 0).collect();
        begun.sort_by_key(|(_, walk)| Reverse(walk.pages));
        let mut saved = Vec::new();
        for entry in begun {
            let encoded = minicbor::to_vec(entry).expect("writing to a vector cannot fail");
            if saved.len() + encoded.len() > JOB_CURSOR_BYTES_MAX {
                break;
            }
            saved.extend(encoded);
        }
        saved
    }

    fn restore(saved: &[u8]) -> Option<Self> {
        let mut walks = Self::default();
        let mut decoder = Decoder::new(saved);
        while decoder.position() < saved.len() {
            let (bucket, walk) = decoder.decode::<(BucketId, Walk<P>)>().ok()?;
            walks.unfinished.insert(bucket, walk);
        }
        Some(walks)
    }

    fn describe(&self) -> Option<String> {
        let buckets = self.unfinished.len();
        let versions: u64 = self.unfinished.values().map(|walk| walk.examined.versions).sum();
        let plural = if buckets == 1 { "" } else { "s" };
        (buckets > 0).then(|| format!("{versions} versions examined in {buckets} unfinished bucket{plural}"))
    }
}

#[derive(Debug)]
pub struct BucketWalk<V> {
    visitor: V,
    client: Client,
    interval: Duration,
    queue: RoundRobin<BucketId>,
    /// When the queue was last filled. `None` after it has run empty.
    planned: Option<Instant>,
    /// Why a bucket has left the queue unfinished since the queue was last filled.
    blocked: Option<String>,
}

impl<V: BucketVisitor> BucketWalk<V> {
    pub fn new(client: Client, interval: Duration, visitor: V) -> Self {
        Self { visitor, client, interval, queue: RoundRobin::default(), planned: None, blocked: None }
    }

    async fn plan(&mut self, walks: &mut Walks<V::Position>) -> Result<(), JobError> {
        let all = self.visitor.due().await?;
        walks.finished.retain(|bucket, (walked, forecast)| {
            let Some(&Due { settings, period: Some(period) }) = all.get(bucket) else { return false };
            let has_no_work = period < forecast.first_due && self.client.last_change_of(*bucket) <= forecast.as_of;
            settings == walked.settings && (walked.period == Some(period) || has_no_work)
        });
        walks.unfinished.retain(|bucket, walk| all.get(bucket).is_some_and(|due| due.settings == walk.due.settings));
        let forecast = Forecast { as_of: self.client.applied_index(), first_due: u64::MAX };
        for (bucket, due) in all {
            if !walks.finished.contains_key(&bucket) {
                let walk =
                    Walk { due, position: V::Position::default(), pages: 0, examined: Volume::default(), forecast };
                walks.unfinished.entry(bucket).or_insert(walk);
            }
        }
        let buckets = walks.unfinished.keys().copied().collect();
        self.queue.refresh(&self.client.read_stale(), buckets, |bucket| Some(*bucket))?;
        if !self.queue.is_empty() {
            self.publish(walks)?;
        }
        self.planned = Some(Instant::now());
        self.blocked = None;
        Ok(())
    }

    fn publish(&self, walks: &Walks<V::Position>) -> Result<(), JobError> {
        let rows = self.client.read_stale();
        let mut left = Volume::default();
        for (bucket, walk) in &walks.unfinished {
            let held = BucketLedgerRow::get(&rows, bucket)?.unwrap_or_default();
            left.versions += held.versions.saturating_sub(walk.examined.versions);
            left.bytes = left.bytes.saturating_add(held.bytes.saturating_sub(walk.examined.bytes));
        }
        self.visitor.publish(left, self.blocked.as_deref());
        Ok(())
    }

    fn name_of(&self, bucket: BucketId) -> String {
        let row = BucketRow::get(&self.client.read_stale(), &bucket).ok().flatten();
        row.map_or_else(|| bucket.to_string(), |row| row.name.to_string())
    }
}

impl<V: BucketVisitor> Job for BucketWalk<V> {
    type Cursor = Walks<V::Position>;

    async fn step(&mut self, cx: &Context, walks: &mut Self::Cursor) -> Result<Step, JobError> {
        if self.planned.is_none_or(|at| at.elapsed() >= self.interval) {
            self.plan(walks).await?;
        }
        while let Some((account, bucket)) = self.queue.pop() {
            let walk = walks.unfinished.get_mut(&bucket).expect("each queued bucket has a walk");
            let from = walk.position.clone();
            let visited = self.visitor.visit_page(cx, bucket, from).await;
            if let Ok(Visited::Page { first_due, .. }) = &visited {
                walk.forecast.first_due = walk.forecast.first_due.min(*first_due);
            }
            match visited {
                Ok(Visited::Page { examined, next: Some(next), .. }) => {
                    walk.position = next;
                    walk.pages += 1;
                    walk.examined.versions += examined.versions;
                    walk.examined.bytes = walk.examined.bytes.saturating_add(examined.bytes);
                    if walk.pages.is_multiple_of(PAGES_PER_TURN) {
                        self.queue.push_back(account, bucket);
                    } else {
                        self.queue.push_front(account, bucket);
                    }
                    return Ok(Step::More);
                }
                Ok(Visited::Page { next: None, .. }) => {
                    walks.finished.insert(bucket, (walk.due, walk.forecast));
                    walks.unfinished.remove(&bucket);
                    return Ok(Step::More);
                }
                Ok(Visited::Blocked(reason)) => {
                    cx.report(&Step::Blocked(reason.to_owned()));
                    // Do not overwrite an earlier reason, which may be another bucket's error and then matters more.
                    self.blocked.get_or_insert_with(|| reason.to_owned());
                }
                Err(error) => {
                    let reason = format!("bucket {}: {}", self.name_of(bucket), error_chain(&*error));
                    cx.failed(&*JobError::from(reason.as_str()));
                    self.blocked = Some(reason);
                }
            }
            tokio::task::yield_now().await;
            if !cx.may_continue() {
                break;
            }
        }
        self.planned = None;
        self.publish(walks)?;
        Ok(self
            .blocked
            .take()
            .or_else(|| self.visitor.wait_reason().map(str::to_owned))
            .map_or(Step::Idle, Step::Blocked))
    }

    async fn wait(&mut self) {
        self.client.idle().sleep(self.interval).await;
    }
}

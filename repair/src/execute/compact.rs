//! Stripe compaction: rewrites intact stripes that are mostly dead, and merges small ones.
//!
//! An object deleted from a shared stripe occupies space until every other object in that stripe is deleted too.
//! Compaction copies the live extents into new, full stripes by the same steps as re-encoding
//! ([`crate::execute::rewriter`]), with the same crash safety and validation. An old stripe is released with its last
//! live extent.
//!
//! ```text
//! stripe rows and live sizes -> much may be dead -> confirm by its table of contents -> sparse --\
//!                            \-> little is live --------------------------------------> small ---> batches
//! ```
//!
//! - **Sparse**: a third of the written bytes is dead. Space amplification then stays below 1.5, and reclaiming a byte
//!   costs at most two written. A threshold of one half would allow an amplification of 2; one quarter would cost three
//!   bytes written.
//! - **Small**: at most 1 MiB is live. Every stripe costs a row, plus a record and an index entry on each drive, whatever
//!   its size. Merging reduces the stripe count each time, so it terminates.
//!
//! The candidates come from a `queue` of the stripes that have changed. They are compacted as soon as there are many, and
//! otherwise only at a regular interval. The delay avoids rewriting a stripe whose remaining objects are about to be deleted too.
//!
//! Compaction waits while chunks are being rebuilt. It skips degraded stripes, because degraded reads are expensive.
//!
//! While a drive is low on space, compaction is urgent: it runs whenever the rows or the free space have changed, takes
//! the stripes with the least live data first, and may use the headroom that other jobs leave to clients.

mod queue;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::{EXTENT_BYTES_MAX, KIB, MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{LogIndex, MonotonicTime, StripeId};
use cairn_jobs::{Context, Cursor, Job, JobError, Step};
use cairn_placement::PlaceError;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::{Row, RowError, RowSource, Table};
use futures::future::join_all;

use self::queue::{CompactionQueue, List};
use crate::error::RepairError;
use crate::execute::pipeline::Pipeline;
use crate::execute::rewrite::{DEGRADED, RewriteContext};
use crate::execute::rewriter::selection::read_toc;
use crate::plan::{PLAN_RESHAPES_MAX, Reshape, batches, batches_except};
use crate::scan::{PAGE, drive_states, scan_table, stripe_page};
use crate::status::health::Health;
use crate::status::jobs::{Amount, RepairJobKind};
use crate::throttle::Urgency;
use crate::throttle::headroom::Headroom;

/// A stripe is sparse if at least `1 / DEAD_DIVISOR` of its written bytes is dead.
const DEAD_DIVISOR: u64 = 3;

const SMALL_BYTES_MAX: u64 = MIB;

/// With at least this many small stripes, they are merged without delay, in batches of as few as [`MERGED_MIN`].
pub const MANY_SMALL_STRIPES: usize = 1024;

const MERGED_MIN: usize = 4;

/// While there are few small stripes, merge only shared stripes up to this size, at least `TINY_MERGED_MIN` at a time.
const TINY_BYTES_MAX: u64 = 512 * KIB;

const TINY_MERGED_MIN: usize = 16;

/// With this many stripes to rewrite, compaction is behind: it runs batches concurrently, and does not pause between them.
const BACKLOG_STRIPES: usize = 4 * MANY_SMALL_STRIPES;

/// After a pass that compacted nothing, the next urgent pass waits for this many times the duration of that pass.
const IDLE_BACKOFF_FACTOR: u32 = 10;

/// Free space is compared in units of this size, so that a tiny change does not start another urgent pass.
const FREE_GRAIN_BYTES: u64 = 256 * KIB;

const NO_SPACE: &str = "too few drives have free space for the rewritten stripes";

/// Stripes that may be worth compacting. The lists are bounded; the next pass resumes at `after`.
#[derive(Debug, Default)]
pub struct Candidates {
    /// Stripes that may be mostly dead. Only the table of contents shows how much was written.
    pub sparse: Vec<Reshape>,
    /// Stripes with little live data.
    pub small: Vec<Reshape>,
    /// Where the next scan resumes, or `None` if this one reached the end.
    pub after: Option<StripeId>,
}

impl Candidates {
    /// Scans the next page of stripes. Returns `false` at the end or when enough candidates were found.
    pub fn scan_page(&mut self, rows: &impl RowSource) -> Result<bool, RowError> {
        let page = stripe_page(rows, self.after)?;
        self.after = page.last().map(|(id, _)| *id);
        let sizes = live_sizes(rows, &page)?;
        for (id, row) in page {
            let live = sizes.get(&id);
            let live = live.ok_or_else(|| RowError::missing::<StripeLiveRow>(&StripeLiveRow::key(&id)))?;
            self.add(id, row, *live);
        }
        Ok(self.after.is_some() && self.sparse.len() + self.small.len() < PLAN_RESHAPES_MAX)
    }

    fn add(&mut self, id: StripeId, row: StripeRow, live: StripeLiveRow) {
        // A single large extent is either entirely live or entirely dead.
        if is_shared(&row) && is_sparse(row.shape.data_bytes(), live.bytes) {
            self.sparse.push(candidate(id, row, live));
        } else if is_small(live.extents, live.bytes) {
            self.small.push(candidate(id, row, live));
        }
    }
}

fn stripe_rows(rows: &impl RowSource, stripe: StripeId) -> Result<Option<(StripeRow, StripeLiveRow)>, RowError> {
    Ok(StripeRow::get(rows, &stripe)?.zip(StripeLiveRow::get(rows, &stripe)?))
}

fn candidate(stripe: StripeId, row: StripeRow, live: StripeLiveRow) -> Reshape {
    let margin = row.shape.geometry.tolerance() as u8;
    let to = row.shape.geometry;
    Reshape { stripe, row, margin, extents: live.extents, bytes: live.bytes, to, fitted_for: None }
}

fn is_shared(row: &StripeRow) -> bool {
    row.shape.block_bytes != LARGE_BLOCK_BYTES
}

/// Whether [`MERGED_MIN`] stripes with this much live data fit into one.
fn is_small(extents: u32, bytes: u64) -> bool {
    bytes <= SMALL_BYTES_MAX && extents as usize * MERGED_MIN <= STRIPE_EXTENTS_MAX
}

/// The batches of small stripes that are worth merging.
fn merges(mut small: Vec<Reshape>) -> Vec<Vec<Reshape>> {
    let are_many = small.len() >= MANY_SMALL_STRIPES;
    small.retain(|stripe| are_many || (stripe.bytes <= TINY_BYTES_MAX && is_shared(&stripe.row)));
    small.sort_by_key(|stripe| (stripe.row.profile(), stripe.to.k(), stripe.to.positions(), stripe.stripe));
    let mut batches = batches_except(small, |_| false);
    batches.retain(|batch| batch.len() >= if are_many { MERGED_MIN } else { TINY_MERGED_MIN });
    batches
}

/// Reads the live sizes of a page of stripes in one range scan. Point lookups would dominate the cost.
fn live_sizes(
    rows: &impl RowSource,
    page: &[(StripeId, StripeRow)],
) -> Result<BTreeMap<StripeId, StripeLiveRow>, RowError> {
    let mut found = BTreeMap::new();
    let (Some((first, _)), Some((last, _))) = (page.first(), page.last()) else { return Ok(found) };
    scan_table::<StripeLiveRow>(rows, Table::StripeLive, &StripeLiveRow::key(first), &mut |key, row| {
        let id = StripeLiveRow::parse_key(key)?;
        found.insert(id, row);
        Ok(if id < *last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}

/// The amount that must be read to rewrite these stripes.
fn amount(stripes: &[Reshape]) -> Amount {
    let bytes = stripes.iter().map(|stripe| stripe.row.shape.data_bytes()).sum();
    Amount { chunks: stripes.len() as u64, bytes }
}

pub fn is_sparse(written: u64, live: u64) -> bool {
    written.saturating_sub(live) * DEAD_DIVISOR >= written
}

/// Removes from `waiting` the stripes to rewrite as one batch, given `space` free bytes on each drive. Several stripes together
/// may use at most half of `space`, because their new size is an estimate; a single stripe may use all of it.
fn take_fitting(waiting: &mut Vec<Reshape>, space: u64) -> Vec<Reshape> {
    let mut used = 0;
    let fits = |stripe: &mut Reshape| {
        let total = used + stripe.bytes.div_ceil(stripe.to.k() as u64);
        let fits = total <= if used == 0 { space } else { space / 2 };
        if fits {
            used = total;
        }
        fits
    };
    waiting.extract_if(.., fits).collect()
}

/// Runs a compaction pass at the regular interval, and promptly while drives are low on space.
pub(crate) struct Compaction {
    context: RewriteContext,
    queue: Arc<CompactionQueue>,
    /// Whether the queue observes row changes. That begins when this daemon first becomes the leader.
    is_observing: bool,
    /// `None` if a regular pass is due at once.
    last_regular: Option<MonotonicTime>,
    last_ended: Option<MonotonicTime>,
    backoff: Duration,
    /// The `urgent_state` at the start of the last pass. Another pass in the same state would find nothing new.
    scanned: Option<(LogIndex, u64)>,
    lacks_space: bool,
}

/// The stripe after which the scan of all stripes continues.
#[derive(Default)]
pub(crate) struct ScanCursor(Option<StripeId>);

impl Cursor for ScanCursor {
    fn save(&self) -> Vec<u8> {
        self.0.map(|stripe| StripeRow::lookup_key(&stripe)).unwrap_or_default()
    }

    fn restore(saved: &[u8]) -> Option<Self> {
        Some(Self(Some(StripeRow::parse_key(saved).ok()?)))
    }

    fn describe(&self) -> Option<String> {
        self.0.map(|stripe| format!("after {stripe}"))
    }
}

impl Job for Compaction {
    type Cursor = ScanCursor;

    async fn step(&mut self, cx: &Context, cursor: &mut ScanCursor) -> Result<Step, JobError> {
        if !self.is_observing {
            self.is_observing = true;
            self.context.stripes.client.observe_stripes(Arc::<CompactionQueue>::downgrade(&self.queue));
        }
        if let Err(error) = self.examine_changes().await {
            self.queue.lock().is_complete = false;
            return Err(error.into());
        }
        let mut has_backlog = match self.merge_if_many(cx).await {
            Ok(has_merged) => has_merged,
            Err(error) => {
                self.context.status.failed(cx, &error);
                false
            }
        };
        has_backlog |= self.pass_if_due(cx, cursor).await;
        Ok(match (has_backlog, self.lacks_space) {
            (true, _) => Step::More,
            (false, true) => Step::Blocked(NO_SPACE.to_owned()),
            (false, false) if self.queue.lock().get(List::Waiting).is_empty() => Step::Idle,
            (false, false) => Step::Blocked(DEGRADED.to_owned()),
        })
    }

    async fn wait(&mut self) {
        let RewriteContext { config, stripes, .. } = &self.context;
        stripes.client.idle().sleep(config.gc_interval.min(config.compact_interval)).await;
    }
}

impl Compaction {
    /// The first regular pass is due one interval after `daemon_started`.
    pub(crate) fn new(context: RewriteContext, daemon_started: MonotonicTime) -> Self {
        Self {
            context,
            queue: Arc::default(),
            is_observing: false,
            last_regular: Some(daemon_started),
            last_ended: None,
            backoff: Duration::ZERO,
            scanned: None,
            lacks_space: false,
        }
    }

    /// Returns whether the next pass should follow at once.
    async fn pass_if_due(&mut self, cx: &Context, cursor: &mut ScanCursor) -> bool {
        let RewriteContext { config, clock, status, .. } = &self.context;
        // A cursor that is set before the first pass means that an earlier daemon left its scan unfinished. Resume it at once.
        if self.last_ended.is_none() && cursor.0.is_some() {
            self.last_regular = None;
        }
        let started = clock.elapsed();
        let is_dormant = self.context.stripes.client.idle().is_dormant();
        let regular = self.last_regular.is_none_or(|at| started.since(at) >= config.compact_interval && !is_dormant);
        let regular = regular || self.queue.lock().get(List::Sparse).len() >= PLAN_RESHAPES_MAX;
        // Ignore a failure to read the rows here. The next regular pass reads them too, and reports the error.
        let state = self.urgent_state(cx, self.lacks_space).ok().flatten();
        let has_changed = state.is_some() && (state != self.scanned || cursor.0.is_some());
        let has_rested = self.last_ended.is_none_or(|at| started.since(at) >= self.backoff);
        if !(regular || has_changed && has_rested) || matches!(self.may_run(cx, state.is_some()), Ok(false)) {
            return false;
        }
        if cursor.0.is_none() {
            self.scanned = state;
        }
        let compacted = status.progress().stripes_compacted;
        let result = self.pass(cx, cursor, regular, state.is_some()).await;
        self.lacks_space = matches!(result, Ok(true));
        // A regular scan goes on until it has reached the end of the table.
        let continues = cursor.0.is_some() && matches!(result, Ok(false));
        if let Err(error) = result {
            status.failed(cx, &error);
        }
        let ended = clock.elapsed();
        let gained = status.progress().stripes_compacted > compacted;
        self.last_ended = Some(ended);
        self.backoff = if gained { Duration::ZERO } else { ended.since(started) * IDLE_BACKOFF_FACTOR };
        if regular && !continues {
            self.last_regular = Some(ended);
        }
        if self.lacks_space {
            status.jobs().set_wait_reason(RepairJobKind::Compact, NO_SPACE.to_owned());
        } else {
            // Report no remaining work. A later compaction pass finds whatever was left undone.
            status.jobs().set_remaining(RepairJobKind::Compact, Amount::default(), ended);
        }
        regular && continues && gained
    }

    /// Sorts the stripes that have changed into the lists of candidates.
    async fn examine_changes(&self) -> Result<(), RowError> {
        self.queue.lock().set_unavailable(self.context.status.unavailable());
        let changed = Vec::from_iter(std::mem::take(self.queue.lock().get(List::Changed)));
        for page in changed.chunks(PAGE) {
            let rows = self.context.stripes.client.read_stale();
            let mut candidates = Candidates::default();
            for &stripe in page {
                if let Some((row, live)) = stripe_rows(&rows, stripe)? {
                    candidates.add(stripe, row, live);
                }
            }
            self.enqueue(&candidates);
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn enqueue(&self, candidates: &Candidates) {
        for stripe in &candidates.sparse {
            self.queue.lock().add(List::Sparse, stripe.stripe);
        }
        // A stripe of tiny objects looks sparse, because its table of contents counts as dead space. List it as small too, so
        // that it can be merged without waiting for the regular pass.
        let tiny = candidates.sparse.iter().filter(|it| is_small(it.extents, it.row.shape.data_bytes()));
        for stripe in candidates.small.iter().chain(tiny) {
            self.queue.lock().add(List::Small, stripe.stripe);
        }
    }

    /// Loads the intact stripes of one of the queue's lists. They stay listed until they have been rewritten.
    async fn load(&self, list: List) -> Result<Vec<Reshape>, RowError> {
        let unavailable = self.context.status.unavailable();
        self.queue.lock().set_unavailable(unavailable.clone());
        let listed = self.queue.lock().get(list).clone();
        let rows = self.context.stripes.client.read_stale();
        let mut intact = Vec::new();
        for stripe in listed {
            match stripe_rows(&rows, stripe)? {
                Some((row, live)) if unavailable.health(stripe, &row) == Health::Intact => {
                    intact.push(candidate(stripe, row, live));
                }
                found => {
                    let mut queue = self.queue.lock();
                    queue.get(list).remove(&stripe);
                    if found.is_some() {
                        queue.add(List::Waiting, stripe);
                    }
                }
            }
            tokio::task::consume_budget().await;
        }
        Ok(intact)
    }

    /// The batches of small stripes that are worth merging. After an empty result, reads no rows until a small stripe is added.
    async fn plan_merges(&self) -> Result<Vec<Vec<Reshape>>, RowError> {
        if !self.queue.lock().has_new_small {
            return Ok(Vec::new());
        }
        let planned = merges(self.load(List::Small).await?);
        self.queue.lock().has_new_small = !planned.is_empty();
        Ok(planned)
    }

    /// Merges the small stripes if there are many, and returns whether it did. Merging frees almost no space, so it waits while
    /// drives are low on it.
    async fn merge_if_many(&self, cx: &Context) -> Result<bool, RepairError> {
        let are_many = self.queue.lock().get(List::Small).len() >= MANY_SMALL_STRIPES;
        if !are_many || self.context.stripes.client.is_reclaim_urgent() || !self.may_run(cx, false)? {
            return Ok(false);
        }
        let before = self.context.status.progress().stripes_compacted;
        let result = self.execute(cx, self.plan_merges().await?, false).await;
        self.queue.lock().evict_if_long(List::Small);
        self.context.status.jobs().set_remaining(
            RepairJobKind::Compact,
            Amount::default(),
            self.context.clock.elapsed(),
        );
        result.map(|_| self.context.status.progress().stripes_compacted > before)
    }

    /// The inputs that determine the outcome of an urgent pass: the log index and the free space. `None` if compaction is not
    /// urgent or may not run.
    fn urgent_state(&self, cx: &Context, lacked_space: bool) -> Result<Option<(LogIndex, u64)>, RepairError> {
        if !self.may_run(cx, true)? {
            return Ok(None);
        }
        let index = self.context.stripes.client.read_stale().index();
        let headroom = self.headroom()?;
        Ok((lacked_space || headroom.is_low()).then(|| (index, headroom.free_bytes() / FREE_GRAIN_BYTES)))
    }

    /// An urgent pass does not wait for other repair work, because that work needs the space that compaction frees.
    fn may_run(&self, cx: &Context, urgent: bool) -> Result<bool, RepairError> {
        let RewriteContext { status, precedence, .. } = &self.context;
        let has_turn = urgent || (status.progress().reshapes_planned == 0 && precedence.wait_reason(None).is_none());
        Ok(self.context.wait_reason(cx)?.is_none() && has_turn)
    }

    fn headroom(&self) -> Result<Headroom, RowError> {
        let states = drive_states(&self.context.stripes.client.read_stale())?;
        Ok(Headroom::measure(states.into_iter().map(|(drive, row)| (drive, row.state)), &self.context.stripes.drives))
    }

    /// Continues the scan of all stripe rows, or begins one if the compaction queue may be missing candidates.
    async fn scan(&self, cx: &Context, cursor: &mut ScanCursor) -> Result<(), RowError> {
        if cursor.0.is_none() && std::mem::replace(&mut self.queue.lock().is_complete, true) {
            return Ok(());
        }
        let mut candidates = Candidates { after: cursor.0, ..Candidates::default() };
        while candidates.scan_page(&self.context.stripes.client.read_stale())? && cx.may_continue() {
            tokio::task::yield_now().await;
        }
        self.enqueue(&candidates);
        cursor.0 = candidates.after;
        Ok(())
    }

    /// Compacts the candidates, and returns whether some did not fit in the free space. Only a regular pass merges small stripes,
    /// because merging frees almost no space.
    async fn pass(
        &self,
        cx: &Context,
        cursor: &mut ScanCursor,
        regular: bool,
        urgent: bool,
    ) -> Result<bool, RepairError> {
        if let Err(error) = self.scan(cx, cursor).await {
            self.queue.lock().is_complete = false;
            return Err(error.into());
        }
        let mut dead = Vec::new();
        for stripes in self.load(List::Sparse).await?.chunks(self.context.rewriter.nodes()?.max(1)) {
            if !self.may_run(cx, urgent)? {
                return Ok(false);
            }
            dead.extend(join_all(stripes.iter().map(|stripe| self.confirm(stripe))).await.into_iter().flatten());
        }
        if urgent {
            dead.sort_by_key(|stripe| stripe.bytes * 100 / stripe.row.shape.data_bytes().max(1));
        }
        let merged = if regular { self.plan_merges().await? } else { Vec::new() };
        let result = self.execute(cx, batches(dead).into_iter().chain(merged).collect(), urgent).await;
        self.queue.lock().evict_if_long(List::Sparse);
        result
    }

    /// Returns the stripe if its table of contents confirms that it is sparse. The rows alone cannot show that, because the bytes
    /// that are not live include the table of contents itself.
    async fn confirm(&self, planned: &Reshape) -> Option<Reshape> {
        let stripe = planned.stripe;
        let toc = read_toc(&self.context.stripes.reader, stripe, &planned.row).await;
        // An unreadable stripe stays in the queue, and is left to the reconciliation scan.
        let toc = toc.inspect_err(|error| tracing::debug!(%error, "cannot read a stripe's table of contents")).ok()?;
        let mut queue = self.queue.lock();
        if is_sparse(toc.iter().map(|entry| entry.length).sum(), planned.bytes) {
            queue.get(List::Small).remove(&stripe);
            return Some(planned.clone());
        }
        queue.get(List::Sparse).remove(&stripe);
        if is_small(planned.extents, planned.bytes) {
            queue.add(List::Small, stripe);
        }
        None
    }

    /// Rewrites the batches until all are done or compaction must yield. Returns whether some did not fit in the free space.
    async fn execute(&self, cx: &Context, planned: Vec<Vec<Reshape>>, urgent: bool) -> Result<bool, RepairError> {
        let RewriteContext { stripes, status, clock, config, rewriter, .. } = &self.context;
        let is_behind = planned.iter().map(Vec::len).sum::<usize>() >= BACKLOG_STRIPES;
        let mut left = Amount::default();
        let mut lacks_space = false;
        let mut stuck = BTreeSet::new();
        let mut first_failure: Option<RepairError> = None;
        for batch in &planned {
            left.add(amount(batch));
        }
        status.jobs().set_remaining(RepairJobKind::Compact, left, clock.elapsed());
        let mut pipeline = Pipeline::new(&self.context, RepairJobKind::Compact);
        'plan: for mut waiting in planned {
            let unavailable = status.unavailable();
            waiting.retain(|it| unavailable.health(it.stripe, &it.row) == Health::Intact);
            while let Some(first) = waiting.first().filter(|first| !stuck.contains(&(first.row.profile(), first.to))) {
                let positions = first.to.positions();
                let space = if urgent {
                    Headroom::of_profile(stripes, first.row.profile(), positions)?.chunk_bytes_max(positions)
                } else {
                    u64::MAX
                };
                let batch = take_fitting(&mut waiting, space);
                if batch.is_empty() {
                    lacks_space = true;
                    break;
                }
                if !self.may_run(cx, urgent)? || !pipeline.start_stripes(&batch, Urgency::Normal).await? {
                    break 'plan;
                }
                let started = clock.elapsed();
                // Wait for the batches in flight if space is tight, because the free space does not reflect them yet.
                if !is_behind || space < rewriter.window()? as u64 * EXTENT_BYTES_MAX {
                    pipeline.drain().await;
                }
                if pipeline.failures.is_empty() {
                    cx.report(&Step::More);
                }
                for error in pipeline.failures.drain(..) {
                    // After a failure, skip only the remaining batches of this profile and geometry, because other batches may
                    // use other drives. An unreadable source stripe says nothing about the target drives, so it skips no batch.
                    if !matches!(error, RepairError::Undecodable { .. } | RepairError::IncompleteToc { .. }) {
                        stuck.insert((batch[0].row.profile(), batch[0].to));
                    }
                    match error {
                        RepairError::Place(PlaceError::Full) => lacks_space = true,
                        error if first_failure.is_none() => first_failure = Some(error),
                        _ => {}
                    }
                }
                if !is_behind {
                    cx.sleep(clock.elapsed().since(started) * config.compact_backoff_factor).await;
                }
            }
        }
        // Wait for the batches in flight even after a failure.
        let finished = pipeline.finish().await;
        if let Some(error) = first_failure {
            return Err(error);
        }
        match finished {
            Ok(_) => Ok(lacks_space),
            Err(RepairError::Place(PlaceError::Full)) => Ok(true),
            Err(error) => Err(error),
        }
    }
}

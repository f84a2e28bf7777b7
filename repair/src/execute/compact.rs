//! Stripe compaction: rewrites intact stripes that are mostly dead, and merges small ones.
//!
//! An object deleted from a packed stripe occupies space until every other object in that stripe is deleted too.
//! Compaction copies the live extents into new, full stripes by the same steps as re-encoding
//! ([`crate::execute::reshape`]), with the same crash safety and validation. An old stripe is released with its last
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
//! All stripes are scanned at a regular interval. In between, new small stripes are merged as soon as there are many
//! (`recent`).
//!
//! Compaction waits while any data is degraded, because rebuilding has priority and degraded reads are expensive.
//!
//! While a drive is low on space, compaction is urgent: it runs whenever the rows or the free space have changed, takes
//! the stripes with the least live data first, and may use the headroom that other jobs leave to clients.

mod recent;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::{KIB, MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{LogIndex, MonotonicTime, StripeId};
use cairn_jobs::{Context, Cursor, Job, JobError, Step};
use cairn_placement::{PlaceError, placement_of};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::{Row, RowError, RowSource, Table};

use self::recent::RecentStripes;
use crate::error::RepairError;
use crate::execute::reshape;
use crate::execute::rewrite::RewriteContext;
use crate::plan::{PLAN_RESHAPES_MAX, Reshape, batches, batches_except};
use crate::scan::{drive_states, scan_table, stripe_page};
use crate::status::jobs::{Amount, RepairJobKind};
use crate::throttle::headroom::Headroom;

/// A stripe is sparse if at least one part in this many is dead.
const DEAD_DIVISOR: u64 = 3;

const SMALL_BYTES_MAX: u64 = MIB;

/// From this number on, small stripes are merged at once, and in batches of as few as [`MERGED_MIN`].
pub const MANY_SMALL_STRIPES: usize = 1024;

const MERGED_MIN: usize = 4;

/// While there are few small stripes, only packed ones of this size are worth merging, and only in longer batches.
const TINY_BYTES_MAX: u64 = 512 * KIB;

const TINY_MERGED_MIN: usize = 16;

/// With this many small stripes to merge, compaction is behind and does not pause between batches.
const BACKLOG_STRIPES: usize = 4 * MANY_SMALL_STRIPES;

/// After a pass that compacted nothing, the next urgent one waits this many times as long as it took.
const IDLE_BACKOFF_FACTOR: u32 = 10;

/// A smaller change of the drives' free space is no reason for another pass.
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
            let dead_at_most = row.shape.data_bytes().saturating_sub(live.bytes);
            // A single large extent is either entirely live or entirely dead.
            if is_packed(&row) && dead_at_most * DEAD_DIVISOR >= row.shape.data_bytes() {
                self.sparse.push(candidate(id, row, *live));
            } else if is_small(live.extents, live.bytes) {
                self.small.push(candidate(id, row, *live));
            }
        }
        Ok(self.after.is_some() && self.sparse.len() + self.small.len() < PLAN_RESHAPES_MAX)
    }
}

fn candidate(stripe: StripeId, row: StripeRow, live: StripeLiveRow) -> Reshape {
    let margin = row.shape.geometry.tolerance() as u8;
    let to = row.shape.geometry;
    Reshape { stripe, row, margin, extents: live.extents, bytes: live.bytes, to }
}

fn is_packed(row: &StripeRow) -> bool {
    row.shape.block_bytes != LARGE_BLOCK_BYTES
}

/// Whether [`MERGED_MIN`] stripes with this much live data fit into one.
fn is_small(extents: u32, bytes: u64) -> bool {
    bytes <= SMALL_BYTES_MAX && extents as usize * MERGED_MIN <= STRIPE_EXTENTS_MAX
}

/// The batches of small stripes that are worth merging.
fn merges(mut small: Vec<Reshape>) -> Vec<Vec<Reshape>> {
    let are_many = small.len() >= MANY_SMALL_STRIPES;
    small.retain(|stripe| are_many || (stripe.bytes <= TINY_BYTES_MAX && is_packed(&stripe.row)));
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

/// Takes the stripes that go into one new stripe when each drive has `space` bytes free. Together they use at most half of it,
/// because the size is an estimate; a single stripe may use all of it.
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

/// Runs a pass at the regular interval, and promptly while drives are low on space.
pub(crate) struct Compaction {
    context: RewriteContext,
    recent: RecentStripes,
    /// `None` if a regular scan is due at once.
    last_regular: Option<MonotonicTime>,
    last_ended: Option<MonotonicTime>,
    backoff: Duration,
    /// The state in which the last scan of all stripes began. Repeating it in the same state finds nothing new.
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

struct PassResult {
    /// Where the next scan resumes.
    after: Option<StripeId>,
    lacks_space: bool,
}

impl Job for Compaction {
    type Cursor = ScanCursor;

    async fn step(&mut self, cx: &Context, cursor: &mut ScanCursor) -> Result<Step, JobError> {
        let mut has_backlog = self.merge_recent(cx).await.unwrap_or_else(|error| {
            self.context.status.failed(cx, &error);
            false
        });
        has_backlog |= self.pass_if_due(cx, cursor).await;
        Ok(match (has_backlog, self.lacks_space) {
            (true, _) => Step::More,
            (false, true) => Step::Blocked(NO_SPACE.to_owned()),
            (false, false) => Step::Idle,
        })
    }

    async fn wait(&mut self) {
        let RewriteContext { config, stripes, .. } = &self.context;
        stripes.client.idle().sleep(config.gc_interval.min(config.compact_interval)).await;
    }
}

impl Compaction {
    /// The first regular scan is due one interval after `daemon_started`.
    pub(crate) fn new(context: RewriteContext, daemon_started: MonotonicTime) -> Self {
        Self {
            context,
            recent: RecentStripes::default(),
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
        // A predecessor has left its scan unfinished.
        if self.last_ended.is_none() && cursor.0.is_some() {
            self.last_regular = None;
        }
        let started = clock.elapsed();
        let is_dormant = self.context.stripes.client.idle().is_dormant();
        let regular = self.last_regular.is_none_or(|at| started.since(at) >= config.compact_interval && !is_dormant);
        // Rows that cannot be read are reported by the regular pass.
        let state = self.urgent_state(cx, self.lacks_space).ok().flatten();
        let has_changed = state.is_some() && (state != self.scanned || cursor.0.is_some());
        let has_rested = self.last_ended.is_none_or(|at| started.since(at) >= self.backoff);
        if !(regular || has_changed && has_rested) {
            return false;
        }
        if cursor.0.is_none() {
            self.scanned = state;
        }
        let compacted = status.progress().stripes_compacted;
        let result = self.pass(cx, cursor.0, regular, state.is_some()).await;
        // A regular scan goes on until it has reached the end of the table.
        let continues = result.as_ref().is_ok_and(|result| result.after.is_some() && !result.lacks_space);
        self.lacks_space = result.as_ref().is_ok_and(|result| result.lacks_space);
        match result {
            Ok(result) if cx.may_continue() => cursor.0 = result.after,
            // The pass has left some of its candidates.
            Ok(_) => {}
            Err(error) => status.failed(cx, &error),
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
            // A later scan finds whatever was left undone.
            status.jobs().set_remaining(RepairJobKind::Compact, Amount::default(), ended);
        }
        regular && continues && gained
    }

    /// Merges the new small stripes if there are many, and returns whether there were. Merging frees almost no space, so it
    /// waits while drives are low on it.
    async fn merge_recent(&mut self, cx: &Context) -> Result<bool, RepairError> {
        let client = &self.context.stripes.client;
        if client.is_reclaim_urgent() || !self.may_run(cx, false)? {
            return Ok(false);
        }
        while self.recent.scan_page(&client.read_stale())? {
            tokio::task::yield_now().await;
        }
        let Some(small) = self.recent.take_if_many(&client.read_stale())? else { return Ok(false) };
        let result = self.execute(cx, merges(small), false).await;
        self.context.status.jobs().set_remaining(
            RepairJobKind::Compact,
            Amount::default(),
            self.context.clock.elapsed(),
        );
        result.map(|_| true)
    }

    /// If compaction is urgent and may run: what its outcome depends on, the rows and the free space.
    fn urgent_state(&self, cx: &Context, lacked_space: bool) -> Result<Option<(LogIndex, u64)>, RepairError> {
        if !self.may_run(cx, true)? {
            return Ok(None);
        }
        let index = self.context.stripes.client.read_stale().index();
        let headroom = self.headroom()?;
        Ok((lacked_space || headroom.is_low()).then(|| (index, headroom.free_bytes() / FREE_GRAIN_BYTES)))
    }

    /// An urgent pass does not wait for intact stripes to be re-encoded: that needs the space that compaction frees.
    fn may_run(&self, cx: &Context, urgent: bool) -> Result<bool, RepairError> {
        Ok(cx.may_continue()
            && if urgent { self.context.is_leader_with_intact_data()? } else { self.context.is_idle_leader()? })
    }

    fn headroom(&self) -> Result<Headroom, RowError> {
        let states = drive_states(&self.context.stripes.client.read_stale())?;
        Ok(Headroom::measure(states.into_iter().map(|(drive, row)| (drive, row.state)), &self.context.stripes.drives))
    }

    /// Scans for candidates and compacts them. Only a regular pass merges small stripes, which frees almost nothing.
    async fn pass(
        &self,
        cx: &Context,
        after: Option<StripeId>,
        regular: bool,
        urgent: bool,
    ) -> Result<PassResult, RepairError> {
        let mut candidates = Candidates { after, ..Candidates::default() };
        while self.may_run(cx, urgent)? && candidates.scan_page(&self.context.stripes.client.read_stale())? {
            tokio::task::yield_now().await;
        }
        let Candidates { sparse, mut small, after } = candidates;
        let mut dead = Vec::new();
        for stripe in sparse {
            if !self.may_run(cx, urgent)? {
                return Ok(PassResult { after, lacks_space: false });
            }
            match self.written_bytes(&stripe).await {
                Some(written_bytes) if is_sparse(written_bytes, stripe.bytes) => dead.push(stripe),
                Some(_) if is_small(stripe.extents, stripe.bytes) => small.push(stripe),
                // The apparent dead space was a large table of contents, or the stripe is unreadable and left to the
                // reconciliation scan.
                Some(_) | None => {}
            }
        }
        if urgent {
            dead.sort_by_key(|stripe| stripe.bytes * 100 / stripe.row.shape.data_bytes().max(1));
        }
        let merged = if regular { merges(small) } else { Vec::new() };
        let planned = batches(dead).into_iter().chain(merged).collect();
        Ok(PassResult { after, lacks_space: self.execute(cx, planned, urgent).await? })
    }

    /// Rewrites batches until it is interrupted. Returns whether space was lacking.
    async fn execute(&self, cx: &Context, planned: Vec<Vec<Reshape>>, urgent: bool) -> Result<bool, RepairError> {
        let is_behind = planned.iter().map(Vec::len).sum::<usize>() >= BACKLOG_STRIPES;
        let mut left = Amount::default();
        let mut lacks_space = false;
        let mut full = BTreeSet::new();
        planned.iter().for_each(|batch| left.add(amount(batch)));
        self.context.status.jobs().set_remaining(RepairJobKind::Compact, left, self.context.clock.elapsed());
        for mut waiting in planned {
            while let Some(first) = waiting.first().filter(|first| !full.contains(&first.row.profile())) {
                let positions = first.to.positions();
                let headroom =
                    urgent.then(|| Headroom::of_profile(&self.context.stripes, first.row.profile(), positions));
                let space = headroom.transpose()?.map_or(u64::MAX, |headroom| headroom.chunk_bytes_max(positions));
                let batch = take_fitting(&mut waiting, space);
                if batch.is_empty() {
                    lacks_space = true;
                    break;
                }
                if !self.may_run(cx, urgent)? || !self.context.admit(batch.iter().map(Reshape::peak_bytes).sum()).await
                {
                    return Ok(lacks_space);
                }
                let started = self.context.clock.elapsed();
                match self.rewrite(&batch).await {
                    // A later batch may belong to another class of drives.
                    Err(RepairError::Place(PlaceError::Full)) => {
                        lacks_space = true;
                        full.insert(batch[0].row.profile());
                    }
                    other => other.map(|()| cx.report(&Step::More))?,
                }
                if !is_behind {
                    cx.sleep(self.context.clock.elapsed().since(started) * self.context.config.compact_backoff_factor)
                        .await;
                }
            }
        }
        Ok(lacks_space)
    }

    async fn rewrite(&self, batch: &[Reshape]) -> Result<(), RepairError> {
        let done = reshape::reshape(&self.context.stripes, batch).await;
        if done.stripes > 0 || done.failures.is_empty() {
            let read = amount(batch);
            self.context.status.jobs().record_done(RepairJobKind::Compact, read, self.context.clock.elapsed());
            self.context.status.update(|progress| {
                progress.stripes_compacted += done.stripes;
                progress.bytes_compacted += read.bytes.saturating_sub(done.bytes);
            });
        }
        done.failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// The bytes of extents originally written to a stripe, according to its table of contents.
    async fn written_bytes(&self, planned: &Reshape) -> Option<u64> {
        let row: &StripeRow = &planned.row;
        let places = placement_of(planned.stripe, row);
        match self.context.stripes.reader.read_toc(&places).await {
            Ok(toc) => Some(toc.iter().map(|entry| entry.length).sum()),
            Err(error) => {
                tracing::debug!(stripe = %planned.stripe, %error, "cannot read a stripe's table of contents");
                None
            }
        }
    }
}

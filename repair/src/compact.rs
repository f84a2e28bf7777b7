//! Stripes that are written anew although nothing of them is missing: those that are mostly dead, and many small ones.
//!
//! An object that is deleted out of a packed stripe keeps its bytes on the drives until all others of that stripe have died, too.
//! What lives in such stripes goes into full new ones, by the same steps as a re-encoding ([`crate::execute::reshape`]); the old
//! ones go with their last living extent. So the same crashes are harmless, and the same operations judge it.
//!
//! ```text
//! stripe rows beside what lives in them, in pages -> much is dead -> its table of contents says how much -> hollow --\
//!                                                \-> little lives ---------------------------------------> small ---> batches
//! ```
//!
//! - **Hollow**: a third of the bytes that were written is dead. A drive then holds at most half as much again as lives, and a
//!   byte that comes back costs at most two that are written. At a half the worst case would be twice what lives, which is what
//!   people notice; at a quarter three bytes would be written for one.
//! - **Small**: half a MiB or less lives in it, and sixteen such go into one. Each stripe has a row, and on each of its drives a
//!   record and an entry of the index, however little it holds. What has been merged is no longer small, so nothing goes round.
//!
//! It waits for quiet: while anything is exposed, the drives have better things to do, and reading is dearer.
//!
//! While a drive is short of room, compaction is urgent: it runs whenever the rows or the free space have changed, takes the
//! stripes with the least live data first, and may use the margin that other jobs leave to clients.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::units::KIB;
use cairn_core::{Clock, LogIndex, StripeId};
use cairn_erasure::{ChunkPlace, StripePlaces};
use cairn_placement::{PlaceError, Stripes};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::{Row, RowError, RowSource, Table};
use tokio_util::sync::CancellationToken;

use crate::census::{drive_states, scan_table, stripe_page};
use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::execute::reshape;
use crate::jobs::{Amount, JobKind};
use crate::lease;
use crate::meter::Meter;
use crate::pace::{Pace, Urgency};
use crate::plan::{PLAN_RESHAPES_MAX, Reshape, batches};
use crate::room::Room;

/// A stripe of which one part in so many is dead is hollow.
const DEAD_PART: u64 = 3;

/// As little lives in a small stripe.
const SMALL_BYTES_MAX: u64 = 512 * KIB;

/// As many small ones make it worth writing one.
const MERGED_MIN: usize = 16;

/// After a pass that compacted nothing, the next urgent one waits this many times as long as it took.
const FUTILE_REST_FACTOR: u32 = 10;

/// A smaller change of the drives' free space is no reason for another pass.
const FREE_GRAIN_BYTES: u64 = 256 * KIB;

const NO_SPACE: &str = "too few drives have free space for the rewritten stripes";

/// What a pass found. Bounded like any plan; the next pass goes on behind it.
#[derive(Debug, Default)]
pub struct Worth {
    /// Stripes that may be mostly dead. Only their tables of contents say how much was in them.
    pub hollow: Vec<Reshape>,
    /// Stripes in which little lives.
    pub small: Vec<Reshape>,
    /// Where the next look begins; none where all were looked at.
    pub after: Option<StripeId>,
}

impl Worth {
    /// Looks at the next page of stripes. `false` when there is nothing behind it, or enough was found.
    pub fn look(&mut self, rows: &impl RowSource) -> Result<bool, RowError> {
        let page = stripe_page(rows, self.after)?;
        self.after = page.last().map(|(id, _)| *id);
        let lives = lives(rows, &page)?;
        for (id, row) in page {
            if row.shape.block_bytes == LARGE_BLOCK_BYTES {
                // One large extent, which lives or dies whole.
                continue;
            }
            let live = lives.get(&id);
            let live = live.ok_or_else(|| RowError::missing::<StripeLiveRow>(&StripeLiveRow::key(&id)))?;
            let dead_at_most = row.shape.data_bytes().saturating_sub(live.bytes);
            let list = if dead_at_most * DEAD_PART >= row.shape.data_bytes() {
                &mut self.hollow
            } else if live.bytes <= SMALL_BYTES_MAX {
                &mut self.small
            } else {
                continue;
            };
            let (margin, to) = (row.shape.geometry.m() as u8, row.shape.geometry);
            list.push(Reshape { stripe: id, row, margin, extents: live.extents, bytes: live.bytes, to });
        }
        Ok(self.after.is_some() && self.hollow.len() + self.small.len() < PLAN_RESHAPES_MAX)
    }
}

/// How much lives in stripes that follow each other. Read in one go: one by one that would be most of what a look takes.
fn lives(rows: &impl RowSource, page: &[(StripeId, StripeRow)]) -> Result<BTreeMap<StripeId, StripeLiveRow>, RowError> {
    let mut found = BTreeMap::new();
    let (Some((first, _)), Some((last, _))) = (page.first(), page.last()) else { return Ok(found) };
    scan_table::<StripeLiveRow>(rows, Table::StripeLive, &StripeLiveRow::key(first), &mut |key, row| {
        let id = StripeLiveRow::parse_key(key)?;
        found.insert(id, row);
        Ok(if id < *last { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(found)
}

/// What is read of some stripes to write them anew.
fn amount(stripes: &[Reshape]) -> Amount {
    let bytes = stripes.iter().map(|stripe| stripe.row.shape.data_bytes()).sum();
    Amount { chunks: stripes.len() as u64, bytes }
}

/// Whether so much of what was written is dead.
fn is_hollow(written: u64, living: u64) -> bool {
    written.saturating_sub(living) * DEAD_PART >= written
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

/// What a task has that writes anew what is sound, and gives way to everything else.
#[derive(Clone)]
pub(crate) struct Rewriter {
    pub(crate) stripes: Arc<Stripes>,
    pub(crate) meter: Meter,
    pub(crate) pace: Arc<Pace>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) config: RepairConfig,
    pub(crate) stop: CancellationToken,
}

impl Rewriter {
    /// Whether this daemon is to act, and nothing is more urgent.
    pub(crate) fn is_quiet(&self) -> Result<bool, RepairError> {
        Ok(self.meter.redundancy().stripes_to_reshape == 0 && self.leads_sound_data()?)
    }

    /// Whether this daemon is to act, and no chunk is missing or unreachable.
    fn leads_sound_data(&self) -> Result<bool, RepairError> {
        let sound = self.meter.redundancy().as_of_index.is_some() && self.meter.away().is_nothing();
        Ok(sound && lease::holds(&self.stripes.client)?)
    }

    /// Waits until so many bytes may be written; whether to go on.
    pub(crate) async fn may_write(&self, bytes: u64) -> bool {
        self.pace.admit(bytes, Urgency::Usual).await.is_ok()
    }

    /// Waits; whether to go on.
    pub(crate) async fn rest(&self, long: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            () = tokio::time::sleep(long) => true,
        }
    }
}

/// The task.
pub(crate) struct Compaction(pub(crate) Rewriter);

/// How a pass ended.
#[derive(Default)]
struct Passed {
    /// Where the next look begins.
    after: Option<StripeId>,
    /// Whether stripes are left for lack of space.
    lacks_space: bool,
}

impl Compaction {
    /// Runs a pass at the regular interval, and promptly while drives are short of room, until told to stop.
    pub(crate) async fn run(self) {
        let Rewriter { config, clock, meter, .. } = &self.0;
        let mut last = Passed::default();
        let mut last_regular = clock.elapsed();
        let (mut last_ended, mut rest) = (last_regular, Duration::ZERO);
        // The state in which the last scan of all stripes began. Repeating it in the same state finds nothing new.
        let mut scanned = None;
        while self.0.rest(config.collect_interval.min(config.compact_interval)).await {
            let began = clock.elapsed();
            let regular = began.since(last_regular) >= config.compact_interval;
            // Rows that cannot be read are reported by the regular pass.
            let state = self.urgent_state(last.lacks_space).ok().flatten();
            let has_news = state.is_some() && (state != scanned || last.after.is_some());
            if !(regular || has_news && began.since(last_ended) >= rest) {
                continue;
            }
            if last.after.is_none() {
                scanned = state;
            }
            let compacted = meter.progress().stripes_compacted;
            last = self.pass(last.after, regular, state.is_some()).await.unwrap_or_else(|error| {
                tracing::warn!(error = &error as &dyn std::error::Error, "a compaction broke off");
                meter.failed(&error);
                Passed { after: last.after, lacks_space: false }
            });
            last_ended = clock.elapsed();
            let gained = meter.progress().stripes_compacted > compacted;
            rest = if gained { Duration::ZERO } else { last_ended.since(began) * FUTILE_REST_FACTOR };
            if regular {
                last_regular = last_ended;
            }
            if last.lacks_space {
                meter.jobs().waits(JobKind::Compact, NO_SPACE.to_owned());
            } else {
                // What it did not come to is found again by a later look.
                meter.jobs().plan(JobKind::Compact, Amount::default(), last_ended);
            }
        }
    }

    /// If compaction is urgent and may run: what its outcome depends on, the rows and the free space.
    fn urgent_state(&self, lacked_space: bool) -> Result<Option<(LogIndex, u64)>, RepairError> {
        if !self.may_run(true)? {
            return Ok(None);
        }
        let (index, room) = (self.0.stripes.client.read_stale().index(), self.room()?);
        Ok((lacked_space || room.is_short()).then(|| (index, room.free_bytes() / FREE_GRAIN_BYTES)))
    }

    /// An urgent pass does not wait for sound stripes to be recoded: recoding needs the space that compaction frees.
    fn may_run(&self, urgent: bool) -> Result<bool, RepairError> {
        Ok(!self.0.stop.is_cancelled() && if urgent { self.0.leads_sound_data()? } else { self.0.is_quiet()? })
    }

    fn room(&self) -> Result<Room, RowError> {
        let states = drive_states(&self.0.stripes.client.read_stale())?;
        Ok(Room::measure(states.into_iter().map(|(drive, row)| (drive, row.state)), &self.0.stripes.drives))
    }

    /// One look and what follows from it. Only a regular pass merges small stripes, which frees almost nothing.
    async fn pass(&self, after: Option<StripeId>, regular: bool, urgent: bool) -> Result<Passed, RepairError> {
        let mut worth = Worth { after, ..Worth::default() };
        while self.may_run(urgent)? && worth.look(&self.0.stripes.client.read_stale())? {
            tokio::task::yield_now().await;
        }
        let Worth { hollow, mut small, after } = worth;
        let mut passed = Passed { after, lacks_space: false };
        let mut dead = Vec::new();
        for stripe in hollow {
            if !self.may_run(urgent)? {
                return Ok(passed);
            }
            match self.written(&stripe).await {
                Some(written) if is_hollow(written, stripe.bytes) => dead.push(stripe),
                Some(_) if stripe.bytes <= SMALL_BYTES_MAX => small.push(stripe),
                // A large table of contents is no dead object; what cannot be read is the census's affair.
                Some(_) | None => {}
            }
        }
        if urgent {
            dead.sort_by_key(|stripe| stripe.bytes * 100 / stripe.row.shape.data_bytes().max(1));
        }
        small.sort_by_key(|stripe| stripe.stripe);
        let merged = batches(small).into_iter().filter(|batch| regular && batch.len() >= MERGED_MIN);
        let planned: Vec<Vec<Reshape>> = batches(dead).into_iter().chain(merged).collect();
        let mut left = Amount::default();
        planned.iter().for_each(|batch| left.add(amount(batch)));
        self.0.meter.jobs().plan(JobKind::Compact, left, self.0.clock.elapsed());
        for mut waiting in planned {
            while let Some(first) = waiting.first() {
                let space = if urgent { self.room()?.chunk_bytes_max(first.to.positions()) } else { u64::MAX };
                let batch = take_fitting(&mut waiting, space);
                if batch.is_empty() {
                    passed.lacks_space = true;
                    break;
                }
                if !self.may_run(urgent)? || !self.0.may_write(batch.iter().map(Reshape::peak_bytes).sum()).await {
                    return Ok(passed);
                }
                match self.rewrite(&batch).await {
                    Err(RepairError::Place(PlaceError::Full)) => return Ok(Passed { after, lacks_space: true }),
                    other => other?,
                }
            }
        }
        Ok(passed)
    }

    /// Rewrites one batch, and rests after it.
    async fn rewrite(&self, batch: &[Reshape]) -> Result<(), RepairError> {
        let began = self.0.clock.elapsed();
        let done = reshape::reshape(&self.0.stripes, batch).await;
        if done.stripes > 0 || done.failures.is_empty() {
            let read = amount(batch);
            self.0.meter.jobs().did(JobKind::Compact, read, self.0.clock.elapsed());
            self.0.meter.update(|progress| {
                progress.stripes_compacted += done.stripes;
                progress.bytes_compacted += read.bytes.saturating_sub(done.bytes);
            });
        }
        if let Some(error) = done.failures.into_iter().next() {
            return Err(error);
        }
        self.0.rest(self.0.clock.elapsed().since(began) * self.0.config.compact_rest_factor).await;
        Ok(())
    }

    /// How many bytes of extents were written into a stripe, by its table of contents.
    async fn written(&self, planned: &Reshape) -> Option<u64> {
        let row: &StripeRow = &planned.row;
        let positions = row.positions.iter().map(|placed| ChunkPlace { drive: placed.drive, write: placed.write });
        let places = StripePlaces { id: planned.stripe, shape: row.shape, positions: positions.collect() };
        match self.0.stripes.reader.read_toc(&places).await {
            Ok(toc) => Some(toc.iter().map(|entry| entry.length).sum()),
            Err(error) => {
                tracing::debug!(stripe = %planned.stripe, %error, "a table of contents cannot be read");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::units::MIB;
    use cairn_core::{DriveId, SessionId, StripeShape, WriteId};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::stripe::PlacedChunk;

    use super::*;

    fn put(rows: &mut MapRows, counter: u64, block_bytes: u32, data: u64, live: u64) {
        let write = WriteId { session: SessionId(1), counter };
        let shape = StripeShape::holding(data, "4+2".parse().unwrap(), block_bytes).unwrap();
        let positions = (0..6).map(|drive| PlacedChunk { drive: DriveId(drive), write }).collect();
        rows.0.insert(StripeRow::key(&StripeId(write)), StripeRow { shape, positions, profile: None }.encode());
        let live = StripeLiveRow { extents: 1, bytes: live };
        rows.0.insert(StripeLiveRow::key(&StripeId(write)), live.encode());
    }

    #[test]
    fn what_is_mostly_dead_and_what_is_small_is_found() {
        let mut rows = MapRows::default();
        put(&mut rows, 1, 4096, 6 * MIB, 5 * MIB);
        put(&mut rows, 2, 4096, 6 * MIB, 4 * MIB);
        put(&mut rows, 3, 4096, 500 * KIB, 450 * KIB);
        put(&mut rows, 4, 4096, 4 * MIB, 100);
        put(&mut rows, 5, LARGE_BLOCK_BYTES, 6 * MIB, MIB);
        let mut worth = Worth::default();
        while worth.look(&rows).unwrap() {}
        let named = |list: &[Reshape]| list.iter().map(|found| found.stripe.0.counter).collect::<Vec<_>>();
        assert_eq!((named(&worth.hollow), named(&worth.small)), (vec![2, 4], vec![3]));
        assert_eq!(worth.after, None, "the next look begins at the beginning");
    }

    #[test]
    fn a_third_is_much() {
        assert!(is_hollow(300, 200) && is_hollow(300, 0) && !is_hollow(300, 201));
        assert!(!is_hollow(300, 300));
    }

    #[test]
    fn a_look_is_bounded_and_goes_on() {
        let mut rows = MapRows::default();
        for counter in 0..PLAN_RESHAPES_MAX as u64 + 2000 {
            put(&mut rows, counter, 4096, 400 * KIB, 390 * KIB);
        }
        let mut worth = Worth::default();
        while worth.look(&rows).unwrap() {}
        let (first, after) = (worth.small.len(), worth.after);
        assert!(after.is_some() && first < PLAN_RESHAPES_MAX + 1024);
        let mut rest = Worth { after, ..Worth::default() };
        while rest.look(&rows).unwrap() {}
        assert_eq!(first + rest.small.len(), PLAN_RESHAPES_MAX + 2000);
    }
}

//! The census: all stripes, in the order of their ids, beside what each drive says it holds, in the same order. One
//! pass finds both what is missing and what is orphaned, with memory for one page of each.
//!
//! ```text
//! rows     stripe 1   stripe 2              stripe 5 ...
//! drive A  1/0/1      2/3/2      3/1/3      5/0/5          3/1/3 is named by no stripe: an orphan
//! drive B  1/1/1                            5/1/5          2/0/2 is named and not here: missing
//! ```
//!
//! The order of reading is what makes it true. The rows are read first, and the view is held until the end: what a
//! commit names was durable before the commit (invariant 4), so a later listing shows it, and nothing that the view
//! names is collected while the view is held (invariant 7). What is missing is missing. An orphan is only a suspicion:
//! its write may still be under way, and the state machine judges that when it is condemned.
//!
//! A drive that holds exactly what the rows name in a range says so with one hash; only where it does not agree are its
//! names read ([`inventory`]). So a census of a healthy cluster moves a few bytes for each thousand chunks of a drive, and not more
//! questions than that where there are many drives: then each is about more stripes.
//!
//! All drives are asked side by side, each answer within a bounded time. What lies on a drive that does not answer is
//! *unknown*: it counts as at risk and not as missing, and nothing is rebuilt before the log says that the drive is lost.

mod garbage;
mod inventory;
pub(crate) mod numbers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::{ChunkName, DriveId, Drives, Geometry, Ring, StripeId, WallTime, WriteId};
use cairn_metadata::query;
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use self::garbage::{Garbage, REMEMBERED_MAX};
use self::inventory::{Held, Holder, Range, last_name, names_by_drive};
use self::numbers::DriveNumbers;
use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::exposure::Away;
use crate::exposure::domains::Domains;
use crate::jobs::{Amount, Backlog, JobKind};
use crate::meter::Redundancy;
use crate::plan::relocation::Leaving;
use crate::plan::{Orphan, Plan, Relocation, Reshape};
use crate::rebalance;
use crate::reshape::{Fitting, Judgement};
use crate::room::spare_bytes;
use crate::sightings::Sightings;

/// How many stripes or chunks are read at a time.
const PAGE: usize = 1024;

/// For each so many drives, a question is about one page of stripes more: the more drives there are, the less of a page each
/// holds, and a thousand of them would be asked ten million times about ten million stripes.
const DRIVES_FOR_A_PAGE: usize = 16;

/// But about no more: all that is named is held in memory until the drives have answered.
const PAGES_MAX: usize = 16;

/// What the log says of every drive.
pub fn drive_states(rows: &impl RowSource) -> Result<BTreeMap<DriveId, DriveRow>, RowError> {
    let mut drives = BTreeMap::new();
    scan_table::<DriveRow>(rows, Table::Drive, &[Table::Drive as u8], &mut |key, row| {
        let id: [u8; 8] = key[1..].try_into().map_err(|_| damaged(key, "key of a drive"))?;
        drives.insert(DriveId::from_bytes(id), row);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(drives)
}

/// What a pass found.
#[derive(Debug, Default)]
pub struct Census {
    /// How safe the data is.
    pub redundancy: Redundancy,
    /// What is to be done about it.
    pub plan: Plan,
    /// All that is to be done, also what no plan has room for.
    pub backlog: Backlog,
    /// Why stripes are less safe than promised.
    pub away: Away,
    /// Why no stripe is recoded now, although some are to be.
    pub recode_waits: Option<String>,
}

/// Where and how a census looks.
#[derive(Debug)]
pub struct Scope<'a> {
    /// The drives.
    pub drives: &'a Drives,
    /// Positions that readers found wrong although the drive lists them.
    pub damaged: &'a BTreeSet<(StripeId, u8)>,
    /// What the calendar says.
    pub now: WallTime,
    /// For how long drives were seen to be as they are.
    pub sightings: &'a Sightings,
    /// Where data is to be moved to, where somebody wishes that.
    pub ring: Option<&'a Ring>,
    /// How long a drive may take for one page, and stripes may be what does not fit.
    pub config: &'a RepairConfig,
}

/// What stripes are judged by.
struct Grounds<'a> {
    states: BTreeMap<DriveId, DriveRow>,
    /// By their numbers, which drives are to be emptied.
    draining: Vec<bool>,
    domains: Domains,
    ring: Option<&'a Ring>,
    damaged: &'a BTreeSet<(StripeId, u8)>,
    now: WallTime,
}

/// Reads everything once.
pub async fn take(rows: &(impl RowSource + Sync), scope: Scope<'_>) -> Result<Census, RepairError> {
    let Scope { drives, damaged, now, sightings, ring, config } = scope;
    let standard = standard(rows)?;
    let profiles: Vec<_> = query::profiles(rows)?.into_iter().map(|(id, row)| (id, row.geometry)).collect();
    let mut states = drive_states(rows)?;
    for (&drive, row) in &mut states {
        row.changed = sightings.changed(drive, row, now);
    }
    let mut holders: Vec<(DriveId, Holder)> =
        states.iter().map(|(&drive, row)| (drive, Holder::new(row.state))).collect();
    let mut census = Census::default();
    let mut answering = 0_usize;
    for (drive, _) in holders.iter().filter(|(_, holder)| *holder == Holder::Answers) {
        let ledger = DriveLedgerRow::get(rows, drive)?.unwrap_or_default();
        let garbage = Amount { chunks: ledger.garbage_chunks, bytes: ledger.garbage_bytes };
        census.backlog.count(JobKind::Collect, garbage);
        answering += 1;
    }
    // Any number does, as long as it is another one each time.
    let garbage = Garbage::read(rows, now.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32, REMEMBERED_MAX).await?;
    let (numbers, domains) = (DriveNumbers::new(&states), Domains::new(rows, &states)?);
    let draining = states.values().map(|row| row.state == DriveState::Draining).collect();
    let mut grounds = Grounds { states, draining, domains, ring, damaged, now };
    let (mut after, mut fitting): (Option<StripeId>, Option<Fitting>) = (None, None);
    let pages = answering.div_ceil(DRIVES_FOR_A_PAGE).clamp(1, PAGES_MAX);
    loop {
        let (page, more) = stripe_pages(rows, after, pages).await?;
        let last = page.last().map(|(id, _)| *id);
        let until = last.filter(|_| more);
        let range = Range { after: after.map(last_name), until: until.map(last_name) };
        let placed: Vec<usize> = page.iter().flat_map(|(_, row)| numbers.of(row)).collect();
        let named = names_by_drive(&page, &placed, holders.len());
        let looked = holders.iter_mut().zip(named).map(|((drive, holder), expected)| {
            let (drive, garbage, patience) = (*drive, &garbage, config.drive_patience);
            async move { holder.look(drives, drive, range, expected, (rows, garbage), patience).await }
        });
        let mut held = join_all(looked).await.into_iter().collect::<Result<Vec<Held>, _>>()?;
        // For positions on drives that the log does not know.
        held.push(Held::GivenUp);
        // After the first page: a drive of another node that has just answered is known to be there.
        let fitting = fitting.get_or_insert_with(|| {
            let takes = |drive| drives.get(drive).is_ok_and(|store| store.writable().is_ok());
            Fitting::new(standard, &grounds.states, takes, now, config).knowing(profiles.clone())
        });
        let mut behind = &placed[..];
        for some in page.chunks(PAGE) {
            for (id, row) in some {
                let (on, rest) = behind.split_at(row.positions.len());
                census.judge(&mut grounds, fitting, *id, row, on, &held);
                behind = rest;
            }
            // There may be millions, and others want to be served.
            tokio::task::yield_now().await;
        }
        census.suspect(&holders, held);
        if until.is_none() {
            break;
        }
        after = last;
    }
    let redundancy = &mut census.redundancy;
    (redundancy.survives_nodes, redundancy.survives_zones) = (grounds.domains.nodes(), grounds.domains.zones());
    redundancy.drives_unlisted = holders.iter().filter(|(_, holder)| *holder == Holder::Silent).count() as u64;
    redundancy.quarantine.incomplete |= redundancy.drives_unlisted > 0 || garbage.is_partial();
    census.plan.order();
    let any_due = !census.plan.reshapes.is_empty();
    if census.redundancy.drives_unlisted > 0 {
        // A drive that does not answer is back soon, or declared lost soon. What fits until then is not worth moving data.
        census.plan.reshapes.clear();
        census.plan.relocations.retain(|relocation| relocation.job != JobKind::Rebalance);
    }
    weigh(rows, &mut census.plan.reshapes).await?;
    let room = fitting.map_or(0, |fitting| room(drives, fitting.usable()));
    let left = census.plan.keep_within(room);
    census.redundancy.stripes_needing_a_drive += left.iter().filter(|reshape| reshape.is_exposed()).count() as u64;
    census.recode_waits = match (any_due, census.plan.reshapes.is_empty()) {
        (false, _) => census.plan.reshape_due.map(recode_delay),
        (true, false) => None,
        (true, true) if left.is_empty() => Some("a drive does not answer".to_owned()),
        (true, true) => Some("a drive has too little free space".to_owned()),
    };
    Ok(census)
}

/// Explains the deliberate delay between a change of the drives and recoding.
fn recode_delay(left: std::time::Duration) -> String {
    let left = match left.as_secs() {
        seconds @ 0..7200 => format!("{} min", seconds.div_ceil(60).max(1)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    };
    format!("the set of drives changed recently; starts within {left} if it stays the same")
}

/// Notes how much lives in stripes that are to be re-encoded. There may be millions of them, so that is asked of those alone that a plan has
/// room for.
async fn weigh(rows: &(impl RowSource + Sync), reshapes: &mut [Reshape]) -> Result<(), RowError> {
    for some in reshapes.chunks_mut(PAGE) {
        for reshape in some {
            let live = StripeLiveRow::get(rows, &reshape.stripe)?;
            let missing = || RowError::missing::<StripeLiveRow>(&StripeLiveRow::key(&reshape.stripe));
            let StripeLiveRow { extents, bytes } = live.ok_or_else(missing)?;
            (reshape.extents, reshape.bytes) = (extents, bytes);
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

impl Census {
    /// Whether every stripe is sound and where it should be, as far as the ring was asked.
    pub fn is_balanced(&self) -> bool {
        let moving = [JobKind::Rebuild, JobKind::Recode, JobKind::Drain, JobKind::Rebalance];
        moving.iter().all(|&job| self.backlog.of(job).chunks == 0)
    }

    /// Looks at a stripe whose positions are on these drives, by their numbers, and plans what follows.
    fn judge(
        &mut self,
        grounds: &mut Grounds<'_>,
        fitting: &Fitting,
        id: StripeId,
        row: &StripeRow,
        on: &[usize],
        held: &[Held],
    ) {
        let (missing, unreachable) = self.look(grounds, id, row, on.iter().map(|&drive| &held[drive]));
        let away = |position: u8| unreachable >> position & 1 == 1 || missing.contains(&position);
        grounds.domains.look(row.shape.geometry.k(), on, away);
        if !self.plan_for(fitting, id, row, &missing, unreachable.count_ones() as usize) {
            self.plan_departure(grounds, fitting, id, row, on);
        }
    }

    /// Which positions of a stripe are missing, and, a bit each, which lie on drives that do not answer.
    fn look<'h>(
        &mut self,
        grounds: &Grounds<'_>,
        id: StripeId,
        row: &StripeRow,
        held: impl Iterator<Item = &'h Held>,
    ) -> (Vec<u8>, u64) {
        let Grounds { states, damaged, now, .. } = grounds;
        let (mut missing, mut unreachable) = (Vec::new(), 0_u64);
        for ((position, placed), held) in (0u8..).zip(&row.positions).zip(held) {
            let name = ChunkName { stripe: id, position, write: placed.write };
            match held {
                // A drive that does not answer is left to the log: it says when the drive is lost.
                Held::Unknown => {
                    unreachable |= 1 << position;
                    self.away.silent(placed.drive, *now);
                }
                Held::GivenUp => {
                    missing.push(position);
                    let since = states.get(&placed.drive).map_or(*now, |row| row.changed);
                    self.away.given_up(placed.drive, since);
                }
                held if held.has(&name) && !damaged.contains(&(id, position)) => {}
                Held::AsNamed | Held::Otherwise { .. } => {
                    missing.push(position);
                    self.away.gone(name, *now);
                }
            }
        }
        (missing, unreachable)
    }

    /// Notes what drives hold beside what the rows name.
    fn suspect(&mut self, holders: &[(DriveId, Holder)], held: Vec<Held>) {
        for ((drive, _), held) in holders.iter().zip(held) {
            let listed = matches!(held, Held::Otherwise { .. });
            self.redundancy.ranges_compared += u64::from(listed || matches!(held, Held::AsNamed));
            self.redundancy.ranges_listed += u64::from(listed);
            if let Held::Otherwise { suspected, orphans, quarantine, .. } = held {
                self.redundancy.quarantine.merge(quarantine);
                self.redundancy.orphans_suspected += suspected;
                orphans.into_iter().for_each(|chunk| self.plan.condemn(Orphan { chunk, drive: *drive }));
            }
        }
    }

    /// Plans what leaves drives that are drained. They may not answer any more: then it is decoded from the others. And what the
    /// ring would have elsewhere, among the drives that take data now.
    fn plan_departure(
        &mut self,
        grounds: &Grounds<'_>,
        fitting: &Fitting,
        stripe: StripeId,
        row: &StripeRow,
        on: &[usize],
    ) {
        let leaves = |drive: usize| grounds.draining.get(drive) == Some(&true);
        let positions = (0u8..).zip(on).filter(|(_, drive)| leaves(**drive));
        let mut positions: Vec<Leaving> = positions.map(|(position, _)| Leaving { position, to: None }).collect();
        let mut job = JobKind::Drain;
        if let Some(ring) = grounds.ring.filter(|_| positions.is_empty()) {
            let usable = |drive: DriveId| fitting.usable().contains(&drive);
            positions = rebalance::moves(ring, &grounds.states, &usable, stripe, row);
            job = JobKind::Rebalance;
        }
        if !positions.is_empty() {
            self.backlog.count(job, Amount::of(positions.len(), row.shape.chunk_bytes));
            self.plan.relocate(Relocation { stripe, row: row.clone(), positions, job });
        }
    }

    /// Counts a stripe, and plans what follows for it: whether anything does.
    fn plan_for(
        &mut self,
        fitting: &Fitting,
        id: StripeId,
        row: &StripeRow,
        missing: &[u8],
        unreachable: usize,
    ) -> bool {
        let geometry = row.shape.geometry;
        let Self { redundancy, plan, backlog, .. } = self;
        redundancy.count(geometry.m(), missing.len(), unreachable);
        if missing.is_empty() && unreachable == 0 && fitting.is_reshaped(row) {
            redundancy.stripes_reshaped += 1;
        }
        let judgement = fitting.judge(row, missing, unreachable);
        match judgement {
            Judgement::Rebuild | Judgement::NeedsDrive { .. } => {
                backlog.count(JobKind::Rebuild, Amount::of(missing.len(), row.shape.chunk_bytes));
            }
            Judgement::Reshape(_) | Judgement::Later { .. } => {
                backlog.count(JobKind::Recode, Amount { chunks: 1, bytes: row.shape.data_bytes() });
            }
            Judgement::Keep => {}
        }
        match judgement {
            Judgement::Keep => {}
            Judgement::Rebuild => plan.rebuild(id, row, missing),
            Judgement::Reshape(to) => {
                redundancy.stripes_to_reshape += 1;
                let margin = (geometry.m() - missing.len() - unreachable) as u8;
                plan.reshape(Reshape { stripe: id, row: row.clone(), margin, extents: 0, bytes: 0, to });
            }
            Judgement::Later { after, rebuild } => {
                redundancy.stripes_to_reshape += 1;
                plan.reshape_in(after);
                plan.rebuild(id, row, if rebuild { missing } else { &[] });
            }
            Judgement::NeedsDrive { rebuild } => {
                redundancy.stripes_needing_a_drive += 1;
                plan.rebuild(id, row, if rebuild { missing } else { &[] });
            }
        }
        !missing.is_empty() || matches!(judgement, Judgement::Reshape(_))
    }
}

/// How many bytes a plan may add before anything is given back: what the drive with the least room has above its reserve.
/// That is careful where each drive has its own filesystem, and right where all share one; a plan that is cut short goes on
/// when garbage was collected.
fn room(drives: &Drives, usable: &BTreeSet<DriveId>) -> u64 {
    let left = |drive: &DriveId| Some(spare_bytes(&drives.get(*drive).ok()?.health()));
    usable.iter().filter_map(left).min().unwrap_or(0)
}

/// What STANDARD asks for.
pub(crate) fn standard(rows: &impl RowSource) -> Result<Geometry, RowError> {
    let row = ProfileRow::get(rows, &ProfileId::STANDARD)?;
    let row = row.ok_or_else(|| RowError::missing::<ProfileRow>(&ProfileRow::key(&ProfileId::STANDARD)))?;
    Ok(row.geometry)
}

/// The least stripe id greater than this one.
fn after_stripe(StripeId(write): StripeId) -> StripeId {
    let next = u128::from_be_bytes(write.to_bytes()).saturating_add(1);
    StripeId(WriteId::from_bytes(next.to_be_bytes()))
}

pub(crate) fn stripe_page(
    rows: &impl RowSource,
    after: Option<StripeId>,
) -> Result<Vec<(StripeId, StripeRow)>, RowError> {
    let from = match after {
        Some(after) => StripeRow::key(&after_stripe(after)).to_vec(),
        None => vec![Table::Stripe as u8],
    };
    let mut page = Vec::new();
    scan_table::<StripeRow>(rows, Table::Stripe, &from, &mut |key, row| {
        let id: [u8; 16] = key[1..].try_into().map_err(|_| damaged(key, "key of a stripe"))?;
        page.push((StripeId(WriteId::from_bytes(id)), row));
        Ok(if page.len() == PAGE { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(page)
}

/// The next stripes, so many pages of them, and whether there may be more. Others get a turn behind each page.
async fn stripe_pages(
    rows: &impl RowSource,
    after: Option<StripeId>,
    pages: usize,
) -> Result<(Vec<(StripeId, StripeRow)>, bool), RowError> {
    let mut found: Vec<(StripeId, StripeRow)> = Vec::new();
    for _ in 0..pages {
        let page = stripe_page(rows, found.last().map(|(id, _)| *id).or(after))?;
        let full = page.len() == PAGE;
        found.extend(page);
        if !full {
            return Ok((found, false));
        }
        tokio::task::yield_now().await;
    }
    Ok((found, true))
}

type VisitRow<'a, R> = &'a mut dyn FnMut(&[u8], R) -> Result<ControlFlow<()>, RowError>;

/// Visits the rows of a table from a key on, decoded.
pub(crate) fn scan_table<R: Row>(
    rows: &impl RowSource,
    table: Table,
    from: &[u8],
    visit: VisitRow<'_, R>,
) -> Result<(), RowError> {
    let mut failed = None;
    rows.scan(from, Some(&table_end(table)), &mut |key, value| match R::decode(key, value)
        .and_then(|row| visit(key, row))
    {
        Ok(flow) => flow,
        Err(error) => {
            failed = Some(error);
            ControlFlow::Break(())
        }
    })?;
    failed.map_or(Ok(()), Err)
}

pub(crate) fn damaged(key: &[u8], what: &str) -> RowError {
    RowError::Damaged { key: format!("{key:02x?}"), what: format!("malformed {what}") }
}

#[cfg(test)]
mod tests;

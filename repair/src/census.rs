//! The reconciliation scan: compares all stripes, in id order, with what each drive holds. One pass finds both missing
//! and orphaned chunks, using memory for only a few pages at a time.
//!
//! ```text
//! rows     stripe 1   stripe 2              stripe 5 ...
//! drive A  1/0/1      2/3/2      3/1/3      5/0/5          no stripe references 3/1/3: an orphan
//! drive B  1/1/1                            5/1/5          2/0/2 is referenced but absent: missing
//! ```
//!
//! Correctness depends on the order of reads. The view is opened first and held until the end. A chunk is durable
//! before the commit that references it (invariant 4), so a later listing includes it, and nothing that the view
//! references is garbage-collected while it is held (invariant 7). A missing chunk is therefore really missing. An
//! orphan is only suspected: its write may still be in flight, which the state machine checks when the chunk is
//! condemned.
//!
//! Each range is first compared by hash, and a drive's chunks are listed only if the hashes differ (`inventory`).
//! Scanning a healthy cluster thus transfers a few bytes per thousand chunks. With many drives, each request covers
//! more stripes.
//!
//! Drives are queried concurrently, with a timeout. Chunks on a drive that does not respond are *unknown*: they count
//! as at risk, not as missing, and are not rebuilt until the log declares the drive lost.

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

/// Number of stripes or chunks read at a time.
const PAGE: usize = 1024;

/// Each request covers one more page of stripes per this many drives. Each drive holds less of a page as the cluster
/// grows; without this, ten million stripes on a thousand drives would take ten million requests.
const DRIVES_FOR_A_PAGE: usize = 16;

/// Maximum pages per request. The expected chunk names stay in memory until all drives have responded.
const PAGES_MAX: usize = 16;

/// The rows of all drives.
pub fn drive_states(rows: &impl RowSource) -> Result<BTreeMap<DriveId, DriveRow>, RowError> {
    let mut drives = BTreeMap::new();
    scan_table::<DriveRow>(rows, Table::Drive, &[Table::Drive as u8], &mut |key, row| {
        let id: [u8; 8] = key[1..].try_into().map_err(|_| damaged(key, "drive key"))?;
        drives.insert(DriveId::from_bytes(id), row);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(drives)
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Census {
    /// Stripe counts by redundancy.
    pub redundancy: Redundancy,
    /// The work to do next.
    pub plan: Plan,
    /// All outstanding work, including what did not fit into the plan.
    pub backlog: Backlog,
    /// The unavailable drives and chunks.
    pub away: Away,
    /// Why pending re-encoding cannot start.
    pub recode_waits: Option<String>,
}

/// The inputs of a scan.
#[derive(Debug)]
pub struct Scope<'a> {
    /// The chunk stores of all drives.
    pub drives: &'a Drives,
    /// Positions known to be corrupt although their drives list them.
    pub damaged: &'a BTreeSet<(StripeId, u8)>,
    /// The wall-clock time.
    pub now: WallTime,
    /// How long each drive has been observed in its current state.
    pub sightings: &'a Sightings,
    /// The ring to rebalance toward, if rebalancing is on.
    pub ring: Option<&'a Ring>,
    /// Timeouts and re-encoding delays.
    pub config: &'a RepairConfig,
}

/// The state against which each stripe is evaluated.
struct Grounds<'a> {
    states: BTreeMap<DriveId, DriveRow>,
    /// Indexed by drive number.
    draining: Vec<bool>,
    domains: Domains,
    ring: Option<&'a Ring>,
    damaged: &'a BTreeSet<(StripeId, u8)>,
    now: WallTime,
}

/// Runs one full scan.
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
    // Any seed will do, provided that it differs between scans.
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
        // The last slot is for positions on unknown drives.
        held.push(Held::GivenUp);
        // Build this after the first page, when remote drives that have just responded are known to be reachable.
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
            // There may be millions of stripes, so let other tasks run.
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
        // An unresponsive drive will soon return or be declared lost. Do not move data to suit the interim layout.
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
        (true, true) if left.is_empty() => Some("a drive is not responding".to_owned()),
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

/// Fills in the live size of the stripes to re-encode. This is done only for those in the plan, since there may be
/// millions.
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
    /// Whether no rebuild, re-encode, drain or rebalance work remains.
    pub fn is_balanced(&self) -> bool {
        let moving = [JobKind::Rebuild, JobKind::Recode, JobKind::Drain, JobKind::Rebalance];
        moving.iter().all(|&job| self.backlog.of(job).chunks == 0)
    }

    /// Evaluates a stripe whose positions are on the drives numbered `on`, and plans any work for it.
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

    /// Returns a stripe's missing positions, and a bitmap of those on unresponsive drives.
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
                // Not missing until the log declares the drive lost.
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

    /// Records the chunks that drives hold but no row references.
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

    /// Plans moves off draining drives, or else the moves for rebalancing. If a draining drive stops responding, its
    /// chunks are decoded from the others.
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

    /// Counts a stripe and plans its rebuild or re-encoding. Returns whether it needs either now.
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

/// The bytes that a plan may write before any space is freed: the headroom of the fullest drive. This is conservative
/// for separate filesystems and exact for a shared one. A truncated plan continues after garbage collection.
fn room(drives: &Drives, usable: &BTreeSet<DriveId>) -> u64 {
    let left = |drive: &DriveId| Some(spare_bytes(&drives.get(*drive).ok()?.health()));
    usable.iter().filter_map(left).min().unwrap_or(0)
}

/// The geometry of the STANDARD profile.
pub(crate) fn standard(rows: &impl RowSource) -> Result<Geometry, RowError> {
    let row = ProfileRow::get(rows, &ProfileId::STANDARD)?;
    let row = row.ok_or_else(|| RowError::missing::<ProfileRow>(&ProfileRow::key(&ProfileId::STANDARD)))?;
    Ok(row.geometry)
}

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
        let id: [u8; 16] = key[1..].try_into().map_err(|_| damaged(key, "stripe key"))?;
        page.push((StripeId(WriteId::from_bytes(id)), row));
        Ok(if page.len() == PAGE { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(page)
}

/// Reads up to `pages` pages of stripes, yielding after each. Also returns whether there may be more.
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

/// Visits the decoded rows of a table, starting at `from`.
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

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

pub mod audit;
mod backup;
pub mod damage;
pub(crate) mod drive_numbers;
pub mod drive_timers;
pub mod faults;
mod garbage;
mod inventory;
pub mod quarantine;
pub mod reporting;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use cairn_core::{ChunkName, DriveId, Drives, Geometry, Ring, StripeId, WallTime, WriteId};
use cairn_metadata::query;
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::REPAIR_SESSION_MIN;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use self::drive_numbers::DriveNumbers;
use self::garbage::{GARBAGE_SET_MAX, GarbageSet};
use self::inventory::{DriveScanner, Range, RangeContents, last_name, names_by_drive};
use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::plan::geometry::{GeometryPolicy, StripeAction};
use crate::plan::rebalance;
use crate::plan::relocation::PositionMove;
use crate::plan::{Orphan, Plan, Relocation, Reshape};
use crate::recovery::RECOVERING;
use crate::scan::drive_timers::DriveStateTimers;
use crate::status::Redundancy;
use crate::status::health::Unavailable;
use crate::status::health::domains::FailureDomains;
use crate::status::jobs::{Amount, Backlog, JobKind};
use crate::throttle::headroom::spare_bytes;

/// Number of stripes or chunks read at a time.
const PAGE: usize = 1024;

/// Each request covers one more page of stripes per this many drives. Each drive holds less of a page as the cluster
/// grows; without this, ten million stripes on a thousand drives would take ten million requests.
const DRIVES_PER_PAGE: usize = 16;

/// Maximum pages per request. The expected chunk names stay in memory until all drives have responded.
const PAGES_MAX: usize = 16;

pub fn drive_states(rows: &impl RowSource) -> Result<BTreeMap<DriveId, DriveRow>, RowError> {
    let mut drives = BTreeMap::new();
    scan_table::<DriveRow>(rows, Table::Drive, &[Table::Drive as u8], &mut |key, row| {
        let id: [u8; 8] = key[1..].try_into().map_err(|_| damaged(key, "drive key"))?;
        drives.insert(DriveId::from_bytes(id), row);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(drives)
}

#[derive(Debug, Default)]
pub struct ScanResult {
    pub redundancy: Redundancy,
    pub plan: Plan,
    /// All outstanding work, including what did not fit into the plan.
    pub backlog: Backlog,
    pub unavailable: Unavailable,
    /// Why pending re-encoding cannot start.
    pub recode_wait_reason: Option<String>,
    /// Whether a recovery is unfinished. The plan then has only rebuilds and drains.
    pub is_recovering: bool,
}

#[derive(Debug)]
pub struct ScanInput<'a> {
    pub drives: &'a Drives,
    /// Positions known to be corrupt although their drives list them.
    pub damaged: &'a BTreeSet<(StripeId, u8)>,
    pub now: WallTime,
    /// How long each drive has been observed in its current state.
    pub timers: &'a DriveStateTimers,
    /// The ring to rebalance toward, if rebalancing is on.
    pub ring: Option<&'a Ring>,
    /// Timeouts and re-encoding delays.
    pub config: &'a RepairConfig,
}

/// The state against which each stripe is evaluated.
struct ScanState<'a> {
    states: BTreeMap<DriveId, DriveRow>,
    /// Indexed by drive number.
    draining: Vec<bool>,
    domains: FailureDomains,
    ring: Option<&'a Ring>,
    damaged: &'a BTreeSet<(StripeId, u8)>,
    now: WallTime,
    /// The stripes that hold only backup files. Read when the first stripe is found for which that matters.
    backup: Option<BTreeSet<StripeId>>,
}

pub async fn run(rows: &(impl RowSource + Sync), input: ScanInput<'_>) -> Result<ScanResult, RepairError> {
    let ScanInput { drives, damaged, now, timers, ring, config } = input;
    let standard = standard_geometry(rows)?;
    let profiles: Vec<_> = query::profiles(rows)?.into_iter().map(|(id, row)| (id, row.geometry)).collect();
    let mut states = drive_states(rows)?;
    for (&drive, row) in &mut states {
        row.changed = timers.changed_at(drive, row, now);
    }
    let mut scanners: Vec<(DriveId, DriveScanner)> =
        states.iter().map(|(&drive, row)| (drive, DriveScanner::new(row.state))).collect();
    let mut result = ScanResult { is_recovering: RecoveryRow::unfinished(rows)?.is_some(), ..ScanResult::default() };
    let mut responding = 0_usize;
    for (drive, _) in scanners.iter().filter(|(_, scanner)| *scanner == DriveScanner::Responding) {
        let ledger = DriveLedgerRow::get(rows, drive)?.unwrap_or_default();
        let garbage = Amount { chunks: ledger.garbage_chunks, bytes: ledger.garbage_bytes };
        result.backlog.count(JobKind::Collect, garbage);
        responding += 1;
    }
    // Any seed will do, provided that it differs between scans.
    let garbage = GarbageSet::read(rows, now.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32, GARBAGE_SET_MAX).await?;
    let (numbers, domains) = (DriveNumbers::new(&states), FailureDomains::new(rows, &states)?);
    let draining = states.values().map(|row| row.state == DriveState::Draining).collect();
    let mut state = ScanState { states, draining, domains, ring, damaged, now, backup: None };
    let (mut after, mut policy): (Option<StripeId>, Option<GeometryPolicy>) = (None, None);
    let pages = responding.div_ceil(DRIVES_PER_PAGE).clamp(1, PAGES_MAX);
    loop {
        let (page, more) = stripe_pages(rows, after, pages).await?;
        let last = page.last().map(|(id, _)| *id);
        let until = last.filter(|_| more);
        let range = Range { after: after.map(last_name), until: until.map(last_name) };
        let placed: Vec<usize> = page.iter().flat_map(|(_, row)| numbers.of(row)).collect();
        let expected_by_drive = names_by_drive(&page, &placed, scanners.len());
        let comparisons = scanners.iter_mut().zip(expected_by_drive).map(|((drive, scanner), expected)| {
            let (drive, garbage, timeout) = (*drive, &garbage, config.drive_timeout);
            async move { scanner.scan_range(drives, drive, range, expected, (rows, garbage), timeout).await }
        });
        let mut contents = join_all(comparisons).await.into_iter().collect::<Result<Vec<RangeContents>, _>>()?;
        // The last slot is for positions on unknown drives.
        contents.push(RangeContents::Lost);
        // Build this after the first page, when remote drives that have just responded are known to be reachable.
        let policy = policy.get_or_insert_with(|| {
            let accepts_writes = |drive| drives.get(drive).is_ok_and(|store| store.writable().is_ok());
            GeometryPolicy::new(standard, &state.states, accepts_writes, now, config).with_profiles(profiles.clone())
        });
        let may_be_special = |(id, row): &(StripeId, StripeRow)| {
            id.0.session >= REPAIR_SESSION_MIN && (result.is_recovering || policy.with_more_parity(row).is_some())
        };
        if state.backup.is_none() && page.iter().any(may_be_special) {
            state.backup = Some(backup::stripes(rows).await?);
        }
        let mut remaining = &placed[..];
        for batch in page.chunks(PAGE) {
            for (id, row) in batch {
                let (on, rest) = remaining.split_at(row.positions.len());
                result.evaluate(&mut state, policy, *id, row, on, &contents);
                remaining = rest;
            }
            // There may be millions of stripes, so let other tasks run.
            tokio::task::yield_now().await;
        }
        result.record_orphans(&scanners, contents);
        if until.is_none() {
            break;
        }
        after = last;
    }
    let redundancy = &mut result.redundancy;
    (redundancy.survives_nodes, redundancy.survives_zones) = (state.domains.nodes(), state.domains.zones());
    redundancy.drives_unlisted =
        scanners.iter().filter(|(_, scanner)| *scanner == DriveScanner::Unresponsive).count() as u64;
    redundancy.quarantine.incomplete |= redundancy.drives_unlisted > 0 || garbage.is_partial();
    result.plan.sort();
    let any_due = !result.plan.reshapes.is_empty();
    if result.is_recovering {
        result.plan.orphans.clear();
    }
    if result.redundancy.drives_unlisted > 0 || result.is_recovering {
        // An unresponsive drive will soon return or be declared lost. Do not move data to suit the interim layout.
        // During a recovery nodes are still joining, and no old copy would be freed.
        result.plan.reshapes.clear();
        result.plan.relocations.retain(|relocation| relocation.job != JobKind::Rebalance);
    }
    load_live_sizes(rows, &mut result.plan.reshapes).await?;
    let spare = policy.map_or(0, |policy| headroom(drives, policy.usable()));
    let left = result.plan.truncate_reshapes(spare);
    result.redundancy.stripes_needing_a_drive += left.iter().filter(|reshape| reshape.is_degraded()).count() as u64;
    result.recode_wait_reason = match (any_due, result.plan.reshapes.is_empty()) {
        (false, _) => result.plan.reshape_due.map(recode_delay),
        (true, false) => None,
        (true, true) if result.is_recovering => Some(RECOVERING.to_owned()),
        (true, true) if left.is_empty() => Some("a drive is not responding".to_owned()),
        (true, true) => Some("a drive has too little free space".to_owned()),
    };
    Ok(result)
}

/// Explains the deliberate delay between a change of the drives and re-encoding.
fn recode_delay(left: std::time::Duration) -> String {
    let left = match left.as_secs() {
        seconds @ 0..7200 => format!("{} min", seconds.div_ceil(60).max(1)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    };
    format!("the set of drives changed recently; starts within {left} if it stays the same")
}

/// Fills in the live size of the stripes to re-encode. This is done only for those in the plan, since there may be
/// millions.
async fn load_live_sizes(rows: &(impl RowSource + Sync), reshapes: &mut [Reshape]) -> Result<(), RowError> {
    for batch in reshapes.chunks_mut(PAGE) {
        for reshape in batch {
            let live = StripeLiveRow::get(rows, &reshape.stripe)?;
            let missing = || RowError::missing::<StripeLiveRow>(&StripeLiveRow::key(&reshape.stripe));
            let StripeLiveRow { extents, bytes } = live.ok_or_else(missing)?;
            (reshape.extents, reshape.bytes) = (extents, bytes);
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

impl ScanResult {
    /// Whether no rebuild, re-encode, drain or rebalance work remains.
    pub fn is_balanced(&self) -> bool {
        let moving = [JobKind::Rebuild, JobKind::Recode, JobKind::Drain, JobKind::Rebalance];
        moving.iter().all(|&job| self.backlog.of(job).chunks == 0)
    }

    /// Evaluates a stripe whose positions are on the drives numbered `on`, and plans any work for it.
    fn evaluate(
        &mut self,
        state: &mut ScanState<'_>,
        policy: &GeometryPolicy,
        id: StripeId,
        row: &StripeRow,
        on: &[usize],
        contents: &[RangeContents],
    ) {
        let (missing, unreachable) = self.find_missing(state, id, row, on.iter().map(|&drive| &contents[drive]));
        let (is_backup, m) =
            (state.backup.as_ref().is_some_and(|stripes| stripes.contains(&id)), row.shape.geometry.m());
        if is_backup && self.is_recovering && missing.len() + unreachable.count_ones() as usize > m {
            return;
        }
        let is_unavailable = |position: u8| unreachable >> position & 1 == 1 || missing.contains(&position);
        state.domains.add_stripe(row.shape.geometry.k(), on, is_unavailable);
        if !self.plan_repair(policy, id, row, &missing, unreachable.count_ones() as usize, is_backup) {
            self.plan_relocation(state, policy, id, row, on);
        }
    }

    /// Returns a stripe's missing positions, and a bitmap of those on unresponsive drives.
    fn find_missing<'h>(
        &mut self,
        state: &ScanState<'_>,
        id: StripeId,
        row: &StripeRow,
        contents: impl Iterator<Item = &'h RangeContents>,
    ) -> (Vec<u8>, u64) {
        let ScanState { states, damaged, now, .. } = state;
        let (mut missing, mut unreachable) = (Vec::new(), 0_u64);
        for ((position, placed), contents) in (0u8..).zip(&row.positions).zip(contents) {
            let name = ChunkName { stripe: id, position, write: placed.write };
            match contents {
                // Not missing until the log declares the drive lost.
                RangeContents::Unknown => {
                    unreachable |= 1 << position;
                    self.unavailable.add_unresponsive_drive(placed.drive, *now);
                }
                RangeContents::Lost => {
                    missing.push(position);
                    let since = states.get(&placed.drive).map_or(*now, |row| row.changed);
                    self.unavailable.add_lost_drive(placed.drive, since);
                }
                contents if contents.contains(&name) && !damaged.contains(&(id, position)) => {}
                RangeContents::Matching | RangeContents::Differing { .. } => {
                    missing.push(position);
                    self.unavailable.add_missing_chunk(name, *now);
                }
            }
        }
        (missing, unreachable)
    }

    /// Records the chunks that drives hold but no row references.
    fn record_orphans(&mut self, scanners: &[(DriveId, DriveScanner)], contents: Vec<RangeContents>) {
        for ((drive, _), contents) in scanners.iter().zip(contents) {
            let listed = matches!(contents, RangeContents::Differing { .. });
            self.redundancy.ranges_compared += u64::from(listed || matches!(contents, RangeContents::Matching));
            self.redundancy.ranges_listed += u64::from(listed);
            if let RangeContents::Differing { suspected, orphans, quarantine, .. } = contents {
                self.redundancy.quarantine.merge(quarantine);
                self.redundancy.orphans_suspected += suspected;
                orphans.into_iter().for_each(|chunk| self.plan.condemn(Orphan { chunk, drive: *drive }));
            }
        }
    }

    /// Plans moves off draining drives, or else the moves for rebalancing. If a draining drive stops responding, its
    /// chunks are decoded from the others.
    fn plan_relocation(
        &mut self,
        state: &ScanState<'_>,
        policy: &GeometryPolicy,
        stripe: StripeId,
        row: &StripeRow,
        on: &[usize],
    ) {
        let leaves = |drive: usize| state.draining.get(drive) == Some(&true);
        let positions = (0u8..).zip(on).filter(|(_, drive)| leaves(**drive));
        let mut positions: Vec<PositionMove> =
            positions.map(|(position, _)| PositionMove { position, to: None }).collect();
        let mut job = JobKind::Drain;
        if let Some(ring) = state.ring.filter(|_| positions.is_empty()) {
            let usable = |drive: DriveId| policy.usable().contains(&drive);
            positions = rebalance::moves(ring, &state.states, &usable, stripe, row);
            job = JobKind::Rebalance;
        }
        if !positions.is_empty() {
            self.backlog.count(job, Amount::of(positions.len(), row.shape.chunk_bytes));
            self.plan.relocate(Relocation { stripe, row: row.clone(), positions, job });
        }
    }

    /// Counts a stripe and plans its rebuild or re-encoding. Returns whether it needs either now.
    fn plan_repair(
        &mut self,
        policy: &GeometryPolicy,
        id: StripeId,
        row: &StripeRow,
        missing: &[u8],
        unreachable: usize,
        is_backup: bool,
    ) -> bool {
        let geometry = row.shape.geometry;
        let Self { redundancy, plan, backlog, .. } = self;
        redundancy.count(geometry.m(), missing.len(), unreachable);
        if missing.is_empty() && unreachable == 0 && policy.is_reshaped(row) {
            redundancy.stripes_reshaped += 1;
        }
        let stronger = (is_backup && missing.len() + unreachable == 0).then(|| policy.with_more_parity(row)).flatten();
        let action = stronger.map_or_else(|| policy.decide(row, missing, unreachable), StripeAction::Reshape);
        match action {
            StripeAction::Rebuild | StripeAction::NeedsDrive { .. } => {
                backlog.count(JobKind::Rebuild, Amount::of(missing.len(), row.shape.chunk_bytes));
            }
            StripeAction::Reshape(_) | StripeAction::Deferred { .. } => {
                backlog.count(JobKind::Recode, Amount { chunks: 1, bytes: row.shape.data_bytes() });
            }
            StripeAction::Keep => {}
        }
        match action {
            StripeAction::Keep => {}
            StripeAction::Rebuild => plan.rebuild(id, row, missing),
            StripeAction::Reshape(to) => {
                redundancy.stripes_to_reshape += 1;
                let margin = (geometry.m() - missing.len() - unreachable) as u8;
                plan.reshape(Reshape { stripe: id, row: row.clone(), margin, extents: 0, bytes: 0, to });
            }
            StripeAction::Deferred { after, rebuild } => {
                redundancy.stripes_to_reshape += 1;
                plan.schedule_reshape(after);
                plan.rebuild(id, row, if rebuild { missing } else { &[] });
            }
            StripeAction::NeedsDrive { rebuild } => {
                redundancy.stripes_needing_a_drive += 1;
                plan.rebuild(id, row, if rebuild { missing } else { &[] });
            }
        }
        // Re-encoding waits for the end of a recovery, but a drain must not.
        !missing.is_empty() || (matches!(action, StripeAction::Reshape(_)) && !self.is_recovering)
    }
}

/// The bytes that a plan may write before any space is freed: the headroom of the fullest drive. This is conservative
/// for separate filesystems and exact for a shared one. A truncated plan continues after garbage collection.
fn headroom(drives: &Drives, usable: &BTreeSet<DriveId>) -> u64 {
    let left = |drive: &DriveId| Some(spare_bytes(&drives.get(*drive).ok()?.health()));
    usable.iter().filter_map(left).min().unwrap_or(0)
}

pub(crate) fn standard_geometry(rows: &impl RowSource) -> Result<Geometry, RowError> {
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
    RowError::Corrupt { key: format!("{key:02x?}"), reason: format!("malformed {what}") }
}

#[cfg(test)]
mod tests;

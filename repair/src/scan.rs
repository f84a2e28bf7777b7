//! The reconciliation scan: compares all stripes, in id order, with what each drive holds. One pass finds both missing
//! and orphaned chunks, using memory for only a few pages at a time.
//!
//! ```text
//! rows     stripe 1   stripe 2              stripe 5 ...
//! drive A  1/0/1      2/3/2      3/1/3      5/0/5          no stripe references 3/1/3: an orphan
//! drive B  1/1/1                            5/1/5          2/0/2 is referenced but absent: missing
//! ```
//!
//! Correctness depends on the order of reads. Each range has its own view, which is opened first and held until the drives have
//! responded. A chunk is durable before the commit that references it (invariant 4), so a later listing includes it, and
//! nothing that the view references is garbage-collected while it is held (invariant 7). A missing chunk is therefore really
//! missing. An orphan is only suspected: its write may still be in flight, which the state machine checks when the chunk is
//! condemned.
//!
//! The scan does not rebuild or move chunks itself. It counts that work, and tells the repair stream which chunks are missing
//! from drives that respond.
//!
//! Each range is first compared by hash, and a drive's chunks are listed only if the hashes differ (`inventory`).
//! Scanning a healthy cluster thus transfers a few bytes per thousand chunks. With many drives, each request covers
//! more stripes.
//!
//! Drives are queried concurrently, with a timeout. Chunks on a drive that does not respond are *unknown*: they count
//! as at risk, not as missing, and are not rebuilt until the log declares the drive lost. Chunks on a detached drive are
//! missing, although it still lists them.

pub mod audit;
pub(crate) mod backup;
pub mod blocks;
pub(crate) mod broken;
pub mod damage;
pub(crate) mod drive_numbers;
pub mod drive_timers;
pub mod faults;
#[doc(hidden)]
pub mod garbage;
mod inventory;
pub(crate) mod probe;
pub mod quarantine;
pub mod reporting;
pub(crate) mod reshapes;
pub mod sender;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_core::chunk_store::DriveHealth;
use cairn_core::{ChunkName, DriveId, Drives, Geometry, StripeId, WallTime};
use cairn_metadata::{ReadError, query};
use cairn_placement::Layout;
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use futures::future::join_all;

use self::broken::BrokenStripes;
use self::damage::DamagedChunks;
use self::drive_numbers::DriveNumbers;
use self::garbage::{GARBAGE_SET_MAX, GarbageSet};
use self::inventory::{DriveScanner, Range, RangeContents, last_name, names_by_drive};
use self::reshapes::ReshapeCursor;
use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::gc::condemn::OrphanSink;
use crate::plan::geometry::{Exposure, GeometryPolicy, StripeAction, is_sufficient};
use crate::plan::relocation::{Priority, Relocator};
use crate::plan::space::{self, DriveHeadroom};
use crate::plan::spread::{Obstacle, Spreader};
use crate::plan::{Orphan, PLAN_RESHAPES_MAX, Plan, Reshape};
use crate::recovery::RECOVERING;
use crate::scan::drive_timers::DriveStateTimers;
use crate::status::Redundancy;
use crate::status::health::Unavailable;
use crate::status::jobs::{Amount, Backlog, RepairJobKind};

/// Number of stripes or chunks read at a time.
pub const PAGE: usize = 1024;

/// A request to the drives covers one page of stripes for every this many drives. In a larger cluster each drive holds less of a
/// page; with one page per request, ten million stripes on a thousand drives would take ten million requests.
pub const DRIVES_PER_PAGE: usize = 16;

/// Maximum pages per request. The expected chunk names stay in memory until all drives have responded.
const PAGES_MAX: usize = 16;

pub fn drive_states(rows: &impl RowSource) -> Result<BTreeMap<DriveId, DriveRow>, RowError> {
    Ok(DriveRow::all(rows)?.into_iter().collect())
}

/// Counts the stripes that have chunks on the `failed` drives, and cannot be decoded from the other attached ones.
pub fn stripes_needing(
    rows: &impl RowSource,
    failed: &BTreeSet<DriveId>,
    is_attached: impl Fn(DriveId) -> bool,
) -> Result<u64, RowError> {
    let mut count = 0;
    scan_table::<StripeRow>(rows, Table::Stripe, &[Table::Stripe as u8], &mut |_, row| {
        let drives = || row.positions.iter().map(|placed| placed.drive);
        let gone = (0u8..).zip(drives()).filter(|(_, drive)| failed.contains(drive) || !is_attached(*drive));
        let is_decodable = row.shape.geometry.is_decodable(gone.map(|(position, _)| position));
        count += u64::from(!is_decodable && drives().any(|drive| failed.contains(&drive)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

#[derive(Debug, Default)]
pub struct ScanResult {
    pub redundancy: Redundancy,
    pub plan: Plan,
    /// All outstanding work, including what did not fit into the plan.
    pub backlog: Backlog,
    /// The number of missing positions that can be rebuilt now, because a target drive is available.
    pub rebuildable: u64,
    pub unavailable: Unavailable,
    /// Why pending re-encoding cannot start.
    pub recode_wait_reason: Option<String>,
    /// Whether a recovery is unfinished. The plan is then empty.
    pub is_recovering: bool,
    /// Finds the re-encodings that did not fit into the plan, if there are any.
    pub(crate) more_reshapes: Option<Box<ReshapeCursor>>,
    /// The margins of all stripes that are due to be re-encoded.
    reshape_margins: BTreeSet<u8>,
    pub(crate) broken: BrokenStripes,
    /// The chunks on lost but still readable drives without which a stripe could not be decoded. They should be verified even if
    /// repair is paused.
    pub(crate) relied_on: Vec<(DriveId, damage::Position)>,
}

#[derive(Debug)]
pub struct ScanInput<'a> {
    pub drives: &'a Drives,
    /// Chunks known to be corrupt although their drives list them.
    pub damaged: &'a DamagedChunks,
    pub now: WallTime,
    /// How long each drive has been observed in its current state.
    pub timers: &'a DriveStateTimers,
    /// Whether rebalancing is on.
    pub rebalances: bool,
    /// Timeouts and re-encoding delays.
    pub config: &'a RepairConfig,
}

/// The state against which each stripe is evaluated.
struct ScanState<'a> {
    states: BTreeMap<DriveId, DriveRow>,
    numbers: DriveNumbers,
    draining: BTreeSet<DriveId>,
    layout: Arc<Layout>,
    rebalances: bool,
    damaged: &'a DamagedChunks,
    now: WallTime,
    /// The stripes that hold only backup files. Read only during a recovery, or once a stripe is found lost.
    backup: Option<BTreeSet<StripeId>>,
}

impl<'a> ScanState<'a> {
    fn new(
        rows: &impl RowSource,
        states: BTreeMap<DriveId, DriveRow>,
        input: &ScanInput<'a>,
    ) -> Result<Self, RowError> {
        let numbers = DriveNumbers::new(&states);
        let mut draining = probe::to_evacuate(input.drives, input.config);
        draining.extend(states.iter().filter(|(_, row)| row.state == DriveState::Draining).map(|(id, _)| *id));
        let ScanInput { rebalances, damaged, now, .. } = *input;
        let layout = Arc::new(Layout::read(rows)?);
        Ok(Self { states, numbers, draining, layout, rebalances, damaged, now, backup: None })
    }

    async fn is_backup_stripe(&mut self, rows: &(impl RowSource + Sync), id: StripeId) -> Result<bool, RowError> {
        if self.backup.is_none() {
            self.backup = Some(backup::stripes(rows).await?);
        }
        Ok(self.backup.as_ref().is_some_and(|stripes| stripes.contains(&id)))
    }
}

/// Scans all stripes. `open_view` is called for each range, and must return rows that are no older than before.
pub async fn run<R, F>(open_view: impl FnMut() -> F, input: ScanInput<'_>) -> Result<ScanResult, RepairError>
where
    R: RowSource + Sync,
    F: Future<Output = Result<R, ReadError>>,
{
    run_with_sink(open_view, input, None).await
}

/// With a `sink`, orphans go there instead of into the plan.
pub(crate) async fn run_with_sink<R, F>(
    mut open_view: impl FnMut() -> F,
    input: ScanInput<'_>,
    sink: Option<&OrphanSink>,
) -> Result<ScanResult, RepairError>
where
    R: RowSource + Sync,
    F: Future<Output = Result<R, ReadError>>,
{
    let ScanInput { drives, now, timers, config, .. } = input;
    // The seed of the garbage set only has to differ between scans, so derive it from the time.
    let mut garbage = GarbageSet::new(now.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32, GARBAGE_SET_MAX);
    let mut result = ScanResult::default();
    let mut scanners: Vec<(DriveId, DriveScanner)> = Vec::new();
    let mut after: Option<StripeId> = None;
    let mut policy: Option<GeometryPolicy> = None;
    let mut known: Option<ScanState<'_>> = None;
    let view = loop {
        let view = open_view().await?;
        let rows = &view;
        // Read the new garbage rows first, or chunks that became garbage since the last range of stripes would look like orphans.
        if !garbage.catch_up(rows)? {
            continue;
        }
        let mut states = drive_states(rows)?;
        for (&drive, row) in &mut states {
            row.changed = timers.changed_at(drive, row, now);
        }
        let state = match &mut known {
            Some(state) if state.states == states => state,
            // Rebuild the scanners when drive states change: an added or returned drive may hold positions of this range.
            slot => {
                scanners = scanners_for(&states, &scanners);
                policy = None;
                result.unavailable.attached_drives = readable_lost_drives(&states, &input).await;
                result.unavailable.unwritable_drives = probe::to_evacuate(drives, config);
                slot.insert(ScanState::new(rows, states, &input)?)
            }
        };
        result.is_recovering |= RecoveryRow::unfinished(rows)?.is_some();
        // No orphan is condemned during a recovery.
        let sink = if result.is_recovering { None } else { sink };
        let in_use = scanners.iter().filter(|(_, scanner)| *scanner != DriveScanner::Lost).count();
        let pages = in_use.div_ceil(DRIVES_PER_PAGE).clamp(1, PAGES_MAX);
        let (page, more) = stripe_pages(rows, after, pages).await?;
        let last = page.last().map(|(id, _)| *id);
        let until = if more { last } else { None };
        let range = Range { after: after.map(last_name), until: until.map(last_name) };
        let placed: Vec<usize> = page.iter().flat_map(|(_, row)| state.numbers.of(row)).collect();
        let expected_by_drive = names_by_drive(&page, &placed, scanners.len());
        let comparisons = scanners.iter_mut().zip(expected_by_drive).map(|((drive, scanner), expected)| {
            let (drive, garbage, timeout) = (*drive, &garbage, config.drive_timeout);
            async move { scanner.scan_range(drives, drive, range, expected, (rows, garbage, sink), timeout).await }
        });
        let mut contents = join_all(comparisons).await.into_iter().collect::<Result<Vec<RangeContents>, _>>()?;
        // The last slot is for positions on unknown drives.
        contents.push(RangeContents::Lost);
        // Build the policy only after the first range was compared, so that remote drives that just responded count as reachable.
        let policy = match &mut policy {
            Some(policy) => policy,
            slot => slot.insert(geometry_policy(rows, state, &input)?),
        };
        result.evaluate_page(rows, state, policy, &page, &placed, &contents).await?;
        result.record_orphans(&scanners, contents);
        if until.is_none() {
            break view;
        }
        after = last;
    };
    let (policy, state) = policy.zip(known).expect("at least one range was scanned");
    result.redundancy.quarantine.incomplete |= garbage.is_partial();
    result.finish(&view, drives, &scanners, policy, state).await?;
    drop(view);
    let mut after = None;
    while result.broken.needs_extents() {
        after = result.examine_extents(&open_view().await?, after)?;
        if after.is_none() {
            result.plan_rescues();
        }
    }
    Ok(result)
}

/// The lost drives that have failed but can still be read. A lost drive that fully works returns to service instead.
async fn readable_lost_drives(states: &BTreeMap<DriveId, DriveRow>, input: &ScanInput<'_>) -> BTreeSet<DriveId> {
    let mut readable = BTreeSet::new();
    for (&drive, row) in states {
        if row.state == DriveState::Lost
            && input.drives.get(drive).is_ok_and(|store| store.has_failed() && !store.is_detached())
            && probe::is_attached(input.drives, drive)
            && !probe::is_dead(input.drives, drive, input.config.drive_timeout).await
        {
            readable.insert(drive);
        }
    }
    readable
}

/// A scanner for each drive. A drive that failed to respond earlier in this scan is not asked again.
fn scanners_for(
    states: &BTreeMap<DriveId, DriveRow>,
    before: &[(DriveId, DriveScanner)],
) -> Vec<(DriveId, DriveScanner)> {
    let scanner = |(&drive, row): (&DriveId, &DriveRow)| match DriveScanner::new(row.state) {
        DriveScanner::Responding if before.contains(&(drive, DriveScanner::Unresponsive)) => {
            (drive, DriveScanner::Unresponsive)
        }
        scanner => (drive, scanner),
    };
    states.iter().map(scanner).collect()
}

fn geometry_policy(
    rows: &impl RowSource,
    state: &ScanState<'_>,
    input: &ScanInput<'_>,
) -> Result<GeometryPolicy, RowError> {
    let ScanInput { drives, now, config, .. } = *input;
    let accepts_writes = |drive| drives.get(drive).is_ok_and(|store| store.writable().is_ok());
    let states = without_waived_delays(rows, state.states.clone())?;
    let spreader = Spreader::measure(state.layout.clone(), drives);
    let policy = GeometryPolicy::new(spreader, &states, accepts_writes, now, config);
    let headroom = headroom(rows, drives, policy.usable().iter().copied())?;
    let is_space_short = policy.usable().iter().any(|&drive| drives.get(drive).is_ok_and(|it| is_short(&it.health())));
    Ok(policy.with_space(&headroom, is_space_short).with_detached(drives.detached()))
}

/// Whether chunks take more than two thirds of the space that a drive has for them.
fn is_short(health: &DriveHealth) -> bool {
    health.allocated_bytes / 2 > health.available_bytes
}

/// Re-encoding is delayed after a drive changes state. An operator's request for a scan or a rebalance skips that delay.
fn without_waived_delays(
    rows: &impl RowSource,
    mut states: BTreeMap<DriveId, DriveRow>,
) -> Result<BTreeMap<DriveId, DriveRow>, RowError> {
    let settings = RepairSettingsRow::get(rows, &())?.unwrap_or_default();
    let requested = settings.scan_requested.max(settings.rebalance);
    for row in states.values_mut().filter(|row| Some(row.since) <= requested) {
        row.changed = WallTime(0);
    }
    Ok(states)
}

/// Explains the deliberate delay between a change of the drives and re-encoding.
fn recode_delay(left: std::time::Duration) -> String {
    let left = match left.as_secs() {
        seconds @ 0..7200 => format!("{} min", seconds.div_ceil(60).max(1)),
        seconds => format!("{} h", seconds.div_ceil(3600)),
    };
    format!(
        "the set of drives changed recently; starts within {left} if it stays the same, or now with `cairn repair run`"
    )
}

/// Fills in the live size of the stripes to re-encode, and drops those that were deleted during the scan. This is done only
/// for those in the plan, since there may be millions.
async fn load_live_sizes(rows: &(impl RowSource + Sync), reshapes: &mut Vec<Reshape>) -> Result<(), RowError> {
    for mut reshape in std::mem::take(reshapes) {
        if let Some(StripeLiveRow { extents, bytes, .. }) = StripeLiveRow::get(rows, &reshape.stripe)? {
            (reshape.extents, reshape.bytes) = (extents, bytes);
            reshapes.push(reshape);
        }
        tokio::task::consume_budget().await;
    }
    Ok(())
}

impl ScanResult {
    /// Whether no rebuild, re-encode, drain or rebalance work remains.
    pub fn is_balanced(&self) -> bool {
        let moving = [RepairJobKind::Rebuild, RepairJobKind::Recode, RepairJobKind::Drain, RepairJobKind::Rebalance];
        moving.iter().all(|&job| self.backlog.of(job).chunks == 0)
    }

    /// Evaluates the stripes of one range. `placed` has the number of the drive of each of their positions.
    async fn evaluate_page(
        &mut self,
        rows: &(impl RowSource + Sync),
        state: &mut ScanState<'_>,
        policy: &GeometryPolicy,
        page: &[(StripeId, StripeRow)],
        placed: &[usize],
        contents: &[RangeContents],
    ) -> Result<(), RowError> {
        if state.backup.is_none() && self.is_recovering {
            state.backup = Some(backup::stripes(rows).await?);
        }
        let mut remaining = placed;
        for batch in page.chunks(PAGE) {
            for (id, row) in batch {
                let (on, rest) = remaining.split_at(row.positions.len());
                let lost_before = self.redundancy.stripes_lost;
                self.evaluate(state, policy, *id, row, on, contents);
                if self.redundancy.stripes_lost > lost_before && StripeLiveRow::is_in_backup(rows, *id)? {
                    self.redundancy.stripes_lost = lost_before;
                    self.redundancy.stripes_in_backup += 1;
                    self.redundancy.bytes_in_backup += StripeLiveRow::get(rows, id)?.map_or(0, |live| live.bytes);
                } else if self.redundancy.stripes_lost > lost_before && state.is_backup_stripe(rows, *id).await? {
                    self.redundancy.stripes_lost = lost_before;
                    self.redundancy.backup_stripes_lost += 1;
                } else if self.redundancy.stripes_lost > lost_before && !self.is_recovering && !policy.has_detached(row)
                {
                    // Do not record the stripe as broken during a recovery or if it has a detached drive: adoption or the drive's
                    // open files may still supply its chunks.
                    self.add_broken(rows, *id, row)?;
                }
                remaining = rest;
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// After the last range of stripes, limits the plan to what may run now and fits on the drives.
    async fn finish(
        &mut self,
        rows: &(impl RowSource + Sync),
        drives: &Drives,
        scanners: &[(DriveId, DriveScanner)],
        policy: GeometryPolicy,
        state: ScanState<'_>,
    ) -> Result<(), RepairError> {
        self.unavailable.lost_pack_bytes = CopyLedgerRow::read(rows)?.totals.lost_bytes;
        let redundancy = &mut self.redundancy;
        redundancy.drives_unlisted =
            scanners.iter().filter(|(_, scanner)| *scanner == DriveScanner::Unresponsive).count() as u64;
        redundancy.quarantine.incomplete |= redundancy.drives_unlisted > 0;
        self.plan.sort();
        let any_due = !self.plan.reshapes.is_empty();
        if self.is_recovering {
            self.plan.orphans.clear();
        }
        let ScanState { states, layout, rebalances, .. } = state;
        let headroom = headroom(rows, drives, policy.usable().iter().copied())?;
        let is_unaffected = |profile: &ProfileId| {
            let responding = scanners.iter().filter(|(_, it)| *it == DriveScanner::Responding).map(|(drive, _)| *drive);
            let (_, selected) =
                layout.select(*profile, responding.filter(|it| policy.usable().contains(it)).collect(), 0);
            layout.shape(selected.iter()).holds(layout.scheme(*profile))
                && is_sufficient(&layout, *profile, None, states.keys().copied(), &selected)
        };
        let profiles = query::profiles(rows)?.into_iter().map(|(profile, _)| profile);
        let unaffected = (self.redundancy.drives_unlisted > 0).then(|| profiles.filter(is_unaffected).collect());
        let margins = std::mem::take(&mut self.reshape_margins);
        let is_recovering = self.is_recovering;
        let cursor = ReshapeCursor {
            policy,
            layout,
            rebalances,
            is_recovering,
            unaffected,
            margins,
            after: None,
            left: Vec::new(),
        };
        let has_more = self.plan.reshapes.len() == PLAN_RESHAPES_MAX;
        self.plan.reshapes.retain(|reshape| cursor.admits(reshape));
        self.more_reshapes = has_more.then(|| Box::new(cursor));
        load_live_sizes(rows, &mut self.plan.reshapes).await?;
        let left = space::limit(&mut self.plan, &headroom);
        self.redundancy.stripes_needing_a_drive += left.iter().filter(|reshape| reshape.is_degraded()).count() as u64;
        self.recode_wait_reason = match (any_due, self.plan.reshapes.is_empty()) {
            (false, _) => self.plan.reshape_due.map(recode_delay),
            (true, false) => None,
            (true, true) if self.is_recovering => Some(RECOVERING.to_owned()),
            (true, true) if left.is_empty() => Some("a drive is not responding".to_owned()),
            (true, true) => Some(space::wait_reason(&left, &headroom)),
        };
        Ok(())
    }

    /// Evaluates a stripe and plans any work for it. For each position, `on` has the index of its drive in `contents`.
    fn evaluate(
        &mut self,
        state: &ScanState<'_>,
        policy: &GeometryPolicy,
        id: StripeId,
        row: &StripeRow,
        on: &[usize],
        contents: &[RangeContents],
    ) {
        let (missing, unreachable) = self.find_missing(state, id, row, on.iter().map(|&drive| &contents[drive]));
        let is_backup = state.backup.as_ref().is_some_and(|stripes| stripes.contains(&id));
        let geometry = row.shape.geometry;
        let unreachable: Vec<u8> = (0..geometry.positions() as u8).filter(|at| unreachable >> at & 1 == 1).collect();
        let health = self.unavailable.health_without(id, row, &missing, &unreachable, |losses| losses.is_decodable());
        if is_backup && self.is_recovering && !health.is_readable() {
            return;
        }
        self.redundancy.count(geometry, &missing, &unreachable, health);
        if !missing.is_empty()
            && !geometry.is_decodable(missing.iter().chain(&unreachable).copied())
            && self.relied_on.len() < faults::WAITING_MAX
        {
            let supplied = self.unavailable.supplied_by_lost_drives(id, row, &missing);
            self.relied_on.extend(supplied.into_iter().map(|at| (row.positions[usize::from(at)].drive, (id, at))));
        }
        for &position in missing.iter().filter(|&&at| !matches!(contents[on[usize::from(at)]], RangeContents::Lost)) {
            let placed = row.positions[usize::from(position)];
            self.redundancy.damage.add(placed.drive, ChunkName { stripe: id, position, write: placed.write });
        }
        let ScanState { states, draining, layout, rebalances, .. } = state;
        let is_misplaced = layout.is_misplaced(row);
        self.redundancy.stripes_misplaced += u64::from(is_misplaced);
        let exposure = policy.exposure(id, row, &missing);
        self.count_exposure(policy.spreader(), row, exposure);
        let action = match policy.action(row, &missing, &unreachable, exposure, is_misplaced && *rebalances) {
            // Too few whole chunks are intact, but at every block offset enough chunks have an intact block, so a rebuild works.
            StripeAction::Keep if !missing.is_empty() && health.is_readable() => StripeAction::Rebuild,
            action => action,
        };
        let needs_repair = self.plan_repair(policy, id, row, &missing, &unreachable, action);
        // The copies of an exposed stripe do not wait for a re-encoding, which may lack space.
        if needs_repair && exposure != Exposure::Copy {
            return;
        }
        let relocator = Relocator {
            states,
            draining,
            usable: policy.usable(),
            spreader: Some(policy.spreader()),
            may_improve: true,
            rebalances: *rebalances,
        };
        if let Some((why, moves)) = relocator.moves(id, row) {
            self.backlog.count(why.job(), Amount::of(moves.len(), row.shape.chunk_bytes));
            self.redundancy.stripes_to_improve += u64::from(why == Priority::Rebalance);
        }
    }

    fn count_exposure(&mut self, spreader: &Spreader, row: &StripeRow, exposure: Exposure) {
        let exposed = &mut self.redundancy.exposed;
        match exposure {
            Exposure::None => return,
            Exposure::Copy => exposed.to_copy += 1,
            Exposure::Reencode(_) | Exposure::Blocked(Obstacle::NodeDown) => {}
            Exposure::Blocked(Obstacle::Space) => exposed.bytes_without_room += spreader.excess_bytes(row),
            Exposure::Blocked(Obstacle::TooFewDomains) => {
                exposed.lacking_domains.insert(row.profile());
            }
            Exposure::NeedsConsent => {
                exposed.needing_consent.insert(row.profile());
            }
        }
        exposed.total += 1;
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
                    let since = states
                        .get(&placed.drive)
                        .filter(|row| row.state == DriveState::Lost)
                        .map_or(*now, |row| row.changed);
                    self.unavailable.add_lost_drive(placed.drive, since);
                    if self.unavailable.attached_drives.contains(&placed.drive) {
                        self.unavailable.damaged.extend(damaged.get(&name).map(|blocks| (name, blocks.clone())));
                    }
                }
                contents if contents.contains(&name) && !damaged.contains_key(&name) => {}
                RangeContents::Matching | RangeContents::Differing { .. } => {
                    missing.push(position);
                    self.unavailable.add_missing_chunk(name, *now);
                    if contents.contains(&name) {
                        self.unavailable.damaged.insert(name, damaged[&name].clone());
                    }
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
            if let RangeContents::Differing { orphans, quarantine, .. } = contents {
                self.redundancy.quarantine.merge(quarantine);
                for chunk in orphans {
                    self.plan.condemn(Orphan { chunk, drive: *drive });
                }
            }
        }
    }

    /// Counts the work on a stripe and plans its re-encoding. Returns whether it needs a re-encoding or a rebuild now.
    fn plan_repair(
        &mut self,
        policy: &GeometryPolicy,
        id: StripeId,
        row: &StripeRow,
        missing: &[u8],
        unreachable: &[u8],
        action: StripeAction,
    ) -> bool {
        let Self { redundancy, plan, backlog, rebuildable, reshape_margins, .. } = self;
        if missing.is_empty() && unreachable.is_empty() && policy.is_reshaped(row) {
            redundancy.stripes_reshaped += 1;
        }
        match action {
            StripeAction::Rebuild | StripeAction::NeedsDrive { .. } => {
                backlog.count(RepairJobKind::Rebuild, Amount::of(missing.len(), row.shape.chunk_bytes));
            }
            StripeAction::Reshape(_) | StripeAction::Deferred { .. } => {
                backlog.count(RepairJobKind::Recode, Amount { chunks: 1, bytes: row.shape.data_bytes() });
            }
            StripeAction::Keep => {}
        }
        match action {
            StripeAction::Keep => {}
            StripeAction::Rebuild => *rebuildable += missing.len() as u64,
            StripeAction::Reshape(to) => {
                redundancy.stripes_to_reshape += 1;
                let reshape = Reshape::without_size(id, row.clone(), missing, unreachable, to);
                reshape_margins.insert(reshape.margin);
                plan.reshape(reshape);
            }
            StripeAction::Deferred { after, rebuild } => {
                redundancy.stripes_to_reshape += 1;
                plan.schedule_reshape(after);
                *rebuildable += if rebuild { missing.len() as u64 } else { 0 };
            }
            StripeAction::NeedsDrive { rebuild } => {
                redundancy.stripes_needing_a_drive += 1;
                *rebuildable += if rebuild { missing.len() as u64 } else { 0 };
            }
        }
        // During a recovery no re-encoding runs. Do not report one as needed then, so that the caller still counts the stripe's
        // drain or rebalance moves.
        !missing.is_empty() || (matches!(action, StripeAction::Reshape(_)) && !self.is_recovering)
    }
}

fn headroom(
    rows: &impl RowSource,
    drives: &Drives,
    usable: impl Iterator<Item = DriveId>,
) -> Result<Vec<DriveHeadroom>, RowError> {
    let mut all = Vec::new();
    for (drive, health) in usable.filter_map(|drive| Some((drive, drives.get(drive).ok()?.health()))) {
        let ledger = DriveLedgerRow::get(rows, &drive)?.unwrap_or_default();
        all.push(DriveHeadroom::new(drive, &health, ledger.garbage_bytes));
    }
    Ok(all)
}

pub(crate) fn standard_geometry(rows: &impl RowSource) -> Result<Geometry, RowError> {
    Ok(ProfileRow::require(rows, &ProfileId::STANDARD)?.geometry)
}

pub(crate) fn stripe_page(
    rows: &impl RowSource,
    after: Option<StripeId>,
) -> Result<Vec<(StripeId, StripeRow)>, RowError> {
    StripeRow::page(rows, after.as_ref(), PAGE)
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
pub fn scan_table<R: Row>(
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

pub fn damaged(key: &[u8], what: &str) -> RowError {
    RowError::Corrupt { key: format!("{key:02x?}"), reason: format!("malformed {what}") }
}

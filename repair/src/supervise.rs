//! Declares failed drives and the drives of dead nodes lost, and reactivates them when they return.
//!
//! ```text
//! node liveness (a hint), unreadable drives, rows --> decide (pure) --> SetDriveState --> the log (invariant 6)
//!                                                       |
//!                                                       +--> held: too many failures at once; needs an operator
//! ```
//!
//! A drive is declared lost when its node has been unreachable for longer than the grace period, or when the node is
//! alive but the drive has not worked for that long (`failing`). If more failure domains are down at once than a stripe
//! tolerates, nothing is declared lost: a network failure or a loose cable is more likely, and the data could not be
//! rebuilt anyway. On a single machine, each drive is a failure domain. A lost drive becomes active again when its node is
//! alive and it works; the scan then finds its obsolete chunks.
//!
//! A node that reports itself as full blocks all writes. If that node dies, this module withdraws its report.
//!
//! Only the lease holder proposes changes. The other daemons track liveness too, so a new leader need not start from
//! scratch.

mod failing;
pub mod rebuild_meter;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{DriveId, Geometry, MonotonicTime, NodeId, watch};
use cairn_jobs::{Context, Step};
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::failing::FailingDrives;
use self::rebuild_meter::RebuildMeter;
use crate::config::RepairConfig;
use crate::daemon::RepairDeps;
use crate::error::RepairError;
use crate::lease;
use crate::scan::{drive_states, standard_geometry, stripes_needing};
use crate::status::{HealingReport, Redundancy};

/// The grace period of a standalone server that cannot write until its failed drives are declared lost (ADR 0115).
const BLOCKED_WRITES_GRACE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeLiveness {
    Alive,
    /// It has not responded recently. Reads and writes avoid it, but no data is moved.
    Suspect,
    /// It has not responded for longer than the grace period.
    Dead,
}

/// The liveness of every node that has been seen. The local node may be absent.
pub type LivenessMap = BTreeMap<NodeId, NodeLiveness>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DriveStateChange {
    pub drive: DriveId,
    pub from: DriveState,
    pub to: DriveState,
}

/// Why failed drives are not declared lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldReason {
    /// The operator has switched automatic healing off.
    Disabled,
    /// More drives of a single machine are unreadable or still being rebuilt than a stripe tolerates.
    TooManyDrives { drives: usize, tolerated: usize },
    /// Data may need the read-only drives, so they are evacuated before they are declared lost.
    StillNeeded,
    /// More failure domains are down at once than a stripe tolerates.
    TooManyFailures {
        nodes: Vec<NodeId>,
        /// The number of failure domains that are down.
        domains: usize,
        /// The number of failure domains that a stripe can lose.
        tolerated: usize,
    },
    /// Too few drives would remain to store any stripe.
    TooFewLeft {
        /// The number of active drives that would remain.
        left: usize,
        /// The number of drives that a stripe needs.
        required: usize,
    },
}

impl fmt::Display for HoldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disabled => f.write_str("no drive is declared lost, because --auto-heal is false: `cairn status` prints the command for each failure"),
            Self::TooManyDrives { drives, tolerated } => write!(
                f,
                "{drives} drives have failed, but data tolerates the loss of only {tolerated}. No drive is declared \
                 lost until some of them return: check their cables and mounts, and follow the advice of `cairn status`"
            ),
            Self::StillNeeded => f.write_str(
                "drives that accept no writes are not declared lost until their data is copied, because some of it may be \
                 readable only with them",
            ),
            Self::TooManyFailures { nodes, domains, tolerated } => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                write!(
                    f,
                    "{domains} nodes or zones are unreachable or have unreadable drives, but data tolerates \
                     the loss of only {tolerated}. No drive is declared lost until some of them return or an \
                     operator intervenes. Nodes: {}",
                    nodes.join(", ")
                )
            }
            Self::TooFewLeft { left, required } => {
                write!(
                    f,
                    "no drive is declared lost: only {left} would remain, and at least {required} are required; \
                 restore the nodes or drives, or add drives"
                )
            }
        }
    }
}

/// The changes to propose, and why others are withheld.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub changes: Vec<DriveStateChange>,
    pub hold_reason: Option<HoldReason>,
}

#[derive(Debug)]
pub struct ClusterState<'a> {
    /// The liveness of every node that has a drive.
    pub liveness: &'a LivenessMap,
    pub zones: &'a BTreeMap<NodeId, String>,
    pub drives: &'a BTreeMap<DriveId, DriveRow>,
    /// Unreadable drives on live nodes.
    pub failing: &'a BTreeSet<DriveId>,
    /// Drives that are readable and have chunks, but accept no writes.
    pub read_only: &'a BTreeSet<DriveId>,
    /// The drives in `failing` or `read_only` that have not worked for longer than the grace period.
    pub failed: &'a BTreeSet<DriveId>,
    /// Lost drives that work again.
    pub recovered: &'a BTreeSet<DriveId>,
    /// The geometry of the STANDARD profile, whose m is the number of losses tolerated.
    pub standard: Geometry,
    /// The number of further losses that every stripe is known to tolerate.
    pub margin: usize,
    /// The number of lost drives whose chunks are not all rebuilt.
    pub rebuilding: usize,
    /// Whether drives may be declared lost.
    pub auto_heal: bool,
    /// Whether all data is readable, and this server may write a full copy to each drive when it has too few drives for STANDARD.
    pub plain_copies: bool,
}

pub fn decide(cluster: &ClusterState<'_>) -> Decision {
    let liveness_of = |node: NodeId| cluster.liveness.get(&node).copied().unwrap_or(NodeLiveness::Suspect);
    let counted = |row: &DriveRow| matches!(row.state, DriveState::Active | DriveState::Draining);
    let mut decision = Decision::default();
    for (&drive, row) in cluster.drives {
        let back = row.state == DriveState::Lost && liveness_of(row.node) == NodeLiveness::Alive;
        if back && cluster.recovered.contains(&drive) {
            decision.changes.push(DriveStateChange { drive, from: row.state, to: DriveState::Active });
        }
    }
    let mut dead = Vec::new();
    for (&drive, row) in cluster.drives {
        let is_dead = match liveness_of(row.node) {
            NodeLiveness::Alive => cluster.failed.contains(&drive),
            NodeLiveness::Suspect => false,
            NodeLiveness::Dead => true,
        };
        if counted(row) && is_dead {
            dead.push(DriveStateChange { drive, from: row.state, to: DriveState::Lost });
        }
    }
    if dead.is_empty() {
        return decision;
    }
    // Do not declare read-only drives lost if they and the other failed drives together exceed the margin. The other failures are
    // counted here because the scan's margin may miss them: a dead drive still lists its chunks from memory.
    let drives = cluster.failing.len() + cluster.rebuilding;
    if cluster.read_only.len() + drives > cluster.margin {
        dead.retain(|change| !cluster.read_only.contains(&change.drive));
    }
    // Count suspect nodes as down too, because they may have failed at the same moment as the dead ones.
    let down: BTreeSet<NodeId> = (cluster.drives.iter())
        .filter(|(drive, row)| {
            counted(row) && (liveness_of(row.node) != NodeLiveness::Alive || cluster.failing.contains(drive))
        })
        .map(|(_, row)| row.node)
        .collect();
    let domains = domains(&down, cluster);
    let tolerated = cluster.standard.tolerance();
    let active = |row: &DriveRow| row.state == DriveState::Active;
    let lost: BTreeSet<DriveId> = dead.iter().map(|change| change.drive).collect();
    let left = cluster.drives.iter().filter(|(drive, row)| active(row) && !lost.contains(drive)).count();
    let required = if cluster.plain_copies { 1 } else { tolerated + 1 };
    let is_one_machine = cluster.liveness.len() == 1;
    if !cluster.auto_heal {
        decision.hold_reason = Some(HoldReason::Disabled);
    } else if is_one_machine && drives > tolerated {
        decision.hold_reason = Some(HoldReason::TooManyDrives { drives, tolerated });
    } else if dead.is_empty() {
        decision.hold_reason = Some(HoldReason::StillNeeded);
    } else if domains > tolerated {
        decision.hold_reason =
            Some(HoldReason::TooManyFailures { nodes: down.into_iter().collect(), domains, tolerated });
    } else if left < required {
        decision.hold_reason = Some(HoldReason::TooFewLeft { left, required });
    } else {
        decision.changes.extend(dead);
    }
    decision
}

/// The number of failure domains that these nodes span: zones if there are several, and otherwise nodes.
fn domains(down: &BTreeSet<NodeId>, cluster: &ClusterState<'_>) -> usize {
    let zone = |node: &NodeId| cluster.zones.get(node).map_or("", String::as_str);
    let zones: BTreeSet<&str> = cluster.drives.values().map(|row| zone(&row.node)).collect();
    if zones.len() <= 1 {
        return down.len();
    }
    // Each node without a zone counts as its own domain.
    let named: BTreeSet<&str> = down.iter().map(zone).filter(|zone| !zone.is_empty()).collect();
    named.len() + down.iter().filter(|node| zone(node).is_empty()).count()
}

/// The liveness of every node that has a drive. A node that has never been seen is suspect until this daemon has run
/// for the grace period, and dead afterwards.
pub fn fill_liveness(
    observed: &LivenessMap,
    drives: &BTreeMap<DriveId, DriveRow>,
    own: NodeId,
    watched: Duration,
    grace: Duration,
) -> LivenessMap {
    let unseen = if watched < grace { NodeLiveness::Suspect } else { NodeLiveness::Dead };
    let of = |node: NodeId| match observed.get(&node) {
        _ if node == own => NodeLiveness::Alive,
        Some(&state) => state,
        None => unseen,
    };
    drives.values().map(|row| (row.node, of(row.node))).collect()
}

/// The task that gathers the inputs for [`decide`] and proposes its changes.
#[derive(Debug, Clone)]
pub(crate) struct Supervisor {
    pub cx: Context,
    pub(crate) deps: RepairDeps,
    pub(crate) config: RepairConfig,
    /// Triggers a repair pass when a drive's state has changed or a node has returned.
    pub(crate) wake: Arc<Notify>,
    pub(crate) stop: CancellationToken,
}

impl Supervisor {
    pub(crate) async fn run(self) {
        let started = self.deps.clock.elapsed();
        let (mut alive, mut failing) = (BTreeSet::new(), FailingDrives::default());
        let mut meter = RebuildMeter::default();
        let no_other_nodes = watch::Sender::default();
        let mut liveness = self.deps.liveness.clone().unwrap_or_else(|| no_other_nodes.subscribe());
        let mut ticker = tokio::time::interval(self.config.supervise_interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                changed = liveness.changed() => if changed.is_err() {
                    tracing::info!("the failure detector has stopped; stopping drive supervision");
                    return;
                },
                _ = ticker.tick() => {}
            }
            self.publish(&mut meter);
            let observed = liveness.borrow_and_update().clone();
            let now = observed.iter().filter(|(_, state)| **state == NodeLiveness::Alive).map(|(&node, _)| node);
            let before = std::mem::replace(&mut alive, now.collect());
            if alive.difference(&before).next().is_some() {
                // The drives of a returning node can be scanned again.
                self.wake.notify_one();
            }
            if let Err(error) = self.check(&observed, &mut failing, started).await {
                self.deps.status.failed(&self.cx, &error);
                ticker.reset_after(self.config.retry_delay);
            } else {
                self.cx.report(&self.deps.status.progress().hold_reason.map_or(Step::Idle, Step::Blocked));
            }
            self.stop.run_until_cancelled(self.deps.client.idle().delay_poll()).await;
        }
    }

    fn publish(&self, meter: &mut RebuildMeter) {
        let now = self.deps.clock.elapsed();
        let report = HealingReport {
            automatic: self.config.auto_heal,
            grace: self.config.unseen_node_grace,
            reencode_delay: self.config.reshape_delay,
            rebuild_bytes_per_second: meter.observe(&self.deps.status.jobs().all(now), now),
        };
        self.deps.status.update(|progress| progress.healing = Some(report));
    }

    async fn check(
        &self,
        observed: &LivenessMap,
        failing: &mut FailingDrives,
        started: MonotonicTime,
    ) -> Result<(), RepairError> {
        // Use the local rows first, and do a linearizable read only if there is something to change.
        let view = self.deps.client.read_stale();
        let Some(own) = self.local_leader(&view)? else {
            *failing = FailingDrives::default();
            self.deps.status.update(|progress| progress.hold_reason = None);
            return Ok(());
        };
        let rows = drive_states(&view)?;
        let liveness = self.fill_liveness(&rows, observed, own, started);
        let times = (self.config.drive_timeout, self.grace(&view, &rows)?);
        let routes = (own, self.deps.peers.as_deref());
        // On a standalone server, probe all drives once one fails: a failed cable or controller may also affect drives that have
        // seen no I/O since.
        let suspect_all = self.deps.liveness.is_none() && failing.any();
        let unavailable = self.deps.status.unavailable();
        let is_suspect = |drive: DriveId| suspect_all || unavailable.is_unresponsive(drive);
        let (unreadable, read_only) = (failing.unreadable(), failing.read_only().clone());
        failing
            .probe((&self.deps.drives, &is_suspect), &rows, &liveness, routes, times, self.deps.clock.elapsed())
            .await;
        // Scan again if a drive has become unreadable, because the status still counts its chunks as intact. The scan also begins
        // the evacuation of a drive that has become read-only.
        let has_become_unreadable =
            failing.unreadable().difference(&unreadable).any(|it| !unavailable.is_unresponsive(*it));
        if has_become_unreadable || !failing.read_only().is_subset(&read_only) {
            self.wake.notify_one();
        }
        let (_, decision) = self.decide_from_rows(&view, observed, failing, started)?;
        let cluster = ClusterRow::get(&view, &())?;
        drop(view);
        self.deps
            .status
            .update(|progress| progress.hold_reason = decision.hold_reason.as_ref().map(HoldReason::to_string));
        let full_nodes = cluster.iter().flat_map(ClusterRow::full_nodes);
        // Use `observed` here, because `liveness` lacks the nodes without the storage role.
        let is_past_grace = self.deps.clock.elapsed().since(started) >= self.config.unseen_node_grace;
        let is_dead = |node: NodeId| observed.get(&node).map_or(is_past_grace, |state| *state == NodeLiveness::Dead);
        for &node in full_nodes.filter(|node| **node != own && is_dead(**node)) {
            // Clear the dead node's full flag. If the node returns and is still full, it reports that again.
            let outcomes = self.deps.client.propose(vec![Operation::ReportFull(node, false)]).await?;
            tracing::warn!(%node, ?outcomes, "a full node is dead, so writes no longer wait for it to have space");
        }
        if decision.changes.is_empty() {
            return Ok(());
        }
        let view = self.deps.client.read().await?;
        let (is_leader, mut decision) = self.decide_from_rows(&view, observed, failing, started)?;
        if let Some(working) = self.too_few_working(&view, &drive_states(&view)?)? {
            // These drives had only the short grace period, so the last scan may predate their failure. Check that no stripe
            // needs them.
            let lost = decision.changes.iter().filter(|change| change.to == DriveState::Lost);
            let lost: BTreeSet<DriveId> = lost.map(|change| change.drive).collect();
            if !lost.is_empty() && stripes_needing(&view, &lost, |drive| working.contains(&drive))? > 0 {
                decision.changes.retain(|change| !lost.contains(&change.drive));
            }
        }
        drop(view);
        let to = match decision.changes.first() {
            Some(change) if is_leader => change.to,
            _ => return Ok(()),
        };
        // Propose either losses or returns, never both: `remove_drive` takes a drive for replaced if another one became active in
        // the same log entry. The next check proposes the rest.
        decision.changes.retain(|change| change.to == to);
        let propose = |&DriveStateChange { drive, from, to }: &_| Operation::SetDriveState { drive, from, to };
        let outcomes = self.deps.client.propose(decision.changes.iter().map(propose).collect()).await?;
        for (change, outcome) in decision.changes.iter().zip(&outcomes) {
            // Restart the drive's timer, whatever the outcome.
            failing.reset(change.drive);
            match outcome {
                Outcome::Done => {
                    tracing::warn!(drive = %change.drive, from = ?change.from, to = ?change.to, "drive state changed")
                }
                // The state was changed concurrently. The next check sees the new one.
                other => tracing::info!(drive = %change.drive, ?other, "drive state change was rejected"),
            }
        }
        if outcomes.contains(&Outcome::Done) {
            self.wake.notify_one();
        }
        Ok(())
    }

    /// Returns whether this daemon is still the leader according to `rows`, and the resulting decision.
    fn decide_from_rows(
        &self,
        rows: &(impl RowSource + Sync),
        observed: &LivenessMap,
        failing: &FailingDrives,
        started: MonotonicTime,
    ) -> Result<(bool, Decision), RepairError> {
        let Some(own) = self.local_leader(rows)? else { return Ok((false, Decision::default())) };
        let drives = drive_states(rows)?;
        let liveness = self.fill_liveness(&drives, observed, own, started);
        let standard = standard_geometry(rows)?;
        let zones = zones(rows)?;
        let failed = failing.longer_than(self.grace(rows, &drives)?);
        let mut rebuilding = 0;
        for (drive, _) in drives.iter().filter(|(_, row)| row.state == DriveState::Lost) {
            rebuilding += usize::from(DriveLedgerRow::get(rows, drive)?.is_some_and(|ledger| ledger.chunks > 0));
        }
        let evacuated = self.evacuated(rows, &drives, standard)?;
        let mut margin = least_margin(&self.deps.status.redundancy()).min(standard.tolerance());
        // Stripes of plain copies may have a margin of zero, which would keep the failed drives, and so block writes, forever.
        // Ignore the margin if no stripe needs those drives.
        if !failed.is_disjoint(failing.read_only())
            && let Some(working) = self.too_few_working(rows, &drives)?
            && stripes_needing(rows, &failed, |drive| working.contains(&drive))? == 0
        {
            margin = usize::MAX;
        }
        // No data needs a read-only drive that has been evacuated. It is declared lost after the grace period, whatever the margin.
        let mut read_only = BTreeSet::new();
        for drive in failing.read_only() {
            if DriveLedgerRow::get(rows, drive)?.is_some_and(|ledger| ledger.chunks > 0) {
                read_only.insert(*drive);
            }
        }
        let cluster = ClusterState {
            liveness: &liveness,
            zones: &zones,
            drives: &drives,
            failing: &(&failing.unreadable() - &evacuated),
            read_only: &read_only,
            failed: &(&failed | &evacuated),
            recovered: failing.recovered(),
            standard,
            margin,
            rebuilding,
            auto_heal: self.config.auto_heal,
            plain_copies: self.deps.client.allows_plain_copies() && is_readable(&self.deps.status.redundancy()),
        };
        let mut decision = decide(&cluster);
        decision.changes.retain(|change| failing.is_fresh() || !failed.contains(&change.drive));
        Ok((true, decision))
    }

    fn grace(&self, rows: &impl RowSource, drives: &BTreeMap<DriveId, DriveRow>) -> Result<Duration, RepairError> {
        let grace = self.config.unseen_node_grace;
        Ok(if self.too_few_working(rows, drives)?.is_some() { grace.min(BLOCKED_WRITES_GRACE) } else { grace })
    }

    /// If failures have left a standalone server too few drives for a STANDARD stripe, returns the drives that still work. Writes
    /// are then blocked until the others are declared lost and plain copies take over. Full drives count as working.
    fn too_few_working(
        &self,
        rows: &impl RowSource,
        drives: &BTreeMap<DriveId, DriveRow>,
    ) -> Result<Option<BTreeSet<DriveId>>, RepairError> {
        let works = |drive: &DriveId| self.deps.drives.get(*drive).is_ok_and(|store| !store.has_failed());
        let used = drives.iter().filter(|(_, row)| matches!(row.state, DriveState::Active | DriveState::Draining));
        let (working, failed): (BTreeSet<DriveId>, BTreeSet<DriveId>) = used.map(|(drive, _)| *drive).partition(works);
        // Also shorten the grace period if a lost drive works again, so that it returns as quickly as it was declared lost.
        let may_return = drives.iter().any(|(drive, row)| row.state == DriveState::Lost && works(drive));
        let is_blocked = (may_return || !failed.is_empty())
            && self.deps.client.allows_plain_copies()
            && (1..=standard_geometry(rows)?.tolerance()).contains(&working.len());
        Ok(is_blocked.then_some(working))
    }

    /// The detached drives, if they hold no more chunks and too many drives have failed for a restart. They get no grace
    /// period, because the operation log cannot be opened again until they have left its drive set.
    fn evacuated(
        &self,
        rows: &impl RowSource,
        drives: &BTreeMap<DriveId, DriveRow>,
        standard: Geometry,
    ) -> Result<BTreeSet<DriveId>, RowError> {
        let detached = self.deps.drives.detached();
        let writable = self.deps.drives.writable();
        let mut failed = 0;
        for (drive, _) in
            drives.iter().filter(|(_, row)| matches!(row.state, DriveState::Active | DriveState::Draining))
        {
            if detached.contains(drive) && DriveLedgerRow::get(rows, drive)?.is_some_and(|ledger| ledger.chunks > 0) {
                return Ok(BTreeSet::new());
            }
            failed += usize::from(!writable.contains(drive));
        }
        Ok(if failed > standard.tolerance() { detached } else { BTreeSet::new() })
    }

    /// This node's id, if its daemon is the leader according to `rows`.
    fn local_leader(&self, rows: &impl RowSource) -> Result<Option<NodeId>, RowError> {
        let leader = lease::leader(rows)?.filter(|leader| leader.session == self.deps.client.session());
        Ok(leader.map(|leader| leader.node))
    }

    fn fill_liveness(
        &self,
        drives: &BTreeMap<DriveId, DriveRow>,
        observed: &LivenessMap,
        own: NodeId,
        started: MonotonicTime,
    ) -> LivenessMap {
        let watched = self.deps.clock.elapsed().since(started);
        fill_liveness(observed, drives, own, watched, self.config.unseen_node_grace)
    }
}

/// Whether the last scan found every stripe readable, apart from stranded stripes, which have nothing left to protect.
fn is_readable(scan: &Redundancy) -> bool {
    let lost = scan.stripes_lost - scan.stripes_stranded + scan.backup_stripes_lost + scan.stripes_in_backup;
    scan.as_of_index.is_some() && lost + scan.stripes_unreachable == 0
}

fn least_margin(scan: &Redundancy) -> usize {
    if !is_readable(scan) {
        return 0;
    }
    scan.stripes_by_margin.keys().next().map_or(usize::MAX, |&margin| margin.into())
}

pub(crate) fn zones(rows: &impl RowSource) -> Result<BTreeMap<NodeId, String>, RowError> {
    Ok(NodeRow::all(rows)?.into_iter().map(|(node, row)| (node, row.zone)).collect())
}

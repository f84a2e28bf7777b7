//! Declares the drives of dead nodes lost, and reactivates them when they return.
//!
//! ```text
//! node liveness (a hint), unreadable drives, rows --> decide (pure) --> SetDriveState --> the log (invariant 6)
//!                                                       |
//!                                                       +--> held: too many failures at once; needs an operator
//! ```
//!
//! A drive is declared lost when its node has been unreachable for longer than the grace period, or when the node is
//! alive but the drive has been unreadable for that long (`failing`). If more failure domains are down at once than a
//! stripe tolerates, nothing is declared lost: a network failure is more likely, and the data could not be rebuilt
//! anyway. A lost drive becomes active again when its node is alive and it is readable; the scan then finds its
//! obsolete chunks.
//!
//! Only the lease holder proposes changes. The other daemons track liveness too, so a new leader need not start from
//! scratch.

mod failing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, DriveId, Drives, Geometry, MonotonicTime, NodeId, watch};
use cairn_metadata::Client;
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::failing::FailingDrives;
use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::lease;
use crate::scan::{drive_states, scan_table, standard_geometry};
use crate::status::StatusTracker;
use crate::throttle::peers::RepairPeers;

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

/// Why the drives of dead nodes are not declared lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HoldReason {
    /// More failure domains are down at once than a stripe tolerates.
    TooManyFailures {
        nodes: Vec<NodeId>,
        /// Number of affected failure domains.
        domains: usize,
        /// Number tolerated.
        tolerated: usize,
    },
    /// Too few drives would remain to store any stripe.
    TooFewLeft {
        /// Number that would remain.
        left: usize,
        /// Number required.
        required: usize,
    },
}

impl fmt::Display for HoldReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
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
                 restore the nodes or add drives"
                )
            }
        }
    }
}

/// The changes to propose, and why others are withheld.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    pub changes: Vec<DriveStateChange>,
    /// Why drives are not declared lost, if that applies.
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
    /// Those that have been unreadable for longer than the grace period.
    pub failed: &'a BTreeSet<DriveId>,
    /// Lost drives that are readable again.
    pub recovered: &'a BTreeSet<DriveId>,
    /// The geometry of the STANDARD profile, whose m is the number of losses tolerated.
    pub standard: Geometry,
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
    let dead: Vec<DriveStateChange> = (cluster.drives.iter())
        .filter(|(drive, row)| {
            let failed = liveness_of(row.node) == NodeLiveness::Alive && cluster.failed.contains(drive);
            counted(row) && (liveness_of(row.node) == NodeLiveness::Dead || failed)
        })
        .map(|(&drive, row)| DriveStateChange { drive, from: row.state, to: DriveState::Lost })
        .collect();
    if dead.is_empty() {
        return decision;
    }
    // Suspect nodes count too: they may have failed at the same moment.
    let down: BTreeSet<NodeId> = (cluster.drives.iter())
        .filter(|(drive, row)| {
            counted(row) && (liveness_of(row.node) != NodeLiveness::Alive || cluster.failing.contains(drive))
        })
        .map(|(_, row)| row.node)
        .collect();
    let domains = domains(&down, cluster);
    let tolerated = cluster.standard.m();
    let active = |row: &DriveRow| row.state == DriveState::Active;
    let lost: BTreeSet<DriveId> = dead.iter().map(|change| change.drive).collect();
    let left = cluster.drives.iter().filter(|(drive, row)| active(row) && !lost.contains(drive)).count();
    let required = tolerated + 1;
    if domains > tolerated {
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
fn fill_liveness(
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
#[derive(Debug)]
pub(crate) struct Supervisor {
    pub(crate) client: Client,
    pub(crate) drives: Arc<Drives>,
    pub(crate) observed: watch::Receiver<LivenessMap>,
    pub(crate) peers: Option<Arc<dyn RepairPeers>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) status: StatusTracker,
    pub(crate) config: RepairConfig,
    /// Triggers a repair pass when a drive's state has changed or a node has returned.
    pub(crate) wake: Arc<Notify>,
    pub(crate) stop: CancellationToken,
}

impl Supervisor {
    pub(crate) async fn run(mut self) {
        let started = self.clock.elapsed();
        let (mut alive, mut failing) = (BTreeSet::new(), FailingDrives::default());
        let mut ticker = tokio::time::interval(self.config.supervise_interval);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                changed = self.observed.changed() => if changed.is_err() {
                    tracing::info!("the failure detector has stopped; stopping drive supervision");
                    return;
                },
                _ = ticker.tick() => {}
            }
            let observed = self.observed.borrow_and_update().clone();
            let now = observed.iter().filter(|(_, state)| **state == NodeLiveness::Alive).map(|(&node, _)| node);
            let before = std::mem::replace(&mut alive, now.collect());
            if alive.difference(&before).next().is_some() {
                // The drives of a returning node can be scanned again.
                self.wake.notify_one();
            }
            if let Err(error) = self.check(&observed, &mut failing, started).await {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot check node and drive health; retrying"
                );
                self.status.record_failure(&error);
                ticker.reset_after(self.config.retry_delay);
            }
        }
    }

    async fn check(
        &self,
        observed: &LivenessMap,
        failing: &mut FailingDrives,
        started: MonotonicTime,
    ) -> Result<(), RepairError> {
        // Use the local rows first, and do a linearizable read only if there is something to change.
        let view = self.client.read_stale();
        let Some(own) = self.local_leader(&view)? else {
            *failing = FailingDrives::default();
            self.status.update(|progress| progress.hold_reason = None);
            return Ok(());
        };
        let rows = drive_states(&view)?;
        let liveness = self.fill_liveness(&rows, observed, own, started);
        let times = (self.config.drive_timeout, self.config.unseen_node_grace);
        let routes = (own, self.peers.as_deref());
        failing.probe(&self.drives, &rows, &liveness, routes, times, self.clock.elapsed()).await;
        let (_, decision) = self.decide_from_rows(&view, observed, failing, started)?;
        drop(view);
        self.status.update(|progress| progress.hold_reason = decision.hold_reason.as_ref().map(HoldReason::to_string));
        if decision.changes.is_empty() {
            return Ok(());
        }
        let view = self.client.read().await?;
        let (is_leader, decision) = self.decide_from_rows(&view, observed, failing, started)?;
        drop(view);
        if !is_leader || decision.changes.is_empty() {
            return Ok(());
        }
        let propose = |change: &DriveStateChange| {
            let DriveStateChange { drive, from, to } = *change;
            Operation::SetDriveState { drive, from, to }
        };
        let outcomes = self.client.propose(decision.changes.iter().map(propose).collect()).await?;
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
        let (all, failed) = (failing.all(), failing.longer_than(self.config.unseen_node_grace, self.clock.elapsed()));
        let cluster = ClusterState {
            liveness: &liveness,
            zones: &zones,
            drives: &drives,
            failing: &all,
            failed: &failed,
            recovered: failing.recovered(),
            standard,
        };
        Ok((true, decide(&cluster)))
    }

    /// This node's id, if its daemon is the leader according to `rows`.
    fn local_leader(&self, rows: &impl RowSource) -> Result<Option<NodeId>, RowError> {
        let leader = lease::leader(rows)?.filter(|leader| leader.session == self.client.session());
        Ok(leader.map(|leader| leader.node))
    }

    fn fill_liveness(
        &self,
        drives: &BTreeMap<DriveId, DriveRow>,
        observed: &LivenessMap,
        own: NodeId,
        started: MonotonicTime,
    ) -> LivenessMap {
        let watched = self.clock.elapsed().since(started);
        fill_liveness(observed, drives, own, watched, self.config.unseen_node_grace)
    }
}

pub(crate) fn zones(rows: &impl RowSource) -> Result<BTreeMap<NodeId, String>, RowError> {
    let mut zones = BTreeMap::new();
    scan_table::<NodeRow>(rows, Table::Node, &[Table::Node as u8], &mut |key, row| {
        zones.insert(NodeRow::parse_key(key)?, row.zone);
        Ok(std::ops::ControlFlow::Continue(()))
    })?;
    Ok(zones)
}

#[cfg(test)]
mod tests;

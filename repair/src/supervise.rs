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

use cairn_core::{Clock, DriveId, Drives, Elapsed, Geometry, NodeId, follow};
use cairn_metadata::Client;
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::topology::{DriveRow, DriveState, NodeRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::failing::Failing;
use crate::census::{drive_states, scan_table, standard};
use crate::config::RepairConfig;
use crate::error::RepairError;
use crate::lease;
use crate::meter::Meter;
use crate::pace::elsewhere::Elsewhere;

/// The liveness of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeStanding {
    /// It is responding.
    Alive,
    /// It has not responded recently. Reads and writes avoid it, but no data is moved.
    Suspect,
    /// It has not responded for longer than the grace period.
    Dead,
}

/// The liveness of every node that has been seen. The local node may be absent.
pub type Standings = BTreeMap<NodeId, NodeStanding>;

/// A proposed change of a drive's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Change {
    /// The drive.
    pub drive: DriveId,
    /// Its current state.
    pub from: DriveState,
    /// Its new state.
    pub to: DriveState,
}

/// Why the drives of dead nodes are not declared lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Held {
    /// More failure domains are down at once than a stripe tolerates.
    TooManySilent {
        /// The affected nodes.
        nodes: Vec<NodeId>,
        /// Number of affected failure domains.
        domains: usize,
        /// Number tolerated.
        most: usize,
    },
    /// Too few drives would remain to store any stripe.
    TooFewLeft {
        /// Number that would remain.
        left: usize,
        /// Number required.
        least: usize,
    },
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooManySilent { nodes, domains, most } => {
                let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
                write!(
                    f,
                    "{domains} nodes or zones are unreachable or have unreadable drives, but data tolerates \
                     the loss of only {most}. No drive is declared lost until some of them return or an \
                     operator intervenes. Nodes: {}",
                    nodes.join(", ")
                )
            }
            Self::TooFewLeft { left, least } => {
                write!(
                    f,
                    "no drive is declared lost: only {left} would remain, and at least {least} are required; \
                 restore the nodes or add drives"
                )
            }
        }
    }
}

/// The changes to propose, and why others are withheld.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The drive state changes.
    pub changes: Vec<Change>,
    /// Why drives are not declared lost, if that applies.
    pub held: Option<Held>,
}

/// The inputs of [`decide`].
#[derive(Debug)]
pub struct Picture<'a> {
    /// The liveness of every node that has a drive.
    pub standings: &'a Standings,
    /// The zone of each node.
    pub zones: &'a BTreeMap<NodeId, String>,
    /// The rows of all drives.
    pub drives: &'a BTreeMap<DriveId, DriveRow>,
    /// Unreadable drives on live nodes.
    pub failing: &'a BTreeSet<DriveId>,
    /// Those that have been unreadable for longer than the grace period.
    pub failed: &'a BTreeSet<DriveId>,
    /// Lost drives that are readable again.
    pub answering: &'a BTreeSet<DriveId>,
    /// The geometry of the STANDARD profile, whose m is the number of losses tolerated.
    pub standard: Geometry,
}

/// Decides which drive states to change.
pub fn judge(picture: &Picture<'_>) -> Verdict {
    let standing = |node: NodeId| picture.standings.get(&node).copied().unwrap_or(NodeStanding::Suspect);
    let counted = |row: &DriveRow| matches!(row.state, DriveState::Active | DriveState::Draining);
    let mut verdict = Verdict::default();
    for (&drive, row) in picture.drives {
        let back = row.state == DriveState::Lost && standing(row.node) == NodeStanding::Alive;
        if back && picture.answering.contains(&drive) {
            verdict.changes.push(Change { drive, from: row.state, to: DriveState::Active });
        }
    }
    let dead: Vec<Change> = (picture.drives.iter())
        .filter(|(drive, row)| {
            let failed = standing(row.node) == NodeStanding::Alive && picture.failed.contains(drive);
            counted(row) && (standing(row.node) == NodeStanding::Dead || failed)
        })
        .map(|(&drive, row)| Change { drive, from: row.state, to: DriveState::Lost })
        .collect();
    if dead.is_empty() {
        return verdict;
    }
    // Suspect nodes count too: they may have failed at the same moment.
    let silent: BTreeSet<NodeId> = (picture.drives.iter())
        .filter(|(drive, row)| {
            counted(row) && (standing(row.node) != NodeStanding::Alive || picture.failing.contains(drive))
        })
        .map(|(_, row)| row.node)
        .collect();
    let domains = domains(&silent, picture);
    let most = picture.standard.m();
    let active = |row: &DriveRow| row.state == DriveState::Active;
    let lost: BTreeSet<DriveId> = dead.iter().map(|change| change.drive).collect();
    let left = picture.drives.iter().filter(|(drive, row)| active(row) && !lost.contains(drive)).count();
    let least = most + 1;
    if domains > most {
        verdict.held = Some(Held::TooManySilent { nodes: silent.into_iter().collect(), domains, most });
    } else if left < least {
        verdict.held = Some(Held::TooFewLeft { left, least });
    } else {
        verdict.changes.extend(dead);
    }
    verdict
}

/// The number of failure domains that these nodes span: zones if there are several, and otherwise nodes.
fn domains(silent: &BTreeSet<NodeId>, picture: &Picture<'_>) -> usize {
    let zone = |node: &NodeId| picture.zones.get(node).map_or("", String::as_str);
    let zones: BTreeSet<&str> = picture.drives.values().map(|row| zone(&row.node)).collect();
    if zones.len() <= 1 {
        return silent.len();
    }
    // Each node without a zone counts as its own domain.
    let named: BTreeSet<&str> = silent.iter().map(zone).filter(|zone| !zone.is_empty()).collect();
    named.len() + silent.iter().filter(|node| zone(node).is_empty()).count()
}

/// The liveness of every node that has a drive. A node that has never been seen is suspect until this daemon has run
/// for the grace period, and dead afterwards.
fn complete(
    heard: &Standings,
    drives: &BTreeMap<DriveId, DriveRow>,
    own: NodeId,
    watched: Duration,
    grace: Duration,
) -> Standings {
    let unheard = if watched < grace { NodeStanding::Suspect } else { NodeStanding::Dead };
    let of = |node: NodeId| match heard.get(&node) {
        _ if node == own => NodeStanding::Alive,
        Some(&standing) => standing,
        None => unheard,
    };
    drives.values().map(|row| (row.node, of(row.node))).collect()
}

/// The task that gathers the inputs for [`decide`] and proposes its changes.
#[derive(Debug)]
pub(crate) struct Supervision {
    pub(crate) client: Client,
    pub(crate) drives: Arc<Drives>,
    pub(crate) heard: follow::Receiver<Standings>,
    pub(crate) elsewhere: Option<Arc<dyn Elsewhere>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) meter: Meter,
    pub(crate) config: RepairConfig,
    /// Triggers a repair pass when a drive's state has changed or a node has returned.
    pub(crate) wake: Arc<Notify>,
    pub(crate) stop: CancellationToken,
}

impl Supervision {
    /// Runs until the daemon stops.
    pub(crate) async fn run(mut self) {
        let began = self.clock.elapsed();
        let (mut alive, mut failing) = (BTreeSet::new(), Failing::default());
        let mut look = tokio::time::interval(self.config.supervise_interval);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return,
                changed = self.heard.changed() => if changed.is_err() {
                    tracing::info!("the failure detector has stopped; stopping drive supervision");
                    return;
                },
                _ = look.tick() => {}
            }
            let heard = self.heard.borrow_and_update().clone();
            let now = heard.iter().filter(|(_, standing)| **standing == NodeStanding::Alive).map(|(&node, _)| node);
            let before = std::mem::replace(&mut alive, now.collect());
            if alive.difference(&before).next().is_some() {
                // The drives of a returning node can be scanned again.
                self.wake.notify_one();
            }
            if let Err(error) = self.look(&heard, &mut failing, began).await {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot check node and drive health; retrying"
                );
                self.meter.failed(&error);
                look.reset_after(self.config.retry_delay);
            }
        }
    }

    async fn look(&self, heard: &Standings, failing: &mut Failing, began: Elapsed) -> Result<(), RepairError> {
        // Use the local rows first, and do a linearizable read only if there is something to change.
        let view = self.client.read_stale();
        let Some(own) = self.leads(&view)? else {
            *failing = Failing::default();
            self.meter.update(|progress| progress.held = None);
            return Ok(());
        };
        let rows = drive_states(&view)?;
        let standings = self.complete(&rows, heard, own, began);
        let times = (self.config.drive_patience, self.config.unheard_grace);
        let ways = (own, self.elsewhere.as_deref());
        failing.look(&self.drives, &rows, &standings, ways, times, self.clock.elapsed()).await;
        let (_, verdict) = self.judge_rows(&view, heard, failing, began)?;
        drop(view);
        self.meter.update(|progress| progress.held = verdict.held.as_ref().map(Held::to_string));
        if verdict.changes.is_empty() {
            return Ok(());
        }
        let view = self.client.read().await?;
        let (leads, verdict) = self.judge_rows(&view, heard, failing, began)?;
        drop(view);
        if !leads || verdict.changes.is_empty() {
            return Ok(());
        }
        let propose = |change: &Change| {
            let Change { drive, from, to } = *change;
            Operation::SetDriveState { drive, from, to }
        };
        let outcomes = self.client.propose(verdict.changes.iter().map(propose).collect()).await?;
        for (change, outcome) in verdict.changes.iter().zip(&outcomes) {
            // Restart the drive's timer, whatever the outcome.
            failing.forget(change.drive);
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
    fn judge_rows(
        &self,
        rows: &(impl RowSource + Sync),
        heard: &Standings,
        failing: &Failing,
        began: Elapsed,
    ) -> Result<(bool, Verdict), RepairError> {
        let Some(own) = self.leads(rows)? else { return Ok((false, Verdict::default())) };
        let drives = drive_states(rows)?;
        let standings = self.complete(&drives, heard, own, began);
        let standard = standard(rows)?;
        let zones = zones(rows)?;
        let (all, failed) = (failing.all(), failing.longer_than(self.config.unheard_grace, self.clock.elapsed()));
        let picture = Picture {
            standings: &standings,
            zones: &zones,
            drives: &drives,
            failing: &all,
            failed: &failed,
            answering: failing.back(),
            standard,
        };
        Ok((true, judge(&picture)))
    }

    /// This node's id, if its daemon is the leader according to `rows`.
    fn leads(&self, rows: &impl RowSource) -> Result<Option<NodeId>, RowError> {
        let leader = lease::leader(rows)?.filter(|leader| leader.session == self.client.session());
        Ok(leader.map(|leader| leader.node))
    }

    fn complete(
        &self,
        drives: &BTreeMap<DriveId, DriveRow>,
        heard: &Standings,
        own: NodeId,
        began: Elapsed,
    ) -> Standings {
        let watched = self.clock.elapsed().since(began);
        complete(heard, drives, own, watched, self.config.unheard_grace)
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

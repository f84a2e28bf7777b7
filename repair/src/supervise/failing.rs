//! Detects drives that do not work although their node is alive, such as a disk that failed, hangs or was not mounted at
//! boot.
//!
//! A drive counts as failing if it is absent or detached, accepts no writes or returns none of its sampled chunks, and its node is
//! reachable: a node that only the repair leader cannot reach is no reason to move data. A full drive is not failing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{DriveId, Drives, MonotonicTime, NodeId};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use futures::future::join_all;

use super::{LivenessMap, NodeLiveness};
use crate::scan::probe::is_readable;
use crate::throttle::peers::RepairPeers;

const PROBES_PER_GRACE: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Working,
    ReadOnly,
    Unreadable,
}

/// Since when each failing drive has not worked.
#[derive(Debug, Default)]
pub(super) struct FailingDrives {
    since: BTreeMap<DriveId, MonotonicTime>,
    /// The failing drives that are still readable.
    read_only: BTreeSet<DriveId>,
    /// Lost drives on live nodes that work again.
    recovered: BTreeSet<DriveId>,
    probed_at: Option<MonotonicTime>,
    /// Whether the last call of `probe` really probed the drives. A drive is declared lost only right after a probe.
    fresh: bool,
}

impl FailingDrives {
    /// If a probe is due, checks the drives of live nodes that are lost, failing, suspect or not writable. The `own`
    /// node needs no reachability check.
    pub(super) async fn probe(
        &mut self,
        (drives, is_suspect): (&Drives, &(impl Fn(DriveId) -> bool + Sync)),
        rows: &BTreeMap<DriveId, DriveRow>,
        liveness: &LivenessMap,
        (own, peers): (NodeId, Option<&dyn RepairPeers>),
        (timeout, grace): (Duration, Duration),
        now: MonotonicTime,
    ) {
        self.fresh = self.probed_at.is_none_or(|probed_at| now.since(probed_at) >= grace / PROBES_PER_GRACE);
        if !self.fresh {
            return;
        }
        let on_live_nodes = rows.iter().filter(|(_, row)| liveness.get(&row.node) == Some(&NodeLiveness::Alive));
        let since = &self.since;
        let probes = on_live_nodes.map(|(&drive, row)| async move {
            let used = match row.state {
                DriveState::Active | DriveState::Draining => true,
                DriveState::Lost => false,
                DriveState::Removed => return None,
            };
            let is_trusted = used && !since.contains_key(&drive) && !is_suspect(drive);
            let condition = match drives.get(drive) {
                Ok(store) if is_trusted && store.writable().is_ok() => Condition::Working,
                Ok(store) if store.is_detached() => Condition::Unreadable,
                Ok(store) if is_readable(&*store, timeout).await => match store.writable() {
                    Err(fault) if !fault.is_full() => Condition::ReadOnly,
                    _ => Condition::Working,
                },
                // `Err` means that the drive is absent from its node.
                Ok(_) | Err(_) => Condition::Unreadable,
            };
            let works = condition == Condition::Working;
            if used
                && !works
                && row.node != own
                && let Some(nodes) = peers
                && !nodes.is_reachable(row.node).await
            {
                return None;
            }
            (used != works).then_some((drive, condition))
        });
        let found: Vec<(DriveId, Condition)> = join_all(probes).await.into_iter().flatten().collect();
        let with = |wanted| found.iter().filter(move |(_, condition)| *condition == wanted).map(|(drive, _)| *drive);
        let failing = with(Condition::Unreadable).chain(with(Condition::ReadOnly));
        self.since = failing.map(|drive| (drive, since.get(&drive).copied().unwrap_or(now))).collect();
        self.read_only = with(Condition::ReadOnly).collect();
        self.recovered = with(Condition::Working).collect();
        self.probed_at = Some(now);
    }

    pub(super) fn reset(&mut self, drive: DriveId) {
        self.since.remove(&drive);
        self.read_only.remove(&drive);
        self.recovered.remove(&drive);
    }

    pub(super) fn recovered(&self) -> &BTreeSet<DriveId> {
        &self.recovered
    }

    pub(super) fn any(&self) -> bool {
        !self.since.is_empty()
    }

    pub(super) fn read_only(&self) -> &BTreeSet<DriveId> {
        &self.read_only
    }

    pub(super) fn unreadable(&self) -> BTreeSet<DriveId> {
        self.since.keys().copied().filter(|drive| !self.read_only.contains(drive)).collect()
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.fresh
    }

    /// The drives that had been failing for at least `grace` at the time of the last probe.
    pub(super) fn longer_than(&self, grace: Duration) -> BTreeSet<DriveId> {
        let long = |since: MonotonicTime| self.probed_at.is_some_and(|probed_at| probed_at.since(since) >= grace);
        self.since.iter().filter(|(_, since)| long(**since)).map(|(&drive, _)| drive).collect()
    }
}

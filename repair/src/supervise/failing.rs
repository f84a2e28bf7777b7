//! Detects drives that are unreadable although their node is alive, such as a disk that failed or was not mounted at
//! boot.
//!
//! A drive counts as failing if it is absent or accepts no writes, none of its sampled chunks can be read, and its node
//! is reachable. A drive that is still readable is more useful kept than declared lost, and a node that only the repair
//! leader cannot reach is no reason to move data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{ChunkStore, DriveId, Drives, MonotonicTime, NodeId};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use futures::future::join_all;

use super::{LivenessMap, NodeLiveness};
use crate::throttle::peers::RepairPeers;

/// A drive is readable if one of `SAMPLE_CHUNKS` chunks is. They are spread over the first `SAMPLE_RANGE`, since one
/// bad area may cover adjacent chunks.
const SAMPLE_CHUNKS: usize = 4;
const SAMPLE_RANGE: usize = 1024;

const PROBES_PER_GRACE: u32 = 10;

/// Since when each failing drive has been unreadable.
#[derive(Debug, Default)]
pub(super) struct FailingDrives {
    since: BTreeMap<DriveId, MonotonicTime>,
    /// Lost drives on live nodes that are readable again.
    recovered: BTreeSet<DriveId>,
    probed_at: Option<MonotonicTime>,
    /// Whether the last call probed the drives. No drive is declared lost on an older observation.
    fresh: bool,
}

impl FailingDrives {
    /// If a probe is due, checks the drives of live nodes that are lost, or in use but not writable. The `own` node
    /// needs no reachability check.
    pub(super) async fn probe(
        &mut self,
        drives: &Drives,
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
        let probes = on_live_nodes.map(|(&drive, row)| async move {
            let used = match row.state {
                DriveState::Active | DriveState::Draining => true,
                DriveState::Lost => false,
                DriveState::Removed => return None,
            };
            let readable = match drives.get(drive) {
                Ok(store) => (used && store.writable().is_ok()) || is_readable(&*store, timeout).await,
                // Its node does not have the drive.
                Err(_) => false,
            };
            if used
                && !readable
                && row.node != own
                && let Some(nodes) = peers
                && !nodes.is_reachable(row.node).await
            {
                return None;
            }
            (used != readable).then_some((drive, used))
        });
        let found: Vec<(DriveId, bool)> = join_all(probes).await.into_iter().flatten().collect();
        self.since.retain(|drive, _| found.contains(&(*drive, true)));
        self.recovered.clear();
        for (drive, used) in found {
            if used {
                self.since.entry(drive).or_insert(now);
            } else {
                self.recovered.insert(drive);
            }
        }
        self.probed_at = Some(now);
    }

    pub(super) fn reset(&mut self, drive: DriveId) {
        self.since.remove(&drive);
        self.recovered.remove(&drive);
    }

    pub(super) fn recovered(&self) -> &BTreeSet<DriveId> {
        &self.recovered
    }

    pub(super) fn all(&self) -> BTreeSet<DriveId> {
        self.since.keys().copied().collect()
    }

    pub(super) fn longer_than(&self, grace: Duration, now: MonotonicTime) -> BTreeSet<DriveId> {
        let long = |since: MonotonicTime| self.fresh && now.since(since) >= grace;
        self.since.iter().filter(|(_, since)| long(**since)).map(|(&drive, _)| drive).collect()
    }
}

/// Whether a drive can list its chunks and read one back from the device. A listing alone proves nothing, because it
/// comes from memory even if the disk was pulled.
async fn is_readable(store: &dyn ChunkStore, timeout: Duration) -> bool {
    let reading = async {
        let Ok(page) = store.list(None, SAMPLE_RANGE).await else { return false };
        for stat in page.iter().step_by(page.len().div_ceil(SAMPLE_CHUNKS).max(1)) {
            if store.read_back(stat.name).await.is_ok() {
                return true;
            }
        }
        page.is_empty()
    };
    tokio::time::timeout(timeout, reading).await.unwrap_or(false)
}

//! Detects drives that are unreadable although their node is alive, such as a disk that failed or was not mounted at
//! boot.
//!
//! A drive counts as failing if it is absent or accepts no writes, none of its sampled chunks can be read, and its node
//! is reachable. A drive that is still readable is more useful kept than declared lost, and a node that only the repair
//! leader cannot reach is no reason to move data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{ChunkStore, DriveId, Drives, Elapsed, NodeId};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use futures::future::join_all;

use super::{NodeStanding, Standings};
use crate::pace::elsewhere::Elsewhere;

/// A drive is readable if one of `SAMPLE_CHUNKS` chunks is. They are spread over the first `SAMPLE_RANGE`, since one
/// bad area may cover adjacent chunks.
const CHUNKS: usize = 4;
const AMONG: usize = 1024;

/// Number of probes per grace period.
const LOOKS: u32 = 10;

/// Since when each failing drive has been unreadable.
#[derive(Debug, Default)]
pub(super) struct Failing {
    since: BTreeMap<DriveId, Elapsed>,
    /// Lost drives on live nodes that are readable again.
    back: BTreeSet<DriveId>,
    looked: Option<Elapsed>,
    /// Whether the last call probed the drives. No drive is declared lost on an older observation.
    fresh: bool,
}

impl Failing {
    /// If a probe is due, checks the drives of live nodes that are lost, or in use but not writable. The `own` node
    /// needs no reachability check.
    pub(super) async fn look(
        &mut self,
        drives: &Drives,
        rows: &BTreeMap<DriveId, DriveRow>,
        standings: &Standings,
        (own, elsewhere): (NodeId, Option<&dyn Elsewhere>),
        (patience, grace): (Duration, Duration),
        now: Elapsed,
    ) {
        self.fresh = self.looked.is_none_or(|looked| now.since(looked) >= grace / LOOKS);
        if !self.fresh {
            return;
        }
        let lives = rows.iter().filter(|(_, row)| standings.get(&row.node) == Some(&NodeStanding::Alive));
        let asked = lives.map(|(&drive, row)| async move {
            let used = match row.state {
                DriveState::Active | DriveState::Draining => true,
                DriveState::Lost => false,
                DriveState::Removed => return None,
            };
            let reads = match drives.get(drive) {
                Ok(store) => (used && store.writable().is_ok()) || can_be_read(&*store, patience).await,
                // Its node does not have the drive.
                Err(_) => false,
            };
            if used
                && !reads
                && row.node != own
                && let Some(nodes) = elsewhere
                && !nodes.reaches(row.node).await
            {
                return None;
            }
            (used != reads).then_some((drive, used))
        });
        let found: Vec<(DriveId, bool)> = join_all(asked).await.into_iter().flatten().collect();
        self.since.retain(|drive, _| found.contains(&(*drive, true)));
        self.back.clear();
        for (drive, used) in found {
            if used {
                self.since.entry(drive).or_insert(now);
            } else {
                self.back.insert(drive);
            }
        }
        self.looked = Some(now);
    }

    /// Restarts a drive's timer.
    pub(super) fn forget(&mut self, drive: DriveId) {
        self.since.remove(&drive);
        self.back.remove(&drive);
    }

    pub(super) fn back(&self) -> &BTreeSet<DriveId> {
        &self.back
    }

    /// All unreadable drives.
    pub(super) fn all(&self) -> BTreeSet<DriveId> {
        self.since.keys().copied().collect()
    }

    /// The drives that have been unreadable for at least `grace`.
    pub(super) fn longer_than(&self, grace: Duration, now: Elapsed) -> BTreeSet<DriveId> {
        let long = |since: Elapsed| self.fresh && now.since(since) >= grace;
        self.since.iter().filter(|(_, since)| long(**since)).map(|(&drive, _)| drive).collect()
    }
}

/// Whether a drive can list its chunks and read one back from the device. A listing alone proves nothing, because it
/// comes from memory even if the disk was pulled.
async fn can_be_read(store: &dyn ChunkStore, patience: Duration) -> bool {
    let reading = async {
        let Ok(page) = store.list(None, AMONG).await else { return false };
        for stat in page.iter().step_by(page.len().div_ceil(CHUNKS).max(1)) {
            if store.read_back(stat.name).await.is_ok() {
                return true;
            }
        }
        page.is_empty()
    };
    tokio::time::timeout(patience, reading).await.unwrap_or(false)
}

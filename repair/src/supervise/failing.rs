//! Drives that cannot be read although their nodes live: a disk that died, or did not come up with its machine.
//!
//! The drive takes no writes, or is not there; none of its chunks can be read; and its node answers when it is asked for something else. What
//! is on a drive that can still be read is sound, and worth more there than given up; and a node that only the daemon that repairs cannot
//! reach is no reason to move its data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{ChunkStore, DriveId, Drives, Elapsed, NodeId};
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use futures::future::join_all;

use super::{NodeStanding, Standings};
use crate::pace::elsewhere::Elsewhere;

/// Of how many chunks one has to be readable, chosen among how many: not neighbours, which one bad place may take.
const CHUNKS: usize = 4;
const AMONG: usize = 1024;

/// How often in the time that a drive is given it is looked at.
const LOOKS: u32 = 10;

/// Since when drives cannot be read, as this daemon has seen it.
#[derive(Debug, Default)]
pub(super) struct Failing {
    since: BTreeMap<DriveId, Elapsed>,
    /// Lost drives of living nodes that can be read again.
    back: BTreeSet<DriveId>,
    looked: Option<Elapsed>,
    /// Whether that was just now: nothing is given up by what was seen a while ago.
    fresh: bool,
}

impl Failing {
    /// Looks now and then at the drives of living nodes: those in use that take no writes, and those that are lost. Drives of the `own`
    /// node need no way to it.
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
                // Its node does not have it.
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

    /// A drive's time begins anew.
    pub(super) fn forget(&mut self, drive: DriveId) {
        self.since.remove(&drive);
        self.back.remove(&drive);
    }

    /// Lost drives that can be read again.
    pub(super) fn back(&self) -> &BTreeSet<DriveId> {
        &self.back
    }

    /// All that cannot be read.
    pub(super) fn all(&self) -> BTreeSet<DriveId> {
        self.since.keys().copied().collect()
    }

    /// Those that could not be read for so long.
    pub(super) fn longer_than(&self, grace: Duration, now: Elapsed) -> BTreeSet<DriveId> {
        let long = |since: Elapsed| self.fresh && now.since(since) >= grace;
        self.since.iter().filter(|(_, since)| long(**since)).map(|(&drive, _)| drive).collect()
    }
}

/// Whether a drive says what it holds, and gives some of it back. What it remembers is not asked for: a disk that was pulled out would
/// still be listed.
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

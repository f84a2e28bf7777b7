//! Reconciles the drives that hold the operation log with the drive states in the metadata.
//!
//! Lost and removed drives leave the log's drive set, and new drives join it. The number of copies follows from the
//! profiles and the number of voters. Runs are stored on the same drives as the log. A drive that is no longer needed
//! is closed once it holds neither.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_core::{DriveId, NodeId};
use cairn_journal::files::reserve::{Reserve, Reserves};
use cairn_metadata::{Client, MetadataNode, RunPlaces};
use cairn_oplog::{ChangeError, LogDrive, OpLog, RosterChange, copies_wanted};
use cairn_repair::census::drive_states;
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use cairn_storage_node::DriveDir;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::drives::local::OwnDrives;

/// The interval between reconciliations. It can be long, because a lost drive does not block the log meanwhile.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A reconciliation failed and will be retried.
#[derive(Debug, thiserror::Error)]
pub enum SettleError {
    /// The metadata cannot be read.
    #[error(transparent)]
    Rows(#[from] RowError),
    /// The log refused the change.
    #[error("cannot change the drives of the operation log: {0}")]
    Roster(#[from] ChangeError),
}

/// Where a drive stores the log and the runs.
#[derive(Debug, Clone)]
struct Here {
    dir: PathBuf,
    runs: PathBuf,
    reserve: Arc<Reserve>,
}

/// The reconciler for the log's drives.
#[derive(Debug)]
pub struct LogDrives {
    log: OpLog,
    metadata: MetadataNode,
    client: Client,
    node: NodeId,
    /// A lower bound for the number of drive losses to survive, regardless of the profiles. `None` on a standalone
    /// server.
    parity_least: Option<u8>,
    reserves: Arc<Reserves>,
    here: Mutex<BTreeMap<DriveId, Here>>,
    wake: Notify,
}

/// The desired drive set and number of copies.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    leaving: BTreeSet<DriveId>,
    staying: BTreeSet<DriveId>,
    copies: u8,
}

/// The input of one decision.
#[derive(Debug, Clone, Copy)]
struct Known<'a> {
    node: NodeId,
    drives: &'a BTreeMap<DriveId, DriveRow>,
    parity: u8,
    voters: usize,
    here: &'a BTreeSet<DriveId>,
    /// Drives that the log has stopped using because of errors.
    failed: &'a BTreeSet<DriveId>,
    alone: bool,
}

impl Wanted {
    fn of(known: Known<'_>) -> Self {
        let gone = |drive: &DriveId, row: &DriveRow| match row.state {
            DriveState::Removed => true,
            // When a node returns after its drives were declared lost, they stay lost until repair has scanned them.
            DriveState::Lost => known.alone || !known.here.contains(drive) || known.failed.contains(drive),
            _ => false,
        };
        // A drive that was moved to another node leaves too.
        let leaves = |drive: &DriveId, row: &DriveRow| row.node != known.node || gone(drive, row);
        let (leaving, staying): (Vec<_>, Vec<_>) = known.drives.iter().partition(|(drive, row)| leaves(drive, row));
        let mut leaving: BTreeSet<DriveId> = leaving.into_iter().map(|(drive, _)| *drive).collect();
        let staying = staying.into_iter().map(|(drive, _)| *drive).chain(known.here.iter().copied());
        let mut staying: BTreeSet<DriveId> = staying.filter(|drive| !leaving.contains(drive)).collect();
        if staying.is_empty() {
            // A fully drained node remains a Raft member until it is removed, and has no other place for its log.
            let kept = |drive: &DriveId| known.here.contains(drive) && !known.failed.contains(drive);
            (staying, leaving) = leaving.into_iter().partition(kept);
        }
        let may_fail = u8::try_from(known.voters.saturating_sub(1) / 2).unwrap_or(u8::MAX);
        Self { copies: copies_wanted(known.parity, may_fail, staying.len()), leaving, staying }
    }
}

impl LogDrives {
    /// Creates a reconciler without drives. `min_parity` is `None` on a standalone server.
    pub fn new(
        log: OpLog,
        metadata: MetadataNode,
        reserves: Arc<Reserves>,
        node: NodeId,
        client: Client,
        parity_least: Option<u8>,
    ) -> Self {
        Self { log, metadata, client, node, parity_least, reserves, here: Mutex::default(), wake: Notify::new() }
    }

    /// Makes a local drive available to the log.
    pub fn add(&self, dir: &DriveDir) {
        let here = Here { dir: dir.path().to_owned(), runs: dir.runs(), reserve: dir.reserve().clone() };
        self.reserves.insert(here.reserve.clone());
        self.here().insert(dir.identity().drive, here);
        self.wake.notify_one();
    }

    fn here(&self) -> MutexGuard<'_, BTreeMap<DriveId, Here>> {
        self.here.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reconciles once.
    pub async fn settle(&self) -> Result<(), SettleError> {
        let here = self.here().clone();
        let ids: BTreeSet<DriveId> = here.keys().copied().collect();
        let failed: BTreeSet<DriveId> = self.log.stats().failed.into_iter().collect();
        let wanted = {
            let view = self.client.read_stale();
            Wanted::of(Known {
                node: self.node,
                drives: &drive_states(&view)?,
                parity: parity(&view)?.max(self.parity_least.unwrap_or(0)),
                voters: self.metadata.status().members.iter().filter(|member| member.votes).count(),
                here: &ids,
                failed: &failed,
                alone: self.is_alone(),
            })
        };
        let Wanted { leaving, staying, copies } = wanted;
        let staying: BTreeMap<DriveId, Here> = here.into_iter().filter(|(drive, _)| staying.contains(drive)).collect();
        let drive =
            |(&id, here): (&DriveId, &Here)| LogDrive { id, dir: here.dir.clone(), files: here.reserve.clone() };
        let change = RosterChange { here: staying.iter().map(drive).collect(), leaving, copies_wanted: copies };
        self.log.change_roster(change).await?;
        // Prefer the drives that the log writes to, and keep as many copies of a run as of the log.
        let quorum = self.log.stats().epoch.quorum.clone();
        let (first, last): (Vec<_>, Vec<_>) = staying.into_iter().partition(|(drive, _)| quorum.contains(*drive));
        let directories: Vec<PathBuf> = first.into_iter().chain(last).map(|(_, here)| here.runs).collect();
        let copies = quorum.copies_len().min(directories.len());
        if copies > 0 {
            self.metadata.set_run_places(RunPlaces { directories, copies });
        }
        Ok(())
    }

    fn is_alone(&self) -> bool {
        self.parity_least.is_none()
    }

    /// Closes drives that the log no longer uses and that are either removed, or permanently lost and fully rebuilt.
    async fn let_go(&self, own: &OwnDrives) -> Result<(), SettleError> {
        let mut unused = BTreeSet::new();
        {
            let view = self.client.read_stale();
            let quorum = self.log.stats().epoch.quorum.clone();
            for (drive, row) in drive_states(&view)?.into_iter().filter(|(drive, _)| !quorum.contains(*drive)) {
                let gone = match row.state {
                    DriveState::Removed => true,
                    // In a cluster, a lost drive that responds again returns to service unless it was replaced.
                    DriveState::Lost if self.is_alone() || own.is_replaced(drive) => {
                        DriveLedgerRow::get(&view, &drive)?.is_none_or(|ledger| ledger.chunks == 0)
                    }
                    _ => false,
                };
                if gone {
                    unused.insert(drive);
                }
            }
        }
        self.log.let_go(&unused).await;
        for drive in unused {
            if let Some(here) = self.here().remove(&drive) {
                self.reserves.forget(&here.reserve);
            }
            own.let_go(drive).await;
        }
        Ok(())
    }

    /// Reconciles and releases unused drives periodically, until `stop` is cancelled.
    pub async fn keep(self: Arc<Self>, own: Arc<OwnDrives>, stop: CancellationToken) {
        let mut said = String::new();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.wake.notified() => {}
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
            let settled = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                settled = async {
                    self.settle().await?;
                    self.let_go(&own).await
                } => settled,
            };
            match settled {
                Ok(()) => said.clear(),
                Err(error) => {
                    let now = error.to_string();
                    if now != said {
                        tracing::warn!(%error, "cannot reconcile the drives of the operation log; will retry");
                        said = now;
                    }
                }
            }
        }
    }
}

/// The highest parity of any profile.
fn parity(rows: &impl RowSource) -> Result<u8, RowError> {
    let table = Table::Profile;
    let (mut most, mut failed) = (0, None);
    rows.scan(&[table as u8], Some(&table_end(table)), &mut |key, value| match ProfileRow::decode(key, value) {
        Ok(row) => {
            most = most.max(u8::try_from(row.geometry.m()).unwrap_or(u8::MAX));
            ControlFlow::Continue(())
        }
        Err(error) => {
            failed = Some(error);
            ControlFlow::Break(())
        }
    })?;
    failed.map_or(Ok(most), Err)
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    fn drives(states: &[(u64, DriveState)]) -> BTreeMap<DriveId, DriveRow> {
        let row = |state| DriveRow {
            node: NodeId(1),
            weight: 1,
            state,
            since: LogIndex(0),
            changed: WallTime(0),
            label: String::new(),
        };
        states.iter().map(|&(id, state)| (DriveId(id), row(state))).collect()
    }

    fn ids(ids: &[u64]) -> BTreeSet<DriveId> {
        ids.iter().map(|&id| DriveId(id)).collect()
    }

    #[test]
    fn lost_drives_leave_unless_their_node_has_returned() {
        let rows = drives(&[
            (1, DriveState::Active),
            (2, DriveState::Lost),
            (3, DriveState::Removed),
            (4, DriveState::Active),
        ]);
        let (here, failed) = (ids(&[1, 2, 3, 5]), ids(&[]));
        let known =
            Known { node: NodeId(1), drives: &rows, parity: 2, voters: 1, here: &here, failed: &failed, alone: true };
        let wanted = Wanted { leaving: ids(&[2, 3]), staying: ids(&[1, 4, 5]), copies: 3 };
        assert_eq!(Wanted::of(known), wanted, "drive 4 is missing but not declared lost");
        let wanted = Wanted { leaving: ids(&[3]), staying: ids(&[1, 2, 4, 5]), copies: 2 };
        assert_eq!(Wanted::of(Known { alone: false, voters: 3, ..known }), wanted);
        let failed = ids(&[2]);
        assert_eq!(Wanted::of(Known { alone: false, failed: &failed, ..known }).leaving, ids(&[2, 3]));
        let rows = drives(&[(1, DriveState::Removed), (2, DriveState::Removed)]);
        let (here, failed) = (ids(&[1, 2]), ids(&[2]));
        let drained = Wanted::of(Known { drives: &rows, here: &here, failed: &failed, alone: false, ..known });
        assert_eq!(
            (drained.staying, drained.leaving),
            (ids(&[1]), ids(&[2])),
            "a fully drained node keeps a drive for its log"
        );
        let rows = drives(&[(1, DriveState::Active), (4, DriveState::Active)]);
        let wanted = Wanted::of(Known { node: NodeId(9), drives: &rows, here: &ids(&[1, 5]), ..known });
        assert_eq!(
            (wanted.leaving, wanted.staying),
            (ids(&[1, 4]), ids(&[5])),
            "the drives have moved to another node"
        );
    }
}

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
use cairn_metadata::{Client, MetadataNode, RunLocations};
use cairn_oplog::{LogDrive, OpLog, Reconfiguration, ReconfigureError, copies_wanted};
use cairn_repair::scan::drive_states;
use cairn_state_machine::row::{Row, Table, table_end};
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow, DriveState};
use cairn_state_machine::{RowError, RowSource};
use cairn_storage_node::DriveDir;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::drives::local::LocalDrives;

/// The interval between reconciliations. It can be long, because a lost drive does not block the log meanwhile.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);

/// A reconciliation failed and will be retried.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    #[error(transparent)]
    Rows(#[from] RowError),
    #[error("cannot change the drives of the operation log: {0}")]
    Change(#[from] ReconfigureError),
}

#[derive(Debug, Clone)]
struct LogLocation {
    dir: PathBuf,
    runs: PathBuf,
    reserve: Arc<Reserve>,
}

#[derive(Debug)]
pub struct LogDrives {
    log: OpLog,
    metadata: MetadataNode,
    client: Client,
    node: NodeId,
    /// A lower bound for the number of drive losses to survive, regardless of the profiles. `None` on a standalone
    /// server.
    min_parity: Option<u8>,
    reserves: Arc<Reserves>,
    local: Mutex<BTreeMap<DriveId, LogLocation>>,
    wake: Notify,
}

/// The desired drive set and number of copies.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    leaving: BTreeSet<DriveId>,
    staying: BTreeSet<DriveId>,
    copies: u8,
}

#[derive(Debug, Clone, Copy)]
struct Snapshot<'a> {
    node: NodeId,
    drives: &'a BTreeMap<DriveId, DriveRow>,
    parity: u8,
    voters: usize,
    local: &'a BTreeSet<DriveId>,
    /// Drives that the log has stopped using because of errors.
    failed: &'a BTreeSet<DriveId>,
    standalone: bool,
}

impl Plan {
    fn compute(snapshot: Snapshot<'_>) -> Self {
        let is_retired = |drive: &DriveId, row: &DriveRow| match row.state {
            DriveState::Removed => true,
            // When a node returns after its drives were declared lost, they stay lost until repair has scanned them.
            DriveState::Lost => {
                snapshot.standalone || !snapshot.local.contains(drive) || snapshot.failed.contains(drive)
            }
            _ => false,
        };
        // A drive that was moved to another node leaves too.
        let leaves = |drive: &DriveId, row: &DriveRow| row.node != snapshot.node || is_retired(drive, row);
        let (leaving, staying): (Vec<_>, Vec<_>) = snapshot.drives.iter().partition(|(drive, row)| leaves(drive, row));
        let mut leaving: BTreeSet<DriveId> = leaving.into_iter().map(|(drive, _)| *drive).collect();
        let staying = staying.into_iter().map(|(drive, _)| *drive).chain(snapshot.local.iter().copied());
        let mut staying: BTreeSet<DriveId> = staying.filter(|drive| !leaving.contains(drive)).collect();
        if staying.is_empty() {
            // A fully drained node remains a Raft member until it is removed, and has no other place for its log.
            let is_usable = |drive: &DriveId| snapshot.local.contains(drive) && !snapshot.failed.contains(drive);
            (staying, leaving) = leaving.into_iter().partition(is_usable);
        }
        let may_fail = u8::try_from(snapshot.voters.saturating_sub(1) / 2).unwrap_or(u8::MAX);
        Self { copies: copies_wanted(snapshot.parity, may_fail, staying.len()), leaving, staying }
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
        min_parity: Option<u8>,
    ) -> Self {
        Self { log, metadata, client, node, min_parity, reserves, local: Mutex::default(), wake: Notify::new() }
    }

    /// Makes a local drive available to the log.
    pub fn add(&self, dir: &DriveDir) {
        let local = LogLocation { dir: dir.path().to_owned(), runs: dir.runs(), reserve: dir.reserve().clone() };
        self.reserves.insert(local.reserve.clone());
        self.local().insert(dir.identity().drive, local);
        self.wake.notify_one();
    }

    fn local(&self) -> MutexGuard<'_, BTreeMap<DriveId, LogLocation>> {
        self.local.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn reconcile(&self) -> Result<(), ReconcileError> {
        let local = self.local().clone();
        let ids: BTreeSet<DriveId> = local.keys().copied().collect();
        let failed: BTreeSet<DriveId> = self.log.stats().failed.into_iter().collect();
        let plan = {
            let view = self.client.read_stale();
            Plan::compute(Snapshot {
                node: self.node,
                drives: &drive_states(&view)?,
                parity: parity(&view)?.max(self.min_parity.unwrap_or(0)),
                voters: self.metadata.status().members.iter().filter(|member| member.is_voter).count(),
                local: &ids,
                failed: &failed,
                standalone: self.is_standalone(),
            })
        };
        let Plan { leaving, staying, copies } = plan;
        let staying: BTreeMap<DriveId, LogLocation> =
            local.into_iter().filter(|(drive, _)| staying.contains(drive)).collect();
        let drive = |(&id, local): (&DriveId, &LogLocation)| LogDrive {
            id,
            dir: local.dir.clone(),
            files: local.reserve.clone(),
        };
        let change = Reconfiguration { available: staying.iter().map(drive).collect(), leaving, copies_wanted: copies };
        self.log.reconfigure(change).await?;
        // Prefer the drives that the log writes to, and keep as many copies of a run as of the log.
        let quorum = self.log.stats().epoch.quorum.clone();
        let (first, last): (Vec<_>, Vec<_>) = staying.into_iter().partition(|(drive, _)| quorum.contains(*drive));
        let directories: Vec<PathBuf> = first.into_iter().chain(last).map(|(_, local)| local.runs).collect();
        let copies = quorum.copies_len().min(directories.len());
        if copies > 0 {
            self.metadata.set_run_locations(RunLocations { directories, copies });
        }
        Ok(())
    }

    fn is_standalone(&self) -> bool {
        self.min_parity.is_none()
    }

    /// Closes drives that the log no longer uses and that are either removed, or permanently lost and fully rebuilt.
    async fn release_unused(&self, local_drives: &LocalDrives) -> Result<(), ReconcileError> {
        let mut unused = BTreeSet::new();
        {
            let view = self.client.read_stale();
            let quorum = self.log.stats().epoch.quorum.clone();
            for (drive, row) in drive_states(&view)?.into_iter().filter(|(drive, _)| !quorum.contains(*drive)) {
                let is_retired = match row.state {
                    DriveState::Removed => true,
                    // In a cluster, a lost drive that responds again returns to service unless it was replaced.
                    DriveState::Lost if self.is_standalone() || local_drives.is_replaced(drive) => {
                        DriveLedgerRow::get(&view, &drive)?.is_none_or(|ledger| ledger.chunks == 0)
                    }
                    _ => false,
                };
                if is_retired {
                    unused.insert(drive);
                }
            }
        }
        // Runs are opened on demand, so those that are still being moved could not be read from a closed drive.
        if !unused.is_empty() && self.metadata.needs_former_run_locations() {
            return Ok(());
        }
        self.log.release_drives(&unused).await;
        for drive in unused {
            if let Some(local) = self.local().remove(&drive) {
                self.reserves.forget(&local.reserve);
            }
            local_drives.release(drive).await;
        }
        Ok(())
    }

    /// Reconciles and releases unused drives periodically, until `stop` is cancelled.
    pub async fn run(self: Arc<Self>, local_drives: Arc<LocalDrives>, stop: CancellationToken) {
        let mut last_error = String::new();
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                () = self.wake.notified() => {}
                () = tokio::time::sleep(RECONCILE_INTERVAL) => {}
            }
            let result = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                result = async {
                    self.reconcile().await?;
                    self.release_unused(&local_drives).await
                } => result,
            };
            match result {
                Ok(()) => last_error.clear(),
                Err(error) => {
                    let message = error.to_string();
                    if message != last_error {
                        tracing::warn!(%error, "cannot reconcile the drives of the operation log; will retry");
                        last_error = message;
                    }
                }
            }
        }
    }
}

/// The highest parity of any profile.
fn parity(rows: &impl RowSource) -> Result<u8, RowError> {
    let table = Table::Profile;
    let (mut highest, mut failed) = (0, None);
    rows.scan(&[table as u8], Some(&table_end(table)), &mut |key, value| match ProfileRow::decode(key, value) {
        Ok(row) => {
            highest = highest.max(u8::try_from(row.geometry.m()).unwrap_or(u8::MAX));
            ControlFlow::Continue(())
        }
        Err(error) => {
            failed = Some(error);
            ControlFlow::Break(())
        }
    })?;
    failed.map_or(Ok(highest), Err)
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
        let (local, failed) = (ids(&[1, 2, 3, 5]), ids(&[]));
        let snapshot = Snapshot {
            node: NodeId(1),
            drives: &rows,
            parity: 2,
            voters: 1,
            local: &local,
            failed: &failed,
            standalone: true,
        };
        let plan = Plan { leaving: ids(&[2, 3]), staying: ids(&[1, 4, 5]), copies: 3 };
        assert_eq!(Plan::compute(snapshot), plan, "drive 4 is missing but not declared lost");
        let plan = Plan { leaving: ids(&[3]), staying: ids(&[1, 2, 4, 5]), copies: 2 };
        assert_eq!(Plan::compute(Snapshot { standalone: false, voters: 3, ..snapshot }), plan);
        let failed = ids(&[2]);
        assert_eq!(Plan::compute(Snapshot { standalone: false, failed: &failed, ..snapshot }).leaving, ids(&[2, 3]));
        let rows = drives(&[(1, DriveState::Removed), (2, DriveState::Removed)]);
        let (local, failed) = (ids(&[1, 2]), ids(&[2]));
        let drained =
            Plan::compute(Snapshot { drives: &rows, local: &local, failed: &failed, standalone: false, ..snapshot });
        assert_eq!(
            (drained.staying, drained.leaving),
            (ids(&[1]), ids(&[2])),
            "a fully drained node keeps a drive for its log"
        );
        let rows = drives(&[(1, DriveState::Active), (4, DriveState::Active)]);
        let plan = Plan::compute(Snapshot { node: NodeId(9), drives: &rows, local: &ids(&[1, 5]), ..snapshot });
        assert_eq!((plan.leaving, plan.staying), (ids(&[1, 4]), ids(&[5])), "the drives have moved to another node");
    }
}

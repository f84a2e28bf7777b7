//! What the start of a standalone server knows about its drives, and how it reads that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cairn_core::{DriveId, EpochId, NodeId};
use cairn_metadata::Client;
use cairn_oplog::{DriveFailure, RecoveryDirectives, Witness as _};
use cairn_repair::scan::{drive_states, stripes_needing};
use cairn_state_machine::Row as _;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::topology::{DriveLedgerRow, DriveRow};

use crate::drives::locked::LockedDrives;
use crate::drives::log_drives::parity;
use crate::drives::remembered;
use crate::drives::topology::label;
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;

/// How a standalone server treats its drives at startup.
#[derive(Debug, Clone)]
pub struct StartPolicy {
    /// Whether the cluster exists. If so, an empty log means that it was lost.
    pub bootstrapped: bool,
    pub missing_drives: MissingDrivePolicy,
    /// The operator's instructions about permanently lost drives.
    pub directives: RecoveryDirectives,
    /// The highest supported state machine version. Only upgrade tests lower it.
    pub state_machine_version: u8,
    pub previous_run: PreviousRun,
}

impl Default for StartPolicy {
    fn default() -> Self {
        Self {
            bootstrapped: true,
            missing_drives: MissingDrivePolicy::Skip,
            directives: RecoveryDirectives::default(),
            state_machine_version: cairn_state_machine::STATE_MACHINE_VERSION,
            previous_run: PreviousRun::default(),
        }
    }
}

impl StartPolicy {
    pub fn for_dev(bootstrapped: bool, previous_run: PreviousRun) -> Self {
        Self { bootstrapped, missing_drives: MissingDrivePolicy::DeclareLost, previous_run, ..Self::default() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissingDrivePolicy {
    DeclareLost,
    /// Run without the missing drives until they return, or until repair or an operator declares them lost.
    Skip,
}

/// What the process knows from before an in-process restart.
#[derive(Debug, Clone, Default)]
pub struct PreviousRun {
    /// The last log epoch in which this process wrote. Drives that have this epoch are current.
    pub epoch: Option<EpochId>,
    /// The missing drives, if an operator is replacing one of them.
    pub given_up: BTreeSet<DriveId>,
}

/// What a standalone server knows across its attempts to open the log.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    pub policy: StartPolicy,
    pub auto_heal: bool,
    /// Whether the server has run before and has a state directory, and so a place for a witness.
    pub may_fail_over: bool,
    pub dirs: Dirs,
    /// The drives that this start has decided to drop from the log.
    pub dropped: BTreeSet<DriveId>,
    /// Why the witness could not vote for removing the `dropped` drives from the log.
    pub vote_error: Option<String>,
    /// The missing drives that no stripe needs, as found before the log was reopened. Saves a second scan of the stripes.
    pub unneeded: BTreeSet<DriveId>,
    /// The number of stripes that cannot be read without each set of drives, according to the log that is open.
    pub stripes: BTreeMap<BTreeSet<DriveId>, u64>,
}

/// A summary of the locked directories.
#[derive(Debug, Default)]
pub(super) struct Dirs {
    pub node: Option<NodeId>,
    /// The usable data drives.
    pub present: BTreeSet<DriveId>,
    /// The data drives and metadata drives to which the log may write.
    pub for_log: BTreeSet<DriveId>,
    /// The data drives and metadata drives that can only be read. The data drives among them are `present`.
    pub unwritable: BTreeSet<DriveId>,
    /// The data drives that cannot be used, with their ids if those could be read.
    pub unusable: Vec<Option<DriveId>>,
    /// The server's initial number of drives or the number of listed drives, whichever is higher.
    pub total: usize,
}

impl Dirs {
    pub fn of(locked: &LockedDrives) -> Self {
        let all: BTreeSet<DriveId> = locked.log_dirs().iter().map(|dir| dir.identity().drive).collect();
        let unwritable = locked.unwritable();
        Self {
            node: Some(locked.node()),
            present: locked.dirs().iter().map(|dir| dir.identity().drive).collect(),
            for_log: &all - &unwritable,
            unwritable,
            unusable: locked.unusable().iter().map(|dir| dir.drive).collect(),
            total: usize::from(locked.total()),
        }
    }

    pub fn is_unusable(&self, drive: DriveId) -> bool {
        self.unusable.contains(&Some(drive))
    }
}

/// How the log was opened. See [`cairn_oplog::StartReport`].
#[derive(Debug, Default)]
pub(super) struct OpenLog {
    pub epoch: Option<EpochId>,
    pub drive_set: BTreeSet<DriveId>,
    pub missing: Vec<DriveId>,
    /// The drives that cannot be written, and whose part of the log was read completely.
    pub only_read: BTreeSet<DriveId>,
    /// The drives that have failed only because they are out of space.
    pub full: BTreeSet<DriveId>,
    pub is_read_only: bool,
    pub was_forced: bool,
    pub is_halted: bool,
    pub is_torn: bool,
    pub is_witnessed: bool,
    /// False if the witness shares a disk with only some of the drives, so that it may be as stale as they are. Computed only for
    /// a read-only log.
    pub is_witness_independent: bool,
}

impl OpenLog {
    pub fn of(store: &MetadataStore, locked: &LockedDrives) -> Self {
        let report = &store.report;
        let full_logs = store.failed_at_start.iter().filter(|failure| failure.is_full()).map(|failure| failure.drive);
        let full_dirs = locked.unusable().iter().filter(|dir| dir.reason.is_full());
        let witness = locked.witness().filter(|_| report.read_only && report.is_witnessed);
        Self {
            epoch: Some(report.epoch.id),
            drive_set: report.epoch.quorum.drive_set.iter().copied().collect(),
            missing: report.missing.clone(),
            only_read: report.only_read.clone(),
            full: full_logs.chain(full_dirs.filter_map(|dir| dir.drive)).collect(),
            is_read_only: report.read_only,
            was_forced: store.was_forced(),
            is_halted: store.node.halted().is_some(),
            is_torn: report.is_torn,
            is_witnessed: report.is_witnessed,
            is_witness_independent: witness.is_some_and(|witness| witness.is_independent()),
        }
    }

    pub fn missing_set(&self) -> BTreeSet<DriveId> {
        self.missing.iter().copied().collect()
    }

    /// Whether the log is known not to have continued on the missing drives: either all of them were read, or a witness on another
    /// disk confirms it.
    pub fn is_confirmed(&self) -> bool {
        self.missing_set().is_subset(&self.only_read) || (self.is_witnessed && self.is_witness_independent)
    }
}

/// What the rows say about the drives.
#[derive(Debug, Default)]
pub(super) struct Registry {
    pub drives: BTreeMap<DriveId, DriveRow>,
    /// The drives that hold no chunks.
    pub empty: BTreeSet<DriveId>,
    /// The number of drives whose loss the STANDARD profile survives.
    pub tolerance: usize,
    /// The most drive losses that any profile survives.
    pub parity: usize,
    /// Whether a recovery is not finished yet.
    pub is_recovering: bool,
}

impl Registry {
    pub async fn read(client: &Client) -> anyhow::Result<Self> {
        let view = client.read().await?;
        let drives = drive_states(&view)?;
        let mut empty = BTreeSet::new();
        for drive in drives.keys() {
            if DriveLedgerRow::get(&view, drive)?.is_none_or(|ledger| ledger.chunks == 0) {
                empty.insert(*drive);
            }
        }
        Ok(Self {
            drives,
            empty,
            tolerance: ProfileRow::get(&view, &ProfileId::STANDARD)?.map_or(0, |row| row.geometry.tolerance()),
            parity: usize::from(parity(&view)?),
            is_recovering: RecoveryRow::unfinished(&view)?.is_some(),
        })
    }
}

impl Evidence {
    /// The drives that the log may continue without: those of `--without`, and those that this start has dropped.
    pub fn declared_lost(&self) -> BTreeSet<DriveId> {
        &self.policy.directives.declared_lost | &self.dropped
    }

    /// The log's missing drives whose chunks cannot be read either.
    pub fn unreadable(&self, log: &OpenLog) -> BTreeSet<DriveId> {
        &log.missing_set() - &self.dirs.unwritable
    }

    /// Stops using the drives on which the log has failed.
    pub fn exclude(&mut self, locked: &mut LockedDrives, failed: &[DriveFailure]) {
        let is_accounted_for = |drive| self.unneeded.contains(drive) || self.dirs.unwritable.contains(drive);
        if !failed.iter().all(|failure| is_accounted_for(&failure.drive)) {
            self.unneeded.clear();
        }
        locked.exclude(failed);
        self.dirs = Dirs::of(locked);
    }

    pub async fn count_stripes(&mut self, client: &Client, failed: BTreeSet<DriveId>) -> anyhow::Result<u64> {
        let count = stripes_needing(&client.read().await?, &failed, |drive| self.dirs.present.contains(&drive))?;
        self.stripes.insert(failed, count);
        Ok(count)
    }
}

/// If the listed drives were moved or copied, and a missing drive is still intact at its old path, returns that path.
pub(super) async fn find_left_behind(
    env: &Environment,
    locked: &LockedDrives,
    client: &Client,
    missing: &[DriveId],
) -> anyhow::Result<Option<String>> {
    let drives = drive_states(&client.read().await?)?;
    if locked.dirs().iter().any(|dir| drives.get(&dir.identity().drive).is_some_and(|row| row.label == label(dir))) {
        return Ok(None);
    }
    let is_listed = |drive: DriveId| locked.has(drive) || locked.unusable().iter().any(|dir| dir.drive == Some(drive));
    let is_intact = |drive: DriveId, row: &DriveRow| {
        remembered::identity(&*env.files, Path::new(&row.label)).is_some_and(|found| found.drive == drive)
    };
    let mut unlisted = drives.into_iter().filter(|(drive, _)| missing.contains(drive) && !is_listed(*drive));
    Ok(unlisted.find(|(drive, row)| is_intact(*drive, row)).map(|(_, row)| row.label))
}

//! The status as it concerns a migration from files: the space for the copy, and whether the source may be pruned.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::{ChunkName, DriveId, StripeId};
use cairn_erasure::FaultReporter as _;
use cairn_events::TargetError;
use cairn_migration::Storage;
use cairn_state_machine::Row;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::takeover::PruneRow;
use cairn_state_machine::rows::target::TargetRow;
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, TryFutureExt};

use super::StatusService;
use crate::api_error::{Result, conflict};
use crate::drives::remembered;
use crate::imports::{TAKEOVER_ADDRESS, TAKEOVER_TARGET};

const READ_TIMEOUT: Duration = Duration::from_secs(30);

impl Storage for StatusService {
    fn spare_bytes(&self) -> BoxFuture<'_, Result<u64, TargetError>> {
        self.capacity_above_reserve().map_err(TargetError::unavailable).boxed()
    }

    fn require_redundancy(&self, stripes: BTreeSet<StripeId>) -> BoxFuture<'_, Result<(), TargetError>> {
        let check = async move {
            self.require_prunable().await?;
            for stripe in stripes {
                self.require_chunks(stripe).await?;
            }
            self.local_drives.check_if_delayed().await;
            match self.cluster().await?.verdict().findings.iter().find(|finding| !finding.level.is_healthy()) {
                Some(finding) => Err(conflict(format_args!("the data is not fully redundant: {}", finding.message))),
                None => Ok(()),
            }
        };
        check.map_err(TargetError::unavailable).boxed()
    }
}

impl StatusService {
    /// Removing the target ends those about MinIO's files.
    pub(super) fn takeover_warnings(&self, status: &ClusterStatus) -> Result<Vec<String>> {
        let mut warnings = self.imports.warnings.get().cloned().unwrap_or_default();
        let target = || TargetRow::get(&self.client.read_stale(), &TAKEOVER_TARGET.to_owned());
        let has_target = || target().map(|row| row.is_some_and(|row| row.address == TAKEOVER_ADDRESS));
        if !warnings.is_empty() && !has_target()? {
            warnings.clear();
        }
        if status.data.stripes_lost > 0 && has_target()? {
            warnings.push("MinIO's files may have intact copies of the lost objects. To copy a bucket again under a new name, see `cairn migrate start --help`".to_owned());
        }
        warnings.extend(self.imports.keys_advice());
        Ok(warnings)
    }

    /// Drives and a backup can be added to a running server, also inside a tree that is being migrated.
    fn protect_own_directories(&self) -> Result<()> {
        let external = BackupRow::of(&self.client.read_stale(), BackupTarget::External)?;
        let backup = external.destination.map(|to| PathBuf::from(to.url)).filter(|path| path.is_absolute());
        self.imports.protect(remembered::paths(self.imports.state_dir()).into_iter().chain(backup));
        Ok(())
    }

    async fn capacity_above_reserve(&self) -> Result<u64> {
        self.protect_own_directories()?;
        let prunes = PruneRow::all(&self.client.read_stale())?;
        let is_pruning = prunes.iter().any(|(_, row)| row.has_work() && row.progress.error.is_none());
        let mut space = self.drive_space().await?;
        for (drive, space) in &mut space {
            let total_bytes = self.drives.get(*drive).map_err(conflict)?.health().total_bytes;
            space.free_bytes = space
                .free_bytes
                .saturating_sub(total_bytes / 100 * u64::from(self.imports.reserve_percent(is_pruning)));
        }
        let layout = self.topology.layout()?;
        let standard = layout.geometry(ProfileId::STANDARD);
        let geometry = layout.plain_copies(&self.client, standard).unwrap_or(standard);
        Ok(layout.capacity(ProfileId::STANDARD, geometry, &space).usable_bytes)
    }

    /// Fails for the reasons against pruning that only an operator can remove.
    pub async fn require_prunable(&self) -> Result<()> {
        let view = self.client.read().await?;
        self.protect_own_directories()?;
        let external = BackupRow::of(&view, BackupTarget::External)?;
        if RecoveryRow::unfinished(&view)?.is_some()
            || external.progress.is_displaced()
            || external.options().as_of.is_some()
        {
            return Err(conflict(
                "nothing is pruned during a recovery, or while the cluster may not write to its external backup",
            ));
        }
        if self.imports.has_keys_only_on_drive() && external.progress.last.is_none() {
            return Err(conflict(
                "nothing is pruned while a data drive has the only copy of the server's keys. Restart the server with --state and a \
                 directory on another disk or volume, which moves them, or see `cairn backup enable --help`",
            ));
        }
        Ok(())
    }

    /// The verdict knows of a missing chunk only after the next scan, and of damaged parity only after the next scrub.
    async fn require_chunks(&self, stripe: StripeId) -> Result<()> {
        // Without a row, its data was deleted or has just been rewritten.
        let Some(row) = StripeRow::get(&self.client.read_stale(), &stripe)? else { return Ok(()) };
        let verify = |drive: DriveId, chunk: ChunkName| async move {
            let read = self.drives.get(drive)?.read_back(chunk).await;
            read.inspect_err(|error| self.faults.report(stripe, chunk.position, drive, error))
        };
        let reads = (0..)
            .zip(&row.positions)
            .map(|(position, placed)| verify(placed.drive, ChunkName { stripe, position, write: placed.write }));
        let reads = tokio::time::timeout(READ_TIMEOUT, try_join_all(reads))
            .await
            .map_err(|_| conflict("a drive does not respond"))?;
        reads.map(drop).map_err(|error| conflict(format_args!("the data is not fully redundant: {error}")))
    }
}

//! The status as it concerns a migration from files: the space for the copy, and whether the source may be pruned.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::{ChunkName, DriveId, StripeId};
use cairn_events::TargetError;
use cairn_migration::Storage;
use cairn_state_machine::Row;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::target::TargetRow;
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, TryFutureExt};

use super::StatusService;
use crate::admin::error::{Result, conflict};
use crate::imports::TAKEOVER_TARGET;

const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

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
    pub(super) fn takeover_warnings(&self) -> Result<Vec<String>> {
        let mut warnings = self.imports.warnings.get().cloned().unwrap_or_default();
        if !warnings.is_empty() && TargetRow::get(&self.client.read_stale(), &TAKEOVER_TARGET.to_owned())?.is_none() {
            warnings.clear();
        }
        warnings.extend(self.imports.keys_advice());
        Ok(warnings)
    }

    async fn capacity_above_reserve(&self) -> Result<u64> {
        let mut space = self.drive_space().await?;
        for (drive, space) in &mut space {
            let total_bytes = self.drives.get(*drive).map_err(conflict)?.health().total_bytes;
            space.free_bytes =
                space.free_bytes.saturating_sub(total_bytes / 100 * u64::from(self.imports.reserve_percent()));
        }
        let layout = self.topology.layout()?;
        let standard = layout.geometry(ProfileId::STANDARD);
        let geometry = layout.plain_copies(&self.client, standard)?.unwrap_or(standard);
        Ok(layout.capacity(ProfileId::STANDARD, geometry, &space).usable_bytes)
    }

    /// Fails for the reasons against pruning that only an operator can remove.
    pub(in crate::admin) async fn require_prunable(&self) -> Result<()> {
        let view = self.client.read().await?;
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

    /// The verdict knows of a missing chunk only after the next scan.
    async fn require_chunks(&self, stripe: StripeId) -> Result<()> {
        // Without a row, its data was deleted or has just been rewritten.
        let Some(row) = StripeRow::get(&self.client.read_stale(), &stripe)? else { return Ok(()) };
        let head = |drive: DriveId, chunk: ChunkName| async move { self.drives.get(drive)?.header(chunk).await };
        let heads = (0..)
            .zip(&row.positions)
            .map(|(position, placed)| head(placed.drive, ChunkName { stripe, position, write: placed.write }));
        let heads = tokio::time::timeout(HEAD_TIMEOUT, try_join_all(heads))
            .await
            .map_err(|_| conflict("a drive does not respond"))?;
        heads.map(drop).map_err(|error| conflict(format_args!("the data is not fully redundant: {error}")))
    }
}

//! The status as it concerns a migration from files: the space for the copy, and whether the source may be pruned.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use cairn_admin_api::api::problem::{Problem, ProblemKind, Severity};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::FaultReporter as _;
use cairn_core::{BucketName, ChunkName, DriveId, StripeId};
use cairn_events::TargetError;
use cairn_migration::Storage;
use cairn_state_machine::Row;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::takeover::{PruneRow, TakeoverRow, UsageDigests};
use cairn_state_machine::rows::target::TargetRow;
use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, TryFutureExt};

use super::StatusService;
use crate::api_error::{Result, conflict};
use crate::config::takeover;
use crate::drives::remembered;
use crate::imports::{Imports, TAKEOVER_ADDRESS, TAKEOVER_TARGET};

const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Bounds the comparison with MinIO's files, so that a hung disk cannot block a start or a status request.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);

fn compare_takeover(imports: &Imports, recorded: &TakeoverRow) -> Result<Vec<String>, cairn_minio_drives::Error> {
    let Some(drives) = imports.open_taken_over()? else { return Ok(Vec::new()) };
    let later_writes = UsageDigests(drives.usage_digests()?).is_used_since(&recorded.digests).then(|| {
        "MinIO has run on these drives since the takeover, and its changes since then may not be served".to_owned()
    });
    let invalid = drives.buckets()?.into_iter().filter(|name| BucketName::new(name).is_err());
    let invalid =
        invalid.map(|name| format!("MinIO's bucket {name:?} was not taken over, because its name is not valid here"));
    Ok(later_writes.into_iter().chain(invalid).collect())
}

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
    fn has_takeover_target(&self) -> Result<bool> {
        let target = TargetRow::get(&self.client.read_stale(), &TAKEOVER_TARGET.to_owned())?;
        Ok(target.is_some_and(|row| row.address == TAKEOVER_ADDRESS))
    }

    /// What MinIO's files may contain that this server lacks, with advice.
    pub async fn uncopied_from_minio(&self) -> Result<Vec<String>> {
        Ok(self.compare_with_minio().await?.into_iter().map(|found| difference_from_minio(found).to_string()).collect())
    }

    /// Examines MinIO's files, because MinIO may have run again, and keeps the differences for the status.
    pub(super) async fn compare_with_minio(&self) -> Result<Vec<String>> {
        let recorded = TakeoverRow::get(&self.client.read_stale(), &())?;
        let (Some(recorded), true) = (recorded, self.has_takeover_target()?) else { return Ok(Vec::new()) };
        let imports = self.imports.clone();
        let comparing = async {
            let turn = imports.comparing.clone().lock_owned().await;
            anyhow::Ok(tokio::task::spawn_blocking(move || (compare_takeover(&imports, &recorded), turn)).await?.0?)
        };
        let found =
            tokio::time::timeout(COMPARE_TIMEOUT, comparing).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let found = found.unwrap_or_else(|error| vec![format!("cannot read MinIO's files: {error}")]);
        self.earlier.minio_differences.lock().clone_from(&found);
        Ok(found)
    }

    pub(super) fn takeover_problems(&self, status: &ClusterStatus) -> Result<Vec<Problem>> {
        let mut problems = Vec::from_iter(self.imports.keys_problem());
        if !self.has_takeover_target()? {
            return Ok(problems);
        }
        problems.extend(self.earlier.minio_differences.lock().iter().cloned().map(difference_from_minio));
        if status.data.stripes_lost > 0 {
            let message = "MinIO's files may have intact copies of the lost objects";
            let next = "To copy a bucket again under a new name, see `cairn migrate start --help`.";
            problems.push(Problem::new(ProblemKind::MinioFiles, Severity::Note, message, next));
        }
        Ok(problems)
    }

    /// Keeps migrations away from the current drives and backup directory. These can be added while the server runs, even inside
    /// a tree that is being migrated.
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
        let scheme = layout.wanted_scheme(&self.client, &self.drives, ProfileId::STANDARD);
        Ok(layout.capacity(ProfileId::STANDARD, scheme, &space).usable_bytes)
    }

    /// Fails if pruning is blocked by a condition that only an operator can resolve.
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
        // A backup that is stored on one of MinIO's drives, which release 0.2.0 allowed, does not count as a second copy of the
        // keys.
        let is_on_drive = |url: &str| url.starts_with('/') && takeover::require_outside_data(url.as_ref()).is_err();
        if self.imports.has_keys_only_on_drive()
            && (external.progress.last.is_none() || external.destination.is_some_and(|to| is_on_drive(&to.url)))
        {
            return Err(conflict(
                "nothing is pruned while a data drive has the only copy of the server's keys. Restart the server with --state and a \
                 directory on another disk or volume, which moves them, or see `cairn backup enable --help`",
            ));
        }
        Ok(())
    }

    /// Reads back every chunk of the stripe. The verdict is not enough: it shows a missing chunk only after the next scan, and
    /// damaged parity only after the next scrub.
    async fn require_chunks(&self, stripe: StripeId) -> Result<()> {
        // If the stripe has no row, its data was deleted or has just been rewritten.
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

fn difference_from_minio(message: String) -> Problem {
    let next = "To copy a bucket under a new name, see `cairn migrate start --help`. To end this warning, run `cairn target rm minio \
                --force`.";
    Problem::new(ProblemKind::MinioFiles, Severity::Note, message, next)
}

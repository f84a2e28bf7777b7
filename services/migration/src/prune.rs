//! The job that deletes the source files of keys that were copied (`docs/design/events.md#taking-over-minios-drives`). Nothing else modifies a source.
//!
//! ```text
//! a round:  note how far the copy is -> wait until the metadata backups contain that -> batches up to there
//! a batch:  compare each key (`check`) -> require redundancy -> commit the keys as pending -> unlink, sync -> commit
//! ```
//! After a crash the pending keys are compared again. Those that are partly deleted can no longer be, and are completed.

mod check;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::units::{GIB, OBJECT_KEY_BYTES_MAX};
use cairn_core::{BucketId, LogIndex, ObjectKey};
use cairn_events::{Assignment, Deps, TargetError, Transfer, Work, WorkerError};
use cairn_metadata::View;
use cairn_minio_drives::{Error, Fingerprint};
use cairn_s3_client::S3Error;
use cairn_state_machine::operation::{MigrationChange, Operation, PruneChange};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::migration::{MESSAGE_BYTES_MAX, MigrationRow, MigrationState};
use cairn_state_machine::rows::takeover::{KEPT_KEYS_MAX, PRUNE_BATCH_KEYS_MAX, PruneProgress, PruneRow, PruneState};
use cairn_state_machine::{Outcome, Rejection, Row, RowError};
use futures::{StreamExt, TryStreamExt, stream};

use self::check::{Checker, Decision};
use crate::files::{FileBucket, Files};
use crate::job::truncate;
use crate::source::Source;
use crate::storage::Storage;

/// A batch ends with the key that reaches this size, so that space is freed steadily.
const BATCH_BYTES: u64 = GIB;

const KEYS_IN_FLIGHT: usize = 8;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Clone)]
pub(crate) struct Pruning {
    pub files: Files,
    pub storage: Arc<dyn Storage>,
}

impl Transfer for Pruning {
    fn is_spread(&self) -> bool {
        true
    }

    fn find_work(&self, rows: &View) -> Result<Work, RowError> {
        let mut work = Work::default();
        for (bucket, row) in PruneRow::all(rows)?.into_iter().filter(|(_, row)| row.has_work()) {
            if let Some(migration) = MigrationRow::get(rows, &bucket)? {
                work.add(migration.settings.target, bucket, row.progress.error);
            }
        }
        Ok(work)
    }

    async fn run(&self, deps: &Deps, assignment: &Assignment) -> Result<(), WorkerError> {
        let bucket = assignment.bucket;
        let target = assignment.target.clone()?;
        loop {
            let view = deps.client.read().await?;
            let rows = MigrationRow::get(&view, &bucket)?.zip(PruneRow::get(&view, &bucket)?);
            let Some((migration, row)) = rows.filter(|(it, row)| row.has_work() && it.settings.target == target.name)
            else {
                return Ok(());
            };
            drop(view);
            let source = self.files.bucket(&target.row.address, &migration.settings.source_bucket);
            let mut round = Round { deps, storage: &*self.storage, bucket, source, migration, row };
            match Box::pin(round.run()).await {
                Ok(()) | Err(WorkerError::Rejected(Rejection::Conflict)) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(error) => {
                    let message = Some(truncate(error.to_string(), MESSAGE_BYTES_MAX));
                    round.save(PruneProgress { error: message, ..round.row.progress.clone() }, false).await?;
                    return Err(error);
                }
            }
        }
    }
}

fn unavailable(error: S3Error) -> WorkerError {
    TargetError::unavailable(error).into()
}

struct Round<'a> {
    deps: &'a Deps,
    storage: &'a dyn Storage,
    bucket: BucketId,
    /// The source's files, without hiding the keys whose pruning is pending.
    source: FileBucket,
    /// The migration's row at the start of the round.
    migration: MigrationRow,
    /// The pruning's row, as it was last committed.
    row: PruneRow,
}

impl Round<'_> {
    async fn run(&mut self) -> Result<(), WorkerError> {
        let is_copying = self.migration.state == MigrationState::Copying;
        let copied = self.migration.progress.cursor.clone();
        let PruneProgress { cursor, pending, .. } = self.row.progress.clone();
        if is_copying && copied <= cursor && pending.is_empty() {
            return Ok(());
        }
        self.source.require_source_of(&self.migration.settings).map_err(unavailable)?;
        self.storage.require_redundancy(BTreeSet::new()).await?;
        self.wait_for_backups(self.deps.client.last_change()).await?;
        if !pending.is_empty() {
            return self.prune(pending.iter().map(|key| key.as_str().to_owned()).collect(), cursor).await;
        }
        let is_copied = |key: &str| !is_copying || copied.as_ref().is_some_and(|copied| key <= copied.as_str());
        let mut keys = Source::Files(self.source.clone()).keys(true, cursor.map(|key| key.as_str().to_owned()));
        let mut batch = Vec::new();
        let mut bytes = 0_u64;
        while let Some(key) = keys.next().await.map_err(unavailable)?.filter(|key| is_copied(&key.name)) {
            bytes = bytes.saturating_add(key.bytes());
            batch.push(key.name);
            if batch.len() == PRUNE_BATCH_KEYS_MAX || bytes >= BATCH_BYTES {
                let last = batch.iter().rev().find_map(|key| ObjectKey::new(key.as_str()).ok());
                self.prune(core::mem::take(&mut batch), last).await?;
                bytes = 0;
            }
        }
        let last = batch.iter().rev().find_map(|key| ObjectKey::new(key.as_str()).ok());
        self.prune(batch, if is_copying { copied } else { last }).await?;
        self.save(self.row.progress.clone(), !is_copying).await
    }

    /// Waits until the metadata backups reach `index`. A recovery from an older backup would need the source files again.
    async fn wait_for_backups(&self, index: LogIndex) -> Result<(), WorkerError> {
        for target in [BackupTarget::Drives, BackupTarget::External] {
            loop {
                let BackupRow { enabled, progress, .. } = BackupRow::of(&self.deps.client.read_stale(), target)?;
                if !enabled || progress.last.is_some_and(|last| last.index >= index) {
                    break;
                }
                if let Some(failure) = progress.failure {
                    return Err(TargetError::unavailable(format_args!(
                        "a backup of the metadata is failing: {}",
                        failure.reason
                    ))
                    .into());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Prunes a batch, and moves the cursor to `last`.
    async fn prune(&mut self, keys: Vec<String>, last: Option<ObjectKey>) -> Result<(), WorkerError> {
        let digests = self.source.usage_digests().await.map_err(unavailable)?;
        let mut progress = PruneProgress { error: None, ..self.row.progress.clone() };
        let is_resumed = !progress.pending.is_empty();
        let is_partly_deleted = is_resumed && digests.is_unused_since(&progress.digests);
        let checker = &Checker {
            deps: self.deps,
            bucket: self.bucket,
            source: &self.source,
            migration: &self.migration,
            digests: &digests,
        };
        let checks = stream::iter(keys).map(|key| async move { checker.check(&key).await.map(|it| (key, it)) });
        let mut removals = Vec::new();
        let mut all_stripes = BTreeSet::new();
        for (key, decision) in checks.buffered(KEYS_IN_FLIGHT).try_collect::<Vec<_>>().await? {
            match decision {
                Decision::Remove { fingerprint, stripes } => {
                    removals.push((key, Some(fingerprint)));
                    all_stripes.extend(stripes);
                }
                Decision::Incomplete(_) if is_partly_deleted => removals.push((key, None)),
                Decision::Incomplete(reason) | Decision::Keep(reason) => keep(&mut progress, key, reason),
            }
        }
        self.storage.require_redundancy(all_stripes).await?;
        self.require_sole_reader().await?;
        if !is_resumed {
            progress.pending = removals.iter().filter_map(|(key, _)| ObjectKey::new(key.as_str()).ok()).collect();
            progress.cursor = last.max(progress.cursor);
            progress.digests = digests;
            self.save(progress.clone(), false).await?;
        }
        let progress = self.remove(removals, progress).await.map_err(unavailable)?;
        self.save(progress, false).await
    }

    async fn remove(
        &self,
        keys: Vec<(String, Option<Fingerprint>)>,
        mut progress: PruneProgress,
    ) -> Result<PruneProgress, S3Error> {
        let removal = self.source.run(move |drives, bucket| {
            for (key, fingerprint) in keys {
                match drives.remove(bucket, &key, fingerprint) {
                    Ok(bytes) => {
                        progress.pruned_keys += 1;
                        progress.freed_bytes = progress.freed_bytes.saturating_add(bytes);
                    }
                    Err(error @ (Error::Changed | Error::Unreadable(_))) => keep(&mut progress, key, error.to_string()),
                    Err(error) => return Err(error),
                }
            }
            drives.sync().map(|()| PruneProgress { pending: Vec::new(), ..progress })
        });
        removal.await
    }

    /// Fails if another open migration copies files from a source bucket of the same name: even another target may point to the
    /// same files. Also fails if this migration has begun a new pass, because the backups may lack what that pass copies.
    async fn require_sole_reader(&self) -> Result<(), WorkerError> {
        let mut result = Ok(());
        let own = &self.migration;
        for (bucket, other) in MigrationRow::all(&self.deps.client.read().await?)? {
            let has_same_source =
                other.settings.files.is_some() && other.settings.source_bucket == own.settings.source_bucket;
            if bucket == self.bucket && (other.id, other.pass) != (own.id, own.pass) {
                result = Err(Rejection::Conflict.into());
            } else if bucket != self.bucket && has_same_source && other.state.is_open() {
                result =
                    Err(TargetError::unavailable("another migration may read the same files; finish or cancel it")
                        .into());
            }
        }
        result
    }

    /// Fails with `Conflict` if another operation has changed the `PruneRow`.
    async fn save(&mut self, progress: PruneProgress, is_complete: bool) -> Result<(), WorkerError> {
        if progress == self.row.progress && !is_complete {
            return Ok(());
        }
        let state = if is_complete { PruneState::Complete } else { self.row.state };
        let change = PruneChange::Advance { step: self.row.step, progress: progress.clone(), is_complete };
        let operation = Operation::Migration(self.bucket, MigrationChange::Prune(change));
        if let Some(Outcome::Rejected(rejection)) = self.deps.client.propose(vec![operation]).await?.pop() {
            return Err(rejection.into());
        }
        let row = PruneRow::get(&self.deps.client.read().await?, &self.bucket)?;
        self.row = row.filter(|row| row.state == state && row.progress == progress).ok_or(Rejection::Conflict)?;
        Ok(())
    }
}

fn keep(progress: &mut PruneProgress, key: String, reason: String) {
    progress.kept_keys += 1;
    if progress.kept.len() < KEPT_KEYS_MAX {
        progress.kept.push((truncate(key, OBJECT_KEY_BYTES_MAX), truncate(reason, MESSAGE_BYTES_MAX)));
    }
}

//! Records a takeover, and the progress of pruning. See [`crate::rows::takeover`].

use cairn_core::BucketId;
use cairn_core::units::OBJECT_KEY_BYTES_MAX;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::operation::PruneChange;
use crate::outcome::{Outcome, Rejection};
use crate::rows::migration::{FileSource, MESSAGE_BYTES_MAX, MigrationRow, MigrationState};
use crate::rows::takeover::{
    KEPT_KEYS_MAX, PRUNE_BATCH_KEYS_MAX, PruneProgress, PruneRow, PruneState, TakeoverRow, USAGE_DIGESTS_MAX,
    UsageDigests,
};
use crate::rows::target::TARGET_ADDRESS_BYTES_MAX;

pub(crate) fn record(rows: &mut Transaction<'_>, digests: &UsageDigests) -> Result<Outcome, Stop> {
    validate_digests(digests)?;
    rows.put(&(), TakeoverRow { digests: digests.clone() }).map(|()| Outcome::Done)
}

pub(crate) fn prune(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    migration: &MigrationRow,
    change: &PruneChange,
) -> Result<Outcome, Stop> {
    if migration.settings.files.is_none() {
        return Err(malformed("only a source that consists of files can be pruned"));
    }
    let before = rows.get::<PruneRow>(&bucket)?.as_deref().cloned();
    let is_running = before.as_ref().is_some_and(|row| row.state == PruneState::Running);
    // Pruning must not start during a copy pass that deletes the keys which the source lacks. That pass would take the pruned
    // keys for deleted ones, and delete their copies.
    let is_deleting = migration.deletes && migration.state == MigrationState::Copying;
    let is_cancelled = matches!(migration.state, MigrationState::Cancelling | MigrationState::Cancelled);
    let (state, progress) = match (change, before) {
        (PruneChange::Start, _) if is_running => return Ok(Outcome::Done),
        (PruneChange::Start, before) if !is_deleting && !is_cancelled => {
            let earlier = before.map(|row| row.progress).unwrap_or_default();
            (
                PruneState::Running,
                PruneProgress { cursor: None, kept_keys: 0, kept: Vec::new(), error: None, ..earlier },
            )
        }
        (PruneChange::Stop, Some(row)) if is_running => {
            (PruneState::Stopped, PruneProgress { error: None, ..row.progress })
        }
        (PruneChange::Stop, _) => return Ok(Outcome::Done),
        (PruneChange::Advance { step, progress, is_complete }, Some(row))
            if *step == row.step
                && (is_running || progress.pending.is_empty() || progress.pending == row.progress.pending) =>
        {
            validate(progress)?;
            (if *is_complete { PruneState::Complete } else { row.state }, progress.clone())
        }
        _ => return Err(Rejection::Conflict.into()),
    };
    rows.put(&bucket, PruneRow { state, step: context.version(), progress }).map(|()| Outcome::Done)
}

/// Removes the bucket's pruning progress. Call it before the migration's row is replaced or removed.
pub(crate) fn forget_pruning(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<(), Stop> {
    let has_files = rows.get::<MigrationRow>(&bucket)?.is_some_and(|row| row.settings.files.is_some());
    if has_files { rows.remove::<PruneRow>(&bucket) } else { Ok(()) }
}

pub(crate) fn validate_source(source: &FileSource) -> Result<(), Stop> {
    if source.address.len() > TARGET_ADDRESS_BYTES_MAX {
        Err(malformed("the address is too long"))
    } else {
        validate_digests(&source.digests)
    }
}

fn validate_digests(digests: &UsageDigests) -> Result<(), Stop> {
    if digests.0.len() > USAGE_DIGESTS_MAX { Err(malformed("there are too many usage stamps")) } else { Ok(()) }
}

fn validate(progress: &PruneProgress) -> Result<(), Stop> {
    let is_valid = progress.pending.len() <= PRUNE_BATCH_KEYS_MAX
        && progress.error.as_ref().is_none_or(|error| error.len() <= MESSAGE_BYTES_MAX)
        && progress.kept.len() <= KEPT_KEYS_MAX
        && progress.kept.iter().all(|(key, why)| key.len() <= OBJECT_KEY_BYTES_MAX && why.len() <= MESSAGE_BYTES_MAX);
    if is_valid { validate_digests(&progress.digests) } else { Err(malformed("the batch or a message is too long")) }
}

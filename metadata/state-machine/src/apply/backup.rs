//! The settings and progress of backups, and the files of the backup on the drives. See [`crate::rows::backup`].

use cairn_core::{BucketId, LogIndex};

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{bucket, extent, pack};
use crate::operation::BackupChange;
use crate::outcome::{Outcome, Rejection};
use crate::rows::backup::{
    BACKUP_SECRETS_BYTES_MAX, BACKUP_TEXT_BYTES_MAX, BackupDestination, BackupFileRow, BackupProgress, BackupRow,
    BackupTarget, BucketBackup, OWNER_TOKENS_MAX,
};
use crate::rows::bucket::BucketRow;
use crate::rows::history::DeletedBucketRow;
use crate::rows::profile::ProfileId;
use crate::rows::session::{Lease, LeaseRow};

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    change: &BackupChange,
) -> Result<Outcome, Stop> {
    match change {
        BackupChange::SetDrives(enabled) => configure(rows, context, BackupTarget::Drives, *enabled, None)?,
        BackupChange::SetExternal(destination) => {
            configure(rows, context, BackupTarget::External, destination.is_some(), destination.as_ref())?;
        }
        BackupChange::ReplaceExternal(destination, checked) => {
            pack::require_no_offload_after(rows, *checked)?;
            configure(rows, context, BackupTarget::External, true, Some(destination))?;
        }
        BackupChange::Report { target, configured, progress } => report(rows, context, *target, *configured, progress)?,
        BackupChange::PutFile(name, new) => {
            remove_file(rows, context, name)?;
            let row = extent::create(rows, context, new, ProfileId::STANDARD, None)?;
            rows.put(&new.id, row)?;
            rows.put(name, BackupFileRow { extent: new.id, length: new.length })?;
        }
        BackupChange::RemoveFile(name) => remove_file(rows, context, name)?,
        BackupChange::Claim { configured, token, follows } => claim(rows, context, *configured, *token, follows)?,
        BackupChange::TakeOver { configured, timeline } => take_over(rows, context, *configured, *timeline)?,
        BackupChange::SetBucket(id, state) => set_bucket(rows, context, *id, *state)?,
        BackupChange::AllowRemote(id, allowed) => {
            let before = bucket::usable(rows, *id)?;
            rows.put(id, BucketRow { allows_remote: Some(*allowed), ..(*before).clone() })?;
        }
        BackupChange::Pack { configured, change } => {
            let backup = rows.get::<BackupRow>(&BackupTarget::External)?.filter(|row| row.configured == *configured);
            pack::change(rows, context, backup.as_deref().ok_or(Rejection::Conflict)?, change)?;
        }
    }
    Ok(Outcome::Done)
}

fn configure(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    target: BackupTarget,
    enabled: bool,
    destination: Option<&BackupDestination>,
) -> Result<(), Stop> {
    check_length(destination.map_or(0, |to| to.url.len()))?;
    if destination.is_some_and(|to| to.encrypted_secrets.len() > BACKUP_SECRETS_BYTES_MAX) {
        return Err(malformed("the secrets of the backup are too long"));
    }
    let before = row(rows, target)?;
    let is_same_place = before.destination.as_ref().map(|to| &to.url) == destination.map(|to| &to.url);
    if target == BackupTarget::External {
        pack::configure(rows, context, destination, is_same_place, before.options().lock_seconds)?;
    }
    let progress = if enabled && is_same_place { before.progress } else { BackupProgress::default() };
    let destination = destination.cloned();
    rows.put(&target, BackupRow { configured: context.index, enabled, destination, progress, owner: before.owner })
}

fn set_bucket(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: BucketId,
    state: BucketBackup,
) -> Result<(), Stop> {
    let before = bucket::usable(rows, id)?;
    if state == BucketBackup::HoldsBackup && before.backup.is_some() {
        return Ok(());
    }
    let backup = row(rows, BackupTarget::External)?;
    if backup.enabled && (before.backup == Some(BucketBackup::Excluded)) != (state == BucketBackup::Excluded) {
        // Advance `configured` as for a change of the backup's settings. Proposals that the uploader prepared before the bucket
        // was excluded or included are then rejected.
        rows.put(&BackupTarget::External, BackupRow { configured: context.index, ..backup })?;
        pack::start_sweep(rows, context)?;
    }
    rows.put(&id, BucketRow { backup: Some(state), ..(*before).clone() })
}

/// Rejects an object copy that would share the data of a bucket excluded from the backup. The retry rewrites the data instead.
pub(crate) fn require_included(rows: &mut Transaction<'_>, source: BucketId) -> Result<(), Stop> {
    let state = match rows.get::<BucketRow>(&source)? {
        Some(row) => row.backup,
        None => rows.get::<DeletedBucketRow>(&source)?.and_then(|deleted| deleted.row.backup),
    };
    if state == Some(BucketBackup::Excluded) { Err(Rejection::Conflict.into()) } else { Ok(()) }
}

fn report(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    target: BackupTarget,
    configured: LogIndex,
    progress: &BackupProgress,
) -> Result<(), Stop> {
    check_length(progress.failure.as_ref().map_or(0, |failure| failure.reason.len()))?;
    let before = row_for_leader(rows, context, target, configured)?;
    // The hold cannot move back, because older garbage may already be deleted. Without a previous hold, any garbage may be
    // deleted, so the hold starts at this entry.
    let earliest = before.progress.hold.unwrap_or(context.index);
    let hold = progress.hold.map(|hold| hold.clamp(earliest, context.index));
    rows.put(&target, BackupRow { progress: BackupProgress { hold, ..progress.clone() }, ..before })
}

fn claim(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    configured: LogIndex,
    token: u64,
    follows: &[u64],
) -> Result<(), Stop> {
    if follows.len() > OWNER_TOKENS_MAX {
        return Err(malformed("a claim of the backup follows too many others"));
    }
    let mut row = row_for_leader(rows, context, BackupTarget::External, configured)?;
    let tokens = &mut row.owner.get_or_insert_default().tokens;
    if tokens.len() >= OWNER_TOKENS_MAX {
        tokens.remove(tokens.iter().position(|token| !follows.contains(token)).unwrap_or(0));
    }
    tokens.push(token);
    rows.put(&BackupTarget::External, row)
}

fn take_over(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    configured: LogIndex,
    timeline: LogIndex,
) -> Result<(), Stop> {
    let mut row = row(rows, BackupTarget::External)?;
    let owner = row.owner.get_or_insert_default();
    if !row.enabled || row.configured != configured || timeline <= owner.timeline {
        return Err(Rejection::Conflict.into());
    }
    owner.timeline = timeline;
    let progress = BackupProgress { hold: row.progress.hold, ..BackupProgress::default() };
    rows.put(&BackupTarget::External, BackupRow { configured: context.index, progress, ..row })
}

/// Returns the backup's row. Rejects the operation unless it comes from the repair leader, and `configured` shows that the leader
/// has seen the current settings.
fn row_for_leader(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    target: BackupTarget,
    configured: LogIndex,
) -> Result<BackupRow, Stop> {
    let row = row(rows, target)?;
    let leader = rows.get::<LeaseRow>(&Lease::Repair)?.map(|lease| lease.holder);
    if leader != context.session || !row.enabled || row.configured != configured {
        return Err(Rejection::Conflict.into());
    }
    Ok(row)
}

fn remove_file(rows: &mut Transaction<'_>, context: &Context<'_>, name: &String) -> Result<(), Stop> {
    check_length(name.len())?;
    let Some(file) = rows.get::<BackupFileRow>(name)? else { return Ok(()) };
    rows.remove::<BackupFileRow>(name)?;
    extent::release(rows, context, &file.range())
}

fn row(rows: &mut Transaction<'_>, target: BackupTarget) -> Result<BackupRow, Stop> {
    Ok(rows.get::<BackupRow>(&target)?.map_or_else(|| BackupRow::initial(target), |row| (*row).clone()))
}

fn check_length(bytes: usize) -> Result<(), Stop> {
    if bytes > BACKUP_TEXT_BYTES_MAX { Err(malformed("a name or setting of the backup is too long")) } else { Ok(()) }
}

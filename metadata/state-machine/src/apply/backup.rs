//! The settings and progress of backups, and the files of the backup on the drives. See [`crate::rows::backup`].

use cairn_core::LogIndex;

use crate::apply::context::Context;
use crate::apply::extent;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::operation::BackupChange;
use crate::outcome::{Outcome, Rejection};
use crate::rows::backup::{
    BACKUP_SECRETS_BYTES_MAX, BACKUP_TEXT_BYTES_MAX, BackupDestination, BackupFileRow, BackupProgress, BackupRow,
    BackupTarget,
};
use crate::rows::profile::ProfileId;
use crate::rows::session::{Lease, LeaseRow};
use crate::source::RowSource;

pub(crate) fn change<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    change: &BackupChange,
) -> Result<Outcome, Stop> {
    match change {
        BackupChange::SetDrives(enabled) => configure(rows, context, BackupTarget::Drives, *enabled, None)?,
        BackupChange::SetExternal(destination) => {
            configure(rows, context, BackupTarget::External, destination.is_some(), destination.as_ref())?;
        }
        BackupChange::Report { target, configured, progress } => report(rows, context, *target, *configured, progress)?,
        BackupChange::PutFile(name, new) => {
            remove_file(rows, context, name)?;
            extent::add(rows, context, std::slice::from_ref(new), ProfileId::STANDARD, None)?;
            rows.put(name, BackupFileRow { extent: new.id, length: new.length })?;
        }
        BackupChange::RemoveFile(name) => remove_file(rows, context, name)?,
    }
    Ok(Outcome::Done)
}

fn configure<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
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
    let progress = if enabled && is_same_place { before.progress } else { BackupProgress::default() };
    rows.put(&target, BackupRow { configured: context.index, enabled, destination: destination.cloned(), progress })
}

fn report<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    target: BackupTarget,
    configured: LogIndex,
    progress: &BackupProgress,
) -> Result<(), Stop> {
    check_length(progress.failure.as_ref().map_or(0, |failure| failure.reason.len()))?;
    let before = row(rows, target)?;
    let leader = rows.get::<LeaseRow>(&Lease::Repair)?.map(|lease| lease.holder);
    if leader != context.session || !before.enabled || before.configured != configured {
        return Err(Rejection::Conflict.into());
    }
    // Garbage before the previous hold may be gone. If there was none, so may any garbage up to now.
    let earliest = before.progress.hold.unwrap_or(context.index);
    let hold = progress.hold.map(|hold| hold.clamp(earliest, context.index));
    rows.put(&target, BackupRow { progress: BackupProgress { hold, ..progress.clone() }, ..before })
}

fn remove_file<S: RowSource + ?Sized>(
    rows: &mut Transaction<'_, S>,
    context: &Context<'_>,
    name: &String,
) -> Result<(), Stop> {
    check_length(name.len())?;
    let Some(file) = rows.get::<BackupFileRow>(name)? else { return Ok(()) };
    rows.remove::<BackupFileRow>(name)?;
    extent::release(rows, context, &file.range())
}

fn row<S: RowSource + ?Sized>(rows: &mut Transaction<'_, S>, target: BackupTarget) -> Result<BackupRow, Stop> {
    Ok(rows.get::<BackupRow>(&target)?.map_or_else(|| BackupRow::initial(target), |row| (*row).clone()))
}

fn check_length(bytes: usize) -> Result<(), Stop> {
    if bytes > BACKUP_TEXT_BYTES_MAX { Err(malformed("a name or setting of the backup is too long")) } else { Ok(()) }
}

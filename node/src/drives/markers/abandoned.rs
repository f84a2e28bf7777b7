//! Keeps a standalone server from starting on drives that were missing when it began a new generation.
//!
//! Those drives cannot record that their generation has ended, so empty files in the state directory do.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use crate::drives::locked::LockedDrives;
use crate::environment::Environment;

fn abandoned_name(locked: &LockedDrives, generation: u64) -> String {
    format!("abandoned-{}-{generation}", locked.node())
}

fn recovered_prefix(locked: &LockedDrives) -> String {
    format!("recovered-{}-", locked.node())
}

/// Records that the server itself has left this generation.
pub(crate) fn mark(env: &Environment, locked: &LockedDrives, generation: u64) {
    create(env, &[abandoned_name(locked, generation)]);
}

/// Records the drives on which an offline command begins this generation. The markers name each drive, because the drives may be
/// copies made for a rehearsal, and the server that has the originals must still be able to start.
pub fn mark_recovered(env: &Environment, locked: &LockedDrives, generation: u64) {
    let prefix = recovered_prefix(locked);
    let names = locked.dirs().iter().map(|dir| format!("{prefix}{generation}-{}", dir.identity().drive));
    create(env, &Vec::from_iter(names));
}

fn create(env: &Environment, names: &[String]) {
    let Some(dir) = &env.state_dir else { return };
    let created = names.iter().try_for_each(|name| env.files.create(&dir.join(name))?.sync_data());
    if let Err(error) = created.and_then(|()| env.files.sync_dir(dir)) {
        tracing::warn!(%error, "cannot write to the state directory; if drives are missing, never start on them without the present ones");
    }
}

/// Finds a marker showing that the server has left `generation`, and has continued on other drives.
pub(crate) fn find(env: &Environment, locked: &LockedDrives, generation: u64) -> anyhow::Result<Option<PathBuf>> {
    let Some(dir) = &env.state_dir else { return Ok(None) };
    let names: Vec<String> = match env.files.list(dir) {
        Ok(entries) => entries.into_iter().map(|entry| entry.name).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => anyhow::bail!("cannot list {}: {error}", dir.display()),
    };
    let abandoned = Some(abandoned_name(locked, generation)).filter(|name| names.contains(name));
    Ok(abandoned.or_else(|| missed_recovery(&names, locked, generation)).map(|marker| dir.join(marker)))
}

/// Looks for a later generation that was begun without any of these drives, and returns the name pattern of its markers. A later
/// generation that includes one of these drives is ignored: it was made on a copy, or never committed.
fn missed_recovery(names: &[String], locked: &LockedDrives, generation: u64) -> Option<String> {
    let prefix = recovered_prefix(locked);
    let mut shares_a_drive = BTreeMap::<u64, bool>::new();
    for (number, drive) in names.iter().filter_map(|name| name.strip_prefix(&prefix)?.split_once('-')) {
        let Ok(number) = number.parse() else { continue };
        *shares_a_drive.entry(number).or_default() |=
            locked.dirs().iter().any(|dir| dir.identity().drive.to_string() == drive);
    }
    let (missed, _) = shares_a_drive.into_iter().find(|(number, shares)| *number > generation && !shares)?;
    Some(format!("{prefix}{missed}-*"))
}

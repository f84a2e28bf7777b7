//! Where a server keeps its files if it is started on MinIO's directories (`docs/design/events.md#taking-over-minios-drives`).
//!
//! ```text
//! DIR/.minio.sys, DIR/BUCKET    MinIO's files, which only pruning changes
//! DIR/.cairn/drive              a drive
//! DIR/.cairn/state              on one drive, unless the settings name a state directory
//! ```

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{fs, io};

use cairn_admin_api::format::shell::quote;
use cairn_minio_drives::{CAIRN_DIRECTORY, SYSTEM_DIRECTORY};
use cairn_platform::device::is_housekeeping;
use cairn_storage_node::DriveDir;

use crate::config::key_files;
use crate::config::node::{IMAGE_STATE_DIR, NodeConfig};
use crate::config::state_dir::{CLUSTER_FILE, WITNESS_FILE, nodes_path};

/// A disk that hangs must not keep a server from starting with the others.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

const TEMPORARY_FILE: &str = ".moved";

/// The drive in the default command of the container image.
const IMAGE_DRIVE: &str = "/data/drive";

/// The images of MinIO commonly have their volumes directly below one of these.
const IMAGE_VOLUME_PARENTS: [&str; 5] = ["/data", "/", "/mnt", "/export", "/bitnami/minio"];

#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error(
        "{0} holds MinIO's data, and an empty store is not created beside it. To take the data over, run `cairn server {dir}`, with \
         all of MinIO's directories and without --peers. For an empty store, choose a directory elsewhere",
        dir = quote(&.0.to_string_lossy())
    )]
    BesideMinio(PathBuf),
    #[error(
        "{0} is inside MinIO's directory, where it would be a bucket: choose a place on another disk, or omit --state"
    )]
    StateInside(PathBuf),
    #[error(
        "the keys of this server are on none of these drives. If you have moved them, name their directory with --state. Otherwise mount \
         the drive that has .cairn/state. If that is lost, name a new directory: objects are kept, but access keys are not"
    )]
    NoKeys,
    #[error(
        "user {user} may not write to {0}, which holds MinIO's data. Run Cairn as the owner of those files. That is usually root: in a \
         compose file, add user: \"0:0\"",
        user = rustix::process::geteuid().as_raw()
    )]
    NotWritable(PathBuf),
    #[error("cannot move the keys from {from} to {to}: {source}")]
    Move { from: PathBuf, to: PathBuf, source: io::Error },
}

#[derive(Debug, Clone, Copy, Default)]
struct Contents {
    has_minio: bool,
    has_inner_drive: bool,
    has_keys: bool,
    is_drive: bool,
    has_files: bool,
    hangs: bool,
}

fn drive_in(dir: &Path) -> PathBuf {
    dir.join(CAIRN_DIRECTORY).join("drive")
}

/// The drive in a directory that was taken over, or else the directory itself.
pub fn drive_at(dir: PathBuf) -> PathBuf {
    Some(drive_in(&dir)).filter(|drive| drive.is_dir()).unwrap_or(dir)
}

fn state_in(dir: &Path) -> PathBuf {
    dir.join(CAIRN_DIRECTORY).join("state")
}

/// Refuses a path inside a drive, or inside a MinIO directory that was taken over. Such a directory is on the same disk as the
/// drive in it, and its other files will eventually be deleted.
pub fn require_outside_data(path: &Path) -> Result<(), super::key_files::InsideDrive> {
    let real = super::key_files::resolve(path);
    let taken_over = real.ancestors().filter(|dir| drive_in(dir).is_dir()).map(Path::to_owned);
    super::key_files::require_outside_drives(path, &Vec::from_iter(taken_over))
}

/// The inverse of [`drive_in`].
pub(crate) fn outer(drive: &Path) -> Option<&Path> {
    drive.ancestors().nth(2).filter(|dir| drive_in(dir) == drive)
}

pub(crate) fn has_minio(dir: &Path) -> bool {
    dir.join(SYSTEM_DIRECTORY).is_dir()
}

fn inspect(dir: &Path) -> Contents {
    Contents {
        has_minio: has_minio(dir),
        has_inner_drive: drive_in(dir).is_dir(),
        has_keys: state_in(dir).join(CLUSTER_FILE).exists(),
        is_drive: DriveDir::identity_path(dir).exists(),
        has_files: dir
            .read_dir()
            .is_ok_and(|entries| entries.flatten().any(|entry| !is_housekeeping(&entry.file_name().to_string_lossy()))),
        hangs: false,
    }
}

/// Inspects the directories in parallel. One that does not respond in time is marked `hangs`, and is handled later in startup.
fn inspect_all(dirs: &[PathBuf]) -> Vec<Contents> {
    let (sender, receiver) = mpsc::channel();
    for (position, dir) in dirs.iter().cloned().enumerate() {
        let sender = sender.clone();
        std::thread::spawn(move || sender.send((position, inspect(&dir))));
    }
    drop(sender);
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let mut all = vec![Contents { has_files: true, hangs: true, ..Contents::default() }; dirs.len()];
    while let Ok((position, contents)) = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        all[position] = contents;
    }
    all
}

/// If the listed directories are or were MinIO's, replaces them with the drives inside, and returns true. Changes no file.
pub fn locate(config: &mut NodeConfig, names_state: bool) -> Result<bool, TakeoverError> {
    let dirs: Vec<PathBuf> = config.drives.iter().map(|drive| outer(drive).unwrap_or(drive).to_owned()).collect();
    let found: Vec<_> = dirs.iter().zip(inspect_all(&dirs)).collect();
    let first = |holds: fn(&Contents) -> bool| found.iter().find(|(_, contents)| holds(contents)).map(|(dir, _)| *dir);
    let has_begun = first(|it| it.has_inner_drive).is_some();
    let can_begin =
        first(|it| it.has_minio).is_some() && first(|it| it.is_drive).is_none() && !config.is_cluster_node();
    if !has_begun && !can_begin {
        // MinIO's usual command, `server /data`, must also work in the container image with a new volume. That volume holds the
        // state directory and so cannot be a drive itself. Use the image's default drive inside it.
        if let [(dir, contents)] = &found[..]
            && !names_state
            && config.state == Path::new(IMAGE_STATE_DIR)
            && config.state.parent() == Some(dir)
            && (!contents.has_files || config.state.is_dir())
        {
            config.drives = vec![IMAGE_DRIVE.into()];
        }
        return Ok(false);
    }
    if let Some((dir, _)) =
        found.iter().find(|(dir, it)| !has_begun && it.has_minio && key_files::require_writable(dir).is_err())
    {
        return Err(TakeoverError::NotWritable(dir.to_path_buf()));
    }
    if !names_state && !config.is_cluster_node() {
        let new = first(|it| it.has_minio).filter(|_| !has_begun);
        config.state = state_in(first(|it| it.has_keys).or(new).ok_or(TakeoverError::NoKeys)?);
    }
    let state = key_files::resolve(&config.state);
    if state.ancestors().any(|dir| has_minio(dir) && !state.starts_with(dir.join(CAIRN_DIRECTORY))) {
        return Err(TakeoverError::StateInside(config.state.clone()));
    }
    let drive = |(dir, contents): &(&PathBuf, Contents)| match contents {
        Contents { has_minio: true, .. } | Contents { has_inner_drive: true, .. } => Some(drive_in(dir)),
        // Skip an empty directory. It may be the mount point of one of MinIO's drives, and must not be formatted.
        Contents { has_files: false, .. } if !has_begun => None,
        _ => Some(dir.to_path_buf()),
    };
    config.drives = found.iter().filter_map(drive).collect();
    config.taken_over =
        found.iter().filter(|(_, contents)| !contents.hangs).map(|(dir, _)| dir.to_path_buf()).collect();
    Ok(true)
}

/// Refuses a new store near MinIO's drives, where it would look as if the old data were lost. Call before formatting.
pub fn refuse_beside_minio(config: &NodeConfig, new_drives: &[PathBuf]) -> Result<(), TakeoverError> {
    let others = new_drives.iter().filter(|drive| config.taken_over.is_empty() || outer(drive).is_none());
    let mut nearby: Vec<PathBuf> = Vec::new();
    for drive in others {
        nearby.extend(key_files::resolve(drive).ancestors().map(Path::to_owned));
    }
    if new_drives == [Path::new(IMAGE_DRIVE)] && crate::config::host::is_image() && config.import.dirs.is_empty() {
        nearby.extend(image_volumes());
    }
    nearby
        .into_iter()
        .find(|dir| has_minio(dir) || drive_in(dir).is_dir())
        .map_or(Ok(()), |dir| Err(TakeoverError::BesideMinio(dir)))
}

fn image_volumes() -> impl Iterator<Item = PathBuf> {
    IMAGE_VOLUME_PARENTS.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path())
}

/// The state directory of a takeover, for a command that was given one of its directories or runs in the image.
pub fn find_state(dir: &Path) -> Option<PathBuf> {
    let in_image = (dir == Path::new(IMAGE_STATE_DIR)).then(image_volumes).into_iter().flatten();
    in_image.chain([dir.to_owned()]).map(|dir| state_in(&dir)).find(|state| state.join(CLUSTER_FILE).exists())
}

pub fn has_keys_on_drive(config: &NodeConfig) -> bool {
    let is_inside = |dir: &PathBuf| key_files::resolve(&config.state).starts_with(key_files::resolve(dir));
    config.taken_over.iter().any(is_inside)
}

/// Moves the key files from a taken-over drive to a newly configured state directory. The server does this itself, because the
/// container image has no tool for moving files.
#[derive(Debug)]
pub struct KeyMove {
    from: PathBuf,
    to: PathBuf,
}

impl KeyMove {
    /// Copies the key files from a taken-over drive to the state directory, unless that has keys. The cluster file comes last, so
    /// an interrupted copy is repeated.
    pub fn begin(config: &NodeConfig) -> Result<Option<Self>, TakeoverError> {
        let from = config.taken_over.iter().map(|dir| state_in(dir)).find(|state| state.join(CLUSTER_FILE).exists());
        let Some(from) = from.filter(|from| !is_same_file(&from.join(CLUSTER_FILE), &config.state.join(CLUSTER_FILE)))
        else {
            return Ok(None);
        };
        let moved = Self { from, to: config.state.clone() };
        if !moved.to.join(CLUSTER_FILE).exists() {
            moved.copy().map_err(|source| moved.failed(source))?;
        }
        Ok(Some(moved))
    }

    /// The files to move out of `from`, with the cluster file last.
    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files: Vec<PathBuf> =
            self.from.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        // Skip `nodes.json` and the witness file, because copies of them would not be valid.
        files.retain(|file| file.is_file() && *file != nodes_path(&self.from) && !file.ends_with(WITNESS_FILE));
        files.sort_by_key(|file| file.ends_with(CLUSTER_FILE));
        Ok(files)
    }

    fn copy_of(&self, file: &Path) -> PathBuf {
        self.to.join(file.file_name().unwrap_or_default())
    }

    fn copy(&self) -> io::Result<()> {
        key_files::create_directory(&self.to, 0o700)?;
        let temporary = self.to.join(TEMPORARY_FILE);
        for file in self.files()?.iter().filter(|file| !self.copy_of(file).exists()) {
            key_files::replace(&self.copy_of(file), &temporary, &fs::read(file)?)?;
        }
        Ok(())
    }

    /// Removes the originals of the copied files. Call it once the drives are locked. Returns whether the keys have left the
    /// drive.
    pub fn finish(self) -> Result<bool, TakeoverError> {
        let remove = || {
            // Use a probe file to detect that `from` and `to` are one directory. Device numbers can differ between two mounts.
            key_files::write_temporary(&self.to.join(TEMPORARY_FILE), &[])?;
            let is_same_directory = self.from.join(TEMPORARY_FILE).exists();
            fs::remove_file(self.to.join(TEMPORARY_FILE))?;
            for file in
                self.files()?.iter().filter(|file| !is_same_directory && !is_same_file(file, &self.copy_of(file)))
            {
                if fs::read(self.copy_of(file)).ok() == Some(fs::read(file)?) {
                    fs::remove_file(file)?;
                }
            }
            Ok(!self.from.join(CLUSTER_FILE).exists())
        };
        remove().map_err(|source| self.failed(source))
    }

    fn failed(&self, source: io::Error) -> TakeoverError {
        TakeoverError::Move { from: self.from.clone(), to: self.to.clone(), source }
    }
}

/// Whether both paths name the same file, even through a bind mount.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

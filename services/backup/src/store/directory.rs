//! Keeps backup files in a directory, which is often on a network filesystem.
//!
//! A file is written under a temporary name, synced and renamed. A label file marks the directory as a backup.
//! Other files are written only if it exists, so backups do not fill the local disk when the filesystem is not mounted.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::bulk::BURST_BYTES;
use cairn_core::lock::Mutex;
use cairn_core::units::{GIB, MIB};
use cairn_core::{Clock, Entropy, WallTime};
use cairn_journal::files::File;
use cairn_journal::{FileSystem, WriterMode};
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, oneshot};

use super::{BackupStore, ExternalStore, FILE_BYTES_MAX, FILES_MAX, FULL_ADVICE, ListedPack, StoreError};
use crate::name::{FileName, LABEL_NAME, PACK_DIRECTORY, parse_pack_name};

/// These two constants limit the threads of a process, because a call on a hung filesystem never frees its thread.
const THREADS_PER_DIRECTORY: usize = 4;
const BUSY_DIRECTORIES_MAX: usize = 8;

/// Large, because listing each page of packs reads the whole directory.
const PACKS_PER_PAGE: usize = 50_000;

/// A temporary file's name is this prefix, the time of creation and a random number.
const TEMPORARY_PREFIX: &str = ".cairn-tmp-";

/// Only older temporary files are removed, because a younger one may belong to a write on another node.
const TEMPORARY_AGE_MAX_MS: u64 = 3_600_000;

/// The interfaces that the external stores use. A process has one; clones share its limit on threads.
#[derive(Debug, Clone)]
pub struct StoreContext {
    files: Arc<dyn FileSystem>,
    mode: WriterMode,
    pub(super) clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    threads: Arc<Mutex<BTreeMap<PathBuf, Weak<Semaphore>>>>,
}

impl StoreContext {
    pub fn new(files: Arc<dyn FileSystem>, mode: WriterMode, clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        Self { files, mode, clock, entropy, threads: Arc::default() }
    }

    /// Runs a blocking call that concerns `dir` off the async runtime. The call continues if the future is dropped.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        dir: &Path,
        call: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        if self.mode == WriterMode::Task {
            return call();
        }
        let permit = self.threads_of(dir)?.acquire_owned().await.expect("the semaphore is never closed");
        let (done, result) = oneshot::channel();
        // Use a separate thread, because a hung call in the blocking pool would keep the runtime from shutting down.
        let thread = std::thread::Builder::new().name("backup-directory".to_owned()).spawn(move || {
            let result = call();
            drop(permit);
            drop(done.send(result));
        });
        thread.map_err(|error| unavailable(dir, "start a thread", error))?;
        result.await.map_err(|_| unavailable(dir, "finish a call", "its thread panicked"))?
    }

    fn threads_of(&self, dir: &Path) -> Result<Arc<Semaphore>, StoreError> {
        let mut threads = self.threads.lock();
        threads.retain(|_, permits| permits.strong_count() > 0);
        if let Some(permits) = threads.get(dir).and_then(Weak::upgrade) {
            return Ok(permits);
        }
        if threads.len() >= BUSY_DIRECTORIES_MAX {
            return Err(unavailable(dir, "start a call", "too many other directories do not respond"));
        }
        let permits = Arc::new(Semaphore::new(THREADS_PER_DIRECTORY));
        threads.insert(dir.to_owned(), Arc::downgrade(&permits));
        Ok(permits)
    }
}

#[derive(Debug, Clone)]
pub struct DirectoryStore {
    context: StoreContext,
    path: PathBuf,
}

fn unavailable(dir: &Path, action: &str, cause: impl std::fmt::Display) -> StoreError {
    StoreError::Unavailable(format!("backup directory {}: cannot {action}: {cause}", dir.display()))
}

/// The space that a backup leaves free on its filesystem, which may also hold drives or the state directory. It is more than the
/// free space that a drive needs to accept writes.
fn reserve_bytes(total_bytes: u64) -> u64 {
    (total_bytes / 20).clamp(256 * MIB, 4 * GIB).min(total_bytes / 2)
}

fn is_missing(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

impl DirectoryStore {
    pub fn new(context: StoreContext, path: PathBuf) -> Self {
        Self { context, path }
    }

    /// Runs a blocking call for the file `name`. Packs have their own threads, so that shipping the log never waits for them.
    fn run<T: Send + 'static>(
        &self,
        name: &str,
        call: impl FnOnce(&Self, &dyn FileSystem) -> Result<T, StoreError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, StoreError>> {
        let store = self.clone();
        let dir = self.directory_of(name);
        Box::pin(async move { self.context.run_blocking(&dir, move || call(&store, &*store.context.files)).await })
    }

    fn directory_of(&self, name: &str) -> PathBuf {
        if name.starts_with(PACK_DIRECTORY) { self.path.join(PACK_DIRECTORY) } else { self.path.clone() }
    }

    fn failed(&self, action: &'static str) -> impl Fn(io::Error) -> StoreError {
        move |error| unavailable(&self.path, action, error)
    }

    fn require_label(&self, files: &dyn FileSystem) -> Result<(), StoreError> {
        match files.open_read_only(&self.path.join(LABEL_NAME)) {
            Err(error) if is_missing(&error) => {
                let cause = format!("it has no file `{LABEL_NAME}`; check that its filesystem is mounted on this node");
                Err(unavailable(&self.path, "use it", cause))
            }
            opened => opened.map(drop).map_err(self.failed("open its label")),
        }
    }

    /// Creates the directory, but not its parent, which may be a mount point. A directory with other contents is refused.
    fn prepare(&self, files: &dyn FileSystem) -> Result<(), StoreError> {
        let entries = match (files.list(&self.path), self.path.parent()) {
            (Err(error), Some(parent)) if is_missing(&error) => {
                files.list(parent).map_err(self.failed("list its parent directory"))?;
                let created = files.create_dir_all(&self.path).and_then(|()| files.sync_dir(parent));
                return created.map_err(self.failed("create it"));
            }
            (entries, _) => entries.map_err(self.failed("list it"))?,
        };
        let is_foreign = |name: &str| {
            FileName::parse(name).is_none()
                && !name.starts_with('.')
                && name != PACK_DIRECTORY
                && !cairn_journal::files::is_housekeeping(name)
        };
        if entries.iter().all(|entry| entry.name != LABEL_NAME) && entries.iter().any(|entry| is_foreign(&entry.name)) {
            return Err(unavailable(&self.path, "use it", "it contains other files; choose an empty or new directory"));
        }
        Ok(())
    }

    fn write(&self, files: &dyn FileSystem, name: &str, contents: Bytes) -> Result<(), StoreError> {
        if name == LABEL_NAME { self.prepare(files) } else { self.require_label(files) }?;
        let space = files.space(&self.path).map_err(self.failed("measure its free space"))?;
        let dir = self.directory_of(name);
        let mut reserve = reserve_bytes(space.total_bytes);
        if dir != self.path {
            // Packs leave a larger reserve, because freeing packs requires space for the log and for new restore points.
            reserve += reserve / 4;
        }
        if space.available_bytes < reserve + contents.len() as u64 {
            let (free, reserve) = (space.available_bytes / MIB, reserve / MIB);
            let cause = format!("its filesystem has {free} MiB free, and a backup leaves {reserve} MiB. {FULL_ADVICE}");
            return Err(unavailable(&self.path, "write a file", cause));
        }
        let (now, random) = (self.context.clock.wall().0, self.context.entropy.next_u64());
        let temporary = self.path.join(format!("{TEMPORARY_PREFIX}{now}-{random:016x}"));
        let file = files.create(&temporary).map_err(self.failed("create a file"))?;
        // The filesystem may have been unmounted since the first check. Once the file is on the right one, the rename cannot go astray.
        if name != LABEL_NAME
            && let Err(error) = self.require_label(files)
        {
            drop(file);
            remove_temporary(files, &temporary);
            return Err(error);
        }
        let synced = write_in_bursts(&*file, contents);
        drop(file);
        let renamed = synced.and_then(|()| self.rename(files, &temporary, name));
        if renamed.is_err() {
            remove_temporary(files, &temporary);
        }
        renamed.and_then(|()| files.sync_dir(&dir)).map_err(self.failed("write a file"))
    }

    fn rename(&self, files: &dyn FileSystem, temporary: &Path, name: &str) -> io::Result<()> {
        let (dir, path) = (self.directory_of(name), self.path.join(name));
        if dir == self.path {
            return files.rename(temporary, &path);
        }
        // Sync the temporary name first: a rename into another directory is durable only if both names are durable.
        files.sync_dir(&self.path)?;
        match files.rename(temporary, &path) {
            // Without the label, the path is an empty mount point, in which nothing may be created.
            Err(error) if is_missing(&error) && self.require_label(files).is_ok() => {
                files.create_dir_all(&dir)?;
                files.sync_dir(&self.path)?;
                files.rename(temporary, &path)
            }
            result => result,
        }
    }

    fn read(&self, files: &dyn FileSystem, name: String) -> Result<Bytes, StoreError> {
        let path = self.path.join(&name);
        let file = match files.open_read_only(&path) {
            Err(error) if is_missing(&error) => return Err(StoreError::NotFound(name)),
            file => file.map_err(self.failed("open a file"))?,
        };
        let contents = file.len().and_then(|length| {
            let length = usize::try_from(length).ok().filter(|_| length <= FILE_BYTES_MAX);
            let mut contents = vec![0; length.ok_or(io::ErrorKind::FileTooLarge)?];
            file.read_exact_at(&mut contents, 0).map(|()| contents.into())
        });
        contents.map_err(|error| {
            // Report a wrong permission as `Unavailable`, because an `Unreadable` file is eventually replaced.
            let kind = if error.kind() == io::ErrorKind::PermissionDenied {
                StoreError::Unavailable
            } else {
                StoreError::Unreadable
            };
            kind(format!("backup file {}: {error}", path.display()))
        })
    }

    /// An I/O error does not count as damage to the file, because a network filesystem may have caused it.
    fn read_range(&self, files: &dyn FileSystem, name: String, range: Range<u64>) -> Result<Bytes, StoreError> {
        let file = match files.open_read_only(&self.path.join(&name)) {
            Err(error) if is_missing(&error) => {
                self.require_label(files)?;
                return Err(StoreError::NotFound(name));
            }
            file => file.map_err(self.failed("open a file"))?,
        };
        let end = file.len().map_err(self.failed("read a file"))?.min(range.end);
        let mut contents = vec![0; end.saturating_sub(range.start) as usize];
        file.read_exact_at(&mut contents, range.start.min(end)).map_err(self.failed("read a file"))?;
        Ok(contents.into())
    }

    fn scan_packs(&self, files: &dyn FileSystem, after: &str) -> Result<Vec<ListedPack>, StoreError> {
        let entries = match files.list(&self.path.join(PACK_DIRECTORY)) {
            Err(error) if is_missing(&error) => return self.require_label(files).map(|()| Vec::new()),
            entries => entries.map_err(self.failed("list its packs"))?,
        };
        let names =
            entries.into_iter().filter(|entry| !entry.is_dir).map(|entry| format!("{PACK_DIRECTORY}/{}", entry.name));
        let mut names: Vec<String> =
            names.filter(|name| name.as_str() > after && parse_pack_name(name, 0).is_some()).collect();
        names.sort_unstable();
        let mut listed = Vec::new();
        for name in names.iter().take(PACKS_PER_PAGE) {
            let length = match files.open_read_only(&self.path.join(name)).and_then(|file| file.len()) {
                Err(error) if is_missing(&error) => continue,
                length => length.map_err(self.failed("open a file"))?,
            };
            listed.extend(parse_pack_name(name, length).map(|file| ListedPack { file, is_deleted: false }));
        }
        Ok(listed)
    }

    /// Lists the backup files whose names begin with `prefix`, and removes the temporary files that a crash has left.
    fn scan(&self, files: &dyn FileSystem, prefix: &str) -> Result<Vec<(String, u64)>, StoreError> {
        let entries = match files.list(&self.path) {
            Err(error) if is_missing(&error) => Vec::new(),
            entries => entries.map_err(self.failed("list it"))?,
        };
        if entries.len() > FILES_MAX {
            return Err(unavailable(&self.path, "list it", format_args!("it has more than {FILES_MAX} files")));
        }
        let (now, mut listed) = (self.context.clock.wall().0, Vec::new());
        for name in
            entries.into_iter().filter(|entry| !entry.is_dir && entry.name.starts_with(prefix)).map(|entry| entry.name)
        {
            let path = self.path.join(&name);
            let created = name.strip_prefix(TEMPORARY_PREFIX).and_then(|rest| rest.split_once('-')?.0.parse().ok());
            if created.is_some_and(|created| now.abs_diff(created) > TEMPORARY_AGE_MAX_MS) {
                remove_temporary(files, &path);
            }
            // Skip the files of other programs without opening them: they may be unreadable, or pipes that block forever.
            if FileName::parse(&name).is_none() {
                continue;
            }
            match files.open_read_only(&path).and_then(|file| file.len()) {
                Err(error) if is_missing(&error) => {}
                length => listed.push((name, length.map_err(self.failed("open a file"))?)),
            }
        }
        Ok(listed)
    }

    fn remove(&self, files: &dyn FileSystem, names: &[String]) -> Result<(), StoreError> {
        self.require_label(files)?;
        for name in names {
            match files.remove(&self.path.join(name)) {
                Err(error) if is_missing(&error) => {}
                removed => removed.map_err(self.failed("delete a file"))?,
            }
        }
        // A call deletes only packs or only other files, so the first name determines the directory to sync.
        match files.sync_dir(&self.directory_of(names.first().map_or("", String::as_str))) {
            Err(error) if is_missing(&error) => Ok(()),
            synced => synced.map_err(self.failed("delete a file")),
        }
    }
}

/// Writes and syncs a file. One sync of a whole pack would delay the syncs of the log, if the directory shares a disk with it.
fn write_in_bursts(file: &dyn File, mut contents: Bytes) -> io::Result<()> {
    let mut offset = 0;
    loop {
        let burst = contents.split_to(contents.len().min(BURST_BYTES as usize));
        file.write_all_vectored_at(&[burst], offset)?;
        file.sync_data()?;
        if contents.is_empty() {
            return Ok(());
        }
        offset += BURST_BYTES;
    }
}

/// A failure is harmless: the filesystem may be read-only, and a later listing tries again.
fn remove_temporary(files: &dyn FileSystem, path: &Path) {
    if let Err(error) = files.remove(path) {
        tracing::debug!(path = %path.display(), %error, "cannot remove a temporary backup file");
    }
}

impl BackupStore for DirectoryStore {
    fn put<'a>(&'a self, name: &'a str, contents: Bytes) -> BoxFuture<'a, Result<(), StoreError>> {
        let owned = name.to_owned();
        self.run(name, move |store, files| store.write(files, &owned, contents))
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        let owned = name.to_owned();
        self.run(name, move |store, files| store.read(files, owned))
    }

    fn list(&self) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        self.list_prefix("")
    }

    fn list_prefix(&self, prefix: &'static str) -> BoxFuture<'_, Result<Vec<(String, u64)>, StoreError>> {
        self.run(prefix, move |store, files| store.scan(files, prefix))
    }

    fn delete<'a>(&'a self, names: &'a [String]) -> BoxFuture<'a, Result<(), StoreError>> {
        let names = names.to_vec();
        self.run("", move |store, files| store.remove(files, &names))
    }

    fn as_external(&self) -> Option<&dyn ExternalStore> {
        Some(self)
    }
}

impl ExternalStore for DirectoryStore {
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> BoxFuture<'a, Result<Bytes, StoreError>> {
        let owned = name.to_owned();
        self.run(name, move |store, files| store.read_range(files, owned, range))
    }

    fn list_packs<'a>(&'a self, after: Option<&'a str>) -> BoxFuture<'a, Result<Vec<ListedPack>, StoreError>> {
        let after = after.unwrap_or_default().to_owned();
        self.run(PACK_DIRECTORY, move |store, files| store.scan_packs(files, &after))
    }

    fn age<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Duration>, StoreError>> {
        Box::pin(async move { self.get_range(name, 0..1).await.map(|_| None) })
    }

    fn time(&self) -> BoxFuture<'_, Result<WallTime, StoreError>> {
        Box::pin(async { Ok(self.context.clock.wall()) })
    }

    fn renew_lock<'a>(&'a self, _: &'a str, _: WallTime) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async { Err(unavailable(&self.path, "lock a file", "only S3 has Object Lock")) })
    }
}

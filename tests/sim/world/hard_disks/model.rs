//! Disks of 7,200 rpm below a page cache. Each serves one request at a time, in the order of arrival.
//!
//! A filesystem call cannot block, so it queues its disk requests. The calling task waits for them at the next
//! [`DelayPoint::AfterCalls`] or in [`HardDisks::charge`]. All I/O occupies the disk, including I/O on LSM runs. Each file is
//! contiguous, and far from all others.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_journal::FileSystem;
use cairn_journal::files::{DelayPoint, DirEntry, File, FileIdentity, SimulatedDelay, Space};
use tokio::time::{Instant, sleep_until};

pub const BYTES_PER_SECOND: f64 = 200e6;

const HALF_ROTATION: Duration = Duration::from_micros(4170);
const SEEK: Duration = Duration::from_micros(8500);
const SEEK_WITHIN_FILE: Duration = Duration::from_millis(1);

const PAGE_BYTES: u64 = 4096;

/// Linux reads ahead this many pages when a page cache miss continues the previous read.
const READ_AHEAD_PAGES: u64 = 32;

#[derive(Debug, Default)]
struct Disk {
    idle_at: Option<Instant>,
    head: (PathBuf, u64),
}

#[derive(Debug, Default)]
struct CachedFile {
    pages: BTreeSet<u64>,
    dirty: Vec<Range<u64>>,
    written_end: u64,
    synced_end: u64,
}

#[derive(Debug, Default)]
struct State {
    disks: BTreeMap<PathBuf, Disk>,
    cache: BTreeMap<PathBuf, CachedFile>,
    /// For each task, the time at which its queued disk requests complete.
    tasks: HashMap<Option<tokio::task::Id>, Instant>,
    /// The number of seeks, keyed by the top-level directory or file within a drive.
    seeks: BTreeMap<String, u64>,
}

fn transfer(bytes: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)
}

fn pages(range: &Range<u64>) -> Range<u64> {
    range.start / PAGE_BYTES..range.end.div_ceil(PAGE_BYTES)
}

impl State {
    fn request(&mut self, path: &Path, range: Range<u64>) {
        let range = pages(&range).start * PAGE_BYTES..pages(&range).end * PAGE_BYTES;
        let disk = self.disks.entry(path.components().take(2).collect()).or_default();
        let (file, end) = std::mem::replace(&mut disk.head, (path.to_owned(), range.end));
        // Accessing the previous page again needs no seek, because the disk's own cache has it.
        let positioning = match (range.start + PAGE_BYTES).checked_sub(end) {
            _ if file != path => SEEK + HALF_ROTATION,
            gap => gap.map_or(Duration::MAX, transfer).min(SEEK_WITHIN_FILE + HALF_ROTATION),
        };
        if positioning > HALF_ROTATION {
            *self.seeks.entry(path.iter().nth(2).unwrap_or_default().display().to_string()).or_default() += 1;
        }
        self.occupy(path, positioning + transfer(range.end - range.start));
    }

    fn occupy(&mut self, path: &Path, time: Duration) {
        let now = Instant::now();
        let disk = self.disks.entry(path.components().take(2).collect()).or_default();
        let done = *disk.idle_at.insert(disk.idle_at.unwrap_or(now).max(now) + time);
        let task = self.tasks.entry(tokio::task::try_id()).or_insert(now);
        *task = done.max(*task + time);
    }

    fn access_inode(&mut self, path: &Path) {
        self.request(&path.join("inode"), 0..PAGE_BYTES);
    }

    fn file(&mut self, path: &Path) -> &mut CachedFile {
        self.cache.entry(path.to_owned()).or_default()
    }
}

/// Each directory below the root is a disk.
#[derive(Debug, Clone)]
pub struct HardDisks {
    files: Arc<dyn FileSystem>,
    state: Arc<Mutex<State>>,
}

impl HardDisks {
    /// The page cache is empty.
    pub fn new(files: Arc<dyn FileSystem>) -> Self {
        Self { files, state: Arc::default() }
    }

    /// Evicts the runs from the page cache. Otherwise most rows of this small store would be cached by the jobs that run at a
    /// start.
    pub fn evict_runs(&self) {
        let mut state = self.state.lock();
        state
            .cache
            .iter_mut()
            .filter(|(path, _)| path.iter().any(|name| name == "runs"))
            .for_each(|(_, file)| file.pages.clear());
    }

    pub fn take_seeks(&self) -> BTreeMap<String, u64> {
        std::mem::take(&mut self.state.lock().seeks)
    }

    /// Runs `work`, and delays it by the simulated disk time of its file operations, as if they blocked.
    pub async fn charge<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let mut output = None;
        loop {
            let step = std::future::poll_fn(|cx| {
                if let Poll::Ready(ready) = work.as_mut().poll(cx) {
                    output = Some(ready);
                }
                let delay = self.simulated_delay(Path::new("/"), DelayPoint::AfterCalls);
                if output.is_some() || delay.is_some() { Poll::Ready(delay) } else { Poll::Pending }
            });
            if let Some(delay) = step.await {
                delay.await;
            }
            if let Some(output) = output {
                return output;
            }
        }
    }

    fn wrap(&self, path: &Path, file: Arc<dyn File>) -> Arc<dyn File> {
        self.state.lock().file(path);
        Arc::new(HardDiskFile { file, path: path.to_owned(), state: self.state.clone() })
    }
}

macro_rules! forward {
    ($inner:ident: $($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> io::Result<$result> { self.$inner.$name($($argument),*) })*
    };
}

impl FileSystem for HardDisks {
    forward! { files:
        create_dir_all(path: &Path) -> ();
        list(path: &Path) -> Vec<DirEntry>;
        rename(from: &Path, to: &Path) -> ();
        remove(path: &Path) -> ();
        space(path: &Path) -> Space;
        identity(path: &Path) -> FileIdentity;
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.state.lock().cache.remove(path);
        Ok(self.wrap(path, self.files.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file = self.files.open(path)?;
        if !self.state.lock().cache.contains_key(path) {
            self.state.lock().access_inode(path);
        }
        Ok(self.wrap(path, file))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.state.lock().access_inode(path);
        self.files.sync_dir(path)
    }

    fn open_dir(&self, path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Ok(Arc::new(Self { files: self.files.open_dir(path)?, state: self.state.clone() }))
    }

    fn simulated_delay(&self, _: &Path, _: DelayPoint) -> Option<SimulatedDelay> {
        Some(Box::pin(sleep_until(self.state.lock().tasks.remove(&tokio::task::try_id())?)))
    }
}

#[derive(Debug)]
struct HardDiskFile {
    file: Arc<dyn File>,
    path: PathBuf,
    state: Arc<Mutex<State>>,
}

impl HardDiskFile {
    /// Writes the data and returns the pages that it covers. The disk time is charged at the next sync.
    fn write(&self, parts: &[Bytes], offset: u64) -> io::Result<Range<u64>> {
        let range = offset..offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let mut state = self.state.lock();
        let cached = state.file(&self.path);
        cached.written_end = cached.written_end.max(range.end);
        cached.dirty.push(range.clone());
        self.file.write_all_vectored_at(parts, offset).map(|()| pages(&range))
    }

    fn first_missing(&self, range: &Range<u64>) -> Option<u64> {
        let mut state = self.state.lock();
        let cached = state.file(&self.path);
        pages(range).find(|page| !cached.pages.contains(page))
    }

    fn read(&self, range: Range<u64>) -> io::Result<()> {
        if self.file.next_data(range.start)?.is_some_and(|data| data < range.end) {
            self.state.lock().request(&self.path, range);
        }
        Ok(())
    }
}

impl File for HardDiskFile {
    forward! { file:
        allocate(length: u64) -> ();
        punch(offset: u64, length: u64) -> ();
        next_data(offset: u64) -> Option<u64>;
        truncate(length: u64) -> ();
        len() -> u64;
        allocated_bytes() -> u64;
        identity() -> FileIdentity;
        try_lock() -> bool;
    }

    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.write(parts, offset).map(|pages| self.state.lock().file(&self.path).pages.extend(pages))
    }

    fn write_all_vectored_at_direct(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.write(parts, offset).map(drop)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let range = offset..offset + buffer.len() as u64;
        if let Some(first) = self.first_missing(&range) {
            let is_sequential = first > 0 && self.state.lock().file(&self.path).pages.contains(&(first - 1));
            let end = pages(&range).end.max(if is_sequential { first + READ_AHEAD_PAGES } else { 0 });
            self.read(first * PAGE_BYTES..end * PAGE_BYTES)?;
            self.state.lock().file(&self.path).pages.extend(first..end);
        }
        self.file.read_exact_at(buffer, offset)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        Ok(self.first_missing(&(offset..offset + buffer.len() as u64)).is_none()
            && self.file.read_exact_at_cached(buffer, offset)?)
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(offset..offset + buffer.len() as u64)?;
        self.file.read_exact_at_direct(buffer, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let cached = state.file(&self.path);
        let has_new_blocks = std::mem::replace(&mut cached.synced_end, cached.written_end) < cached.written_end;
        for range in std::mem::take(&mut cached.dirty) {
            state.request(&self.path, range);
        }
        // New blocks need a commit of the filesystem's own journal.
        if has_new_blocks {
            state.access_inode(&self.path)
        } else {
            state.occupy(&self.path, HALF_ROTATION)
        }
        self.file.sync_data()
    }
}

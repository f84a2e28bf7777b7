//! The reserve file, and the order in which changes to it become durable.
//!
//! ```text
//! commit:  sync the data -> write one copy of the table -> sync -> write the other copy -> sync
//! ```
//!
//! With this order, the table of files never refers to data that is not durable, one copy of it is always complete, and damage to
//! one copy loses nothing. An extent is reused only after a commit that no longer lists it, and after its last reader has closed
//! the file. After a failed write or sync the state of the device is unknown, and all changes are rejected until the next start.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::units::MIB;

use super::allocator::{Allocator, Class, UNIT_BYTES, first_bytes, locate, total_bytes};
use super::table::{DATA_START, Entry, FILES_MAX, NAME_BYTES_MAX, SLOT_BYTES, Table};
use super::{RESERVE_FILE, ReserveUsage};
use crate::files::{File, FileSystem, is_read_only};

/// The longest log segment that the reserve accepts. It holds the largest group. The journal responds to the refusal of a longer
/// segment by creating a short one, whose space can be reused sooner.
const LOG_FILE_BYTES_MAX: u64 = 20 * MIB;

static ZEROS: [u8; UNIT_BYTES as usize] = [0; UNIT_BYTES as usize];

#[derive(Debug)]
pub(super) struct Store {
    files: Arc<dyn FileSystem>,
    root: PathBuf,
    backing: OnceLock<Arc<dyn File>>,
    /// Serializes all changes and is held during their I/O. Readers do not take it.
    writer: Mutex<Writer>,
    /// Whether the table on the device differs from the one in memory.
    dirty: AtomicBool,
    names: Mutex<BTreeMap<String, Arc<Stored>>>,
    allocator: Arc<Mutex<Allocator>>,
}

#[derive(Debug, Default)]
struct Writer {
    sequence: u64,
    /// Which of the table's two copies a commit writes first. The copy that was loaded is written last, because it may be the
    /// only intact one.
    first_slot: u64,
    failure: Option<(io::ErrorKind, String)>,
}

/// The part of one file that is in the reserve. Dropping it frees its extents.
#[derive(Debug)]
pub(super) struct Stored {
    pub prefix_bytes: u64,
    class: Class,
    layout: Mutex<Layout>,
    allocator: Arc<Mutex<Allocator>>,
}

#[derive(Debug, Default)]
struct Layout {
    bytes: u64,
    extents: Vec<Range<u64>>,
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{RESERVE_FILE} is damaged: {reason}"))
}

fn exhausted() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the filesystem and the metadata reserve are full")
}

impl Stored {
    /// The length of the part in the reserve.
    pub fn bytes(&self) -> u64 {
        self.layout.lock().bytes
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        let layout = self.layout.get_mut();
        self.allocator.lock().trim(self.class, &mut layout.extents, 0);
    }
}

impl Store {
    pub fn open(files: Arc<dyn FileSystem>, root: &Path) -> io::Result<Self> {
        let store = Self {
            files,
            root: root.to_owned(),
            backing: OnceLock::new(),
            writer: Mutex::default(),
            dirty: AtomicBool::new(false),
            names: Mutex::default(),
            allocator: Arc::default(),
        };
        match store.files.open(&root.join(RESERVE_FILE)) {
            Ok(file) => store.load(&**store.backing.get_or_init(|| file))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(store)
    }

    fn load(&self, file: &dyn File) -> io::Result<()> {
        let length = file.len()?;
        if self.allocator.lock().set_size(length) < DATA_START {
            return Ok(());
        }
        let (slot, table, differ) = match read_tables(file)? {
            (Some(first), Some(second)) if first.sequence < second.sequence => (1, second, true),
            (Some(first), second) => (0, first.clone(), second != Some(first)),
            (None, Some(second)) => (1, second, true),
            (None, None) => return Err(damaged("neither copy of its table is valid")),
        };
        *self.writer.lock() = Writer { sequence: table.sequence, first_slot: 1 - slot, failure: None };
        self.dirty.store(differ, Ordering::SeqCst);
        let mut orphans = false;
        for Entry { name, prefix_bytes, stored_bytes, extents } in table.entries {
            // The file's prefix (its part on the filesystem) is missing if its creation or removal was interrupted. The part in
            // the reserve is useless without it, so skip the entry.
            let prefix = (prefix_bytes > 0).then(|| self.files.open(&self.root.join(&name))).transpose();
            if prefix.is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                orphans = true;
                continue;
            }
            let class = Class::of(&name);
            let claimed = extents.iter().all(|extent| self.allocator.lock().claim(class, extent));
            if !claimed || total_bytes(&extents) < stored_bytes || prefix_bytes > i64::MAX as u64 {
                return Err(damaged("its table lists extents that it does not have"));
            }
            let layout = Mutex::new(Layout { bytes: stored_bytes, extents });
            let stored = Stored { prefix_bytes, class, layout, allocator: self.allocator.clone() };
            self.names.lock().insert(name, Arc::new(stored));
        }
        // Remove the skipped entries from the stored table now. Otherwise a new ordinary file of the same name could be mistaken
        // for the missing prefix after a restart.
        if orphans {
            match self.change(|writer| self.commit(writer)) {
                // The other files can still be read, and no new file can be created.
                Err(error) if is_read_only(&error) => {}
                committed => committed?,
            }
        }
        Ok(())
    }

    pub fn usage(&self) -> ReserveUsage {
        self.allocator.lock().usage()
    }

    pub fn free_bytes(&self) -> u64 {
        self.allocator.lock().free_bytes()
    }

    pub fn get(&self, name: &str) -> Option<Arc<Stored>> {
        self.names.lock().get(name).cloned()
    }

    pub fn names_in(&self, directory: &Path) -> Vec<String> {
        let names = self.names.lock();
        let inside = names.keys().map(Path::new).filter(|name| name.parent() == Some(directory));
        inside.filter_map(|name| Some(name.file_name()?.to_str()?.to_owned())).collect()
    }

    /// Grows the reserve to `bytes`, and syncs it. Without the sync, a crash could free the new space for another program to
    /// take.
    pub fn grow(&self, bytes: u64) -> io::Result<()> {
        let (size, bytes) = (self.usage().size_bytes, bytes - bytes % UNIT_BYTES);
        if bytes <= size {
            return Ok(());
        }
        let file = match self.backing.get() {
            Some(file) => file,
            None => {
                let path = self.root.join(RESERVE_FILE);
                let file = match self.files.create(&path) {
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => self.files.open(&path)?,
                    created => created?,
                };
                self.files.sync_dir(&self.root)?;
                self.backing.get_or_init(|| file)
            }
        };
        file.allocate_range(size, bytes - size)?;
        self.change(|writer| writer.check(file.sync_data()))?;
        self.allocator.lock().set_size(bytes);
        Ok(())
    }

    pub fn shrink(&self, bytes: u64) -> io::Result<()> {
        let _writer = self.writer.lock();
        let before = self.usage().size_bytes;
        let size = self.allocator.lock().set_size(bytes.max(DATA_START));
        if size < before { self.backing()?.truncate(size) } else { Ok(()) }
    }

    /// Adds an empty continuation of a file whose first `prefix_bytes` are in an ordinary file. Durable with the next sync.
    pub fn add(&self, name: &str, prefix_bytes: u64) -> io::Result<Arc<Stored>> {
        self.change(|_| {
            let mut names = self.names.lock();
            if self.free_bytes() == 0 || names.len() >= FILES_MAX || name.len() > NAME_BYTES_MAX {
                return Err(exhausted());
            }
            let (class, allocator) = (Class::of(name), self.allocator.clone());
            let stored = Arc::new(Stored { prefix_bytes, class, layout: Mutex::default(), allocator });
            names.insert(name.to_owned(), stored.clone());
            self.dirty.store(true, Ordering::SeqCst);
            Ok(stored)
        })
    }

    pub fn remove(&self, name: &str) -> io::Result<()> {
        self.change(|writer| {
            let _until_committed = self.names.lock().remove(name);
            self.commit(writer)
        })
    }

    pub fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if to.len() > NAME_BYTES_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        self.change(|writer| {
            let mut names = self.names.lock();
            let stored = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            let _until_committed = names.insert(to.to_owned(), stored);
            drop(names);
            self.commit(writer)
        })
    }

    /// Writes to the part of a file that is in the reserve; `offset` is relative to that part. A gap after its current end is
    /// filled with zeros.
    pub fn write(&self, stored: &Stored, bytes: &Bytes, offset: u64) -> io::Result<()> {
        self.change(|writer| {
            let (file, end) = (self.backing()?, offset + bytes.len() as u64);
            let (gap, targets) = {
                let mut layout = stored.layout.lock();
                let missing = end.saturating_sub(total_bytes(&layout.extents));
                let too_long = stored.class == Class::Log && end > LOG_FILE_BYTES_MAX;
                if missing > 0
                    && (too_long || !self.allocator.lock().extend(stored.class, &mut layout.extents, missing))
                {
                    return Err(exhausted());
                }
                (locate(&layout.extents, layout.bytes..offset), locate(&layout.extents, offset..end))
            };
            for range in gap {
                let zeros = |at: u64| Bytes::from_static(&ZEROS[..(range.end - at).min(UNIT_BYTES) as usize]);
                let parts: Vec<Bytes> = range.clone().step_by(ZEROS.len()).map(zeros).collect();
                writer.check(file.write_all_vectored_at(&parts, range.start))?;
            }
            let mut rest = bytes.clone();
            for range in targets {
                let part = rest.split_to((range.end - range.start) as usize);
                writer.check(file.write_all_vectored_at(&[part], range.start))?;
            }
            let mut layout = stored.layout.lock();
            if end > layout.bytes {
                layout.bytes = end;
                self.dirty.store(true, Ordering::SeqCst);
            }
            Ok(())
        })
    }

    /// Durably shortens the part of a file that is in the reserve to `bytes`.
    pub fn truncate(&self, stored: &Stored, bytes: u64) -> io::Result<()> {
        self.change(|writer| {
            stored.layout.lock().bytes = bytes;
            self.commit(writer)?;
            let mut layout = stored.layout.lock();
            self.allocator.lock().trim(stored.class, &mut layout.extents, bytes);
            Ok(())
        })
    }

    /// Maps a range of a file's part in the reserve to ranges of the reserve file. Returns that file and those ranges.
    pub fn locate(&self, stored: &Stored, range: Range<u64>) -> io::Result<(&dyn File, Vec<Range<u64>>)> {
        let layout = stored.layout.lock();
        if range.end > layout.bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok((self.backing()?, locate(&layout.extents, range)))
    }

    pub fn sync(&self) -> io::Result<()> {
        self.change(|writer| match self.dirty.load(Ordering::SeqCst) {
            true => self.commit(writer),
            false => writer.check(self.backing()?.sync_data()),
        })
    }

    /// Makes the names of the files durable. Costs nothing while the reserve is not in use.
    pub fn sync_names(&self) -> io::Result<()> {
        if self.dirty.load(Ordering::SeqCst) { self.sync() } else { Ok(()) }
    }

    fn backing(&self) -> io::Result<&dyn File> {
        self.backing.get().map(|file| &**file).ok_or_else(exhausted)
    }

    fn change<T>(&self, change: impl FnOnce(&mut Writer) -> io::Result<T>) -> io::Result<T> {
        let mut writer = self.writer.lock();
        match &writer.failure {
            Some((kind, reason)) => {
                Err(io::Error::new(*kind, format!("an earlier write to {RESERVE_FILE} failed: {reason}")))
            }
            None => change(&mut writer),
        }
    }

    fn commit(&self, writer: &mut Writer) -> io::Result<()> {
        let file = self.backing()?;
        let entry = |(name, stored): (&String, &Arc<Stored>)| {
            let layout = stored.layout.lock();
            let extents = first_bytes(&layout.extents, layout.bytes);
            Entry { name: name.clone(), prefix_bytes: stored.prefix_bytes, stored_bytes: layout.bytes, extents }
        };
        writer.sequence = writer.sequence.saturating_add(1);
        let table = Table { sequence: writer.sequence, entries: self.names.lock().iter().map(entry).collect() };
        let bytes = [Bytes::from(table.encode())];
        writer.check(file.sync_data())?;
        for slot in [writer.first_slot, 1 - writer.first_slot] {
            writer.check(file.write_all_vectored_at(&bytes, slot * SLOT_BYTES).and_then(|()| file.sync_data()))?;
        }
        self.dirty.store(false, Ordering::SeqCst);
        Ok(())
    }
}

impl Writer {
    fn check(&mut self, result: io::Result<()>) -> io::Result<()> {
        result.inspect_err(|error| self.failure = Some((error.kind(), error.to_string())))
    }
}

/// Reads both copies of the table. A copy with a bad sector counts as damaged if the other one is valid.
fn read_tables(file: &dyn File) -> io::Result<(Option<Table>, Option<Table>)> {
    let is_newer_format = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
    match (Table::read(file, 0), Table::read(file, 1)) {
        (Err(error), Ok(Some(second))) if !is_newer_format(&error) => Ok((None, Some(second))),
        (Ok(Some(first)), Err(error)) if !is_newer_format(&error) => Ok((Some(first), None)),
        (first, second) => Ok((first?, second?)),
    }
}

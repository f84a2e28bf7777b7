//! The state of the simulated disk: visible, pending and durable names and file contents.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cairn_core::Entropy;
use cairn_core::entropy::SeededEntropy;
use rustix::io::Errno;

use super::content::{Change, Content, PAGE_BYTES, pages};
use super::plan::{FaultPlan, FileOperation, SilentFault};
use super::ranges::Ranges;
use cairn_filesystem::{DirEntry, Space};

mod directories;

/// An inode number.
pub(super) type FileId = u64;

/// The granularity at which the parts of a write can be reordered.
const SECTOR_BYTES: u64 = 512;

/// The durable state at one point in time.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    files: BTreeMap<FileId, Content>,
    names: BTreeMap<PathBuf, FileId>,
    dirs: BTreeSet<PathBuf>,
}

#[derive(Debug, Default)]
struct Inode {
    visible: Content,
    durable: Content,
    /// Each page as it was before its last write.
    overwritten: Content,
    /// Unsynced changes, in order.
    pending: Vec<Change>,
    unreadable: Ranges,
    locked: bool,
}

/// A directory change. Each is atomic in a crash, including a rename.
#[derive(Debug, Clone)]
enum NameChange {
    Link(PathBuf, FileId),
    Unlink(PathBuf),
    Rename(PathBuf, PathBuf),
}

#[derive(Debug)]
pub(super) struct Disk {
    pub plan: FaultPlan,
    pub fail_next: Vec<(FileOperation, String)>,
    pub corrupt_next: Vec<(SilentFault, String)>,
    pub power_off_after: Option<u64>,
    pub changes: u64,
    /// Incremented by each crash, which invalidates open files.
    pub boot: u64,
    powered_off: bool,
    entropy: Arc<SeededEntropy>,
    next_id: FileId,
    files: BTreeMap<FileId, Inode>,
    visible: BTreeMap<PathBuf, FileId>,
    durable: BTreeMap<PathBuf, FileId>,
    pending: Vec<NameChange>,
    dirs: BTreeSet<PathBuf>,
    dir_ids: BTreeMap<PathBuf, FileId>,
}

enum Outcome {
    Done,
    /// Returns an error, but may take effect.
    Fails,
}

impl Disk {
    pub fn new(seed: u64, plan: FaultPlan, snapshot: Snapshot) -> Self {
        let next_id = snapshot.files.keys().next_back().map_or(1, |last| last + 1);
        let inode = |content: Content| Inode { visible: content.clone(), durable: content, ..Inode::default() };
        Self {
            plan,
            fail_next: Vec::new(),
            corrupt_next: Vec::new(),
            power_off_after: None,
            changes: 0,
            boot: 0,
            powered_off: false,
            entropy: SeededEntropy::new(seed),
            next_id,
            files: snapshot.files.into_iter().map(|(id, content)| (id, inode(content))).collect(),
            visible: snapshot.names.clone(),
            durable: snapshot.names,
            pending: Vec::new(),
            dirs: snapshot.dirs,
            dir_ids: BTreeMap::new(),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        let file = |id: &FileId| self.files.get(id).map(|inode| (*id, inode.durable.clone()));
        Snapshot {
            files: self.durable.values().filter_map(file).collect(),
            names: self.durable.clone(),
            dirs: self.dirs.clone(),
        }
    }

    pub fn crash(&mut self) {
        self.boot += 1;
        self.powered_off = false;
        self.power_off_after = None;
        for change in std::mem::take(&mut self.pending) {
            if self.coin() {
                apply_name(&mut self.durable, &change);
            }
        }
        self.visible = self.durable.clone();
        let named: BTreeSet<FileId> = self.durable.values().copied().collect();
        self.files.retain(|id, _| named.contains(id));
        let ids: Vec<FileId> = self.files.keys().copied().collect();
        for id in ids {
            let pending = std::mem::take(&mut self.inode(id).pending);
            let survivors: Vec<Change> = pending.into_iter().flat_map(|change| self.survivors(change)).collect();
            let inode = self.inode(id);
            survivors.iter().for_each(|change| inode.durable.apply(change));
            inode.visible = inode.durable.clone();
            inode.locked = false;
        }
    }

    // Names.

    pub fn create(&mut self, path: &Path) -> io::Result<FileId> {
        self.check_parent(path)?;
        if self.visible.contains_key(path) || self.dirs.contains(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if self.plan.filled {
            return self.check_power().and(Err(io::ErrorKind::StorageFull.into()));
        }
        let outcome = self.change(FileOperation::Name, path)?;
        let id = self.next_id;
        self.next_id += 1;
        self.files.insert(id, Inode::default());
        self.change_name(NameChange::Link(path.to_owned(), id));
        outcome.result().map(|()| id)
    }

    pub fn open(&mut self, path: &Path) -> io::Result<FileId> {
        self.check_power()?;
        self.visible.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        self.check_power()?;
        self.dirs.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    pub fn list(&mut self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.check_power()?;
        if !self.is_dir(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let entry = |child: &PathBuf, is_dir| {
            (child.parent() == Some(path))
                .then(|| child.file_name())
                .flatten()
                .map(|name| DirEntry { name: name.to_string_lossy().into_owned(), is_dir })
        };
        let files = self.visible.keys().filter_map(|child| entry(child, false));
        let mut entries: Vec<DirEntry> = files.chain(self.dirs.iter().filter_map(|child| entry(child, true))).collect();
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.check_parent(to)?;
        if !self.visible.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let outcome = self.change(FileOperation::Name, to)?;
        self.change_name(NameChange::Rename(from.to_owned(), to.to_owned()));
        outcome.result()
    }

    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        if self.dirs.contains(path) {
            if !self.list(path)?.is_empty() {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            self.dirs.remove(path);
            self.dir_ids.remove(path);
            return Ok(());
        }
        if !self.visible.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let outcome = self.change(FileOperation::Name, path)?;
        self.change_name(NameChange::Unlink(path.to_owned()));
        outcome.result()
    }

    pub fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        if !self.is_dir(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        // A failed directory sync leaves the changes pending instead of dropping them, because a real filesystem keeps them in
        // its journal.
        self.change(FileOperation::SyncDir, path)?.result()?;
        for change in std::mem::take(&mut self.pending) {
            if change.touches(path) {
                apply_name(&mut self.durable, &change);
            } else {
                self.pending.push(change);
            }
        }
        Ok(())
    }

    pub fn space(&mut self) -> io::Result<Space> {
        self.check_power()?;
        let available_bytes = self.plan.capacity_bytes.saturating_sub(self.used_bytes());
        let available_bytes = if self.plan.filled { 0 } else { available_bytes };
        Ok(Space { available_bytes, total_bytes: self.plan.capacity_bytes })
    }

    // Files.

    pub fn write(&mut self, id: FileId, path: &Path, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.check_power()?;
        let mut bytes = BytesMut::with_capacity(parts.iter().map(Bytes::len).sum());
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        let range = pages(offset..offset + bytes.len() as u64);
        let Inode { overwritten, visible, .. } = self.inode(id);
        overwritten.copy_pages(visible, range.clone());
        self.change_file(id, path, Change::Write { offset, bytes: bytes.freeze() })?;
        self.inode(id).unreadable.remove(range);
        Ok(())
    }

    pub fn allocate(&mut self, id: FileId, path: &Path, length: u64) -> io::Result<()> {
        self.change_file(id, path, Change::Allocate { length })
    }

    pub fn truncate(&mut self, id: FileId, path: &Path, length: u64) -> io::Result<()> {
        self.change_file(id, path, Change::Truncate { length })
    }

    pub fn punch(&mut self, id: FileId, path: &Path, offset: u64, length: u64) -> io::Result<()> {
        if !self.plan.punches {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.change_file(id, path, Change::Punch { offset, length })
    }

    pub fn read(&mut self, id: FileId, path: &Path, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.check_read(id, path, offset, buffer.len())?;
        self.inode(id).visible.read(buffer, offset);
        self.falsify_read(id, buffer, offset);
        Ok(())
    }

    /// Returns what the device holds, which excludes writes dropped by a failed sync. Makes nothing durable.
    pub fn read_device(&mut self, id: FileId, path: &Path, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if !self.plan.device_reads {
            return Err(io::ErrorKind::Unsupported.into());
        }
        self.check_read(id, path, offset, buffer.len())?;
        let inode = self.inode(id);
        if inode.pending.is_empty() {
            inode.durable.read(buffer, offset);
        } else {
            let mut content = inode.durable.clone();
            inode.pending.iter().for_each(|change| content.apply(change));
            content.read(buffer, offset);
        }
        self.falsify_read(id, buffer, offset);
        Ok(())
    }

    pub fn sync_data(&mut self, id: FileId, path: &Path) -> io::Result<()> {
        let power = !self.powered_off;
        match self.change(FileOperation::Sync, path) {
            Ok(Outcome::Done) => {
                let inode = self.inode(id);
                let Inode { pending, durable, .. } = inode;
                pending.drain(..).for_each(|change| durable.apply(&change));
                Ok(())
            }
            Ok(Outcome::Fails) => {
                if power && self.powered_off {
                    // The power failed during the sync. The changes stay pending until the crash resolves them.
                    return Err(no_power());
                }
                // After a failed sync, the kernel keeps the dirty data visible but never writes it again, so only a random part
                // reaches the device. Changes of length and holes are journaled separately, and stay pending.
                let pending = std::mem::take(&mut self.inode(id).pending);
                let arrived = pending.into_iter().flat_map(|change| match change {
                    Change::Write { .. } => self.survivors(change),
                    _ => vec![change],
                });
                let arrived: Vec<Change> = arrived.collect();
                self.inode(id).pending = arrived;
                Err(failure())
            }
            Err(error) => Err(error),
        }
    }

    pub fn next_data(&mut self, id: FileId, offset: u64) -> io::Result<Option<u64>> {
        self.check_power()?;
        Ok(self.inode(id).visible.next_data(offset).filter(|_| !self.plan.false_holes))
    }

    pub fn len(&mut self, id: FileId) -> io::Result<u64> {
        self.check_power()?;
        Ok(self.inode(id).visible.length)
    }

    pub fn allocated_bytes(&mut self, id: FileId) -> io::Result<u64> {
        self.check_power()?;
        Ok(self.inode(id).visible.allocated.total() * PAGE_BYTES)
    }

    pub fn try_lock(&mut self, id: FileId) -> bool {
        let inode = self.inode(id);
        !std::mem::replace(&mut inode.locked, true)
    }

    pub fn unlock(&mut self, id: FileId) {
        if let Some(inode) = self.files.get_mut(&id) {
            inode.locked = false;
        }
    }

    pub fn misses_cache(&mut self) -> bool {
        let chance = self.plan.cache_miss;
        self.chance(chance)
    }

    pub fn flip_bit(&mut self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        let id = self.open(path)?;
        let inode = self.inode(id);
        if offset >= inode.visible.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        inode.visible.flip_bit(offset, bit);
        if offset < inode.durable.length {
            inode.durable.flip_bit(offset, bit);
        }
        Ok(())
    }

    pub fn rot(&mut self, dir: &Path, chance: f64) -> usize {
        let ids: Vec<FileId> =
            self.visible.iter().filter(|(path, _)| path.starts_with(dir)).map(|(_, &id)| id).collect();
        let mut flipped = 0;
        for id in ids {
            for start in self.inode(id).durable.written_pages() {
                if !self.chance(chance) {
                    continue;
                }
                let mut page = [0; PAGE_BYTES as usize];
                self.inode(id).durable.read(&mut page, start);
                // Pick a nonzero byte, because a log page is mostly zero padding, in which a flipped bit would test little.
                let used: Vec<u64> = (start..).zip(page).filter(|(_, byte)| *byte != 0).map(|(at, _)| at).collect();
                let (offset, bit) = (used[self.below(used.len() as u64) as usize], self.below(8) as u8);
                let Inode { visible, durable, .. } = self.inode(id);
                [visible, durable].into_iter().filter(|it| offset < it.length).for_each(|it| it.flip_bit(offset, bit));
                flipped += 1;
            }
        }
        flipped
    }

    pub fn set_unreadable(&mut self, path: &Path, range: std::ops::Range<u64>) -> io::Result<()> {
        let id = self.open(path)?;
        let inode = self.inode(id);
        inode.unreadable = Ranges::default();
        inode.unreadable.insert(pages(range));
        Ok(())
    }

    // Faults.

    /// Decides the outcome of a mutation from the power state and the fault plan.
    fn change(&mut self, operation: FileOperation, path: &Path) -> io::Result<Outcome> {
        self.check_writable()?;
        self.changes += 1;
        if let Some(left) = &mut self.power_off_after {
            if *left == 0 {
                self.powered_off = true;
                return Ok(Outcome::Fails);
            }
            *left -= 1;
        }
        let chance = match operation {
            FileOperation::Write => self.plan.write_error,
            FileOperation::Sync => self.plan.sync_error,
            FileOperation::Read | FileOperation::Name | FileOperation::SyncDir => 0.0,
        };
        let fails = self.take_failure(operation, path) || self.chance(chance);
        Ok(if fails { Outcome::Fails } else { Outcome::Done })
    }

    fn change_file(&mut self, id: FileId, path: &Path, change: Change) -> io::Result<()> {
        self.check_writable()?;
        let needed = self.inode(id).visible.pages_needed(&change) * PAGE_BYTES;
        if needed > 0 && (self.plan.filled || self.used_bytes() + needed > self.plan.capacity_bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let outcome = self.change(FileOperation::Write, path)?;
        // Any part of a failed write may have been applied.
        let done = match outcome {
            Outcome::Done => vec![change],
            Outcome::Fails => self.survivors(change),
        };
        let silent_fault = self.take_silent_fault(path);
        for change in done {
            let inode = self.inode(id);
            inode.visible.apply(&change);
            match (silent_fault, change) {
                (None, change) => inode.pending.push(change),
                (Some(SilentFault::Lost), _) => {}
                (Some(SilentFault::Misdirected), Change::Write { bytes, .. }) => self.misdirect(bytes),
                (Some(SilentFault::Misdirected), change) => inode.pending.push(change),
            }
        }
        outcome.result()
    }

    /// Overwrites a random page-aligned range of a random file, on the device only.
    fn misdirect(&mut self, bytes: Bytes) {
        let ids: Vec<FileId> =
            self.files.iter().filter(|(_, inode)| inode.durable.length >= PAGE_BYTES).map(|(&id, _)| id).collect();
        if ids.is_empty() {
            return;
        }
        let victim = ids[self.below(ids.len() as u64) as usize];
        let length = self.inode(victim).durable.length;
        let offset = self.below(length / PAGE_BYTES) * PAGE_BYTES;
        let bytes = bytes.slice(..bytes.len().min((length - offset) as usize));
        self.inode(victim).pending.push(Change::Write { offset, bytes });
    }

    /// Turns a successful read into a misdirected or a stale one, as the plan says. The stored data is unchanged.
    fn falsify_read(&mut self, id: FileId, buffer: &mut [u8], offset: u64) {
        if self.chance(self.plan.misdirected_read) {
            // Half of the time, take the wrong data from the same file, because that is the most likely to pass for the right
            // data.
            let other = self.below(self.files.len() as u64) as usize;
            let source = if self.coin() { id } else { *self.files.keys().nth(other).expect("the index is in range") };
            let starts = self.inode(source).visible.written_pages();
            let start = starts.get(self.below(starts.len().max(1) as u64) as usize).copied().unwrap_or(0);
            self.inode(source).visible.read(buffer, start + offset % PAGE_BYTES);
        } else if !buffer.is_empty() && self.chance(self.plan.stale_read) {
            let page = (offset + self.below(buffer.len() as u64)) / PAGE_BYTES * PAGE_BYTES;
            let (start, end) = (page.max(offset), (page + PAGE_BYTES).min(offset + buffer.len() as u64));
            self.inode(id).overwritten.read(&mut buffer[(start - offset) as usize..(end - offset) as usize], start);
        }
    }

    fn take_silent_fault(&mut self, path: &Path) -> Option<SilentFault> {
        let path = path.to_string_lossy();
        let hit = self.corrupt_next.iter().position(|(_, end)| path.ends_with(end.as_str()));
        hit.map(|hit| self.corrupt_next.remove(hit).0)
    }

    /// The part of an interrupted change that takes effect: all, nothing, or a part of a write or hole.
    fn survivors(&mut self, change: Change) -> Vec<Change> {
        if let Change::Punch { offset, length } = change
            && self.plan.tears_holes
            && self.coin()
        {
            let end = offset.saturating_add(length);
            let cut = (offset + self.below(end - offset + 1)).next_multiple_of(PAGE_BYTES).min(end);
            let punched = if self.coin() { offset..cut } else { cut..end };
            return vec![Change::Punch { offset: punched.start, length: punched.end - punched.start }];
        }
        let Change::Write { offset, bytes } = change else {
            return if self.coin() { vec![change] } else { Vec::new() };
        };
        let length = bytes.len() as u64;
        let piece = |range: std::ops::Range<u64>| Change::Write {
            offset: offset + range.start,
            bytes: bytes.slice(range.start as usize..range.end as usize),
        };
        match self.entropy.next_u64() % 5 {
            0 => Vec::new(),
            1 => vec![piece(0..length)],
            // Torn at any byte: a prefix or a suffix survives.
            2 => vec![piece(0..self.below(length + 1))],
            3 => vec![piece(self.below(length + 1)..length)],
            // Any subset of the sectors survives.
            _ => {
                let first = SECTOR_BYTES - offset % SECTOR_BYTES;
                let mut cuts = vec![0];
                cuts.extend((0..).map(|n| first + n * SECTOR_BYTES).take_while(|&cut| cut < length));
                cuts.push(length);
                cuts.windows(2).filter(|_| self.coin()).map(|pair| piece(pair[0]..pair[1])).collect()
            }
        }
    }

    fn check_read(&mut self, id: FileId, path: &Path, offset: u64, length: usize) -> io::Result<()> {
        self.check_power()?;
        let chance = self.plan.read_error;
        if self.take_failure(FileOperation::Read, path) || self.chance(chance) {
            return Err(failure());
        }
        let end = offset + length as u64;
        let inode = self.inode(id);
        if end > inode.visible.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if inode.unreadable.overlaps(pages(offset..end)) {
            return Err(failure());
        }
        Ok(())
    }

    fn take_failure(&mut self, operation: FileOperation, path: &Path) -> bool {
        let path = path.to_string_lossy();
        let hit = self.fail_next.iter().position(|(op, end)| *op == operation && path.ends_with(end.as_str()));
        hit.map(|hit| self.fail_next.remove(hit)).is_some()
    }

    pub fn check_writable(&self) -> io::Result<()> {
        self.check_power()?;
        if self.plan.read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(()) }
    }

    fn check_power(&self) -> io::Result<()> {
        if self.powered_off { Err(no_power()) } else { Ok(()) }
    }

    fn chance(&mut self, chance: f64) -> bool {
        // Draw only for nonzero probabilities, so that a plan without faults does not advance the generator.
        chance > 0.0 && (self.entropy.next_u64() >> 11) as f64 / ((1u64 << 53) as f64) < chance
    }

    fn coin(&mut self) -> bool {
        self.entropy.next_u64() & 1 == 1
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.entropy.next_u64() % bound
    }

    // Bookkeeping.

    fn inode(&mut self, id: FileId) -> &mut Inode {
        self.files.get_mut(&id).expect("an open file has an inode")
    }

    fn is_dir(&self, path: &Path) -> bool {
        path.parent().is_none() || path.as_os_str().is_empty() || self.dirs.contains(path)
    }

    fn check_parent(&self, path: &Path) -> io::Result<()> {
        match path.parent() {
            Some(parent) if self.is_dir(parent) => Ok(()),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn change_name(&mut self, change: NameChange) {
        apply_name(&mut self.visible, &change);
        self.pending.push(change);
    }

    fn used_bytes(&self) -> u64 {
        let named: BTreeSet<&FileId> = self.visible.values().collect();
        named.iter().filter_map(|id| self.files.get(id)).map(|inode| inode.visible.allocated.total() * PAGE_BYTES).sum()
    }
}

impl NameChange {
    fn touches(&self, dir: &Path) -> bool {
        match self {
            Self::Link(path, _) | Self::Unlink(path) => path.parent() == Some(dir),
            Self::Rename(from, to) => from.parent() == Some(dir) || to.parent() == Some(dir),
        }
    }
}

impl Outcome {
    fn result(self) -> io::Result<()> {
        match self {
            Self::Done => Ok(()),
            Self::Fails => Err(failure()),
        }
    }
}

fn apply_name(names: &mut BTreeMap<PathBuf, FileId>, change: &NameChange) {
    match change {
        NameChange::Link(path, id) => {
            names.insert(path.clone(), *id);
        }
        NameChange::Unlink(path) => {
            names.remove(path);
        }
        NameChange::Rename(from, to) => {
            if let Some(id) = names.remove(from) {
                names.insert(to.clone(), id);
            }
        }
    }
}

fn failure() -> io::Error {
    Errno::IO.into()
}

fn no_power() -> io::Error {
    io::Error::other("the power is off")
}

//! Opens a journal. All segments are inspected before anything is changed.
//!
//! ```text
//! inspect  read footers and headers; scan unsealed segments, with direct I/O after the durable end
//! plan     decide what is kept, truncated or damaged, and whether the newest segment can be resumed
//! apply    sync and seal scanned segments, remove empty ones
//! report   pass each record to the owner
//! ```

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::judge::{Told, Verdict, durable_end, judge};
use super::scan::{Search, Stop, find_key, scan};
use super::source::{Source, View};
use super::{Damage, DamageKind, Owner, Recovery, undone};
use crate::error::JournalError;
use crate::files::{DirEntry, File, Files};
use crate::format::{
    BLOCK_BYTES, Entry, EntryKind, Footer, Look, SegmentHeader, SegmentKey, block_of, segment_ordinal,
};
use crate::journal::Journal;
use crate::options::{Options, OwnerKind};
use crate::seal::seal;
use crate::sealed::{Holes, Presence, RollCall, read_footer};
use crate::segments::{Counts, Segment, Segments};
use crate::writer::{Active, Writer};

/// The classification of a file that is named like a segment.
enum Kind {
    /// Has a valid footer. Footers are read again later instead of being held in memory.
    Sealed,
    /// Must be scanned.
    Unsealed(SegmentKey, Footing),
    /// Created but never used.
    Stillborn,
    /// Could not be identified because of read errors. It may hold records.
    Unread,
    /// Contains no data of this journal.
    Unknown,
}

/// Why a segment is treated as unsealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Footing {
    None,
    /// The footer could not be read. It must not be overwritten, because the next start may succeed.
    Unread,
}

struct Opening<'a> {
    segments: Arc<Segments>,
    options: Options,
    owner: &'a mut dyn Owner,
    recovery: Recovery,
    next_sequence: u64,
    /// The highest ordinal in any file name.
    last_ordinal: Option<u32>,
    active: Option<Active>,
    /// Probed once, because the whole journal is on one filesystem.
    holes: Option<Holes>,
}

pub(crate) fn open(
    files: Arc<dyn Files>,
    dir: &Path,
    options: Options,
    owner: &mut dyn Owner,
) -> Result<(Journal, Recovery), JournalError> {
    let names = prepare(&*files, dir)?;
    let segments = Arc::new(Segments::new(files, dir.to_owned(), options.open_files_max));
    let recovery = Recovery { clean: true, ..Recovery::default() };
    let mut opening =
        Opening { segments, options, owner, recovery, next_sequence: 0, last_ordinal: None, active: None, holes: None };
    let ordinals = opening.sort_names(names);

    // Inspect and plan.
    let mut kinds = Vec::with_capacity(ordinals.len());
    for &ordinal in &ordinals {
        kinds.push((ordinal, opening.look(ordinal)?));
    }
    // An unreadable segment may be the newest, so an older one must not be treated as the tail.
    let ours = |kind: &Kind| matches!(kind, Kind::Sealed | Kind::Unsealed(..) | Kind::Unread);
    let newest = kinds.iter().rev().find(|(_, kind)| ours(kind)).map(|&(ordinal, _)| ordinal);
    let mut scanned = Vec::new();
    for (ordinal, kind) in &kinds {
        if let Kind::Unsealed(key, footing) = kind {
            let mut verdict = opening.scan(*key, newest == Some(*ordinal))?;
            if *footing == Footing::Unread {
                (verdict.unreadable, verdict.resumable) = (true, false);
            }
            scanned.push((*ordinal, verdict));
        }
    }

    // Apply and report.
    let mut scanned = scanned.into_iter();
    let mut removed = false;
    for (ordinal, kind) in kinds {
        removed |= match kind {
            Kind::Sealed => opening.take_sealed(ordinal)?,
            Kind::Unsealed(key, _) => {
                let (scanned_ordinal, verdict) = scanned.next().expect("every unsealed segment was scanned");
                assert_eq!(scanned_ordinal, ordinal);
                opening.take_scanned(key, verdict, newest == Some(ordinal))?
            }
            Kind::Stillborn => opening.remove(ordinal)?,
            Kind::Unread => opening.leave_unread(ordinal)?,
            Kind::Unknown => {
                opening.recovery.segments_unknown += 1;
                false
            }
        };
    }
    if removed {
        let dir = &opening.segments.dir;
        opening.segments.files.sync_dir(dir).map_err(|source| JournalError::io("sync directory", dir, source))?;
    }
    // Skip the ordinals of all files named like segments, including foreign ones, to avoid collisions.
    let next_ordinal = match opening.last_ordinal {
        None => 1,
        Some(last) => last.checked_add(1).ok_or_else(|| {
            let source = io::Error::new(io::ErrorKind::InvalidData, "segment ordinals are exhausted");
            JournalError::io("number a new segment in", dir, source)
        })?,
    };
    let Opening { segments, options, recovery, next_sequence, active, .. } = opening;
    let writer = Writer::new(segments.clone(), options, active, next_ordinal, next_sequence);
    Ok((Journal::new(segments, writer), recovery))
}

/// Lists the directory, creating it if necessary.
fn prepare(files: &dyn Files, dir: &Path) -> Result<Vec<DirEntry>, JournalError> {
    match files.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            files.create_dir_all(dir).map_err(|source| JournalError::io("create", dir, source))?;
            if let Some(parent) = dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
                files.sync_dir(parent).map_err(|source| JournalError::io("sync directory", parent, source))?;
            }
            files.list(dir)
        }
        result => result,
    }
    .map_err(|source| JournalError::io("list", dir, source))
}

impl Opening<'_> {
    /// Returns the segment ordinals in ascending order, and records other names as foreign.
    fn sort_names(&mut self, names: Vec<DirEntry>) -> Vec<u32> {
        let mut ordinals = Vec::new();
        for entry in names {
            let ordinal = segment_ordinal(&entry.name);
            self.last_ordinal = self.last_ordinal.max(ordinal);
            match ordinal {
                Some(ordinal) if !entry.is_dir => ordinals.push(ordinal),
                _ if self.recovery.foreign.len() < Recovery::FOREIGN_MAX => self.recovery.foreign.push(entry.name),
                _ => {}
            }
        }
        ordinals.sort_unstable();
        ordinals
    }

    fn open_file(&self, ordinal: u32) -> Result<(PathBuf, Arc<dyn File>, u64), JournalError> {
        let path = self.segments.path(ordinal);
        let file = self.segments.files.open(&path).map_err(|source| JournalError::io("open", &path, source))?;
        let length = file.len().map_err(|source| JournalError::io("get the length of", &path, source))?;
        Ok((path, file, length))
    }

    fn look(&self, ordinal: u32) -> Result<Kind, JournalError> {
        let (path, file, length) = self.open_file(ordinal)?;
        let footing = match footer_of(&*file, ordinal, length, &path, self.options.owner) {
            Ok(Some(_)) => return Ok(Kind::Sealed),
            Ok(None) => Footing::None,
            Err(JournalError::Io { .. }) => Footing::Unread,
            Err(error) => return Err(error),
        };
        let source = Source::new(&*file, View::Kernel, length);
        if source.end < BLOCK_BYTES {
            return Ok(if length == 0 { Kind::Stillborn } else { Kind::Unknown });
        }
        let block = source.read(0, BLOCK_BYTES);
        match block.as_ref().map(|block| SegmentHeader::decode(block, ordinal)) {
            Ok(Look::Sound(header)) => {
                check_owner(&path, header.owner, self.options.owner)?;
                return Ok(Kind::Unsealed(header.key, footing));
            }
            Ok(Look::Newer(newer)) => return Err(JournalError::newer(&path, newer)),
            Ok(Look::Zero | Look::Bad) | Err(_) => {}
        }
        // Every group header also has the nonce, so a damaged segment header loses nothing.
        let searched = find_key(&source, ordinal).map_err(|stop| stopped(&path, stop))?;
        if let Search::Found(key) = searched {
            return Ok(Kind::Unsealed(key, footing));
        }
        let rest_is_zero = nothing_behind_header(&source).map_err(|source| JournalError::io("read", &path, source))?;
        let read = footing == Footing::None && searched == Search::Nothing;
        Ok(match block {
            Ok(block) if read && rest_is_zero && SegmentHeader::may_be_torn(&block) => Kind::Stillborn,
            Ok(_) if read => Kind::Unknown,
            Ok(_) | Err(_) => Kind::Unread,
        })
    }

    fn scan(&mut self, key: SegmentKey, newest: bool) -> Result<Verdict, JournalError> {
        let (path, file, length) = self.open_file(key.ordinal)?;
        let source = Source::new(&*file, View::Kernel, length);
        let shown = scan(&source, key, BLOCK_BYTES, None).map_err(|stop| stopped(&path, stop))?;
        let source = Source::new(&*file, View::Device, length);
        let owner: &mut dyn Owner = self.owner;
        let mut kept = scan(&source, key, durable_end(&shown), Some(owner)).map_err(|stop| stopped(&path, stop))?;
        self.recovery.device_unread |= source.device_unread.get();
        undone::mark(&*file, &mut kept);
        Ok(judge(key.ordinal, &shown, &kept, newest))
    }

    /// Recovers a sealed segment from its footer, reading only small records. Returns whether it was removed.
    fn take_sealed(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        let (path, file, length) = self.open_file(ordinal)?;
        let Some(mut footer) = footer_of(&*file, ordinal, length, &path, self.options.owner)? else {
            let source = io::Error::new(io::ErrorKind::InvalidData, "the footer changed while the journal was opened");
            return Err(JournalError::io("read", &path, source));
        };
        let holes = self.holes(&*file, length, &path)?;
        let (key, mut roll) = (footer.trailer.key, RollCall::new(&*file));
        let told: Vec<Told> =
            footer.entries.iter_mut().map(|entry| look_at_sealed(&mut roll, &key, entry, holes)).collect();
        if !told.is_empty() && told.iter().all(|told| *told == Told::Gone) {
            self.recovery.records_gone += told.len() as u64;
            return self.remove(ordinal);
        }
        let counts = Counts { length, end: length, sealed: true, ..counts(&footer.entries, &*file, holes) };
        self.next_sequence = self.next_sequence.max(footer.trailer.next_sequence);
        self.add(Segment::new(key, counts), &told);
        Ok(false)
    }

    fn holes(&mut self, file: &dyn File, length: u64, path: &Path) -> Result<Holes, JournalError> {
        if let Some(holes) = self.holes {
            return Ok(holes);
        }
        let holes =
            Holes::of(file, length).map_err(|source| JournalError::io("probe hole punching in", path, source))?;
        self.holes = Some(holes);
        Ok(holes)
    }

    /// Resumes, seals or removes a scanned segment, or leaves it unchanged. Returns whether it was removed.
    fn take_scanned(&mut self, key: SegmentKey, verdict: Verdict, newest: bool) -> Result<bool, JournalError> {
        let (path, file, length) = self.open_file(key.ordinal)?;
        self.recovery.segments_scanned += 1;
        self.recovery.clean &= verdict.resumable || !newest;
        self.next_sequence = self.next_sequence.max(verdict.next_sequence);
        let any_gone = verdict.entries.iter().any(|entry| entry.kind == EntryKind::Gone);
        let holes = if any_gone { self.holes(&*file, length, &path)? } else { Holes::Nothing };
        let counts = Counts { length, end: verdict.end.min(length), ..counts(&verdict.entries, &*file, holes) };
        if verdict.resumable {
            sync_kept(&*file, &path)?;
            let segment = Segment::new(key, counts);
            self.add(segment.clone(), &verdict.told);
            self.segments.keep_open(key.ordinal, file.clone());
            self.active = Some(Active::new(segment, file, verdict.end, verdict.entries, true));
            return Ok(false);
        }
        let nothing_kept = verdict.told.iter().all(|told| match told {
            Told::Found(_) => false,
            Told::Gone => true,
            Told::Damaged(damage) => damage.kind == DamageKind::Torn,
        });
        if nothing_kept && !verdict.unreadable {
            self.tell(&verdict.told);
            self.recovery.cut_bytes += verdict.cut_bytes;
            return self.remove(key.ordinal);
        }
        // A footer must not record deletes that may not be durable. An unsealed segment is scanned again at the next
        // start.
        let not_redone = |error: &io::Error| tracing::warn!(path = %path.display(), %error, "failed to repeat deletes during recovery; the segment stays unsealed until the next start");
        let in_doubt =
            verdict.unreadable || undone::redo(&*file, &key, &verdict.entries).inspect_err(not_redone).is_err();
        sync_kept(&*file, &path)?;
        let sealed = if in_doubt {
            None
        } else {
            let (end, entries) = (verdict.end, &verdict.entries);
            match seal(&*file, key, self.options.owner, end, verdict.next_sequence, entries) {
                Ok(length) => Some(length),
                Err(source) if source.kind() == io::ErrorKind::StorageFull => None,
                Err(source) => return Err(JournalError::io("seal", &path, source)),
            }
        };
        let counts = match sealed {
            Some(length) => {
                self.recovery.cut_bytes += verdict.cut_bytes;
                Counts { length, end: length, sealed: true, ..counts }
            }
            None => {
                self.recovery.segments_unsealed += 1;
                Counts { end: length, ..counts }
            }
        };
        self.add(Segment::new(key, counts), &verdict.told);
        Ok(false)
    }

    /// Reports an unidentifiable segment file and leaves it for the next start.
    fn leave_unread(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        let (_, _, length) = self.open_file(ordinal)?;
        self.recovery.clean = false;
        self.recovery.segments_unsealed += 1;
        let kind = DamageKind::Unreadable;
        self.tell(&[Told::Damaged(Damage { kind, name: None, segment: ordinal, offset: 0, length })]);
        Ok(false)
    }

    fn add(&mut self, segment: Arc<Segment>, told: &[Told]) {
        self.recovery.segments += 1;
        self.segments.insert(segment);
        self.tell(told);
    }

    fn tell(&mut self, told: &[Told]) {
        for told in told {
            match told {
                Told::Found(info) => {
                    self.recovery.records += 1;
                    self.owner.found(info);
                }
                Told::Gone => self.recovery.records_gone += 1,
                Told::Damaged(damage) => {
                    match damage.kind {
                        DamageKind::Torn => self.recovery.torn += 1,
                        DamageKind::Damaged => self.recovery.damaged += 1,
                        DamageKind::Unreadable => self.recovery.unreadable += 1,
                    }
                    self.owner.damaged(damage);
                }
            }
        }
    }

    fn remove(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        let path = self.segments.path(ordinal);
        self.segments.files.remove(&path).map_err(|source| JournalError::io("remove", &path, source))?;
        self.recovery.segments_removed += 1;
        Ok(true)
    }
}

/// Checks whether a record in a footer was punched or damaged since, and updates the entry.
fn look_at_sealed(roll: &mut RollCall<'_>, key: &SegmentKey, entry: &mut Entry, holes: Holes) -> Told {
    let ordinal = key.ordinal;
    let damaged = |kind| {
        let (offset, length) = (entry.offset, entry.stored_bytes());
        Told::Damaged(Damage { kind, name: entry.name, segment: ordinal, offset, length })
    };
    if entry.kind == EntryKind::Gone {
        return Told::Gone;
    }
    let Some(info) = entry.info(ordinal) else { return damaged(DamageKind::Damaged) };
    let (kind, told) = match roll.presence(key, entry, holes) {
        Ok(Presence::There) => (EntryKind::Record, Told::Found(info)),
        Ok(Presence::Gone) => (EntryKind::Gone, Told::Gone),
        Ok(Presence::Damaged) => (EntryKind::Damaged, damaged(DamageKind::Damaged)),
        Err(_) => (EntryKind::Damaged, damaged(DamageKind::Unreadable)),
    };
    entry.kind = kind;
    told
}

/// Computes a segment's space accounting from its entries.
fn counts(entries: &[Entry], file: &dyn File, holes: Holes) -> Counts {
    let mut counts = Counts::default();
    let mut by_block = entries.chunk_by(|a, b| block_of(a.offset) == block_of(b.offset)).peekable();
    while let Some(sharing) = by_block.next() {
        for entry in sharing {
            match entry.kind {
                EntryKind::Record => {
                    counts.live_records += 1;
                    counts.live_bytes += entry.stored_bytes();
                }
                EntryKind::Damaged => counts.damaged_bytes += entry.stored_bytes(),
                EntryKind::Gone => {}
            }
        }
        if holes == Holes::Tell && sharing.iter().all(|entry| entry.kind == EntryKind::Gone) {
            let blocks = block_of(sharing[0].offset)..sharing[0].end();
            let next = by_block.peek().map_or(blocks.end, |next| block_of(next[0].offset));
            counts.punched_bytes += given_back(file, &blocks, next);
        }
    }
    counts
}

/// The length of the hole at `blocks`. A batch punch may extend it up to the `next` record.
fn given_back(file: &dyn File, blocks: &Range<u64>, next: u64) -> u64 {
    // Without `SEEK_DATA`, assume that the blocks were punched.
    let end = file.next_data(blocks.start).map_or(blocks.end, |data| data.map_or(next, |data| data.min(next)));
    // A torn write or a zeroed envelope still occupies space.
    if end < blocks.end { 0 } else { end - blocks.start }
}

/// Returns the footer if it is valid, after checking its owner kind. Read errors are [`JournalError::Io`].
fn footer_of(
    file: &dyn File,
    ordinal: u32,
    length: u64,
    path: &Path,
    owner: OwnerKind,
) -> Result<Option<Footer>, JournalError> {
    match read_footer(file, ordinal, length).map_err(|source| JournalError::io("read the footer of", path, source))? {
        Look::Sound(footer) => {
            check_owner(path, footer.trailer.owner, owner)?;
            Ok(Some(footer))
        }
        Look::Newer(newer) => Err(JournalError::newer(path, newer)),
        Look::Zero | Look::Bad => Ok(None),
    }
}

/// Recovered data may be only in the device's volatile cache. It is synced before it is reported and before a footer
/// lists it: a footer whose sync fails stays in the page cache, and the next start would trust it.
fn sync_kept(file: &dyn File, path: &Path) -> Result<(), JournalError> {
    file.sync_data().map_err(|source| JournalError::io("sync", path, source))
}

fn nothing_behind_header(source: &Source<'_>) -> io::Result<bool> {
    let mut at = BLOCK_BYTES;
    while let Some(block_at) = source.next_block(at)? {
        let length = (1024 * 1024).min(source.end - block_at);
        if source.read(block_at, length)?.iter().any(|&byte| byte != 0) {
            return Ok(false);
        }
        at = block_at + length;
    }
    Ok(true)
}

fn check_owner(path: &Path, found: OwnerKind, expected: OwnerKind) -> Result<(), JournalError> {
    if found == expected { Ok(()) } else { Err(JournalError::Foreign { path: path.to_owned(), found, expected }) }
}

fn stopped(path: &Path, stop: Stop) -> JournalError {
    match stop {
        Stop::Newer(newer) => JournalError::newer(path, newer),
        Stop::Failed(source) => JournalError::io("read", path, source),
    }
}

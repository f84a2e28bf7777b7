//! Opens a journal. All segments are inspected before anything is changed.
//!
//! ```text
//! inspect  read the index file, and the footers and headers of other segments;
//!          scan unsealed segments, with direct I/O after the durable end
//! plan     decide what is kept, truncated or damaged, and whether the newest segment can be resumed
//! apply    sync and seal scanned segments, remove empty ones, bring the index file up to date
//! report   pass each record to the owner
//! ```
//!
//! A journal that is [unwritable](Options::unwritable) skips the third step, and reports the same records.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_core::units::MIB;

use super::plan::{Finding, SegmentPlan, durable_end, plan_segment};
use super::scan::{KeySearch, ScanError, find_key, scan};
use super::source::{ReadMode, Source};
use super::{Damage, DamageKind, RecoveryHandler, RecoveryReport, redo_deletes};
use crate::error::JournalError;
use crate::files::{DirEntry, File, FileSystem, is_full};
use crate::format::{
    BLOCK_BYTES, Decoded, Entry, EntryKind, Footer, Frame, SegmentHeader, SegmentKey, Summary, block_start,
    segment_ordinal,
};
use crate::index_file::{self, IndexFile, LoadedIndex};
use crate::journal::Journal;
use crate::options::{Options, OwnerKind};
use crate::seal::seal;
use crate::sealed::{HoleSupport, Presence, PresenceChecker, is_durable, read_footer};
use crate::segments::{Segment, SegmentUsage, Segments};
use crate::writer::{ActiveSegment, Writer};

/// The classification of a file that is named like a segment.
enum SegmentKind {
    /// Sealed, and described by the index file. It is not opened.
    Indexed,
    /// Has a valid footer. Footers are read again later instead of being held in memory.
    Sealed,
    /// Must be scanned.
    Unsealed(SegmentKey, FooterState),
    /// Created but never used.
    Unused,
    /// Could not be identified because of read errors. It may hold records.
    Unreadable,
    /// Has no valid header, but has unrecognizable data after it. A crash cannot cause that, because the header is synced first.
    Overwritten,
    /// Contains no data of this journal.
    Unknown,
}

/// Why a segment is treated as unsealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FooterState {
    Missing,
    /// The footer could not be read. It must not be overwritten, because the next start may succeed.
    Unreadable,
}

struct Opener<'a> {
    segments: Arc<Segments>,
    options: Options,
    handler: &'a mut dyn RecoveryHandler,
    recovery: RecoveryReport,
    next_sequence: u64,
    /// The highest ordinal in any file name or in the index file.
    last_ordinal: Option<u32>,
    active: Option<ActiveSegment>,
    /// Probed once, because the whole journal is on one filesystem.
    holes: Option<HoleSupport>,
    loaded: Option<LoadedIndex>,
    /// Set only after the segments have been inspected, because starting the index file writes to the drive.
    index: Option<IndexFile>,
}

pub(crate) fn open(
    files: Arc<dyn FileSystem>,
    dir: &Path,
    options: Options,
    handler: &mut dyn RecoveryHandler,
) -> Result<(Journal, RecoveryReport), JournalError> {
    let names = prepare(&*files, dir)?;
    let segments = Arc::new(Segments::new(files, dir.to_owned(), options.open_files_max));
    let recovery = RecoveryReport { clean: true, ..RecoveryReport::default() };
    let holes = known_hole_support(&options);
    let mut opener = Opener {
        segments,
        options,
        handler,
        recovery,
        next_sequence: 0,
        last_ordinal: None,
        active: None,
        holes,
        loaded: None,
        index: None,
    };
    let ordinals = opener.sort_names(names);

    // Inspect and plan.
    opener.load_index(&ordinals);
    let count = ordinals.len() as u64;
    let mut kinds = Vec::with_capacity(ordinals.len());
    for (done, &ordinal) in (1..).zip(&ordinals) {
        kinds.push((ordinal, opener.classify(ordinal)?));
        opener.handler.progress(done, 2 * count);
    }
    // Only the newest segment can end in a torn write, or be resumed. Unreadable and overwritten segments count here, so that an
    // older segment is not mistaken for the newest.
    let ours = |kind: &SegmentKind| !matches!(kind, SegmentKind::Unused | SegmentKind::Unknown);
    let newest = kinds.iter().rev().find(|(_, kind)| ours(kind)).map(|&(ordinal, _)| ordinal);
    let mut scanned = opener.scan_unsealed(&kinds, newest)?.into_iter();

    // Apply and report.
    let mut removed = Vec::new();
    let unreadable = kinds.iter().filter(|(_, kind)| matches!(kind, SegmentKind::Unreadable)).map(|it| it.0).collect();
    opener.start_index();
    for (done, (ordinal, kind)) in (count + 1..).zip(kinds) {
        let is_removed = match kind {
            SegmentKind::Indexed => opener.recover_indexed(ordinal)?,
            SegmentKind::Sealed => opener.recover_sealed(ordinal)?,
            SegmentKind::Unsealed(key, _) => {
                let (scanned_ordinal, plan) = scanned.next().expect("every unsealed segment was scanned");
                assert_eq!(scanned_ordinal, ordinal);
                opener.recover_scanned(key, plan, newest == Some(ordinal))?
            }
            SegmentKind::Unused => opener.remove(ordinal)?,
            SegmentKind::Unreadable => opener.report_unreadable(ordinal)?,
            SegmentKind::Overwritten | SegmentKind::Unknown => {
                opener.recovery.segments_unknown += 1;
                opener.recovery.newest_overwritten |= newest == Some(ordinal);
                false
            }
        };
        if is_removed {
            removed.push(ordinal);
        }
        opener.handler.progress(done, 2 * count);
    }
    if !removed.is_empty() {
        let dir = &opener.segments.dir;
        opener.segments.files.sync_dir(dir).map_err(|source| JournalError::io("sync directory", dir, source))?;
    }
    if let Some(index) = &mut opener.index {
        index.finish_start(&removed);
    }
    // Skip the ordinals of all files named like segments, including foreign ones, to avoid collisions.
    let next_ordinal = match opener.last_ordinal {
        None => 1,
        Some(last) => last.checked_add(1).ok_or_else(|| {
            let source = io::Error::other("segment ordinals are exhausted");
            JournalError::io("number a new segment in", dir, source)
        })?,
    };
    let Opener { segments, options, recovery, next_sequence, active, index, .. } = opener;
    let mut writer = Writer::new(segments.clone(), options, active, next_ordinal, next_sequence, index);
    writer.unreadable = unreadable;
    Ok((Journal::new(segments, writer), recovery))
}

/// Whether holes can show which records were deleted, if that needs no test.
fn known_hole_support(options: &Options) -> Option<HoleSupport> {
    // They cannot if `SEEK_DATA` does not report a hole of one journal block. An unwritable journal cannot make the test.
    if !options.filesystem.reports_holes || options.unwritable.is_some() {
        return Some(HoleSupport::Unsupported);
    }
    None
}

/// Lists the directory, creating it if necessary.
fn prepare(files: &dyn FileSystem, dir: &Path) -> Result<Vec<DirEntry>, JournalError> {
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

impl Opener<'_> {
    /// Returns the segment ordinals in ascending order, and records other names as foreign.
    fn sort_names(&mut self, names: Vec<DirEntry>) -> Vec<u32> {
        let mut ordinals = Vec::new();
        for entry in names {
            let ordinal = segment_ordinal(&entry.name);
            self.last_ordinal = self.last_ordinal.max(ordinal);
            match ordinal {
                Some(ordinal) if !entry.is_dir => ordinals.push(ordinal),
                _ if [index_file::FILE_NAME, index_file::NEW_FILE_NAME].contains(&entry.name.as_str()) => {}
                _ if self.recovery.foreign.len() < RecoveryReport::FOREIGN_MAX => {
                    self.recovery.foreign.push(entry.name)
                }
                _ => {}
            }
        }
        ordinals.sort_unstable();
        ordinals
    }

    fn load_index(&mut self, ordinals: &[u32]) {
        if self.options.index_file.is_none() {
            return;
        }
        match LoadedIndex::load(&self.segments, self.options.owner, ordinals) {
            Ok(loaded) => {
                self.last_ordinal = self.last_ordinal.max(loaded.last_ordinal);
                self.loaded = Some(loaded);
            }
            // A missing index file is normal: it is created only when the first segment is sealed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(dir = %self.segments.dir.display(), %error, "cannot use the index file; rebuilding it from the segments");
            }
        }
    }

    fn is_writable(&self) -> bool {
        self.options.unwritable.is_none()
    }

    fn start_index(&mut self) {
        if !self.is_writable() {
            return;
        }
        // The index file may use half of the journal's space reserve, because a full drive has no other free space.
        let reserve_bytes = self.options.reserve_bytes / 2;
        let start = |options| IndexFile::start(self.segments.clone(), options, reserve_bytes, self.loaded.as_ref());
        self.index = self.options.index_file.map(start);
    }

    fn open_file(&self, ordinal: u32) -> Result<(PathBuf, Arc<dyn File>, u64), JournalError> {
        let path = self.segments.path(ordinal);
        let file = self.segments.files.open(&path).map_err(|source| JournalError::io("open", &path, source))?;
        let length = file.len().map_err(|source| JournalError::io("get the length of", &path, source))?;
        Ok((path, file, length))
    }

    fn classify(&self, ordinal: u32) -> Result<SegmentKind, JournalError> {
        if self.loaded.as_ref().is_some_and(|loaded| loaded.is_trusted(ordinal)) {
            return Ok(SegmentKind::Indexed);
        }
        let (path, file, length) = self.open_file(ordinal)?;
        let footer_state = match read_owned_footer(&*file, ordinal, length, &path, self.options.owner) {
            Ok(Some(_)) => return Ok(SegmentKind::Sealed),
            Ok(None) => FooterState::Missing,
            Err(JournalError::Io { .. }) => FooterState::Unreadable,
            Err(error) => return Err(error),
        };
        let source = Source::new(&*file, ReadMode::Cached, length);
        if source.end < BLOCK_BYTES {
            return Ok(if length == 0 { SegmentKind::Unused } else { SegmentKind::Unknown });
        }
        let block = source.read(0, BLOCK_BYTES);
        match block.as_ref().map(|block| SegmentHeader::decode(block, ordinal)) {
            Ok(Decoded::Valid(header)) => {
                check_owner(&path, header.owner, self.options.owner)?;
                return Ok(SegmentKind::Unsealed(header.key, footer_state));
            }
            Ok(Decoded::Newer(newer)) => return Err(JournalError::newer(&path, newer)),
            Ok(Decoded::Zero | Decoded::Invalid) | Err(_) => {}
        }
        // Every group header also has the nonce, so a damaged segment header loses nothing.
        let searched = find_key(&source, ordinal).map_err(|stop| scan_error(&path, stop))?;
        if let KeySearch::Found(key) = searched {
            return Ok(SegmentKind::Unsealed(key, footer_state));
        }
        let rest_is_zero = is_zero_after_header(&source).map_err(|source| JournalError::io("read", &path, source))?;
        let read = footer_state == FooterState::Missing && searched == KeySearch::NotFound;
        Ok(match block {
            Ok(block) if read && rest_is_zero && SegmentHeader::may_be_torn(&block) => SegmentKind::Unused,
            Ok(_) if read && rest_is_zero => SegmentKind::Unknown,
            Ok(_) if read => SegmentKind::Overwritten,
            Ok(_) | Err(_) => SegmentKind::Unreadable,
        })
    }

    /// Returns the ordinal and the plan of each unsealed segment, in order.
    fn scan_unsealed(
        &mut self,
        kinds: &[(u32, SegmentKind)],
        newest: Option<u32>,
    ) -> Result<Vec<(u32, SegmentPlan)>, JournalError> {
        let mut scanned = Vec::new();
        for (ordinal, kind) in kinds {
            if let SegmentKind::Unsealed(key, footer_state) = kind {
                let mut plan = self.scan(*key, newest == Some(*ordinal))?;
                if *footer_state == FooterState::Unreadable {
                    (plan.unreadable, plan.resumable) = (true, false);
                }
                scanned.push((*ordinal, plan));
            }
        }
        Ok(scanned)
    }

    fn scan(&mut self, key: SegmentKey, newest: bool) -> Result<SegmentPlan, JournalError> {
        let (path, file, length) = self.open_file(key.ordinal)?;
        let source = Source::new(&*file, ReadMode::Cached, length);
        let cached = scan(&source, key, BLOCK_BYTES, None).map_err(|stop| scan_error(&path, stop))?;
        let source = Source::new(&*file, ReadMode::Direct, length);
        let handler: &mut dyn RecoveryHandler = self.handler;
        let mut on_device =
            scan(&source, key, durable_end(&cached), Some(handler)).map_err(|stop| scan_error(&path, stop))?;
        self.recovery.used_page_cache |= source.used_page_cache.get();
        redo_deletes::mark_deleted(&*file, &mut on_device);
        Ok(plan_segment(key.ordinal, &cached, &on_device, newest))
    }

    /// Recovers a sealed segment from the index file. Returns whether it was removed.
    fn recover_indexed(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        let (summary, entries) = match self.loaded.as_mut().map(|loaded| loaded.segment(ordinal)) {
            Some(Ok(segment)) => segment,
            Some(Err(error)) => {
                tracing::warn!(dir = %self.segments.dir.display(), %error, "cannot read the index file again; reading the remaining segments instead");
                self.loaded = None;
                return self.recover_sealed(ordinal);
            }
            None => return self.recover_sealed(ordinal),
        };
        let Summary { key, length, next_sequence, punched_bytes, records } = summary;
        let (live_records, live_bytes) = (entries.len() as u64, entries.iter().map(Entry::stored_bytes).sum());
        let punched_bytes = punched_bytes.min(length.saturating_sub(live_bytes));
        let counts = SegmentUsage {
            length,
            end: length,
            live_records,
            live_bytes,
            punched_bytes,
            damaged_bytes: 0,
            has_own_extents: false,
            has_deletes: live_records < u64::from(records),
            sealed: true,
        };
        let findings: Vec<Finding> =
            entries.iter().filter_map(|entry| entry.info(ordinal)).map(Finding::Found).collect();
        self.next_sequence = self.next_sequence.max(next_sequence);
        self.recovery.segments_indexed += 1;
        self.recovery.records_deleted += u64::from(records).saturating_sub(live_records);
        self.add(Segment::new(key, counts), &findings);
        Ok(false)
    }

    /// Recovers a sealed segment from its footer. Of its records, only the small ones are normally read, to see whether they were
    /// deleted. Returns whether the segment was removed.
    fn recover_sealed(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        let (path, file, length) = self.open_file(ordinal)?;
        let Some(mut footer) = read_owned_footer(&*file, ordinal, length, &path, self.options.owner)? else {
            let source = io::Error::other("the footer changed while the journal was opened");
            return Err(JournalError::io("read", &path, source));
        };
        let holes = self.holes(&*file, length, &path)?;
        let listed_live: Vec<bool> = footer.entries.iter().map(|entry| entry.kind == EntryKind::Record).collect();
        let key = footer.trailer.key;
        let mut checker = PresenceChecker::new(&*file);
        let mut findings = Vec::with_capacity(footer.entries.len());
        for entry in &mut footer.entries {
            findings.push(match entry.info(ordinal) {
                Some(info) if !self.options.deletes_records && entry.kind == EntryKind::Record => Finding::Found(info),
                _ => check_footer_entry(&mut checker, &key, entry, holes),
            });
        }
        if !findings.is_empty() && findings.iter().all(|findings| *findings == Finding::Gone) {
            self.recovery.records_deleted += findings.len() as u64;
            return self.remove(ordinal);
        }
        let counts = SegmentUsage { length, end: length, sealed: true, ..counts(&footer.entries, &*file, holes) };
        let next_sequence = footer.trailer.next_sequence;
        self.next_sequence = self.next_sequence.max(next_sequence);
        // Leave a damaged segment out of the index file, so that each startup reports the damage and retries failed reads.
        if let Some(index) = &mut self.index
            && !findings.iter().any(|finding| matches!(finding, Finding::Damaged(_)))
        {
            let deleted =
                footer.entries.iter().zip(listed_live).filter(|(it, live)| *live && it.kind == EntryKind::Gone);
            let deleted: Vec<u64> = deleted.map(|(entry, _)| entry.offset).collect();
            let (punched_bytes, records) = (counts.punched_bytes, footer.trailer.count);
            let summary = Summary { key, length, next_sequence, punched_bytes, records };
            match is_durable(&*file, &footer, length, &deleted) {
                Ok(true) => index.queue_summary(Frame::summary(&summary, &footer.entries)),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(path = %path.display(), %error, "cannot add the segment to the index file")
                }
            }
        }
        self.add(Segment::new(key, counts), &findings);
        Ok(false)
    }

    fn holes(&mut self, file: &dyn File, length: u64, path: &Path) -> Result<HoleSupport, JournalError> {
        if let Some(holes) = self.holes {
            return Ok(holes);
        }
        let holes = HoleSupport::probe(file, length)
            .map_err(|source| JournalError::io("probe hole punching in", path, source))?;
        self.holes = Some(holes);
        Ok(holes)
    }

    /// Resumes, seals or removes a scanned segment, or leaves it unchanged. Returns whether it was removed.
    fn recover_scanned(&mut self, key: SegmentKey, plan: SegmentPlan, newest: bool) -> Result<bool, JournalError> {
        let (path, file, length) = self.open_file(key.ordinal)?;
        self.recovery.segments_scanned += 1;
        self.recovery.clean &= plan.resumable || !newest;
        self.next_sequence = self.next_sequence.max(plan.next_sequence);
        let any_gone = plan.entries.iter().any(|entry| entry.kind == EntryKind::Gone);
        let holes = if any_gone { self.holes(&*file, length, &path)? } else { HoleSupport::Unsupported };
        let counts = SegmentUsage { length, end: plan.end.min(length), ..counts(&plan.entries, &*file, holes) };
        if !self.is_writable() {
            self.recovery.segments_unsealed += 1;
            self.add(Segment::new(key, counts), &plan.findings);
            return Ok(false);
        }
        if plan.resumable {
            sync_kept(&*file, &path)?;
            let segment = Segment::new(key, counts);
            self.add(segment.clone(), &plan.findings);
            self.segments.keep_open(key.ordinal, file.clone());
            self.active = Some(ActiveSegment::new(segment, file, plan.end, plan.entries, true));
            return Ok(false);
        }
        let nothing_kept = plan.findings.iter().all(|findings| match findings {
            Finding::Found(_) => false,
            Finding::Gone => true,
            Finding::Damaged(damage) => damage.kind == DamageKind::Torn,
        });
        if nothing_kept && !plan.unreadable {
            assert_eq!(counts.live_records, 0, "recovery removes no segment that has an intact record");
            self.report(&plan.findings);
            self.recovery.truncated_bytes += plan.truncated_bytes;
            return self.remove(key.ordinal);
        }
        // A footer must not list a record as deleted unless that is durable, so repeat the deletes first. If that fails, the
        // segment stays unsealed, and the next start scans it again.
        let mut in_doubt = plan.unreadable;
        if !in_doubt && let Err(error) = redo_deletes::redo(&*file, &key, &plan.entries) {
            tracing::warn!(path = %path.display(), %error, "failed to repeat deletes during recovery; the segment stays unsealed until the next start");
            in_doubt = true;
        }
        sync_kept(&*file, &path)?;
        let sealed = if in_doubt {
            None
        } else {
            match seal(&*file, key, self.options.owner, plan.end, plan.next_sequence, &plan.entries) {
                Ok(length) => Some(length),
                Err(source) if is_full(&source) => None,
                Err(source) => return Err(JournalError::io("seal", &path, source)),
            }
        };
        let counts = match sealed {
            Some(length) => {
                self.recovery.truncated_bytes += plan.truncated_bytes;
                SegmentUsage { length, end: length, sealed: true, ..counts }
            }
            None => {
                self.recovery.segments_unsealed += 1;
                SegmentUsage { end: length, ..counts }
            }
        };
        self.add(Segment::new(key, counts), &plan.findings);
        Ok(false)
    }

    /// Reports an unidentifiable segment file and leaves it for the next start.
    fn report_unreadable(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        let (_, _, length) = self.open_file(ordinal)?;
        self.recovery.clean = false;
        self.recovery.segments_unsealed += 1;
        let kind = DamageKind::Unreadable;
        self.report(&[Finding::Damaged(Damage { kind, name: None, segment: ordinal, offset: 0, length })]);
        Ok(false)
    }

    fn add(&mut self, segment: Arc<Segment>, findings: &[Finding]) {
        self.recovery.segments += 1;
        self.segments.insert(segment);
        self.report(findings);
    }

    fn report(&mut self, findings: &[Finding]) {
        for findings in findings {
            match findings {
                Finding::Found(info) => {
                    self.recovery.records += 1;
                    self.handler.found(info);
                }
                Finding::Gone => self.recovery.records_deleted += 1,
                Finding::Damaged(damage) => {
                    match damage.kind {
                        DamageKind::Torn => self.recovery.torn += 1,
                        DamageKind::Damaged => self.recovery.damaged += 1,
                        DamageKind::Unreadable => self.recovery.unreadable += 1,
                    }
                    self.handler.damaged(damage);
                }
            }
        }
    }

    fn remove(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        if !self.is_writable() {
            return Ok(false);
        }
        let path = self.segments.path(ordinal);
        self.segments.files.remove(&path).map_err(|source| JournalError::io("remove", &path, source))?;
        self.recovery.segments_removed += 1;
        Ok(true)
    }
}

/// Checks whether a record in a footer was punched or damaged since, and updates the entry.
fn check_footer_entry(
    checker: &mut PresenceChecker<'_>,
    key: &SegmentKey,
    entry: &mut Entry,
    holes: HoleSupport,
) -> Finding {
    let ordinal = key.ordinal;
    let damaged = |kind| {
        let (offset, length) = (entry.offset, entry.stored_bytes());
        Finding::Damaged(Damage { kind, name: entry.name, segment: ordinal, offset, length })
    };
    if entry.kind == EntryKind::Gone {
        return Finding::Gone;
    }
    let Some(info) = entry.info(ordinal) else { return damaged(DamageKind::Damaged) };
    let (kind, finding) = match checker.presence(key, entry, holes) {
        Ok(Presence::Live) => (EntryKind::Record, Finding::Found(info)),
        Ok(Presence::Deleted) => (EntryKind::Gone, Finding::Gone),
        Ok(Presence::Damaged) => (EntryKind::Damaged, damaged(DamageKind::Damaged)),
        Err(_) => (EntryKind::Damaged, damaged(DamageKind::Unreadable)),
    };
    entry.kind = kind;
    finding
}

/// Computes a segment's space accounting from its entries.
fn counts(entries: &[Entry], file: &dyn File, holes: HoleSupport) -> SegmentUsage {
    let mut counts = SegmentUsage::default();
    let mut by_block = entries.chunk_by(|a, b| block_start(a.offset) == block_start(b.offset)).peekable();
    while let Some(sharing) = by_block.next() {
        for entry in sharing {
            match entry.kind {
                EntryKind::Record => {
                    counts.live_records += 1;
                    counts.live_bytes += entry.stored_bytes();
                }
                EntryKind::Damaged => counts.damaged_bytes += entry.stored_bytes(),
                EntryKind::Gone => counts.has_deletes = true,
            }
        }
        if holes == HoleSupport::Supported && sharing.iter().all(|entry| entry.kind == EntryKind::Gone) {
            let blocks = block_start(sharing[0].offset)..sharing[0].end();
            let next = by_block.peek().map_or(blocks.end, |next| block_start(next[0].offset));
            counts.punched_bytes += hole_bytes(file, &blocks, next);
        }
    }
    counts
}

/// The length of the hole that starts at `blocks`. If a batch was punched, the hole also covers a group header, and may reach to
/// `next`, the offset of the next record.
fn hole_bytes(file: &dyn File, blocks: &Range<u64>, next: u64) -> u64 {
    // Without `SEEK_DATA`, assume that the blocks were punched.
    let end = file.next_data(blocks.start).map_or(blocks.end, |data| data.map_or(next, |data| data.min(next)));
    // If the blocks are not entirely a hole, the record was torn or only had its envelope zeroed, and no space was freed.
    if end < blocks.end { 0 } else { end - blocks.start }
}

/// Returns the footer if it is valid, after checking its owner kind. Read errors are [`JournalError::Io`].
fn read_owned_footer(
    file: &dyn File,
    ordinal: u32,
    length: u64,
    path: &Path,
    owner: OwnerKind,
) -> Result<Option<Footer>, JournalError> {
    match read_footer(file, ordinal, length).map_err(|source| JournalError::io("read the footer of", path, source))? {
        Decoded::Valid(footer) => {
            check_owner(path, footer.trailer.owner, owner)?;
            Ok(Some(footer))
        }
        Decoded::Newer(newer) => Err(JournalError::newer(path, newer)),
        Decoded::Zero | Decoded::Invalid => Ok(None),
    }
}

/// Syncs the recovered records, which may be only in the device's volatile cache. This must precede the footer: a footer whose
/// own sync fails stays in the page cache, and the next start would trust it although its records never became durable.
fn sync_kept(file: &dyn File, path: &Path) -> Result<(), JournalError> {
    file.sync_data().map_err(|source| JournalError::io("sync", path, source))
}

fn is_zero_after_header(source: &Source<'_>) -> io::Result<bool> {
    for at in (BLOCK_BYTES..source.end).step_by(MIB as usize) {
        if source.read(at, MIB.min(source.end - at))?.iter().any(|&byte| byte != 0) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn check_owner(path: &Path, found: OwnerKind, expected: OwnerKind) -> Result<(), JournalError> {
    if found == expected { Ok(()) } else { Err(JournalError::Foreign { path: path.to_owned(), found, expected }) }
}

fn scan_error(path: &Path, stop: ScanError) -> JournalError {
    match stop {
        ScanError::Newer(newer) => JournalError::newer(path, newer),
        ScanError::Failed(source) => JournalError::io("read", path, source),
    }
}

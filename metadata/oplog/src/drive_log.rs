//! One drive's part of the log during recovery: opens and scans its journal, and reads and writes records
//! synchronously.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::{DriveId, Entropy, EpochId};
use cairn_journal::{
    Append, BodyReader, Damage, DamageKind, Journal, JournalError, Options as JournalOptions, Reader, RecordHeader,
    RecordInfo, RecordLocation, RecoveryHandler, RecoveryReport,
};

use crate::epoch::{EpochDecodeError, EpochRecord};
use crate::error::OpLogError;
use crate::group::{GroupDecodeError, GroupHead, GroupName, GroupNumber, StoredName};
use crate::options::{LOG_DIR, LogDrive, OWNER, Options};
use crate::scan::{DriveScan, ScannedGroup};
use crate::segments::Rewrite;

#[derive(Debug)]
pub(crate) struct DriveLog {
    pub drive: LogDrive,
    pub locations: RecordLocations,
    /// Whether opening the journal discarded invalid data at its end.
    pub was_torn: bool,
    /// Whether the newest group was written after all damage that cannot be attributed to a record.
    pub has_intact_end: bool,
    /// `Some` if records may have been lost without a trace, so that all segments of this drive must be replaced.
    pub rewrite: Option<Rewrite>,
    journal: Option<Journal>,
    options: JournalOptions,
}

/// The location of each record in a drive's journal.
#[derive(Debug, Default)]
pub(crate) struct RecordLocations {
    groups: HashMap<GroupName, RecordLocation>,
    epochs: HashMap<EpochId, RecordLocation>,
}

impl RecordLocations {
    pub fn group(&self, name: GroupName) -> Option<RecordLocation> {
        self.groups.get(&name).copied()
    }

    pub fn epoch(&self, epoch: EpochId) -> Option<RecordLocation> {
        self.epochs.get(&epoch).copied()
    }

    /// Maps each segment to the highest group number in it that satisfies `counts`.
    pub fn highest(&self, counts: impl Fn(GroupName) -> bool) -> BTreeMap<u32, GroupNumber> {
        let mut highest: BTreeMap<u32, GroupNumber> = BTreeMap::new();
        for (&name, location) in self.groups.iter().filter(|(name, _)| counts(**name)) {
            let segment = highest.entry(location.segment).or_default();
            *segment = name.number.max(*segment);
        }
        highest
    }
}

/// Why a drive could not be scanned.
#[derive(Debug)]
pub(crate) enum ScanError {
    /// The drive failed and is treated as missing.
    Failed(Arc<JournalError>),
    /// Recovery must not continue.
    Fatal(OpLogError),
}

/// Collects records and damage reports while the journal is opened.
#[derive(Default)]
struct RecordCollector {
    records: Vec<RecordInfo>,
    damages: Vec<Damage>,
}

impl RecoveryHandler for RecordCollector {
    fn verify(&mut self, record: &RecordHeader, body: &BodyReader<'_>) -> bool {
        match StoredName::decode(&record.info.name) {
            Some(StoredName::Epoch(_)) => body.body_bytes() == 0,
            Some(StoredName::Group(_)) => match GroupHead::decode(&record.header) {
                Ok(head) if head.body_bytes() == body.body_bytes() => {
                    body.read(0..body.body_bytes()).is_ok_and(|bytes| head.verify(&bytes))
                }
                Ok(_) | Err(GroupDecodeError::Malformed(_)) => false,
                // The group is from a newer release, so it must not be discarded as torn. `add_record` later aborts the recovery.
                Err(GroupDecodeError::Newer { .. }) => true,
            },
            None => true,
        }
    }

    fn found(&mut self, record: &RecordInfo) {
        self.records.push(*record);
    }

    fn damaged(&mut self, damage: &Damage) {
        self.damages.push(*damage);
    }
}

impl DriveLog {
    /// Opens and scans the drive's journal, if there is one. Creates nothing.
    pub fn scan(
        drive: LogDrive,
        options: &Options,
        entropy: &Arc<dyn Entropy>,
    ) -> Result<(Self, DriveScan), ScanError> {
        let mut journal_options = JournalOptions::new(OWNER, options.clock.clone(), entropy.clone());
        journal_options.segment_bytes = options.segment_bytes;
        journal_options.initial_segment_bytes = options.segment_bytes.min(options.initial_segment_bytes);
        journal_options.reserve_bytes = options.reserve_bytes;
        // Write with direct I/O. The log has its own entry cache, so the page cache would only hold one more copy for each drive.
        journal_options.cached_bytes_max = 0;
        journal_options.deletes_records = false;
        journal_options.unwritable = options.unwritable.get(&drive.id).cloned();
        let mut scan = DriveScan::empty(drive.id);
        let mut log = Self {
            drive,
            locations: RecordLocations::default(),
            was_torn: false,
            has_intact_end: false,
            rewrite: None,
            journal: None,
            options: journal_options,
        };
        match log.drive.files.list(&log.dir()) {
            Ok(_) => {}
            Err(source) if source.kind() == io::ErrorKind::NotFound => return Ok((log, scan)),
            Err(source) => {
                let error = JournalError::Io { operation: "list", path: log.dir(), source };
                return Err(ScanError::Failed(Arc::new(error)));
            }
        }
        let mut collector = RecordCollector::default();
        // If the newest segment was overwritten, the log would just seem to end earlier, so mark the scan as incomplete. The loss
        // of an older segment needs no such check, because it leaves a gap before later groups.
        let newest_overwritten = log.open(&mut collector)?.newest_overwritten;
        if newest_overwritten {
            tracing::warn!(dir = %log.dir().display(), "the newest segment of the operation log is corrupt");
            scan.incomplete = true;
        }
        // Ignore torn records: they follow the last completed sync, so they were never acknowledged.
        let mut lost = collector.damages;
        lost.retain(|damage| damage.kind != DamageKind::Torn);
        let replay_from = log.read_records(collector.records, options, &mut scan, &mut lost)?;
        log.add_damage(&lost, replay_from, &mut scan);
        log.has_intact_end &= !newest_overwritten;
        if scan.incomplete || log.rewrite.is_some() {
            tracing::warn!(dir = %log.dir().display(), "records of the operation log are damaged; check the disk");
            log.rewrite = Some(Rewrite::Wanted);
        }
        Ok((log, scan))
    }

    /// Reads the headers of the records, except those of the past, and adds the unreadable ones to `lost`. Returns the first group after
    /// the past, according to the last group on this drive.
    fn read_records(
        &mut self,
        mut records: Vec<RecordInfo>,
        options: &Options,
        scan: &mut DriveScan,
        lost: &mut Vec<Damage>,
    ) -> Result<GroupNumber, ScanError> {
        let group_name = |record: &RecordInfo| match StoredName::decode(&record.name) {
            Some(StoredName::Group(name)) => Some(name),
            Some(StoredName::Epoch(_)) | None => None,
        };
        // Go backward through the groups. The sort is stable, so the later of two copies still replaces the earlier one.
        records.sort_by_key(|record| std::cmp::Reverse(group_name(record).map(|name| name.number)));
        let mut epochs_read = HashSet::new();
        let mut replay_from = GroupNumber::ZERO;
        for record in &records {
            if let Some(name) = group_name(record)
                && name.number < replay_from
                && epochs_read.contains(&name.epoch)
            {
                self.locations.groups.insert(name, record.location);
                scan.unread.push(name);
                continue;
            }
            match self.reader().read_header(record.location, &record.name) {
                Ok(head) => self.add_record(record, &head.header, scan)?,
                Err(error) => {
                    tracing::warn!(drive = %self.drive.id, %error, "cannot read an operation log record");
                    let RecordLocation { segment, offset, length } = record.location;
                    lost.push(Damage {
                        kind: DamageKind::Unreadable,
                        name: Some(record.name),
                        segment,
                        offset,
                        length,
                    });
                }
            }
            epochs_read.extend(scan.groups.last().map(|group| group.name.epoch));
            // If a loss is accepted, the log may end at an earlier group, which needs more of its past.
            if !options.directives.accept_loss {
                replay_from = scan.groups.first().and_then(|last| last.replay_from).unwrap_or_default();
            }
        }
        Ok(replay_from)
    }

    /// Adds the lost records to the scan.
    ///
    /// An unidentified record could be the last group, so it makes the scan incomplete, unless it was written before all groups from
    /// `replay_from` on. If a start needs such a record, its absence shows as a gap before later groups.
    fn add_damage(&mut self, lost: &[Damage], replay_from: GroupNumber, scan: &mut DriveScan) {
        let groups = || self.locations.groups.iter().map(|(name, at)| (name.number, (at.segment, at.offset)));
        let first_replayed = groups().filter(|(number, _)| *number >= replay_from).map(|(_, position)| position).min();
        let is_in_past = |damage: &Damage| {
            let position = (damage.segment, damage.offset);
            replay_from > GroupNumber::ZERO && first_replayed.is_some_and(|first| position < first)
        };
        for damage in lost {
            match damage.name.as_ref().and_then(StoredName::decode) {
                Some(StoredName::Group(name)) => scan.damaged.push(name),
                // A damaged epoch record is harmless if this drive has a second copy of it. Each checkpoint appends such a copy,
                // and so does the rewrite of a damaged log.
                Some(StoredName::Epoch(id)) if self.locations.epochs.contains_key(&id) => {}
                Some(StoredName::Epoch(id))
                    if is_in_past(damage) && scan.epochs.iter().any(|it| it.descends_from(id)) =>
                {
                    self.rewrite = Some(Rewrite::Wanted);
                }
                None if is_in_past(damage) => self.rewrite = Some(Rewrite::Wanted),
                Some(StoredName::Epoch(_)) | None => scan.incomplete = true,
            }
        }
        let unnamed = lost.iter().filter(|damage| damage.name.is_none());
        let last_damage = unnamed.map(|damage| (damage.segment, damage.offset)).max();
        self.has_intact_end = last_damage < groups().max().map(|(_, position)| position);
    }

    pub fn dir(&self) -> PathBuf {
        self.drive.dir.join(LOG_DIR)
    }

    fn open(&mut self, collector: &mut RecordCollector) -> Result<RecoveryReport, ScanError> {
        let opened = Journal::open(self.drive.files.clone(), &self.dir(), self.options.clone(), collector);
        let (journal, recovery) = opened.map_err(|error| match error {
            JournalError::Newer { .. } | JournalError::Foreign { .. } => {
                ScanError::Fatal(OpLogError::Unusable { drive: self.drive.id, source: Arc::new(error) })
            }
            error => ScanError::Failed(Arc::new(error)),
        })?;
        tracing::debug!(drive = %self.drive.id, ?recovery, "opened operation log journal");
        self.was_torn = recovery.truncated_bytes > 0 || recovery.torn > 0;
        if recovery.truncated_bytes > 0 {
            tracing::warn!(
                dir = %self.dir().display(),
                bytes = recovery.truncated_bytes,
                "discarded invalid data at the end of the operation log; unless the power failed, check the disk"
            );
        }
        self.journal = Some(journal);
        Ok(recovery)
    }

    fn reader(&self) -> &Reader {
        self.journal.as_ref().expect("the journal is open").reader()
    }

    fn add_record(&mut self, record: &RecordInfo, head: &[u8], scan: &mut DriveScan) -> Result<(), ScanError> {
        let fatal = |error| Err(ScanError::Fatal(error));
        let drive = self.drive.id;
        match StoredName::decode(&record.name) {
            Some(StoredName::Epoch(id)) => match EpochRecord::decode(head) {
                Ok(epoch) if epoch.id == id => {
                    self.locations.epochs.insert(id, record.location);
                    scan.epochs.push(epoch);
                }
                Err(source @ EpochDecodeError::Newer { .. }) => return fatal(OpLogError::NewerEpoch { drive, source }),
                Ok(_) | Err(EpochDecodeError::Malformed(_)) => scan.incomplete = true,
            },
            Some(StoredName::Group(name)) => match GroupHead::decode(head) {
                Ok(group) if group.name() == name && group.body_bytes() == record.body_bytes() => {
                    self.locations.groups.insert(name, record.location);
                    scan.groups.push(ScannedGroup::of(&group, head));
                }
                Err(source @ GroupDecodeError::Newer { .. }) => return fatal(OpLogError::NewerGroup { drive, source }),
                Ok(_) | Err(GroupDecodeError::Malformed(_)) => scan.damaged.push(name),
            },
            // A record type that this release does not know.
            None => scan.incomplete = true,
        }
        Ok(())
    }

    /// Returns the journal, creating it if necessary.
    fn journal(&mut self) -> Result<&mut Journal, Arc<JournalError>> {
        if self.journal.is_none() {
            self.open(&mut RecordCollector::default()).map_err(|error| match error {
                ScanError::Failed(source) => source,
                ScanError::Fatal(error) => unreachable!("an empty directory has no format version: {error}"),
            })?;
        }
        Ok(self.journal.as_mut().expect("it was just opened"))
    }

    /// Creates the journal if it does not exist.
    pub fn ensure_journal(&mut self) -> Result<(), Arc<JournalError>> {
        self.journal().map(|_| ())
    }

    pub fn append(&mut self, records: Vec<(StoredName, Append)>) -> Result<(), Arc<JournalError>> {
        let (names, appends): (Vec<_>, Vec<_>) = records.into_iter().unzip();
        let locations = self.journal()?.append_group(appends).map_err(Arc::new)?;
        for (name, location) in names.into_iter().zip(locations) {
            match name {
                StoredName::Epoch(epoch) => {
                    self.locations.epochs.insert(epoch, location);
                }
                StoredName::Group(name) => {
                    self.locations.groups.insert(name, location);
                }
            }
        }
        Ok(())
    }

    pub fn read_group(&self, name: GroupName) -> Result<StoredGroup, String> {
        let location = self.locations.group(name).ok_or_else(|| "group not found".to_owned())?;
        let journal = self.journal.as_ref().ok_or_else(|| "the drive has no operation log".to_owned())?;
        read_group(journal.reader(), location, name)
    }

    pub fn read_head(&self, name: GroupName) -> Result<GroupHead, String> {
        let location = self.locations.group(name).ok_or_else(|| "group not found".to_owned())?;
        let journal = self.journal.as_ref().ok_or_else(|| "the drive has no operation log".to_owned())?;
        let record =
            journal.reader().read_header(location, &StoredName::Group(name).encode()).map_err(|e| e.to_string())?;
        GroupHead::decode(&record.header).map_err(|e| e.to_string())
    }

    /// The journal is `None` if the drive has none.
    pub fn into_parts(self) -> (DriveId, Option<Journal>, RecordLocations) {
        (self.drive.id, self.journal, self.locations)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct StoredGroup {
    pub head: GroupHead,
    pub head_bytes: Bytes,
    pub body: Bytes,
}

impl StoredGroup {
    /// Returns the group in the form for writing an identical copy.
    pub fn to_append(&self) -> Append {
        let name = StoredName::Group(self.head.name()).encode();
        Append::new(name, self.head_bytes.clone(), vec![self.body.clone()])
    }

    /// The part of the body that belongs to the record at `ordinal`.
    pub fn body_of(&self, ordinal: usize) -> Bytes {
        let bytes = |records: &[crate::record::RecordHead]| {
            let bytes: u64 = records.iter().map(crate::record::RecordHead::body_bytes).sum();
            usize::try_from(bytes).expect("the length was checked when decoding")
        };
        let start = bytes(&self.head.records[..ordinal]);
        self.body.slice(start..start + bytes(&self.head.records[ordinal..=ordinal]))
    }
}

/// Reads and verifies a whole group. Blocks.
pub(crate) fn read_group(reader: &Reader, location: RecordLocation, name: GroupName) -> Result<StoredGroup, String> {
    let record = reader.read_record(location, &StoredName::Group(name).encode()).map_err(|e| e.to_string())?;
    check_group(record, name)
}

pub(crate) fn check_group(record: cairn_journal::Record, name: GroupName) -> Result<StoredGroup, String> {
    let head = GroupHead::decode(&record.header.header).map_err(|e| e.to_string())?;
    if head.name() != name {
        return Err(format!("found group {} instead", head.name()));
    }
    if !head.verify(&record.body) {
        return Err("entry checksum mismatch".to_owned());
    }
    Ok(StoredGroup { head, head_bytes: record.header.header, body: record.body })
}

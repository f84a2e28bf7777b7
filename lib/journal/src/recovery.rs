//! Crash recovery: the callbacks that a journal's owner implements, and the recovery report.

use std::cell::Cell;
use std::io;
use std::ops::Range;

use bytes::Bytes;

use crate::name::RecordName;
use crate::record::{RecordHeader, RecordInfo};

pub(crate) mod open;
mod plan;
mod redo_deletes;
mod scan;
mod source;
pub(crate) mod verify;

/// Callbacks from [`Journal::open`](crate::Journal::open). All calls of `verify` come first, then those of `found` and `damaged`,
/// each in segment and offset order. A reported record may be served only after `open` returns, when it is known to be synced.
pub trait RecoveryHandler {
    /// Checks a record's body against its already verified header. Called only for records that no later group confirms as
    /// synced, and which may therefore be torn. If a read of `body` fails, the result is ignored.
    fn verify(&mut self, record: &RecordHeader, body: &BodyReader<'_>) -> bool;

    /// Reports a live record. There may be millions.
    fn found(&mut self, record: &RecordInfo);

    /// Reports damage. A torn write is reported once; other damage at every start while the segment exists.
    fn damaged(&mut self, damage: &Damage);

    /// Reports that `done` of `total` steps are complete. Each segment takes two steps.
    fn progress(&mut self, done: u64, total: u64) {
        let _ = (done, total);
    }
}

/// Reads a record's body from the device during recovery.
pub struct BodyReader<'a> {
    pub(crate) bytes: u64,
    pub(crate) failed: Cell<bool>,
    pub(crate) read: &'a dyn Fn(Range<u64>) -> io::Result<Bytes>,
}

impl BodyReader<'_> {
    pub fn body_bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads a range of the body, so that large bodies can be verified in pieces.
    ///
    /// After an I/O error, recovery leaves the segment unchanged. Panics if the range exceeds the body.
    pub fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        assert!(range.start <= range.end && range.end <= self.bytes, "a range inside the body");
        (self.read)(range).inspect_err(|_| self.failed.set(true))
    }
}

impl std::fmt::Debug for BodyReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BodyReader({} bytes)", self.bytes)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DamageKind {
    /// Incomplete data that no later group confirms as synced. It was probably never acknowledged, but it could also be the last
    /// acknowledged group, damaged afterwards.
    Torn,
    /// Data that was durable and is now corrupt. If it has a name, this copy of the record is lost.
    Damaged,
    /// The read failed. The range is left unchanged and retried at the next start.
    Unreadable,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Damage {
    pub kind: DamageKind,
    /// The affected record, if an intact group header or footer names it.
    pub name: Option<RecordName>,
    pub segment: u32,
    pub offset: u64,
    pub length: u64,
}

/// Statistics of a recovery. Individual records and damage are reported to the [`RecoveryHandler`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecoveryReport {
    /// Whether the journal was closed cleanly or empty.
    pub clean: bool,
    pub segments: u64,
    /// Segments that were loaded from the index file. Damage in them is found only when their records are read.
    pub segments_indexed: u64,
    /// Segments that were scanned because they had no valid footer.
    pub segments_scanned: u64,
    /// Segments that were removed because they had no live records.
    pub segments_removed: u64,
    /// Segments left unsealed because of a read error or a lack of space. They are scanned again at the next start.
    pub segments_unsealed: u64,
    /// Files that are named like segments but contain no journal data. They are left unchanged.
    pub segments_unknown: u64,
    /// Whether the newest segment's file was overwritten with unrecognizable data, so that records may be lost. It is counted in
    /// `segments_unknown`, and the next append starts a new segment.
    pub newest_overwritten: bool,
    pub records: u64,
    /// Punched records.
    pub records_deleted: u64,
    /// Ranges reported as [`DamageKind::Damaged`].
    pub damaged: u64,
    /// Ranges reported as [`DamageKind::Torn`].
    pub torn: u64,
    /// Ranges reported as [`DamageKind::Unreadable`].
    pub unreadable: u64,
    /// Bytes truncated after the last intact record of a segment.
    pub truncated_bytes: u64,
    /// Whether direct I/O was unavailable, so that possibly unsynced data was read from the page cache. That is a risk only if a
    /// sync failed and the machine has not been rebooted since.
    pub used_page_cache: bool,
    /// Up to [`RecoveryReport::FOREIGN_MAX`] names of unrelated files in the directory. They are left unchanged.
    pub foreign: Vec<String>,
}

impl RecoveryReport {
    pub const FOREIGN_MAX: usize = 64;
}

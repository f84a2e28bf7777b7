//! The synchronous journal API.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use cairn_core::fault::Fault;

use crate::error::JournalError;
use crate::files::FileSystem;
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::options::Options;
use crate::punch_batch::{DeleteCandidates, PunchBatch};
use crate::reader::Reader;
use crate::record::Append;
use crate::recovery::{RecoveryHandler, RecoveryReport};
use crate::segments::Segments;
use crate::usage::Usage;
use crate::writer::Writer;

/// A journal with blocking operations. The caller must hold the drive's lock.
#[derive(Debug)]
pub struct Journal {
    pub(crate) writer: Writer,
    reader: Reader,
}

impl Journal {
    /// Opens and recovers a journal, or creates one if the directory is missing or empty. Loads sealed segments from
    /// the index file or their footers, and scans the others.
    ///
    /// Fails with [`JournalError::Newer`] or [`JournalError::Foreign`] before changing anything, and with
    /// [`JournalError::Io`] if more than isolated blocks are unreadable. No record may be served after a failure.
    pub fn open(
        files: Arc<dyn FileSystem>,
        dir: &Path,
        options: Options,
        handler: &mut dyn RecoveryHandler,
    ) -> Result<(Self, RecoveryReport), JournalError> {
        options.assert_valid();
        crate::recovery::open::open(files, dir, options, handler)
    }

    pub(crate) fn new(segments: Arc<Segments>, writer: Writer) -> Self {
        Self { writer, reader: Reader::new(segments) }
    }

    /// Appends records in order and returns when they are durable. They share one group if they fit.
    ///
    /// After an error none is acknowledged, but a prefix may have been written. [`JournalError::Io`] poisons the
    /// journal; [`JournalError::TooLarge`] and [`JournalError::Full`] do not.
    pub fn append_group(&mut self, appends: Vec<Append>) -> Result<Vec<RecordLocation>, JournalError> {
        let length_max = self.writer.record_bytes_max();
        if let Some(long) = appends.iter().find(|append| append.stored_bytes() > length_max) {
            return Err(JournalError::TooLarge { length: long.length(), length_max });
        }
        let mut queue = VecDeque::from(appends);
        let mut locations = Vec::with_capacity(queue.len());
        while !queue.is_empty() {
            locations.extend(self.writer.append_some(&mut queue)?);
        }
        Ok(locations)
    }

    /// The reader can be cloned and used from other threads.
    pub fn reader(&self) -> &Reader {
        &self.reader
    }

    /// Verifies a record's name, deletes it and frees its blocks. Returns `Ok(false)` if it was already deleted.
    ///
    /// A shared block is freed with its last record, and so is a sealed segment. The delete is not durable until
    /// [`Self::sync`].
    pub fn punch(&mut self, location: RecordLocation, expected: &RecordName) -> Result<bool, JournalError> {
        self.writer.punch(location, expected)
    }

    /// Finds the candidates that can be punched with one hole, together with the record at `location`. Deletes nothing.
    pub fn find_punch_batch(&mut self, location: RecordLocation, candidates: &DeleteCandidates) -> Option<PunchBatch> {
        self.writer.find_punch_batch(location, candidates)
    }

    /// Like [`Self::punch`], for a batch of which no record was punched since it was found. After an error, any of them
    /// may be deleted.
    pub fn punch_batch(&mut self, batch: PunchBatch) -> Result<(), JournalError> {
        self.writer.punch_batch(&batch)
    }

    /// Durably removes a segment and all its records. Returns `Ok(false)` if it is active or does not exist.
    pub fn remove_segment(&mut self, ordinal: u32) -> Result<bool, JournalError> {
        self.writer.remove_segments(&[ordinal]).map(|removed| removed > 0)
    }

    /// Durably removes all segments below `ordinal` except the active one, including segments that were unreadable at startup.
    /// Returns the number removed.
    pub fn remove_segments_below(&mut self, ordinal: u32) -> Result<usize, JournalError> {
        self.writer.remove_segments_below(ordinal)
    }

    /// Seals the active segment and starts another. If that fails with [`JournalError::Full`], the active one usually remains.
    pub fn start_segment(&mut self) -> Result<(), JournalError> {
        self.writer.start_segment()
    }

    /// Makes the next start inspect a segment instead of loading it from the index file. For use after a failed read.
    pub fn inspect_at_next_start(&mut self, ordinal: u32) {
        self.writer.inspect_at_next_start(ordinal);
    }

    /// Makes punches durable. Appends are durable when they return.
    pub fn sync(&mut self) -> Result<(), JournalError> {
        self.writer.sync()
    }

    /// Checks the directory with [`FileSystem::verify`], and that there is space for another segment.
    ///
    /// Fails with [`JournalError::Io`] or [`JournalError::Full`].
    pub fn check(&mut self) -> Result<(), JournalError> {
        self.writer.check()
    }

    /// Writes the clean shutdown marker, so that the next recovery knows that no write was in flight.
    pub fn close(mut self) -> Result<(), JournalError> {
        self.writer.close()
    }

    /// The reason why writes are rejected, if the journal is poisoned.
    pub fn poisoned(&self) -> Option<&Fault> {
        self.writer.poisoned()
    }

    /// The maximum [`Append::stored_bytes`].
    pub fn record_bytes_max(&self) -> u64 {
        self.writer.record_bytes_max()
    }

    pub fn usage(&self) -> Usage {
        self.reader.usage()
    }
}

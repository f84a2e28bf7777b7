//! Recovers the chunk journal and reconciles the index with it before the drive serves requests.
//!
//! ```text
//! for each record in the journal   -> insert it into the index unless it is already there
//! at the end, if the counts match  -> the index equals the journal
//! on any mismatch or error         -> discard the index and repeat with an empty one
//! ```
//!
//! Nothing in an existing index is trusted: missing entries are inserted, and stale ones are revealed by the count.

use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::{ChunkName, DriveId};
use cairn_journal::files::capabilities::FsCapabilities;
use cairn_journal::{
    BodyReader, Damage, DamageKind, Journal, JournalError, Options, RecordHeader, RecordInfo, RecordLocation,
    RecoveryHandler, RecoveryReport,
};

use crate::drive_dir::DriveDir;
use crate::index::{ChunkIndex, IndexError, MemoryIndex, SledIndex, next_generation, open_generation};
use crate::options::IndexKind;
use crate::verify::{self, VerifyError};

/// The report lists at most this many damaged chunks.
const DAMAGED_LISTED_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenReport {
    /// The journal's recovery statistics.
    pub recovery: RecoveryReport,
    /// Chunks that were durable but are now corrupt and must be repaired. At most 1,024 are listed.
    pub damaged: Vec<ChunkName>,
    /// The number of duplicate records that were removed. A lost hole punch or a retried put can leave them.
    pub duplicates: u64,
    /// Why the index was rebuilt, if it was.
    pub index_rebuilt: Option<String>,
}

/// How far the opening of a drive is.
#[derive(Debug, Default)]
pub struct OpenProgress(Mutex<(u64, u64)>);

impl OpenProgress {
    /// The number of completed steps, and the total. Both are zero until the first segment is inspected, and the count restarts
    /// if the chunk index must be rebuilt.
    pub fn steps(&self) -> (u64, u64) {
        *self.0.lock()
    }
}

/// Why a drive could not be opened. Nothing was modified except by journal recovery.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot open the chunk journal of drive {drive}")]
    Journal { drive: DriveId, source: Box<JournalError> },
    /// The drive has failed or is not mounted.
    #[error("the directory of drive {drive} cannot be used: {reason}")]
    Directory { drive: DriveId, reason: Fault },
    /// The drive has failed or is not mounted.
    #[error("cannot get the free space of drive {drive}")]
    Space { drive: DriveId, source: std::io::Error },
    /// The chunks were written by a newer release.
    #[error(
        "drive {drive} holds chunks of format version {found}, but this release supports up to {}; run a \
         newer release",
        cairn_core::chunk::CHUNK_HEADER_VERSION
    )]
    Newer { drive: DriveId, found: u8 },
}

impl OpenError {
    pub(crate) fn fault(&self) -> Fault {
        let kind = match self {
            Self::Journal { source, .. } => source.fault().kind,
            Self::Directory { reason, .. } => reason.kind,
            Self::Space { source, .. } => cairn_journal::files::fault_kind(source),
            Self::Newer { .. } => FaultKind::Failed,
        };
        Fault::with_causes(kind, self)
    }
}

/// A recovered journal with a matching index.
pub(crate) struct Reconciled {
    pub journal: Journal,
    pub index: Box<dyn ChunkIndex>,
    pub chunks: u64,
    pub live_bytes: u64,
    pub report: OpenReport,
}

/// Opens the journal and reconciles the index. Blocks.
pub(crate) fn open(
    dir: &DriveDir,
    kind: IndexKind,
    options: &Options,
    progress: &OpenProgress,
) -> Result<Reconciled, OpenError> {
    let drive = dir.identity().drive;
    let mut rebuilt = None;
    let mut candidate = Candidate::first(dir, kind, &mut rebuilt);
    loop {
        match try_reconcile(drive, dir, options, candidate, progress)? {
            Ok(mut reconciled) => {
                reconciled.report.index_rebuilt = rebuilt;
                return Ok(reconciled);
            }
            Err(failed) => {
                tracing::warn!(%drive, reason = failed.reason, "rebuilding the chunk index");
                candidate = Candidate::next(dir, kind, failed.number, &failed.reason);
                rebuilt = Some(failed.reason);
            }
        }
    }
}

/// Probes the filesystem at each open, because the directory may have been moved. A failed probe is not fatal; the
/// journal reports any real problem.
pub(crate) fn probe_file_system(dir: &DriveDir) -> FsCapabilities {
    if dir.unwritable().is_some() {
        return FsCapabilities::assumed(&**dir.files(), dir.path());
    }
    FsCapabilities::probe(&**dir.files(), dir.path()).unwrap_or_else(|error| {
        if !cairn_journal::files::is_full(&error) {
            tracing::warn!(drive = %dir.identity().drive, %error, "cannot probe the filesystem's capabilities");
        }
        FsCapabilities::assumed(&**dir.files(), dir.path())
    })
}

/// An index that has not been reconciled yet.
struct Candidate {
    index: Box<dyn ChunkIndex>,
    /// If the index starts empty, a name that is inserted twice must be a duplicate in the journal.
    empty: bool,
    /// The generation number of a sled index.
    number: u64,
}

impl Candidate {
    fn in_memory() -> Self {
        Self { index: Box::new(MemoryIndex::default()), empty: true, number: 0 }
    }

    fn in_sled(index: SledIndex, number: u64, empty: bool) -> Self {
        Self { index: Box::new(index), empty, number }
    }

    fn first(dir: &DriveDir, kind: IndexKind, rebuilt: &mut Option<String>) -> Self {
        let IndexKind::Sled { cache_bytes } = kind else { return Self::in_memory() };
        match open_generation(&dir.files().system_path(&dir.index()), cache_bytes) {
            Ok(generation) => {
                let empty = generation.quarantined.is_some();
                *rebuilt = generation.quarantined;
                Self::in_sled(generation.index, generation.number, empty)
            }
            Err(error) => {
                // The chunks are intact, so an unusable index must not fail the drive.
                tracing::error!(drive = %dir.identity().drive, error = &error as &dyn std::error::Error,
                    "cannot use the on-disk chunk index; keeping it in memory");
                *rebuilt = Some(error.to_string());
                Self::in_memory()
            }
        }
    }

    /// The index for the next attempt: an empty sled database in place of generation `failed`, or with `None`, one in memory.
    fn next(dir: &DriveDir, kind: IndexKind, failed: Option<u64>, reason: &str) -> Self {
        let (IndexKind::Sled { cache_bytes }, Some(number)) = (kind, failed) else { return Self::in_memory() };
        match next_generation(&dir.files().system_path(&dir.index()), number, cache_bytes, reason.to_owned()) {
            Ok(generation) => Self::in_sled(generation.index, generation.number, true),
            Err(error) => {
                tracing::error!(drive = %dir.identity().drive, error = &error as &dyn std::error::Error,
                    "cannot use the on-disk chunk index; keeping it in memory");
                Self::in_memory()
            }
        }
    }
}

/// Why an index did not match the journal. `number` is the sled generation to replace, or `None` to fall back to memory.
struct Mismatch {
    reason: String,
    number: Option<u64>,
}

fn try_reconcile(
    drive: DriveId,
    dir: &DriveDir,
    options: &Options,
    candidate: Candidate,
    progress: &OpenProgress,
) -> Result<Result<Reconciled, Mismatch>, OpenError> {
    let failed = |source| OpenError::Journal { drive, source: Box::new(source) };
    let mut reconciler = Reconciler::new(drive, candidate, progress);
    let (mut journal, recovery) =
        Journal::open(dir.files().clone(), &dir.chunks(), options.clone(), &mut reconciler).map_err(failed)?;
    if let Some(found) = reconciler.newer {
        return Err(OpenError::Newer { drive, found });
    }
    if let Err(reason) = reconciler.check_counts() {
        // If this index was empty to begin with, another empty database would fail too, so fall back to memory.
        let number = (!reconciler.candidate.empty).then_some(reconciler.candidate.number);
        return Ok(Err(Mismatch { reason, number }));
    }
    if dir.unwritable().is_none() {
        for (name, location) in &reconciler.duplicates {
            journal.punch(*location, &verify::record_name(name)).map_err(failed)?;
        }
    }
    let report = OpenReport {
        recovery,
        damaged: reconciler.damaged,
        duplicates: reconciler.duplicates.len() as u64,
        index_rebuilt: None,
    };
    let (chunks, live_bytes) = (reconciler.chunks, reconciler.live_bytes);
    Ok(Ok(Reconciled { journal, index: reconciler.candidate.index, chunks, live_bytes, report }))
}

/// Receives the journal's records and applies them to the index.
struct Reconciler<'a> {
    progress: &'a OpenProgress,
    drive: DriveId,
    candidate: Candidate,
    chunks: u64,
    live_bytes: u64,
    duplicates: Vec<(ChunkName, RecordLocation)>,
    damaged: Vec<ChunkName>,
    newer: Option<u8>,
    mismatch: Option<String>,
}

impl<'a> Reconciler<'a> {
    fn new(drive: DriveId, candidate: Candidate, progress: &'a OpenProgress) -> Self {
        Self {
            progress,
            drive,
            candidate,
            chunks: 0,
            live_bytes: 0,
            duplicates: Vec::new(),
            damaged: Vec::new(),
            newer: None,
            mismatch: None,
        }
    }

    fn check_counts(&self) -> Result<(), String> {
        if let Some(reason) = &self.mismatch {
            return Err(reason.clone());
        }
        let count = self.candidate.index.count().map_err(|error| error.to_string())?;
        let chunks = self.chunks;
        if count == chunks { Ok(()) } else { Err(format!("it has {count} chunks where the journal has {chunks}")) }
    }

    fn index_record(&mut self, name: ChunkName, location: RecordLocation) -> Result<(), IndexError> {
        let index = &*self.candidate.index;
        // A lookup is several times cheaper than an insert, and most existing entries are correct.
        if !self.candidate.empty && index.get(&name)? == Some(location) {
            self.chunks += 1;
            self.live_bytes += location.stored_bytes();
            return Ok(());
        }
        match index.insert(&name, location)? {
            None => {
                self.chunks += 1;
                self.live_bytes += location.stored_bytes();
            }
            Some(earlier) if self.candidate.empty => {
                assert_ne!(earlier, location, "the journal reports each record once");
                self.live_bytes += location.stored_bytes();
                self.live_bytes -= earlier.stored_bytes();
                self.duplicates.push((name, earlier));
            }
            // Either the index entry is stale, or the journal has two records of this name. Only a rebuild can tell which.
            Some(earlier) => self.mismatch = Some(format!("it has {name} at {earlier}, the journal at {location}")),
        }
        Ok(())
    }
}

impl RecoveryHandler for Reconciler<'_> {
    fn verify(&mut self, record: &RecordHeader, body: &BodyReader<'_>) -> bool {
        let verdict = verify::chunk_head(record).and_then(|head| verify::body(&head, |range| body.read(range)));
        match verdict {
            Ok(()) => true,
            Err(VerifyError::Newer { found }) => {
                // A newer release wrote this record. Report it as valid, so that recovery keeps it. The caller then refuses the
                // drive.
                self.newer = Some(found);
                true
            }
            Err(VerifyError::Damaged(reason)) => {
                tracing::warn!(drive = %self.drive, record = ?record.info.location, reason,
                    "discarding an incomplete chunk at the end of the journal");
                false
            }
            Err(VerifyError::Read(_)) => false,
        }
    }

    fn found(&mut self, record: &RecordInfo) {
        let Some(name) = verify::chunk_name(&record.name) else { return };
        if self.mismatch.is_some() {
            return;
        }
        if let Err(error) = self.index_record(name, record.location) {
            self.mismatch = Some(error.to_string());
        }
    }

    fn progress(&mut self, done: u64, total: u64) {
        *self.progress.0.lock() = (done, total);
    }

    fn damaged(&mut self, damage: &Damage) {
        if damage.kind == DamageKind::Torn {
            // Expected after a crash. The record was never acknowledged.
            tracing::debug!(drive = %self.drive, ?damage, "torn");
            return;
        }
        if self.damaged.len() < DAMAGED_LISTED_MAX {
            tracing::warn!(drive = %self.drive, ?damage, "corruption in the chunk journal");
            self.damaged.extend(damage.name.as_ref().and_then(verify::chunk_name));
        }
    }
}

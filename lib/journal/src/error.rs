//! Journal errors, and how callers should react to each.

use std::io;
use std::path::{Path, PathBuf};

use cairn_core::fault::{Fault, FaultKind};

use crate::format::Newer;
use crate::location::RecordLocation;
use crate::name::RecordName;
use crate::options::OwnerKind;

/// A failed journal operation. Broken invariants are assertions, not errors.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// An I/O error. After a failed write or sync, the outcome of the group is unknown and the journal is
    /// [`JournalError::Poisoned`].
    #[error("{operation} {}: {source}", path.display())]
    Io { operation: &'static str, path: PathBuf, source: io::Error },
    /// An earlier write or sync failed. Writes are rejected until the journal is reopened; reads still work.
    #[error("the journal rejects writes after an earlier I/O error: {0}")]
    Poisoned(Fault),
    /// A new segment would leave less free space than the reserve. Nothing was written. Appends succeed again when
    /// space is freed.
    #[error("{}: disk full: {available_bytes} bytes are available, {required_bytes} are required", path.display())]
    Full {
        path: PathBuf,
        available_bytes: u64,
        /// The size of a new segment plus the reserve.
        required_bytes: u64,
    },
    /// The record does not fit in a segment. Nothing was written.
    #[error("a record of {length} bytes exceeds the segment limit of {length_max} bytes")]
    TooLarge { length: u64, length_max: u64 },
    /// The queue is full. Nothing was written. Wait, or store the record elsewhere.
    #[error("the journal's queue is full")]
    Busy,
    /// The handle was closed or its writer has exited. A queued command may have taken effect.
    #[error("the journal is closed")]
    Closed,
    /// The record was punched or its segment removed. Look up its location again.
    #[error("{0} was deleted")]
    Gone(RecordLocation),
    /// The record's envelope or header is corrupt. Use another copy and report the fault.
    #[error("{location} is damaged: {reason}")]
    Damaged { location: RecordLocation, reason: &'static str },
    /// The location holds a different, intact record. Look up the location again.
    #[error("{location} holds {found:?}, not {expected:?}")]
    WrongName {
        location: RecordLocation,
        /// Boxed to keep `Result`s small.
        expected: Box<RecordName>,
        found: Box<RecordName>,
    },
    /// Written by a newer release. Nothing was changed.
    #[error("{}: format version is {found}, but this release supports up to {known}; run a newer release", path.display())]
    Newer { path: PathBuf, found: u8, known: u8 },
    /// The directory holds another kind of journal. Nothing was changed.
    #[error("{}: belongs to a journal of {found}, not of {expected}", path.display())]
    Foreign { path: PathBuf, found: OwnerKind, expected: OwnerKind },
}

impl JournalError {
    /// Whether the error concerns specific blocks and not the whole device, so that other records may be readable.
    pub fn is_media_error(&self) -> bool {
        matches!(self, Self::Io { source, .. } if cairn_platform::device::is_media_error(source))
    }

    /// What the error means for the drive.
    pub fn fault(&self) -> Fault {
        let kind = match self {
            Self::Io { source, .. } => crate::files::fault_kind(source),
            Self::Poisoned(cause) => cause.kind,
            Self::Full { .. } => FaultKind::Full,
            Self::Damaged { .. } => FaultKind::Damaged,
            _ => FaultKind::Failed,
        };
        Fault::new(kind, self.to_string())
    }

    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Io { operation, path: path.to_owned(), source }
    }

    pub(crate) fn newer(path: &Path, Newer { found, known }: Newer) -> Self {
        Self::Newer { path: path.to_owned(), found, known }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_space_is_distinguished_from_other_errors() {
        let path = Path::new("/srv/disk full");
        assert!(JournalError::Full { path: "log".into(), available_bytes: 0, required_bytes: 1 }.fault().is_full());
        let failed = |kind: io::ErrorKind| JournalError::io("write", path, kind.into()).fault();
        assert!(failed(io::ErrorKind::StorageFull).is_full() && failed(io::ErrorKind::QuotaExceeded).is_full());
        assert!(JournalError::Poisoned(failed(io::ErrorKind::StorageFull)).fault().is_full());
        assert_eq!(failed(io::ErrorKind::Other).kind, FaultKind::Failed);
    }
}

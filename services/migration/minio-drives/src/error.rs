//! The errors of a source, classified by what the caller should do.

use std::fmt::Display;
use std::io;

use rustix::io::Errno;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the source has no bucket {0}")]
    NoSuchBucket(String),
    /// The source as a whole cannot be used at present. Retry later.
    #[error("{0}")]
    Unavailable(String),
    /// This key or version cannot be read. Others are not affected.
    #[error("{0}")]
    Unreadable(String),
    #[error("the files of the key have changed since they were read")]
    Changed,
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

pub(crate) fn unreadable(reason: impl Display) -> Error {
    Error::Unreadable(reason.to_string())
}

impl Error {
    /// Classifies an I/O error: a limit of this process, such as a missing permission, does not mean that the file is damaged.
    pub(crate) fn of_file(path: impl Display, error: &io::Error) -> Self {
        match Errno::from_io_error(error) {
            Some(Errno::ACCESS | Errno::PERM) => {
                Self::Unavailable(format!("{path}: {error}; run Cairn as the user that owns these files"))
            }
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::INTR | Errno::AGAIN | Errno::ROFS) => {
                Self::Unavailable(format!("{path}: {error}"))
            }
            _ => Self::Unreadable(format!("{path}: {error}")),
        }
    }

    /// Prefixes an `Unreadable` error with the name of what could not be read.
    pub(crate) fn about(self, subject: impl Display) -> Self {
        match self {
            Self::Unreadable(reason) => Self::Unreadable(format!("{subject}: {reason}")),
            other => other,
        }
    }
}

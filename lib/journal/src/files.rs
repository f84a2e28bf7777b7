//! The implementations of [`FileSystem`] that a server uses, and the meaning of their errors.

use std::io;
use std::sync::Arc;

use cairn_core::fault::FaultKind;
use cairn_filesystem::relative_to;
pub use cairn_filesystem::{Allocation, DelayPoint, DirEntry, File, FileIdentity, FileSystem, SimulatedDelay, Space};
pub use cairn_platform::device::is_housekeeping;

mod aligned;
pub mod capabilities;
#[cfg(test)]
mod conformance;
mod direct;
mod read_buffer;
pub mod real;
pub mod reserve;
pub mod timeout;

/// Whether an error means that the filesystem, or a quota on it, has no space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error means that the filesystem is read-only.
pub fn is_read_only(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::ReadOnlyFilesystem
}

/// What an I/O error means for its drive.
pub fn fault_kind(error: &io::Error) -> FaultKind {
    match error.kind() {
        _ if is_full(error) => FaultKind::Full,
        io::ErrorKind::InvalidData => FaultKind::Damaged,
        _ => FaultKind::Failed,
    }
}

/// The cause of an I/O error on a detached drive: one whose paths no longer lead to the files that it opened.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Detached(pub Arc<str>);

pub fn is_detached(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Detached>())
}

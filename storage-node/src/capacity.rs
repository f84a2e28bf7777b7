//! The smallest filesystem that a drive may be created on.

use std::io;
use std::path::Path;

use cairn_core::units::MIB;
use cairn_journal::FileSystem;

use crate::drive_dir::DirError;

/// The smallest filesystem for a drive. The metadata reserve, the operation log and the space that is kept free of chunks take
/// about 100 MiB. The value admits a device of 256 MiB, after the filesystem's own overhead.
pub const DRIVE_BYTES_MIN: u64 = 200 * MIB;

/// The free space required for a new drive: the metadata reserve, the first log segment and the headroom.
pub const FREE_BYTES_MIN: u64 = 128 * MIB;

/// Refuses a directory that is to become a drive if its filesystem is too small or too full. Changes nothing. An existing drive
/// is never checked, because it must start however full it is.
pub fn require_capacity(files: &dyn FileSystem, path: &Path) -> Result<(), DirError> {
    // The directory may not exist yet, so measure its nearest ancestor that does.
    let mut spaces =
        path.ancestors().map(|dir| files.space(if dir.as_os_str().is_empty() { Path::new(".") } else { dir }));
    let space = spaces.find(|space| !space.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
    let space = space.unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()));
    let space =
        space.map_err(|source| DirError::Io { operation: "get its free space", path: path.to_owned(), source })?;
    if space.total_bytes < DRIVE_BYTES_MIN || space.available_bytes < FREE_BYTES_MIN {
        let (total_mib, free_mib) = (space.total_bytes / MIB, space.available_bytes / MIB);
        return Err(DirError::TooSmall { path: path.to_owned(), total_mib, free_mib });
    }
    Ok(())
}

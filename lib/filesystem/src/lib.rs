//! The filesystem interface. All persistent state goes through these two traits, so the same code runs on a real
//! filesystem and on a simulated one with fault injection. The real implementations are in `cairn_journal::files`, and the
//! simulated one is in `tests/support`.
//!
//! All calls block, so they must run on a drive's own thread. The exception is [`File::read_exact_at_cached`], which never waits
//! for the device and may be called from async tasks.

use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Buffers;
pub use cairn_platform::file_identity::FileIdentity;
pub use cairn_platform::space::{Allocation, Space};

/// The part of `path` below `dir`, for implementations of [`FileSystem::open_dir`].
pub fn relative_to<'a>(dir: &Path, path: &'a Path) -> io::Result<&'a Path> {
    path.strip_prefix(dir).map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, "the path is outside the directory"))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirEntry {
    pub name: String,
    pub is_dir: bool,
}

/// The time that a simulated disk takes for one request.
pub type SimulatedDelay = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The point at which a task waits for a simulated disk: before or after its file calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayPoint {
    BeforeCalls,
    /// After the calls, when the simulator knows how long they take, but before the task publishes their results.
    AfterCalls,
}

/// Path operations. Paths are absolute or relative to the working directory.
pub trait FileSystem: Send + Sync + Debug + 'static {
    /// Creates a file for reading and writing. Fails with `AlreadyExists` if it exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;
    /// Opens a file that will only be read, which also works on a read-only filesystem.
    fn open_read_only(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        self.open(path)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Lists a directory, sorted by name.
    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames within one filesystem, replacing any existing target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file or an empty directory.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes creations, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    fn space(&self, path: &Path) -> io::Result<Space>;
    fn allocation(&self, _dir: &Path) -> io::Result<Allocation> {
        Ok(Allocation::InPlace)
    }
    /// Opens the directory `path`, and returns a filesystem for the paths at and below it. These keep resolving in the opened
    /// directory even if it is moved. Only a filesystem that holds drives must support this and the two `identity` methods.
    fn open_dir(&self, _path: &Path) -> io::Result<Arc<dyn FileSystem>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// The identity of the file or directory to which the path leads now. Follows symbolic links.
    fn identity(&self, _path: &Path) -> io::Result<FileIdentity> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Checks that the paths of a drive's directory, and of a different one of its files at each call, still lead to what was
    /// opened. Fails with `NotFound` if the drive is detached.
    fn verify(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }
    /// The path to give to a library that bypasses this interface. It is valid until `self` is dropped.
    fn system_path(&self, path: &Path) -> PathBuf {
        path.to_owned()
    }
    /// Reserved bytes that new files can use in addition to [`Self::space`].
    fn reserved_bytes(&self) -> u64 {
        0
    }
    /// The latency of a simulated disk, whose calls cannot block because the simulation has one thread. In the
    /// journal's `WriterMode::Task`, a task awaits it before and after the calls that would otherwise run on a
    /// drive's thread.
    fn simulated_delay(&self, _path: &Path, _point: DelayPoint) -> Option<SimulatedDelay> {
        None
    }
}

/// An open file. All I/O is positional, so it can be shared between threads.
pub trait File: Send + Sync + Debug + 'static {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()>;
    /// Like [`Self::write_all_vectored_at`], using direct I/O if the write is block-aligned and the filesystem supports
    /// it. A sync is still required.
    fn write_all_vectored_at_direct(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.write_all_vectored_at(parts, offset)
    }
    /// Fills the buffer, or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Reads only from the page cache. Returns `Ok(false)` on a miss, leaving the buffer's contents unspecified.
    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool>;
    /// Reads from the device with direct I/O, at any offset and length. May fail with `Unsupported`.
    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Like [`Self::read_exact_at_direct`], but a long read returns the memory that the device has filled, without a copy.
    fn read_direct(&self, offset: u64, length: usize) -> io::Result<Bytes> {
        let mut buffer = Buffers::shared().take(length);
        self.read_exact_at_direct(buffer.as_full_slice(), offset)?;
        Ok(buffer.into_bytes())
    }
    /// Makes all writes durable (fdatasync). After an error, unsynced writes are in an unknown state, and a successful
    /// retry does not change that.
    fn sync_data(&self) -> io::Result<()>;
    /// Preallocates the first `length` bytes, extending the file with zeros if necessary.
    fn allocate(&self, length: u64) -> io::Result<()>;
    /// Like [`Self::allocate`], when the first `offset` bytes are already allocated. XFS requires free space for the
    /// whole range that it is given, even if part is allocated.
    fn allocate_range(&self, offset: u64, length: u64) -> io::Result<()> {
        self.allocate(offset + length)
    }
    /// Punches a hole, which then reads as zeros. May fail with `Unsupported`.
    fn punch(&self, offset: u64, length: u64) -> io::Result<()>;
    /// The first offset at or after `offset` that is not in a hole (`SEEK_DATA`), or `None`. Preallocated, unwritten
    /// ranges may count as either. May fail with `Unsupported`.
    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        let _ = offset;
        Err(io::ErrorKind::Unsupported.into())
    }
    fn truncate(&self, length: u64) -> io::Result<()>;
    fn len(&self) -> io::Result<u64>;
    fn allocated_bytes(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|length| length == 0)
    }
    fn identity(&self) -> io::Result<FileIdentity> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Takes an exclusive lock, which is released when the file is closed. Returns `Ok(false)` if it is already held.
    fn try_lock(&self) -> io::Result<bool>;
}

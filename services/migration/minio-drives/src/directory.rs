//! File access that is confined to a directory: each component of a path is opened separately, and no symbolic link is followed.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;

/// `NONBLOCK` keeps `open` from hanging if a FIFO replaces the file after its type was checked.
const READ: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NONBLOCK).union(OFlags::NOCTTY);

/// The methods return `None` for a name that does not exist.
#[derive(Debug)]
pub(crate) struct Directory(File);

/// Whether this can be the name of an entry of a directory.
pub(crate) fn is_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && !name.contains(['/', '\0'])
}

/// Splits a path into its directory, which may be empty, and its last component.
pub(crate) fn split_path(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

pub(crate) fn milliseconds(seconds: i64, nanoseconds: u32) -> u64 {
    (seconds.max(0) as u64).saturating_mul(1000).saturating_add(u64::from(nanoseconds / 1_000_000))
}

fn if_exists<T>(result: Result<T, Errno>) -> io::Result<Option<T>> {
    match result {
        Err(Errno::NOENT | Errno::NAMETOOLONG) => Ok(None),
        result => Ok(Some(result?)),
    }
}

fn special_file(name: &str) -> io::Error {
    io::Error::other(format!("{name} is a symbolic link or a special file, which is not read; replace or remove it"))
}

impl Directory {
    /// Follows symbolic links, because the operator has chosen this path.
    pub fn open(path: &Path) -> io::Result<Option<Self>> {
        Ok(if_exists(rustix::fs::open(path, READ | OFlags::DIRECTORY, Mode::empty()))?.map(|it| Self(it.into())))
    }

    pub fn as_file(&self) -> &File {
        &self.0
    }

    /// A regular file of this name counts as absent.
    pub fn child(&self, name: &str) -> io::Result<Option<Self>> {
        if !is_name(name) {
            return Ok(None);
        }
        match rustix::fs::openat(&self.0, name, READ | OFlags::DIRECTORY | OFlags::NOFOLLOW, Mode::empty()) {
            Err(Errno::NOTDIR | Errno::LOOP) => match self.file_type(name)? {
                None | Some(FileType::RegularFile) => Ok(None),
                Some(_) => Err(special_file(name)),
            },
            result => Ok(if_exists(result)?.map(|it| Self(it.into()))),
        }
    }

    /// `path` may be empty, and may end with a slash.
    pub fn descend(mut self, path: &str) -> io::Result<Option<Self>> {
        for name in path.split_terminator('/') {
            let Some(child) = self.child(name)? else { return Ok(None) };
            self = child;
        }
        Ok(Some(self))
    }

    /// Follows symbolic links in all components but the last. A `name` with several components must therefore be a constant,
    /// never outside input.
    pub fn stat(&self, name: impl rustix::path::Arg) -> io::Result<Option<Stat>> {
        if_exists(rustix::fs::statat(&self.0, name, AtFlags::SYMLINK_NOFOLLOW))
    }

    pub fn file_type(&self, name: impl rustix::path::Arg) -> io::Result<Option<FileType>> {
        Ok(self.stat(name)?.map(|stat| FileType::from_raw_mode(stat.st_mode)))
    }

    /// Whether something other than a directory has this name.
    pub fn has_file(&self, name: &str) -> io::Result<bool> {
        Ok(self.file_type(name)?.is_some_and(|found| found != FileType::Directory))
    }

    /// A directory of this name counts as absent. The type is checked first, because opening a device can have effects.
    pub fn file(&self, name: &str) -> io::Result<Option<File>> {
        match self.file_type(name)? {
            None | Some(FileType::Directory) => return Ok(None),
            Some(FileType::RegularFile) => {}
            Some(_) => return Err(special_file(name)),
        }
        match if_exists(rustix::fs::openat(&self.0, name, READ | OFlags::NOFOLLOW, Mode::empty()))?.map(File::from) {
            Some(file) if !file.metadata()?.is_file() => Err(special_file(name)),
            file => Ok(file),
        }
    }

    pub fn read(&self, name: &str, bytes_max: usize) -> io::Result<Option<Vec<u8>>> {
        let Some(mut file) = self.file(name)? else { return Ok(None) };
        let length = file.metadata()?.len();
        if length > bytes_max as u64 {
            return Err(io::Error::other(format!("{name} is longer than the limit of {bytes_max} bytes")));
        }
        let mut content = vec![0; length as usize];
        file.read_exact(&mut content)?;
        Ok(Some(content))
    }

    /// Visits the entries in no particular order.
    pub fn list(&self, mut visit: impl FnMut(&[u8], FileType)) -> io::Result<()> {
        for entry in self.entries()? {
            let entry = entry?;
            let file_type = match entry.file_type() {
                FileType::Unknown => self.file_type(entry.file_name())?,
                known => Some(known),
            };
            if let Some(file_type) = file_type {
                visit(entry.file_name().to_bytes(), file_type);
            }
        }
        Ok(())
    }

    pub fn is_empty(&self) -> io::Result<bool> {
        Ok(self.entries()?.next().transpose()?.is_none())
    }

    fn entries(&self) -> io::Result<impl Iterator<Item = Result<rustix::fs::DirEntry, Errno>>> {
        let entries = Dir::read_from(&self.0)?;
        Ok(entries.filter(|entry| !entry.as_ref().is_ok_and(|it| matches!(it.file_name().to_bytes(), b"." | b".."))))
    }

    /// Unlinks a regular file and returns its size. Anything else is left in place.
    pub fn remove_file(&self, name: &str) -> io::Result<u64> {
        let is_regular = |stat: &Stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        let Some(stat) = self.stat(name)?.filter(is_regular) else { return Ok(0) };
        Ok(if_exists(rustix::fs::unlinkat(&self.0, name, AtFlags::empty()))?.map_or(0, |()| stat.st_size as u64))
    }

    /// Returns whether the subdirectory is gone.
    pub fn remove_if_empty(&self, name: &str) -> io::Result<bool> {
        match rustix::fs::unlinkat(&self.0, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR | Errno::BUSY) => Ok(false),
            result => if_exists(result).map(|_| true),
        }
    }
}

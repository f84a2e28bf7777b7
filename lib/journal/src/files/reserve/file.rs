//! An open file that is ordinary until the filesystem refuses to extend it, and continues in the reserve from there.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::store::{Store, Stored};
use crate::files::{File, is_full};

#[derive(Debug)]
pub(super) struct ReserveFile {
    store: Arc<Store>,
    name: String,
    /// The whole file, or its prefix. `None` only if all of the file is in the reserve.
    ordinary: Option<Arc<dyn File>>,
    /// The length of `ordinary` after its last successful change. A file has one writer.
    length: AtomicU64,
    stored: OnceLock<Arc<Stored>>,
}

enum Location<'a> {
    Ordinary(&'a dyn File),
    Stored(&'a Stored),
}

impl ReserveFile {
    /// If `stored` is `None`, `ordinary` must be a new, empty file, because the tracked length starts at zero.
    pub fn new(store: Arc<Store>, name: &str, ordinary: Option<Arc<dyn File>>, stored: Option<Arc<Stored>>) -> Self {
        let stored = stored.map_or_else(OnceLock::new, OnceLock::from);
        Self { store, name: name.to_owned(), ordinary, length: AtomicU64::new(0), stored }
    }

    fn location(&self) -> Location<'_> {
        match self.stored.get() {
            Some(stored) => Location::Stored(stored),
            None => Location::Ordinary(self.ordinary()),
        }
    }

    fn ordinary(&self) -> &dyn File {
        self.ordinary.as_deref().expect("a file without an ordinary part is in the reserve and has no prefix")
    }

    /// Tries a change that ends at offset `end` on the ordinary file, and returns `None` if that worked. If the file continues in
    /// the reserve, or must from now on because the disk is full, returns that part, and the caller applies the change there.
    fn try_ordinary(&self, end: u64, change: impl FnOnce(&dyn File) -> io::Result<()>) -> io::Result<Option<&Stored>> {
        let file = match self.location() {
            Location::Ordinary(file) => file,
            Location::Stored(stored) => return Ok(Some(stored)),
        };
        let length = self.length.load(Ordering::SeqCst);
        match change(file) {
            Ok(()) => {
                self.length.fetch_max(end, Ordering::SeqCst);
                Ok(None)
            }
            Err(error) if is_full(&error) && end > length => {
                // The failed call may have extended the file partly. Undo that, so that the part in the reserve starts at
                // `length`.
                file.truncate(length)?;
                let stored = self.store.add(&self.name, length)?;
                Ok(Some(self.stored.get_or_init(|| stored)))
            }
            Err(error) => Err(error),
        }
    }

    fn write(&self, parts: &[Bytes], offset: u64, write: impl FnOnce(&dyn File) -> io::Result<()>) -> io::Result<()> {
        let length: usize = parts.iter().map(Bytes::len).sum();
        if length == 0 {
            return Ok(());
        }
        let Some(stored) = self.try_ordinary(offset + length as u64, write)? else { return Ok(()) };
        let mut bytes = Bytes::from(parts.concat());
        let in_prefix = bytes.split_to(stored.prefix_bytes.saturating_sub(offset).min(length as u64) as usize);
        if !in_prefix.is_empty() {
            self.ordinary().write_all_vectored_at(&[in_prefix], offset)?;
        }
        self.store.write(stored, &bytes, offset.saturating_sub(stored.prefix_bytes))
    }

    /// Calls `read` for each piece of the range, in the ordinary file and in the reserve. Returns false if any call does (a cache
    /// miss).
    fn read(
        &self,
        buffer: &mut [u8],
        offset: u64,
        read: impl Fn(&dyn File, &mut [u8], u64) -> io::Result<bool>,
    ) -> io::Result<bool> {
        let stored = match self.location() {
            Location::Ordinary(file) => return read(file, buffer, offset),
            Location::Stored(stored) => stored,
        };
        let in_prefix = stored.prefix_bytes.saturating_sub(offset).min(buffer.len() as u64);
        let (front, mut rest) = buffer.split_at_mut(in_prefix as usize);
        let mut complete = front.is_empty() || read(self.ordinary(), front, offset)?;
        let start = offset.saturating_sub(stored.prefix_bytes);
        let (file, ranges) = self.store.locate(stored, start..start + rest.len() as u64)?;
        for range in ranges {
            let (part, behind) = rest.split_at_mut((range.end - range.start) as usize);
            complete &= read(file, part, range.start)?;
            rest = behind;
        }
        Ok(complete)
    }
}

impl File for ReserveFile {
    fn write_all_vectored_at(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.write(parts, offset, |file| file.write_all_vectored_at(parts, offset))
    }

    fn write_all_vectored_at_direct(&self, parts: &[Bytes], offset: u64) -> io::Result<()> {
        self.write(parts, offset, |file| file.write_all_vectored_at_direct(parts, offset))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(buffer, offset, |file, part, at| file.read_exact_at(part, at).map(|()| true)).map(drop)
    }

    fn read_exact_at_cached(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read(buffer, offset, |file, part, at| file.read_exact_at_cached(part, at))
    }

    fn read_exact_at_direct(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read(buffer, offset, |file, part, at| file.read_exact_at_direct(part, at).map(|()| true)).map(drop)
    }

    fn sync_data(&self) -> io::Result<()> {
        match self.location() {
            Location::Ordinary(file) => file.sync_data(),
            Location::Stored(stored) => {
                if stored.prefix_bytes > 0 {
                    self.ordinary().sync_data()?;
                }
                self.store.sync()
            }
        }
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        match self.try_ordinary(length, |file| file.allocate(length))? {
            Some(stored) => self.store.write(stored, &Bytes::new(), length.saturating_sub(stored.prefix_bytes)),
            None => Ok(()),
        }
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        match self.location() {
            Location::Ordinary(file) => file.punch(offset, length),
            Location::Stored(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<u64>> {
        match self.location() {
            Location::Ordinary(file) => file.next_data(offset),
            Location::Stored(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        match self.location() {
            Location::Ordinary(file) => file.truncate(length).map(|()| self.length.store(length, Ordering::SeqCst)),
            Location::Stored(stored) => match length.checked_sub(stored.prefix_bytes) {
                Some(bytes) if bytes < stored.bytes() => self.store.truncate(stored, bytes),
                Some(bytes) => self.store.write(stored, &Bytes::new(), bytes),
                None => Err(io::ErrorKind::Unsupported.into()),
            },
        }
    }

    fn len(&self) -> io::Result<u64> {
        match self.location() {
            Location::Ordinary(file) => file.len(),
            Location::Stored(stored) => Ok(stored.prefix_bytes + stored.bytes()),
        }
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        match self.location() {
            Location::Ordinary(file) => file.allocated_bytes(),
            Location::Stored(_) => self.len(),
        }
    }

    fn try_lock(&self) -> io::Result<bool> {
        match self.location() {
            Location::Ordinary(file) => file.try_lock(),
            Location::Stored(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

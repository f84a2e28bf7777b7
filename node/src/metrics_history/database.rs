//! The samples on disk. A key is a tier's number and a time, big-endian, and a value is a [`Sample`] in CBOR.

use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use cairn_core::units::{KIB, MIB};
use cairn_journal::files::is_full;

use super::sample::Sample;
use super::tier::{DAY, Tier};

const CACHE_BYTES: u64 = MIB;
const SEGMENT_BYTES: u64 = 64 * KIB;

/// sled reclaims little of the space of replaced records, so a larger database is compacted.
const DISK_BYTES_MAX: u64 = 64 * MIB;

/// With less free space nothing is written: sled does not handle a full disk, and a drive may need the space.
const FREE_BYTES_MIN: u64 = 64 * MIB;

/// The number of expired records that are deleted for each new record. If the clock jumps far ahead for an hour, everything seems
/// expired, but only two hours of history are lost.
const EXPIRED_PER_RECORD: usize = 2;

#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The database may be intact, and can be tried again later.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Damaged(String),
}

type Result<T> = core::result::Result<T, DatabaseError>;

impl From<std::io::Error> for DatabaseError {
    fn from(error: std::io::Error) -> Self {
        // A full disk, a lack of file descriptors or a held lock does not mean damage. sled reports the lock only as text.
        let errno = rustix::io::Errno::from_io_error(&error);
        let is_temporary = is_full(&error)
            || matches!(errno, Some(rustix::io::Errno::MFILE | rustix::io::Errno::NFILE))
            || error.to_string().contains("could not acquire lock");
        if is_temporary { Self::Unavailable(error.to_string()) } else { Self::Damaged(error.to_string()) }
    }
}

impl From<sled::Error> for DatabaseError {
    fn from(error: sled::Error) -> Self {
        match error {
            sled::Error::Io(error) => error.into(),
            error => Self::Damaged(error.to_string()),
        }
    }
}

/// Catches sled's panics on damaged data. This is unwind-safe because the database is closed after any error.
pub fn catch_panic<T>(call: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|_| Err(DatabaseError::Damaged("sled panicked".to_owned())))
}

pub struct Database(sled::Db);

// sled's own `Debug` would print every page.
cairn_core::opaque_debug!(Database);

fn key(tier: Tier, time: u64) -> Vec<u8> {
    [&[tier as u8], &time.to_be_bytes()[..]].concat()
}

fn decode(value: &[u8]) -> Result<Sample> {
    minicbor::decode(value).map_err(|error| DatabaseError::Damaged(format!("invalid sample: {error}")))
}

pub fn require_space(directory: &Path) -> Result<()> {
    let existing = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let space = rustix::fs::statvfs(existing).map_err(std::io::Error::from)?;
    if space.f_bavail.saturating_mul(space.f_frsize) < FREE_BYTES_MIN {
        return Err(DatabaseError::Unavailable(format!("less than {} MiB are free", FREE_BYTES_MIN / MIB)));
    }
    Ok(())
}

impl Database {
    pub fn open(directory: &Path) -> Result<Self> {
        require_space(directory)?;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        // Refuse an oversized file before opening the database, because sled reads whole files into memory.
        for file in std::fs::read_dir(directory)? {
            if file?.metadata()?.len() > 2 * DISK_BYTES_MAX {
                return Err(DatabaseError::Damaged("it is too large".to_owned()));
            }
        }
        let config = sled::Config::new().path(directory).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        Ok(Self(config.segment_size(SEGMENT_BYTES as usize).open()?))
    }

    pub fn is_oversized(&self) -> Result<bool> {
        Ok(self.0.size_on_disk()? > DISK_BYTES_MAX)
    }

    /// Replaces the database in `directory` with a copy of its records, and closes it.
    pub fn compact(self, directory: &Path) -> Result<()> {
        let temporary = directory.with_extension("new");
        if temporary.exists() {
            std::fs::remove_dir_all(&temporary)?;
        }
        let copy = Self::open(&temporary)?;
        for entry in self.0.iter() {
            let (key, value) = entry?;
            copy.0.insert(key, value)?;
        }
        copy.flush()?;
        let is_oversized = copy.is_oversized()?;
        drop((self, copy));
        std::fs::remove_dir_all(directory)?;
        std::fs::rename(&temporary, directory)?;
        if is_oversized { Err(DatabaseError::Damaged("it is too large".to_owned())) } else { Ok(()) }
    }

    /// Merges a sample into the record that begins at `time`.
    pub fn append(&self, tier: Tier, time: u64, sample: &Sample, now: u64) -> Result<()> {
        let mut record = match self.0.get(key(tier, time))? {
            Some(value) => decode(&value)?,
            None => self.expire(tier, now).map(|()| Sample::default())?,
        };
        record.append(sample);
        self.0.insert(key(tier, time), minicbor::to_vec(&record).expect("writing to a vector cannot fail"))?;
        Ok(())
    }

    /// Deletes old records, and also future ones, which a wrong clock wrote and which would otherwise stay indefinitely.
    fn expire(&self, tier: Tier, now: u64) -> Result<()> {
        let past = self.0.range(key(tier, 0)..key(tier, now.saturating_sub(tier.retention() + tier.step())));
        let future = self.0.range(key(tier, now + DAY)..key(tier, u64::MAX));
        for expired in past.keys().chain(future.keys()).take(EXPIRED_PER_RECORD) {
            self.0.remove(expired?)?;
        }
        Ok(())
    }

    /// Hands the changes to the operating system. They need not survive a power failure.
    pub fn flush(&self) -> Result<()> {
        self.0.flush()?;
        Ok(())
    }

    pub fn scan(&self, tier: Tier, times: Range<u64>, visit: &mut impl FnMut(u64, &Sample)) -> Result<()> {
        for entry in self.0.range(key(tier, times.start)..key(tier, times.end)) {
            let (key, value) = entry?;
            let time = key.last_chunk().ok_or_else(|| DatabaseError::Damaged("invalid key".to_owned()))?;
            visit(u64::from_be_bytes(*time), &decode(&value)?);
        }
        Ok(())
    }
}

//! Reads extents from the external backup, if they are remote or their stripe cannot be read.

use core::fmt::Debug;
use core::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_metadata::query::LocatedRange;
use cairn_state_machine::RowSource;
use cairn_state_machine::rows::pack::PackFile;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout};

use super::ObjectReader;
use crate::budget::MemoryBudget;
use crate::error::ObjectError;

/// The backup location counts as stalled once no read has succeeded for 5 s. After 60 s the timer restarts, so that reads get a
/// new chance to wait for it.
const STALLED: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(60);

const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub trait PackReader: Debug + Send + Sync {
    /// Returns authenticated bytes, within a bounded time.
    fn read(&self, pack: PackFile, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, PackReadError>>;
}

/// It carries no details, because they would name the backup location, which clients must not see. The pack reader logs them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PackReadError {
    #[error("the remote copy of the data is missing or damaged")]
    Lost,
    #[error("the remote copy of the data cannot be reached")]
    Unavailable,
}

#[derive(Debug, Default)]
pub struct Packs {
    pub(crate) reader: OnceLock<Box<dyn PackReader>>,
    waiting_since: Mutex<Option<Instant>>,
}

impl Packs {
    /// Reads from a pack. It fails early if the backup location has stalled while other downloads wait for memory, so that
    /// hanging reads cannot hold all memory and block the reads of local objects.
    async fn read(&self, pack: PackFile, range: Range<u64>, budget: &MemoryBudget) -> Result<Bytes, PackReadError> {
        let mut read = self.reader.get().ok_or(PackReadError::Lost)?.read(pack, range);
        loop {
            match timeout(STALL_CHECK_INTERVAL, &mut read).await {
                Ok(result) => return result.inspect(|_| *self.waiting_since.lock() = None),
                Err(_) if self.note_wait() >= STALLED.start && budget.has_waiters() => {
                    return Err(PackReadError::Unavailable);
                }
                Err(_) => {}
            }
        }
    }

    /// Records that a read is waiting, and returns how long reads have waited without a result.
    fn note_wait(&self) -> Duration {
        let mut since = self.waiting_since.lock();
        since.take_if(|since| since.elapsed() >= STALLED.end);
        since.get_or_insert_with(Instant::now).elapsed()
    }
}

impl ObjectReader {
    /// Reads the stored bytes of a range from their pack. If the range has a stripe, `local` is the error from reading it.
    pub(super) async fn read_copy(
        &self,
        rows: &(impl RowSource + Sync),
        location: &LocatedRange,
        range: &Range<u64>,
        local: Option<ObjectError>,
    ) -> Result<Vec<Bytes>, ObjectError> {
        let read = match location.copy {
            Some(position) => {
                let in_pack = |offset: u32| u64::from(position.offset) + u64::from(offset);
                let stored = location.stored(range);
                self.packs
                    .read(position.row(rows)?.file, in_pack(stored.start)..in_pack(stored.end), &self.budget)
                    .await
            }
            None => Err(PackReadError::Lost),
        };
        match (read, local) {
            (Ok(bytes), _) => Ok(vec![bytes]),
            (Err(PackReadError::Lost), Some(local)) => Err(local),
            (Err(error), _) => Err(ObjectError::Unavailable(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::units::MIB;
    use cairn_core::{SessionId, WriteId};

    use super::*;

    #[derive(Debug)]
    struct HungLocation;

    impl PackReader for HungLocation {
        fn read(&self, _: PackFile, _: Range<u64>) -> BoxFuture<'_, Result<Bytes, PackReadError>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_read_ends_only_when_its_memory_is_needed() {
        let (packs, budget) = (Packs::default(), MemoryBudget::new(32 * MIB, Duration::from_secs(1)));
        packs.reader.set(Box::new(HungLocation)).unwrap();
        let pack = PackFile { id: WriteId { session: SessionId(1), counter: 1 }, salt: [0; 16], bytes: 100 };
        let mut remote = Box::pin(async {
            let _memory = budget.reserve(32 * MIB).await.unwrap();
            packs.read(pack, 0..1, &budget).await
        });
        assert!(timeout(STALLED.start * 2, &mut remote).await.is_err());
        let (remote, local) = tokio::join!(timeout(STALLED.end, remote), budget.reserve(MIB));
        assert_eq!((remote, local.is_ok()), (Ok(Err(PackReadError::Unavailable)), true));
    }
}

//! Reads extents from the external backup, if they are remote or their stripe cannot be read.

use core::fmt::Debug;
use core::ops::Range;

use bytes::Bytes;
use cairn_metadata::query::LocatedRange;
use cairn_state_machine::RowSource;
use cairn_state_machine::rows::pack::PackFile;
use futures::future::BoxFuture;

use super::ObjectReader;
use crate::error::ObjectError;

pub trait PackReader: Debug + Send + Sync {
    /// Returns authenticated bytes, within a bounded time.
    fn read(&self, pack: PackFile, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, PackReadError>>;
}

/// The reader logs the cause, which names the location and is not for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum PackReadError {
    #[error("the remote copy of the data is missing or damaged")]
    Lost,
    #[error("the remote copy of the data cannot be reached")]
    Unavailable,
}

impl ObjectReader {
    /// Reads the stored bytes of a range from their pack. `local` is why the stripe cannot be read, if there is one.
    pub(super) async fn read_copy(
        &self,
        rows: &(impl RowSource + Sync),
        location: &LocatedRange,
        range: &Range<u64>,
        local: Option<ObjectError>,
    ) -> Result<Vec<Bytes>, ObjectError> {
        let read = match location.copy.zip(self.packs.get()) {
            Some((position, packs)) => {
                let in_pack = |offset: u32| u64::from(position.offset) + u64::from(offset);
                let stored = location.stored(range);
                packs.read(position.row(rows)?.file, in_pack(stored.start)..in_pack(stored.end)).await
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

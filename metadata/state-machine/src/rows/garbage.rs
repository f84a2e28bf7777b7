//! The garbage collection queue. A chunk may be deleted only through a row of this table (invariant 7).

use cairn_core::{ChunkName, DriveId, LogIndex};
use minicbor::{Decode, Encode};

use crate::key::Key;
use crate::row::{Row, Table, cbor_row};

/// An unreferenced chunk, ordered by the log index at which it became garbage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct GarbageKey {
    #[n(0)]
    pub index: LogIndex,
    #[cbor(n(1), with = "chunk_name")]
    pub chunk: ChunkName,
}

impl Key for GarbageKey {
    fn write(&self, out: &mut Vec<u8>) {
        (self.index, self.chunk.to_bytes()).write(out);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (index, chunk): (_, [u8; ChunkName::BYTES]) = Key::read(bytes)?;
        Some(Self { index, chunk: ChunkName::from_slice(&chunk)? })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct GarbageRow {
    #[n(0)]
    pub drive: DriveId,
    /// Zero for an orphan, whose size the drive's ledger never counted.
    #[n(1)]
    pub bytes: u32,
}

impl Row for GarbageRow {
    const TABLE: Table = Table::Garbage;
    type Key = GarbageKey;

    cbor_row!();
}

/// Encodes a chunk name as a CBOR byte string.
pub(crate) mod chunk_name {
    use cairn_core::ChunkName;
    use minicbor::decode::Error;
    use minicbor::encode::{self, Write};
    use minicbor::{Decoder, Encoder};

    pub(crate) fn encode<C, W: Write>(
        name: &ChunkName,
        e: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        e.bytes(&name.to_bytes())?.ok()
    }

    pub(crate) fn decode<C>(d: &mut Decoder<'_>, _: &mut C) -> Result<ChunkName, Error> {
        ChunkName::from_slice(d.bytes()?).ok_or_else(|| Error::message("wrong length for a chunk name"))
    }
}

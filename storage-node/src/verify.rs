//! Verifies that a journal record is an intact chunk: its header, its length and every block.
//!
//! Recovery uses this for the unsealed tail of the journal, and repair uses it to read a chunk back before trusting it
//! (invariant 10).

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::chunk::InvalidHeader;
use cairn_core::{ChunkHeader, ChunkName};
use cairn_journal::{RecordHeader, RecordName};

/// The most body bytes held in memory during verification.
const STEP_BYTES: u32 = 1024 * 1024;

#[derive(Debug)]
pub(crate) enum VerifyError {
    /// Written by a newer release, so it cannot be verified.
    Newer {
        found: u8,
    },
    Damaged(String),
    Read(io::Error),
}

pub(crate) fn record_name(name: &ChunkName) -> RecordName {
    RecordName::new(&name.to_bytes())
}

/// Returns `None` if the record name is not a chunk name.
pub(crate) fn chunk_name(name: &RecordName) -> Option<ChunkName> {
    ChunkName::from_slice(name.as_bytes())
}

/// Decodes a chunk header and checks it against the record's name and length. The journal has already verified its
/// checksum.
pub(crate) fn chunk_head(record: &RecordHeader) -> Result<Arc<ChunkHeader>, VerifyError> {
    let head = match ChunkHeader::decode(&record.header) {
        Ok(head) => head,
        Err(InvalidHeader::Newer { found }) => return Err(VerifyError::Newer { found }),
        Err(error @ InvalidHeader::Malformed(_)) => return Err(VerifyError::Damaged(error.to_string())),
    };
    if chunk_name(&record.info.name) != Some(*head.name()) {
        return Err(VerifyError::Damaged(format!("the header belongs to {}", head.name())));
    }
    if record.info.body_bytes() != u64::from(head.length()) {
        let found = record.info.body_bytes();
        return Err(VerifyError::Damaged(format!(
            "the body has {found} bytes, but the header specifies {}",
            head.length()
        )));
    }
    Ok(Arc::new(head))
}

/// Reads a chunk's body in pieces and verifies every block.
pub(crate) fn body(
    head: &ChunkHeader,
    mut read: impl FnMut(Range<u64>) -> io::Result<Bytes>,
) -> Result<(), VerifyError> {
    // `STEP_BYTES` and the block size are both powers of two, so each piece ends at a block boundary.
    let step = STEP_BYTES.max(head.block_bytes());
    let mut offset = 0;
    while offset < head.length() {
        let end = head.length().min(offset.saturating_add(step));
        let piece = read(u64::from(offset)..u64::from(end)).map_err(VerifyError::Read)?;
        assert_eq!(piece.len(), (end - offset) as usize, "the read returns the requested length");
        head.verify(offset, &piece).map_err(|bad| VerifyError::Damaged(format!("block {}", bad.block)))?;
        offset = end;
    }
    Ok(())
}

//! The framing of messages between metadata nodes. Specified in `docs/formats/raft-wire.md`.
//!
//! ```text
//! version (1) | header length (4) | header: CBOR with numbered fields | payload, described by the header
//! ```
//! The payload holds large data that is already encoded: log entries, operations, or a piece of a run. Decoding slices
//! it from the body without copying.

use bytes::{BufMut, Bytes, BytesMut};
use minicbor::{Decode, Encode};

/// The version that this release writes, and the newest that it reads.
const VERSION: u8 = 1;

/// Maximum size of a request or response body.
pub const BODY_BYTES_MAX: usize = 8 << 20;

/// Target limit for a payload, which keeps the whole body below [`BODY_BYTES_MAX`].
pub(crate) const PAYLOAD_BYTES_MAX: usize = 4 << 20;

/// The version byte and the header length.
const FRAME_BYTES: usize = 5;

/// A message from another node cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// A newer release sent it. Upgrade this node.
    #[error("{what} has wire version {found}, but this release reads only up to {VERSION}; upgrade this node")]
    Newer { what: &'static str, found: u8 },
    /// The message is invalid and is rejected without any effect.
    #[error("malformed {what}: {reason}")]
    Malformed { what: &'static str, reason: String },
}

pub trait Message: Encode<()> + for<'b> Decode<'b, ()> {
    /// The name used in error messages.
    const WHAT: &'static str;

    fn malformed(reason: impl ToString) -> WireError {
        WireError::Malformed { what: Self::WHAT, reason: reason.to_string() }
    }

    fn to_body(&self) -> Bytes {
        self.to_body_with(&[])
    }

    fn to_body_with(&self, payload: &[Bytes]) -> Bytes {
        let header = minicbor::to_vec(self).expect("writing to a Vec cannot fail");
        let length: usize = payload.iter().map(Bytes::len).sum();
        let mut body = BytesMut::with_capacity(FRAME_BYTES + header.len() + length);
        body.put_u8(VERSION);
        body.put_u32(u32::try_from(header.len()).expect("header sizes are bounded"));
        body.put_slice(&header);
        payload.iter().for_each(|piece| body.put_slice(piece));
        body.freeze()
    }

    fn from_body(body: &Bytes) -> Result<Self, WireError> {
        let (header, payload) = Self::from_body_with(body)?;
        if payload.is_empty() { Ok(header) } else { Err(Self::malformed("trailing bytes")) }
    }

    /// Decodes a message and returns its payload, which the caller must validate.
    fn from_body_with(body: &Bytes) -> Result<(Self, Bytes), WireError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(Self::malformed(format!("{} bytes", body.len())));
        }
        match body.first() {
            None => return Err(Self::malformed("empty")),
            Some(&VERSION) => {}
            Some(0) => return Err(Self::malformed("version 0")),
            Some(&found) => return Err(WireError::Newer { what: Self::WHAT, found }),
        }
        let length = body.get(1..FRAME_BYTES).and_then(|bytes| bytes.try_into().ok()).map(u32::from_be_bytes);
        let length = length.ok_or_else(|| Self::malformed("truncated"))? as usize;
        let end = FRAME_BYTES + length;
        let header = body.get(FRAME_BYTES..end).ok_or_else(|| Self::malformed("truncated"))?;
        let mut decoder = minicbor::Decoder::new(header);
        let message: Self = decoder.decode().map_err(Self::malformed)?;
        if decoder.position() != header.len() {
            return Err(Self::malformed("trailing bytes in the header"));
        }
        Ok((message, body.slice(end..)))
    }
}

/// Splits a payload into pieces of the given lengths, which must cover it exactly.
pub fn split_payload<M: Message>(
    payload: &Bytes,
    lengths: impl IntoIterator<Item = u32>,
) -> Result<Vec<Bytes>, WireError> {
    let mut pieces = Vec::new();
    let mut at = 0;
    for length in lengths {
        let end = at + length as usize;
        if end > payload.len() {
            return Err(M::malformed("truncated payload"));
        }
        pieces.push(payload.slice(at..end));
        at = end;
    }
    if at == payload.len() { Ok(pieces) } else { Err(M::malformed("trailing bytes after the payload")) }
}

/// The length of a payload piece, as stored in a header.
pub fn length(piece: &Bytes) -> u32 {
    u32::try_from(piece.len()).expect("piece sizes are bounded")
}

//! The format of requests and responses within an HTTP body. See `docs/formats/wire.md`.
//!
//! ```text
//! preamble (16) | tag (32) | header | body
//! ```

use std::fmt;

use bytes::Bytes;
use cairn_core::chunk::CHUNK_BYTES_MAX;
use cairn_core::units::MIB;
use futures::stream::BoxStream;

use crate::mac::TAG_BYTES;

pub(crate) const PREAMBLE_BYTES: usize = 16;

/// The length of the preamble and the tag.
pub(crate) const HEADER_BYTES: usize = PREAMBLE_BYTES + TAG_BYTES;

/// The size limit of a message's head. The longest head is the header of the largest chunk with the smallest block size, plus a
/// few bytes of arguments.
pub const HEAD_BYTES_MAX: usize = MIB as usize;

/// The largest body covered by a single MAC. Larger bodies must be streamed.
pub const AUTHENTICATED_BYTES_MAX: usize = 8 * MIB as usize;

pub const FRAME_BYTES_MAX: usize = 256 * 1024;

/// A stream was interrupted. Truncation is always detected, because the final frame is marked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("stream interrupted: {0}")]
pub struct StreamError(pub String);

/// A byte stream of any length, in individually authenticated frames.
pub type Frames = BoxStream<'static, Result<Bytes, StreamError>>;

pub enum Payload {
    /// Bytes covered by the message MAC.
    Authenticated(Bytes),
    /// Chunk data. It is not covered by the MAC, but the header, which is, contains its hashes. The receiver must verify
    /// it. The data stays in its original buffers to avoid copying.
    Unverified(Vec<Bytes>),
    Frames(Frames),
}

impl Payload {
    pub const fn empty() -> Self {
        Self::Authenticated(Bytes::new())
    }

    /// Zero for a stream, whose length is not known.
    pub(crate) fn known_bytes(&self) -> usize {
        match self {
            Self::Authenticated(bytes) => bytes.len(),
            Self::Unverified(parts) => parts.iter().map(Bytes::len).sum(),
            Self::Frames(_) => 0,
        }
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authenticated(bytes) => write!(f, "Authenticated({} bytes)", bytes.len()),
            Self::Unverified(parts) => write!(f, "Unverified({} bytes)", parts.iter().map(Bytes::len).sum::<usize>()),
            Self::Frames(_) => f.write_str("Frames(..)"),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PayloadKind {
    Authenticated = 1,
    Unverified = 2,
    Frames = 3,
}

/// The fixed-size header of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Preamble {
    pub kind: PayloadKind,
    /// 0 in responses.
    pub service: u8,
    /// 0 in responses.
    pub method: u8,
    /// In responses, 0 or the reason why the request was declined. 0 in requests.
    pub status: u8,
    /// The time remaining until the caller's deadline. 0 in responses.
    pub timeout_ms: u32,
    pub head_bytes: u32,
    /// 0 if the payload is a stream.
    pub body_bytes: u32,
}

/// An invalid preamble or frame length. The connection must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct Malformed(pub &'static str);

impl Preamble {
    pub(crate) fn encode(&self) -> [u8; PREAMBLE_BYTES] {
        let mut bytes = [0; PREAMBLE_BYTES];
        bytes[0] = self.kind as u8;
        bytes[1] = self.service;
        bytes[2] = self.method;
        bytes[3] = self.status;
        bytes[4..8].copy_from_slice(&self.timeout_ms.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.head_bytes.to_be_bytes());
        bytes[12..16].copy_from_slice(&self.body_bytes.to_be_bytes());
        bytes
    }

    /// Checks every length against its limit, which bounds the memory allocated for the message.
    pub(crate) fn decode(bytes: &[u8; PREAMBLE_BYTES]) -> Result<Self, Malformed> {
        let u32_at = |at: usize| u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let (head_bytes, body_bytes) = (u32_at(8), u32_at(12));
        let (kind, body_max) = match bytes[0] {
            1 => (PayloadKind::Authenticated, AUTHENTICATED_BYTES_MAX),
            2 => (PayloadKind::Unverified, CHUNK_BYTES_MAX as usize),
            3 => (PayloadKind::Frames, 0),
            _ => return Err(Malformed("unknown payload kind")),
        };
        if head_bytes as usize > HEAD_BYTES_MAX {
            return Err(Malformed("the header exceeds the size limit"));
        }
        if body_bytes as usize > body_max {
            return Err(Malformed("the body exceeds the size limit"));
        }
        Ok(Self {
            kind,
            service: bytes[1],
            method: bytes[2],
            status: bytes[3],
            timeout_ms: u32_at(4),
            head_bytes,
            body_bytes,
        })
    }
}

/// The bit in the length field that marks the final frame of a stream.
const LAST_FRAME: u32 = 1 << 31;

/// The length of a frame's length field and tag.
pub(crate) const FRAME_HEADER_BYTES: usize = 4 + TAG_BYTES;

/// Encodes the length field, which is also input to the frame's MAC.
pub(crate) fn encode_frame_length(length: usize, last: bool) -> [u8; 4] {
    assert!(length <= FRAME_BYTES_MAX, "a frame of {length} bytes");
    (length as u32 | if last { LAST_FRAME } else { 0 }).to_be_bytes()
}

pub(crate) fn decode_frame_length(bytes: [u8; 4]) -> Result<(usize, bool), Malformed> {
    let word = u32::from_be_bytes(bytes);
    let length = (word & !LAST_FRAME) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(Malformed("the frame exceeds the size limit"));
    }
    Ok((length, word & LAST_FRAME != 0))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn decoded_preamble_is_bounded_and_round_trips(bytes: [u8; PREAMBLE_BYTES], kind in 0u8..5, short: bool) {
            let mut bytes = bytes;
            bytes[0] = kind;
            if short {
                // Most random lengths exceed the limits; keep these within them.
                bytes[8] = 0;
                bytes[9] &= 0xF;
                bytes[12] = 0;
                bytes[13] &= 0x7F;
            }
            if let Ok(preamble) = Preamble::decode(&bytes) {
                prop_assert!(preamble.head_bytes as usize <= HEAD_BYTES_MAX);
                prop_assert!(preamble.body_bytes <= CHUNK_BYTES_MAX);
                prop_assert_eq!(preamble.encode(), bytes);
            }
        }

        #[test]
        fn frame_length_round_trips(length in 0..=FRAME_BYTES_MAX, last: bool) {
            prop_assert_eq!(decode_frame_length(encode_frame_length(length, last)), Ok((length, last)));
        }
    }

    #[test]
    fn lengths_over_limit_are_rejected() {
        let preamble = |kind, head_bytes, body_bytes| Preamble {
            kind,
            service: 1,
            method: 2,
            status: 0,
            timeout_ms: 3,
            head_bytes,
            body_bytes,
        };
        for (kind, body) in [
            (PayloadKind::Authenticated, 8 << 20),
            (PayloadKind::Unverified, CHUNK_BYTES_MAX),
            (PayloadKind::Frames, 0),
        ] {
            let most = preamble(kind, 1 << 20, body);
            assert_eq!(Preamble::decode(&most.encode()), Ok(most));
            assert!(Preamble::decode(&preamble(kind, (1 << 20) + 1, body).encode()).is_err());
            assert!(Preamble::decode(&preamble(kind, 0, body + 1).encode()).is_err());
        }
        assert!(Preamble::decode(&[0; PREAMBLE_BYTES]).is_err());
        assert!(decode_frame_length((FRAME_BYTES_MAX as u32 + 1).to_be_bytes()).is_err());
    }
}

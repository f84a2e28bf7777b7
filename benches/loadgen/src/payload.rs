//! Object bodies. Each body is a slice of one ring buffer of random bytes, starting at an offset derived from the
//! object number. Bodies therefore cost nothing to generate, do not compress, and can be verified.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use sha2::{Digest, Sha256};

use crate::rng::Rng;

/// The size of the ring buffer. A longer body wraps around to the start of the buffer.
const RING_BYTES: usize = 4 << 20;

/// The number of distinct start offsets. It is small so that their hashes can be cached.
const STARTS: u64 = 64;

const FRAME_BYTES_MAX: u64 = 256 * 1024;

#[derive(Debug)]
pub struct Payload {
    ring: Bytes,
    hashes: Vec<OnceLock<(u64, String)>>,
}

impl Payload {
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let ring: Vec<u8> = (0..RING_BYTES / 8).flat_map(|_| rng.bits().to_le_bytes()).collect();
        Self { ring: ring.into(), hashes: (0..STARTS).map(|_| OnceLock::new()).collect() }
    }

    pub fn body(&self, object: u64, length: u64) -> RingBody {
        let start = (object % STARTS) as usize * (RING_BYTES / STARTS as usize);
        RingBody { ring: self.ring.clone(), at: start, left: length }
    }

    /// The SHA-256 of a body in hexadecimal. For each start offset, the hash of the first length requested is cached.
    pub fn sha256(&self, object: u64, length: u64) -> String {
        let compute = || {
            let (mut hash, mut body) = (Sha256::new(), self.body(object, length));
            while let Some(piece) = body.next_piece() {
                hash.update(&piece);
            }
            hex::encode(hash.finalize())
        };
        let (of, hash) = self.hashes[(object % STARTS) as usize].get_or_init(|| (length, compute()));
        if *of == length { hash.clone() } else { compute() }
    }
}

/// A position in the ring and the number of bytes remaining.
#[derive(Debug, Clone)]
pub struct RingBody {
    ring: Bytes,
    at: usize,
    left: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    #[error("the content differs from what was uploaded")]
    Bytes,
    #[error("the length differs from what was uploaded")]
    Length,
}

impl RingBody {
    pub fn of(bytes: Bytes) -> Self {
        let left = bytes.len() as u64;
        Self { ring: bytes, at: 0, left }
    }

    pub fn empty() -> Self {
        Self::of(Bytes::new())
    }

    pub fn left(&self) -> u64 {
        self.left
    }

    fn next_piece(&mut self) -> Option<Bytes> {
        if self.left == 0 {
            return None;
        }
        let most = self.left.min(FRAME_BYTES_MAX) as usize;
        let piece = self.ring.slice(self.at..self.ring.len().min(self.at + most));
        self.left -= piece.len() as u64;
        self.at = (self.at + piece.len()) % self.ring.len();
        Some(piece)
    }

    /// Checks that `found` matches the next bytes of the body, and advances past them.
    pub fn compare(&mut self, mut found: &[u8]) -> Result<(), Mismatch> {
        while !found.is_empty() {
            let mut rest = Self { left: self.left.min(found.len() as u64), ..self.clone() };
            let piece = rest.next_piece().ok_or(Mismatch::Length)?;
            let (now, later) = found.split_at(piece.len());
            if *now != *piece {
                return Err(Mismatch::Bytes);
            }
            (self.at, self.left, found) = (rest.at, self.left - piece.len() as u64, later);
        }
        Ok(())
    }
}

impl Body for RingBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.next_piece().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(mut body: RingBody) -> Vec<u8> {
        std::iter::from_fn(|| body.next_piece()).flatten().collect()
    }

    #[test]
    fn bodies_have_requested_length_and_differ_by_object() {
        let payload = Payload::new(3);
        for length in [0, 1, FRAME_BYTES_MAX, RING_BYTES as u64 + 12_345] {
            assert_eq!(whole(payload.body(5, length)).len() as u64, length);
        }
        assert_ne!(whole(payload.body(5, 100)), whole(payload.body(6, 100)));
        assert_eq!(whole(payload.body(5, 100)), whole(payload.body(5 + STARTS, 100)));
        let expected = hex::encode(Sha256::digest(whole(payload.body(5, 5_000_000))));
        assert_eq!(payload.sha256(5, 5_000_000), expected);
        assert_eq!(payload.sha256(5, 10), hex::encode(Sha256::digest(whole(payload.body(5, 10)))));
        assert_eq!(payload.sha256(5, 5_000_000), expected);
    }

    #[test]
    fn comparison_is_independent_of_frame_size() {
        let payload = Payload::new(3);
        let length = RING_BYTES as u64 + 777;
        let sent = whole(payload.body(9, length));
        for step in [1000, 65_537, 1 << 20, usize::MAX] {
            let mut body = payload.body(9, length);
            for piece in sent.chunks(step.min(sent.len())) {
                body.compare(piece).unwrap();
            }
            assert_eq!(body.left(), 0);
            assert_eq!(body.compare(b"x"), Err(Mismatch::Length));
        }
        let mut wrong = sent.clone();
        wrong[5_000] ^= 1;
        assert_eq!(payload.body(9, length).compare(&wrong), Err(Mismatch::Bytes));
        assert_eq!(payload.body(10, length).compare(&sent), Err(Mismatch::Bytes));
    }
}

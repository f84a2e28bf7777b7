//! A cursor over a chunk that consists of several buffers, which avoids concatenating them.

use bytes::Bytes;
use multiversion::multiversion;

#[derive(Clone)]
pub(super) struct Cursor<'a> {
    parts: core::slice::Iter<'a, Bytes>,
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(super) fn new(parts: &'a [Bytes]) -> Self {
        Self { parts: parts.iter(), rest: &[] }
    }

    /// Returns the next contiguous slice of 1 to `most` bytes.
    fn piece(&mut self, most: usize) -> &'a [u8] {
        while self.rest.is_empty() {
            self.rest = self.parts.next().expect("the chunk has the length given by the stripe shape");
        }
        let (piece, rest) = self.rest.split_at(most.min(self.rest.len()));
        self.rest = rest;
        piece
    }

    /// Returns the next column. Copies it to `scratch` only if it spans buffers.
    pub(super) fn column<'s>(&mut self, bytes: usize, scratch: &'s mut Vec<u8>) -> &'s [u8]
    where
        'a: 's,
    {
        let piece = self.piece(bytes);
        if piece.len() == bytes {
            return piece;
        }
        scratch.clear();
        scratch.extend_from_slice(piece);
        while scratch.len() < bytes {
            scratch.extend_from_slice(self.piece(bytes - scratch.len()));
        }
        scratch
    }

    pub(super) fn append_to(&mut self, out: &mut Vec<u8>, mut bytes: usize) {
        while bytes > 0 {
            let piece = self.piece(bytes);
            out.extend_from_slice(piece);
            bytes -= piece.len();
        }
    }

    /// Adds the next bytes to `out` in GF(2^16), that is, XORs them.
    pub(super) fn add_to(&mut self, mut out: &mut [u8]) {
        while !out.is_empty() {
            let piece = self.piece(out.len());
            let (now, later) = out.split_at_mut(piece.len());
            add(now, piece);
            out = later;
        }
    }

    pub(super) fn skip(&mut self, mut bytes: usize) {
        while bytes > 0 {
            bytes -= self.piece(bytes).len();
        }
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn add(sum: &mut [u8], added: &[u8]) {
    for (byte, added) in sum.iter_mut().zip(added) {
        *byte ^= added;
    }
}

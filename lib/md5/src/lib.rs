//! Multi-buffer MD5: hashes one stream, or several streams in the lanes of a vector register.
//!
//! Each step of MD5 depends on the previous one, so a single stream leaves most of a core idle. Four streams take little longer than
//! one, and so do eight with AVX2, which is detected at run time.
//!
//! This crate is fully optimized in every profile. Its public functions must be neither generic nor `#[inline]`, or they would be
//! compiled at the caller's optimization level.

#[cfg(all(target_arch = "x86_64", not(target_feature = "avx2")))]
mod avx2;
mod compress;

use bytes::Bytes;

use self::compress::{Lanes, compress_eight_lanes, compress_lanes};

/// The number of lanes on any CPU.
const LANES: usize = 4;

/// The number of lanes with AVX2.
const LANES_MAX: usize = 8;

pub const BLOCK_BYTES: usize = 64;

pub type Block = [u8; BLOCK_BYTES];

/// The number of streams that this CPU hashes in parallel.
pub fn lanes() -> usize {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        return LANES_MAX;
    }
    LANES
}

/// The initial state, from RFC 1321.
const INITIAL_STATE: [u32; 4] = [0x6745_2301, 0xEFCD_AB89, 0x98BA_DCFE, 0x1032_5476];

#[derive(Debug, Clone)]
pub struct Md5 {
    state: [u32; 4],
    length: u64,
    /// The incomplete last block. Its first `length % BLOCK_BYTES` bytes are valid.
    buffer: Block,
}

impl Default for Md5 {
    fn default() -> Self {
        Self { state: INITIAL_STATE, length: 0, buffer: [0; BLOCK_BYTES] }
    }
}

impl Md5 {
    /// A stream that panics on its next block, because its length overflows. For tests of panic handling.
    #[doc(hidden)]
    pub fn overflowing() -> Self {
        Self { length: u64::MAX - 63, ..Self::default() }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        let (blocks, rest) = self.align(bytes).as_chunks();
        compress(&mut self.state, blocks);
        self.length += (blocks.len() * BLOCK_BYTES) as u64;
        self.buffer_partial_block(rest);
    }

    pub fn finish(mut self) -> [u8; 16] {
        let (bits, buffered) = (self.length.wrapping_mul(8), self.buffered_bytes());
        // Padding: a one bit, zeros, and the length in the last eight bytes of a block.
        let mut tail = [0; 2 * BLOCK_BYTES];
        tail[..buffered].copy_from_slice(&self.buffer[..buffered]);
        tail[buffered] = 0x80;
        let end = if buffered < BLOCK_BYTES - 8 { BLOCK_BYTES } else { 2 * BLOCK_BYTES };
        tail[end - 8..end].copy_from_slice(&bits.to_le_bytes());
        compress(&mut self.state, tail[..end].as_chunks().0);
        let mut digest = [0; 16];
        for (bytes, word) in digest.as_chunks_mut().0.iter_mut().zip(self.state) {
            *bytes = word.to_le_bytes();
        }
        digest
    }

    fn buffered_bytes(&self) -> usize {
        (self.length % BLOCK_BYTES as u64) as usize
    }

    /// Completes the buffered partial block from `bytes` and returns the rest, which is block-aligned or empty.
    pub fn align<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let buffered = self.buffered_bytes();
        if buffered == 0 {
            return bytes;
        }
        let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - buffered));
        self.buffer[buffered..buffered + head.len()].copy_from_slice(head);
        self.length += head.len() as u64;
        if self.buffered_bytes() == 0 {
            compress(&mut self.state, &[self.buffer]);
        }
        rest
    }

    fn buffer_partial_block(&mut self, rest: &[u8]) {
        if rest.is_empty() {
            return;
        }
        assert!(self.buffered_bytes() == 0 && rest.len() < BLOCK_BYTES, "whole blocks have been consumed");
        self.buffer[..rest.len()].copy_from_slice(rest);
        self.length += rest.len() as u64;
    }
}

fn compress(state: &mut [u32; 4], blocks: &[Block]) {
    *state = compress_lanes(state.map(|word| Lanes([word])), [blocks]).map(|Lanes([word])| word);
}

/// Computes the MD5 of each body, hashing [`lanes`] bodies at a time.
pub fn digest_all(bodies: &[Bytes]) -> Vec<[u8; 16]> {
    bodies.chunks(lanes()).flat_map(digest_batch).collect()
}

/// Hashes at most [`lanes`] bodies in lockstep. A body drops out when its whole blocks are exhausted.
fn digest_batch(bodies: &[Bytes]) -> Vec<[u8; 16]> {
    let mut streams = vec![Md5::default(); bodies.len()];
    let mut at = 0;
    while let Some(end) = bodies.iter().map(|body| body.len() / BLOCK_BYTES).filter(|end| *end > at).min() {
        let mut left: Vec<(&mut Md5, &[Block])> = Vec::with_capacity(bodies.len());
        for (stream, body) in streams.iter_mut().zip(bodies) {
            if let Some(run) = body.as_chunks::<BLOCK_BYTES>().0.get(at..end) {
                left.push((stream, run));
            }
        }
        advance(&mut left);
        at = end;
    }
    let tails = bodies.iter().map(|body| &body[body.len() - body.len() % BLOCK_BYTES..]);
    let digests = streams.into_iter().zip(tails).map(|(mut stream, tail)| {
        stream.update(tail);
        stream.finish()
    });
    digests.collect()
}

/// Hashes several streams in lockstep. All must be block-aligned and have the same number of blocks.
pub fn advance(streams: &mut [(&mut Md5, &[Block])]) {
    match streams {
        [] => {}
        [(single, run)] => {
            assert_eq!(single.buffered_bytes(), 0, "streams are block-aligned");
            compress(&mut single.state, run);
            single.length += (run.len() * BLOCK_BYTES) as u64;
        }
        // Use the widest vectors even for fewer streams, because unused lanes cost nothing extra.
        _ if lanes() == LANES_MAX => advance_in::<LANES_MAX>(streams, compress_eight_lanes),
        _ => advance_in::<LANES>(streams, compress_lanes),
    }
}

type CompressFn<const L: usize> = fn([Lanes<L>; 4], [&[Block]; L]) -> [Lanes<L>; 4];

fn advance_in<const L: usize>(streams: &mut [(&mut Md5, &[Block])], compress_fn: CompressFn<L>) {
    let first = streams[0].1;
    assert!(streams.len() <= L, "a lane for each stream");
    assert!(streams.iter().all(|(_, run)| run.len() == first.len()), "all streams have the same number of blocks");
    assert!(streams.iter().all(|(stream, _)| stream.buffered_bytes() == 0), "streams are block-aligned");
    let (mut states, mut runs) = ([[0; L]; 4], [first; L]);
    for (lane, (stream, run)) in streams.iter().enumerate() {
        runs[lane] = run;
        for (states, word) in states.iter_mut().zip(stream.state) {
            states[lane] = word;
        }
    }
    let states = compress_fn(states.map(Lanes), runs);
    for (lane, (stream, run)) in streams.iter_mut().enumerate() {
        stream.state = states.map(|word| word.0[lane]);
        stream.length += (run.len() * BLOCK_BYTES) as u64;
    }
}

#[cfg(test)]
mod tests {
    use md5::Digest;
    use proptest::prelude::*;

    use super::*;

    fn reference(bytes: &[u8]) -> [u8; 16] {
        md5::Md5::digest(bytes).into()
    }

    #[test]
    fn lengths_around_block_boundaries_match_reference() {
        let bytes: Vec<u8> = (0..300u16).map(|at| (at * 7) as u8).collect();
        for length in 0..bytes.len() {
            let mut md5 = Md5::default();
            md5.update(&bytes[..length]);
            assert_eq!(md5.finish(), reference(&bytes[..length]), "{length}");
        }
    }

    #[test]
    fn all_lane_widths_agree() {
        let runs: [Vec<Block>; LANES_MAX] = std::array::from_fn(|lane| {
            (0..5).map(|at| std::array::from_fn(|byte| (lane * 31 + at * 7 + byte) as u8)).collect()
        });
        let runs = runs.each_ref().map(|run| &run[..]);
        let single =
            runs.map(|run| compress_lanes(INITIAL_STATE.map(|word| Lanes([word])), [run]).map(|Lanes([word])| word));
        let of = |lane: usize| -> [u32; 4] { single[lane] };
        let eight = INITIAL_STATE.map(|word| Lanes([word; LANES_MAX]));
        for words in [compress_eight_lanes(eight, runs), compress_lanes(eight, runs)] {
            (0..LANES_MAX).for_each(|lane| assert_eq!(words.map(|word| word.0[lane]), of(lane)));
        }
        let four = compress_lanes(
            INITIAL_STATE.map(|word| Lanes([word; LANES])),
            *runs.first_chunk().expect("LANES is at most LANES_MAX"),
        );
        (0..LANES).for_each(|lane| assert_eq!(four.map(|word| word.0[lane]), of(lane)));
        let mut state = INITIAL_STATE;
        compress(&mut state, runs[3]);
        assert_eq!(state, of(3));
    }

    proptest! {
        #[test]
        fn split_updates_match_reference(bytes in prop::collection::vec(any::<u8>(), 0..2000), cuts in prop::collection::vec(0usize..300, 0..20)) {
            let (mut md5, mut rest) = (Md5::default(), &bytes[..]);
            for cut in cuts {
                let (head, later) = rest.split_at(cut.min(rest.len()));
                md5.update(head);
                rest = later;
            }
            md5.update(rest);
            prop_assert_eq!(md5.finish(), reference(&bytes));
        }

        #[test]
        fn digest_all_matches_reference(lengths in prop::collection::vec(0usize..400, 0..20)) {
            let body = |length: &usize| (0..*length).map(|at| (at * 7 + length) as u8).collect::<Bytes>();
            let bodies: Vec<Bytes> = lengths.iter().map(body).collect();
            let expected: Vec<[u8; 16]> = bodies.iter().map(|body| reference(body)).collect();
            prop_assert_eq!(digest_all(&bodies), expected);
        }

        #[test]
        fn lanes_are_independent(
            seeds in prop::collection::vec(any::<u8>(), 1..=LANES_MAX), first in 0usize..4, second in 0usize..9,
        ) {
            let length = (first + second) * BLOCK_BYTES;
            let bytes_of = |seed: u8| (0..length).map(|at| seed.wrapping_mul(31) ^ (at * 13) as u8).collect::<Vec<_>>();
            let bytes: Vec<_> = seeds.iter().map(|seed| bytes_of(*seed)).collect();
            let mut streams = vec![Md5::default(); seeds.len()];
            for (stream, bytes) in streams.iter_mut().zip(&bytes) {
                stream.update(&bytes[..first * BLOCK_BYTES]);
            }
            let blocks = bytes.iter().map(|bytes| bytes[first * BLOCK_BYTES..].as_chunks().0);
            advance(&mut streams.iter_mut().zip(blocks).collect::<Vec<_>>());
            for ((mut stream, bytes), seed) in streams.into_iter().zip(bytes).zip(seeds) {
                let tail = vec![seed; usize::from(seed)];
                stream.update(&tail);
                prop_assert_eq!(stream.finish(), reference(&[bytes, tail].concat()));
            }
        }
    }
}

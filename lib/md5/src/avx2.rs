//! Transposes eight message blocks with AVX2. A scalar transposition would take longer than the MD5 steps themselves.
//! It takes three shuffles: of words, of pairs and of halves.

use std::arch::x86_64::{
    __m256i, _mm256_extract_epi64, _mm256_permute2x128_si256, _mm256_set_epi64x, _mm256_setzero_si256,
    _mm256_unpackhi_epi32, _mm256_unpackhi_epi64, _mm256_unpacklo_epi32, _mm256_unpacklo_epi64,
};

use crate::Block;
use crate::compress::Lanes;

/// Returns, for each word position, that word of all eight blocks.
///
/// This uses loops because `map` is compiled for the baseline target, so AVX2 code would not be inlined into it.
#[target_feature(enable = "avx2")]
#[inline]
pub fn transpose_blocks(blocks: [&Block; 8]) -> [Lanes<8>; 16] {
    let mut message = [Lanes([0; 8]); 16];
    for (half, message) in message.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let mut rows = [_mm256_setzero_si256(); 8];
        for (row, block) in rows.iter_mut().zip(blocks) {
            *row = load(&block.as_chunks().0[half]);
        }
        for (words, column) in message.iter_mut().zip(transpose(rows)) {
            *words = to_lanes(column);
        }
    }
    message
}

#[target_feature(enable = "avx2")]
#[inline]
fn load(bytes: &[u8; 32]) -> __m256i {
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| i64::from_le_bytes(bytes.as_chunks().0[at]));
    _mm256_set_epi64x(d, c, b, a)
}

#[target_feature(enable = "avx2")]
#[inline]
fn to_lanes(column: __m256i) -> Lanes<8> {
    let pairs = [
        _mm256_extract_epi64::<0>(column),
        _mm256_extract_epi64::<1>(column),
        _mm256_extract_epi64::<2>(column),
        _mm256_extract_epi64::<3>(column),
    ];
    let [a, b, c, d] = pairs.map(|pair| [pair as u32, (pair >> 32) as u32]);
    Lanes([a[0], a[1], b[0], b[1], c[0], c[1], d[0], d[1]])
}

#[target_feature(enable = "avx2")]
#[inline]
fn transpose([a, b, c, d, e, f, g, h]: [__m256i; 8]) -> [__m256i; 8] {
    let words = |a, b| [_mm256_unpacklo_epi32(a, b), _mm256_unpackhi_epi32(a, b)];
    let pairs = |a, b| [_mm256_unpacklo_epi64(a, b), _mm256_unpackhi_epi64(a, b)];
    let four = |[a, b]: [__m256i; 2], [c, d]: [__m256i; 2]| {
        let ([a, b], [c, d]) = (pairs(a, c), pairs(b, d));
        [a, b, c, d]
    };
    let (first, last) = (four(words(a, b), words(c, d)), four(words(e, f), words(g, h)));
    let low = |at: usize| _mm256_permute2x128_si256::<0x20>(first[at], last[at]);
    let high = |at: usize| _mm256_permute2x128_si256::<0x31>(first[at], last[at]);
    [low(0), low(1), low(2), low(3), high(0), high(1), high(2), high(3)]
}

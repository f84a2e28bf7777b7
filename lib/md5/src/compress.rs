//! The MD5 compression function for several streams, written on plain arrays for the compiler to vectorize.

use multiversion::multiversion;
use multiversion::target::match_target;

use crate::Block;

/// One word of each stream.
#[derive(Debug, Clone, Copy)]
pub struct Lanes<const L: usize>(pub [u32; L]);

/// The rotation amounts. Each round cycles through four.
const ROTATIONS: [[u32; 4]; 4] = [[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]];

type Sines = [[u32; 16]; 4];

/// The additive constants: the first 32 fractional bits of `abs(sin(i))` for `i` in 1..=64.
const SINES: Sines = [
    [
        0xD76A_A478,
        0xE8C7_B756,
        0x2420_70DB,
        0xC1BD_CEEE,
        0xF57C_0FAF,
        0x4787_C62A,
        0xA830_4613,
        0xFD46_9501,
        0x6980_98D8,
        0x8B44_F7AF,
        0xFFFF_5BB1,
        0x895C_D7BE,
        0x6B90_1122,
        0xFD98_7193,
        0xA679_438E,
        0x49B4_0821,
    ],
    [
        0xF61E_2562,
        0xC040_B340,
        0x265E_5A51,
        0xE9B6_C7AA,
        0xD62F_105D,
        0x0244_1453,
        0xD8A1_E681,
        0xE7D3_FBC8,
        0x21E1_CDE6,
        0xC337_07D6,
        0xF4D5_0D87,
        0x455A_14ED,
        0xA9E3_E905,
        0xFCEF_A3F8,
        0x676F_02D9,
        0x8D2A_4C8A,
    ],
    [
        0xFFFA_3942,
        0x8771_F681,
        0x6D9D_6122,
        0xFDE5_380C,
        0xA4BE_EA44,
        0x4BDE_CFA9,
        0xF6BB_4B60,
        0xBEBF_BC70,
        0x289B_7EC6,
        0xEAA1_27FA,
        0xD4EF_3085,
        0x0488_1D05,
        0xD9D4_D039,
        0xE6DB_99E5,
        0x1FA2_7CF8,
        0xC4AC_5665,
    ],
    [
        0xF429_2244,
        0x432A_FF97,
        0xAB94_23A7,
        0xFC93_A039,
        0x655B_59C3,
        0x8F0C_CC92,
        0xFFEF_F47D,
        0x8584_5DD1,
        0x6FA8_7E4F,
        0xFE2C_E6E0,
        0xA301_4314,
        0x4E08_11A1,
        0xF753_7E82,
        0xBD3A_F235,
        0x2AD7_D2BB,
        0xEB86_D391,
    ],
];

/// One step of MD5, which computes the new `a`. It must wait for `b` from the previous step, so the terms without `b` are added
/// first.
#[inline(always)]
fn step(round: usize, step: usize, [a, b, c, d]: [u32; 4], message: &[u32; 16], sines: &Sines) -> u32 {
    let word = [step, 5 * step + 1, 3 * step + 5, 7 * step][round];
    let early = message[word % 16].wrapping_add(sines[round][step]).wrapping_add(a);
    let sum = match round {
        0 => early.wrapping_add(d ^ (b & (c ^ d))),
        // This round's function is `(c & !d) | (b & d)`. The two terms have no bits in common, so they can be added one by one,
        // with `b` last.
        1 => early.wrapping_add(c & !d).wrapping_add(b & d),
        2 => early.wrapping_add(b ^ (c ^ d)),
        _ => early.wrapping_add(c ^ (b | !d)),
    };
    sum.rotate_left(ROTATIONS[round][step % 4]).wrapping_add(b)
}

/// Runs groups of four steps, after each of which the state words are back in their original order.
macro_rules! steps {
    ($round:literal, $words:ident, $message:ident, $sines:ident: $($at:literal)*) => {$({
        let [a, b, c, d] = $words;
        let a = step($round, $at, [a, b, c, d], &$message, $sines);
        let d = step($round, $at + 1, [d, a, b, c], &$message, $sines);
        let c = step($round, $at + 2, [c, d, a, b], &$message, $sines);
        let b = step($round, $at + 3, [b, c, d, a], &$message, $sines);
        $words = [a, b, c, d];
    })*};
}

/// Returns, for each word position, that word of every block.
fn transpose<const L: usize>(blocks: [&Block; L]) -> [Lanes<L>; 16] {
    let mut message = [Lanes([0; L]); 16];
    for (quarter, message) in message.as_chunks_mut::<4>().0.iter_mut().enumerate() {
        let rows = blocks.map(|block| block.as_chunks::<4>().0[4 * quarter..][..4].try_into().expect("a quarter"));
        let rows: [[[u8; 4]; 4]; L] = rows;
        for (word, message) in message.iter_mut().enumerate() {
            *message = Lanes(rows.map(|row| u32::from_le_bytes(row[word])));
        }
    }
    message
}

/// Compresses the same number of blocks for each stream.
pub fn compress_lanes<const L: usize>(states: [Lanes<L>; 4], runs: [&[Block]; L]) -> [Lanes<L>; 4] {
    compress_with(states, runs, transpose)
}

/// The same for eight streams, which is only worthwhile with 256-bit vectors.
#[multiversion(targets("x86_64+avx2+avx512f+avx512vl", "x86_64+avx2"))]
pub fn compress_eight_lanes(states: [Lanes<8>; 4], runs: [&[Block]; 8]) -> [Lanes<8>; 4] {
    match_target! {
        "x86_64+avx2" => cfg_select! {
            // If the whole build enables AVX2, as `-C target-cpu=native` may, the default version of this function takes this arm too.
            // That version has no `#[target_feature]`, so it cannot call the AVX2 code without `unsafe`.
            target_feature = "avx2" => compress_with(states, runs, transpose),
            _ => compress_with(states, runs, |blocks| crate::avx2::transpose_blocks(blocks)),
        },
        _ => compress_with(states, runs, transpose),
    }
}

#[inline(always)]
fn compress_with<const L: usize>(
    mut states: [Lanes<L>; 4],
    runs: [&[Block]; L],
    transpose: impl Fn([&Block; L]) -> [Lanes<L>; 16],
) -> [Lanes<L>; 4] {
    // Hide the constants from the compiler. It would add known constants last, which lengthens the chain of dependent
    // instructions in every step.
    let sines = &std::hint::black_box(SINES);
    for at in 0..runs[0].len() {
        let messages = transpose(runs.map(|run| &run[at]));
        // The compiler vectorizes this loop.
        for lane in 0..L {
            let mut message = [0; 16];
            for (word, of_each) in message.iter_mut().zip(&messages) {
                *word = of_each.0[lane];
            }
            let mut words = [states[0].0[lane], states[1].0[lane], states[2].0[lane], states[3].0[lane]];
            steps!(0, words, message, sines: 0 4 8 12);
            steps!(1, words, message, sines: 0 4 8 12);
            steps!(2, words, message, sines: 0 4 8 12);
            steps!(3, words, message, sines: 0 4 8 12);
            for (state, word) in states.iter_mut().zip(words) {
                state.0[lane] = state.0[lane].wrapping_add(word);
            }
        }
    }
    states
}

//! Mutations that byte-level fuzzing rarely produces: extreme numbers in text, CBOR and fixed-width fields, strings of another
//! length in CBOR, and words and lines from other inputs.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// Characters and escapes that parsers of URLs, XML and JSON treat specially, or that are longer than one byte.
const SPECIAL: [&str; 20] = [
    "",
    "é",
    "\u{10ffff}",
    "İ",
    "%00",
    "%C3%A9",
    "%FF",
    "%0D%0A",
    "%2F",
    "&#1;",
    "&#13;",
    "&lt;",
    "\\u0000",
    "\\n",
    "${aws:username}",
    "*",
    "%01",
    "-",
    "\"",
    "9999-12-31T23:59:59.999Z",
];

/// Changes one place of the input. `samples` supply words and lines.
pub fn mutate(input: &mut Vec<u8>, samples: &[Vec<u8>], rng: &mut StdRng) {
    let sample = samples.choose(rng).expect("every target has samples");
    let is_word = |byte: u8| byte.is_ascii_alphanumeric();
    let (place, new) = match rng.random_range(0..8) {
        0 => {
            let sign = if rng.random_ratio(1, 8) { "-" } else { "" };
            (run_of(input, |byte| byte.is_ascii_digit(), rng), format!("{sign}{}", extreme(rng)).into_bytes())
        }
        1 => (run_of(input, is_word, rng), sample[run_of(sample, is_word, rng)].to_vec()),
        2 => {
            let word = run_of(input, is_word, rng);
            let start = rng.random_range(word.start..=word.end);
            (start..rng.random_range(start..=word.end), SPECIAL.choose(rng).unwrap().as_bytes().to_vec())
        }
        3 => {
            let end = run_of(input, |byte| byte != b'\n', rng).end;
            (end..end, [b"\n", &sample[run_of(sample, |byte| byte != b'\n', rng)]].concat())
        }
        4 => {
            let word = run_of(input, is_word, rng);
            (word.clone(), input[word].repeat(1 << rng.random_range(1..9)))
        }
        5 => {
            let (start, width) = (rng.random_range(0..=input.len()), 1 << rng.random_range(0..4));
            (start..input.len().min(start + width), extreme(rng).to_be_bytes()[8 - width..].to_vec())
        }
        _ => match cbor_item(input, rng) {
            Some(replacement) => replacement,
            None => return,
        },
    };
    input.splice(place, new);
}

/// A power of two or a neighbor of one, often at the limit of an integer type.
fn extreme(rng: &mut StdRng) -> u64 {
    let bits = *[0, 31, 32, 63, 64, 64, rng.random_range(0..12), rng.random_range(0..64)].choose(rng).unwrap();
    1u64.unbounded_shl(bits).wrapping_add_signed(*[-2, -1, -1, 0, 1].choose(rng).unwrap())
}

/// A random maximal run of bytes of one class, or an empty range if there is none.
fn run_of(bytes: &[u8], is_member: impl Fn(u8) -> bool, rng: &mut StdRng) -> Range<usize> {
    let starts = (0..bytes.len()).filter(|&at| is_member(bytes[at]) && (at == 0 || !is_member(bytes[at - 1])));
    let start = starts.collect::<Vec<_>>().choose(rng).copied().unwrap_or(bytes.len());
    start..start + bytes[start..].iter().take_while(|&&byte| is_member(byte)).count()
}

/// Reads CBOR from a random position, and returns a replacement for one of the first few numbers, strings or arrays.
fn cbor_item(input: &[u8], rng: &mut StdRng) -> Option<(Range<usize>, Vec<u8>)> {
    let mut decoder = minicbor::Decoder::new(input);
    decoder.set_position(rng.random_range(0..=input.len()));
    // The random position may be inside an item. Skipping a few items probably reaches a real item boundary.
    for _ in 0..rng.random_range(0..8) {
        if decoder.probe().array().is_ok() { decoder.array().map(drop) } else { decoder.skip() }.ok()?;
    }
    let (start, mut encoder) = (decoder.position(), minicbor::Encoder::new(Vec::new()));
    let (head, length) = (*input.get(start)?, extreme(rng) as usize % 2050);
    match head >> 5 {
        0 => decoder.skip().ok().and(encoder.u64(extreme(rng)).ok())?,
        2 => decoder.skip().ok().and(encoder.bytes(&vec![1; length]).ok())?,
        3 => decoder.skip().ok().and(encoder.str(&SPECIAL.choose(rng)?.repeat(length / 8)).ok())?,
        4 => {
            // Drops the elements of an array, or repeats them.
            let (count, times) = (decoder.probe().array().ok()??, *[0, 2, 2, 40].choose(rng)?);
            decoder.skip().ok().filter(|()| head < 0x98)?;
            encoder.array(count * times as u64).ok()?;
            encoder.writer_mut().extend(input[start + 1..decoder.position()].repeat(times));
            &mut encoder
        }
        _ => return None,
    };
    Some((start..decoder.position(), encoder.into_writer()))
}

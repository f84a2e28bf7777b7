//! Decompresses S2 and Snappy streams. The framing is decoded here, so that sizes are bounded before memory is allocated and the
//! chunks before a range are not decompressed.
//!
//! ```text
//! chunk = type | length (u24, little-endian) | body
//! body  = for data: masked CRC-32C of the plaintext (u32, little-endian) | block
//! ```

use std::ops::Range;

use bytes::{Buf as _, Bytes};
use crc_fast::CrcAlgorithm;

use crate::blocks::{Blocks, Input};
use crate::error::{Result, unreadable};

const COMPRESSED: u8 = 0;
const UNCOMPRESSED: u8 = 1;

/// Chunk types from this value up carry no data: they are padding, an index, or the stream's identifier.
const SKIPPABLE: u8 = 0x80;

/// The format's limit.
const PLAINTEXT_BYTES_MAX: usize = 4 << 20;

const CRC_MASK: u32 = 0xa282_ead8;

/// Decompresses `range` of a part's plaintext. `stream` must begin at the start of the part.
pub(crate) fn decompress(stream: Blocks, range: Range<u64>) -> Blocks {
    let mut input = Input::new(stream);
    let mut skip = range.start;
    Input::new(Box::new(std::iter::repeat_with(move || chunk(&mut input, &mut skip)))).slice(0..range.end - range.start)
}

/// Reads the next chunk and returns its plaintext, less the first `skip` bytes. Reduces `skip` by the number of bytes dropped.
fn chunk(input: &mut Input, skip: &mut u64) -> Result<Bytes> {
    let damaged = || unreadable("its compressed data is damaged");
    let mut header = input.take(4)?;
    let kind = header.get_u8();
    let mut body = input.take(header.get_uint_le(3) as usize)?;
    if kind >= SKIPPABLE {
        return Ok(Bytes::new());
    }
    let expected = body.try_get_u32_le().map_err(|_| damaged())?;
    let length = match kind {
        COMPRESSED => minlz::decode_len(&body).ok().map(|(length, _)| length),
        UNCOMPRESSED => Some(body.len()),
        _ => None,
    };
    let length = length.filter(|length| *length <= PLAINTEXT_BYTES_MAX).ok_or_else(damaged)?;
    if let Some(rest) = skip.checked_sub(length as u64) {
        *skip = rest;
        return Ok(Bytes::new());
    }
    if kind == COMPRESSED {
        // Unlike `minlz::decode`, this uses no uninitialized memory.
        let mut plaintext = vec![0; length];
        minlz::decode_into(&mut plaintext, &body).map_err(|_| damaged())?;
        body = plaintext.into();
    }
    let crc = crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, &body) as u32;
    if crc.rotate_right(15).wrapping_add(CRC_MASK) != expected {
        return Err(damaged());
    }
    Ok(body.slice(std::mem::take(skip) as usize..))
}

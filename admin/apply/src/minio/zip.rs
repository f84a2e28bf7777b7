//! Reads the files of a small zip archive. Zip64, encryption and archives of several parts are not supported.

use std::io::Read as _;

use flate2::Crc;
use flate2::read::DeflateDecoder;

/// Bounds an archive, and each file after decompression.
pub const BYTES_MAX: usize = 64 << 20;

const END_OF_DIRECTORY: &[u8] = b"PK\x05\x06";
const DIRECTORY_ENTRY: &[u8] = b"PK\x01\x02";
const DEFLATED: usize = 8;

#[derive(Debug, thiserror::Error)]
#[error("it is not a zip archive, or it is damaged")]
pub struct Damaged;

/// The little-endian number of `width` bytes at `offset`.
fn number(bytes: &[u8], offset: usize, width: usize) -> Result<usize, Damaged> {
    let digits = slice(bytes, offset, width)?;
    Ok(digits.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte)))
}

fn slice(bytes: &[u8], offset: usize, length: usize) -> Result<&[u8], Damaged> {
    bytes.get(offset..).and_then(|rest| rest.get(..length)).ok_or(Damaged)
}

/// The content of the file with this name, if the archive has one.
pub fn file(archive: &[u8], name: &str) -> Result<Option<Vec<u8>>, Damaged> {
    let end = archive.windows(4).rposition(|bytes| bytes == END_OF_DIRECTORY).ok_or(Damaged)?;
    let mut offset = number(archive, end + 16, 4)?;
    for _ in 0..number(archive, end + 10, 2)? {
        let entry = archive.get(offset..).filter(|entry| entry.starts_with(DIRECTORY_ENTRY)).ok_or(Damaged)?;
        let name_bytes = number(entry, 28, 2)?;
        if slice(entry, 46, name_bytes)? == name.as_bytes() {
            return content(archive, entry).map(Some);
        }
        offset += 46 + name_bytes + number(entry, 30, 2)? + number(entry, 32, 2)?;
    }
    Ok(None)
}

/// Uses the sizes in the central directory `entry`, because a streaming writer omits them from the local header.
fn content(archive: &[u8], entry: &[u8]) -> Result<Vec<u8>, Damaged> {
    let local = archive.get(number(entry, 42, 4)?..).ok_or(Damaged)?;
    let stored = slice(local, 30 + number(local, 26, 2)? + number(local, 28, 2)?, number(entry, 20, 4)?)?;
    let (mut content, mut crc) = (Vec::new(), Crc::new());
    if number(entry, 10, 2)? == DEFLATED {
        DeflateDecoder::new(stored).take(BYTES_MAX as u64).read_to_end(&mut content).map_err(|_| Damaged)?;
    } else {
        content.extend_from_slice(stored);
    }
    crc.update(&content);
    (crc.sum() as usize == number(entry, 16, 4)?).then_some(content).ok_or(Damaged)
}

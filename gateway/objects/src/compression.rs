//! Compresses extents into zstd frames, and decodes ranges of them (`docs/design/objects.md#compression-and-encryption`).
//!
//! Only frames that Cairn wrote are decoded, each into a buffer of its known length. The bytes of a client are never parsed.

use core::ops::Range;

use bytes::Bytes;
use cairn_core::Buffers;
use cairn_core::frames::{FRAME_BYTES, Frames};
use cairn_core::lock::Mutex;
use cairn_erasure::CodingPool;
use zstd::bulk::{Compressor, Decompressor};

/// The zstd level. At higher levels, compression takes more CPU time than all the rest of a write.
const LEVEL: i32 = 1;

/// Shorter extents are stored as they are.
pub(crate) const COMPRESSED_BYTES_MIN: u64 = 4096;

/// For a longer extent, samples are compressed first, so that incompressible data costs almost nothing.
const UNSAMPLED_BYTES_MAX: usize = 32 * 1024;
const SAMPLE_BYTES: usize = 4096;
const SAMPLES_MIN: usize = 3;
const BYTES_PER_SAMPLE: usize = 1024 * 1024;

/// The compressed form is kept only if it is smaller by at least 1/`SAVING_DIVISOR`.
const SAVING_DIVISOR: usize = 8;

/// Pools of zstd contexts, because creating one takes longer than compressing a small extent. A pool grows only to the number of
/// threads that use it at once.
static COMPRESSORS: Mutex<Vec<Compressor<'static>>> = Mutex::new(Vec::new());
static DECOMPRESSORS: Mutex<Vec<Decompressor<'static>>> = Mutex::new(Vec::new());

/// The bytes of an extent before encryption.
#[derive(Debug, Clone)]
pub struct ExtentData {
    pub bytes: Bytes,
    /// `None` if the bytes are not compressed.
    pub frames: Option<Frames>,
}

impl ExtentData {
    /// Compresses the data if that is `wanted` and worthwhile.
    pub(crate) async fn new(pool: &CodingPool, data: Bytes, wanted: bool) -> Self {
        let raw = Self { bytes: data.clone(), frames: None };
        if !wanted || (data.len() as u64) < COMPRESSED_BYTES_MIN || !seems_compressible(&data) {
            return raw;
        }
        pool.run(data.len(), move || compress(&data)).await.unwrap_or(raw)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a compressed extent does not decode to its recorded length")]
pub struct InvalidFrame;

fn with_context<C, T>(idle: &Mutex<Vec<C>>, new: fn() -> C, work: impl FnOnce(&mut C) -> T) -> T {
    let pooled = idle.lock().pop();
    let mut context = pooled.unwrap_or_else(new);
    let result = work(&mut context);
    idle.lock().push(context);
    result
}

fn new_compressor() -> Compressor<'static> {
    let mut compressor = Compressor::new(LEVEL).expect("the level is valid");
    compressor.include_checksum(true).expect("zstd has checksums");
    compressor
}

/// Whether any sample of `data` shrinks when it is compressed. Takes well under a millisecond.
fn seems_compressible(data: &[u8]) -> bool {
    if data.len() <= UNSAMPLED_BYTES_MAX {
        return true;
    }
    let mut output = [0; SAMPLE_BYTES - SAMPLE_BYTES / SAVING_DIVISOR];
    let sections = data.chunks_exact(data.len() / SAMPLES_MIN.max(data.len() / BYTES_PER_SAMPLE));
    let mut samples = sections.map(|section| &section[(section.len() - SAMPLE_BYTES) / 2..][..SAMPLE_BYTES]);
    with_context(&COMPRESSORS, new_compressor, |compressor| {
        samples.any(|sample| compressor.compress_to_buffer(sample, &mut output[..]).is_ok())
    })
}

/// Returns `None` if compression saves less than [`SAVING_DIVISOR`] requires.
fn compress(data: &[u8]) -> Option<ExtentData> {
    let mut buffer = Buffers::shared().take(data.len() - data.len() / SAVING_DIVISOR);
    let (output, mut end) = (buffer.as_full_slice(), 0);
    let stored_lengths = with_context(&COMPRESSORS, new_compressor, |compressor| {
        let compress_frame = |frame| {
            // This fails only if the output is full.
            let length = compressor.compress_to_buffer(frame, &mut output[end..]).ok()?;
            end += length;
            u32::try_from(length).ok()
        };
        data.chunks(FRAME_BYTES as usize).map(compress_frame).collect::<Option<Vec<u32>>>()
    })?;
    let frames = Frames { logical_length: u32::try_from(data.len()).ok()?, stored_lengths };
    Some(ExtentData { bytes: buffer.into_bytes().slice(..end), frames: Some(frames) })
}

/// Decodes a logical range. `stored` holds the compressed frames that overlap the range.
pub(crate) fn decode_range(frames: &Frames, range: Range<u32>, mut stored: &[u8]) -> Result<Bytes, InvalidFrame> {
    let mut buffer = Buffers::shared().take(range.len());
    let mut output = buffer.as_full_slice();
    with_context(&DECOMPRESSORS, Decompressor::default, |decompressor| {
        let mut decode = |frame: &[u8], into: &mut [u8]| match decompressor.decompress_to_buffer(frame, into) {
            Ok(length) if length == into.len() => Ok(()),
            _ => Err(InvalidFrame),
        };
        for (logical, stored_length) in frames.overlapping(range.clone()) {
            let frame = stored.split_off(..stored_length as usize).ok_or(InvalidFrame)?;
            let wanted = logical.start.max(range.start)..logical.end.min(range.end);
            let into = output.split_off_mut(..wanted.len()).expect("the frames cover the range");
            if wanted == logical {
                decode(frame, into)?;
            } else {
                let mut whole = Buffers::shared().take(logical.len());
                decode(frame, whole.as_full_slice())?;
                into.copy_from_slice(&whole.as_ref()[(wanted.start - logical.start) as usize..][..wanted.len()]);
            }
        }
        Ok(())
    })?;
    Ok(buffer.into_bytes())
}

/// Decompresses a whole extent without its row, which a salvage does not have. The frame lengths in that row are not needed,
/// because zstd frames mark their own ends.
pub fn decode_extent(stored: &[u8], logical_length: u64) -> Result<Vec<u8>, InvalidFrame> {
    let capacity = logical_length.min(cairn_core::units::EXTENT_BYTES_MAX) as usize;
    zstd::bulk::decompress(stored, capacity).ok().filter(|data| data.len() as u64 == logical_length).ok_or(InvalidFrame)
}

#[cfg(test)]
mod tests {
    use cairn_test_support::memory_drives::seeded_bytes;
    use proptest::prelude::*;

    use super::*;

    fn text(length: usize) -> Bytes {
        seeded_bytes(1, length).iter().map(|byte| b'a' + byte % 16).collect()
    }

    fn stored(data: &Bytes) -> ExtentData {
        futures::executor::block_on(ExtentData::new(&CodingPool::inline(), data.clone(), true))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn every_range_decodes_from_its_frames(length in 4096..900_000_u32, a: u32, b: u32) {
            let data = text(length as usize);
            let ExtentData { bytes, frames } = stored(&data);
            let frames = frames.unwrap();
            prop_assert!(frames.is_valid_for(bytes.len() as u32));
            let range = (a % length).min(b % length)..(a % length).max(b % length) + 1;
            let needed = frames.stored_range(range.clone());
            let decoded = decode_range(&frames, range.clone(), &bytes[needed.start as usize..needed.end as usize]);
            prop_assert!(decoded.unwrap() == data[range.start as usize..range.end as usize]);
            prop_assert!(decode_extent(&bytes, length.into()).unwrap() == data);
        }
    }

    #[test]
    fn short_and_incompressible_data_is_stored_as_it_is() {
        let mostly_random = [seeded_bytes(2, 950_000), vec![0; 50_000].into()].concat().into();
        for data in [text(4095), seeded_bytes(1, 5000), seeded_bytes(1, 3_000_000), mostly_random] {
            let stored = stored(&data);
            assert!(stored.frames.is_none() && stored.bytes == data, "{}", data.len());
        }
        assert!(!seems_compressible(&seeded_bytes(1, UNSAMPLED_BYTES_MAX + 1)));
    }

    #[test]
    fn damaged_or_mislabeled_frames_are_errors() {
        let ExtentData { bytes, frames } = stored(&text(10_000));
        let frames = frames.unwrap();
        let mut flipped = bytes.to_vec();
        flipped[100] ^= 1;
        assert_eq!(decode_range(&frames, 0..1, &flipped), Err(InvalidFrame));
        assert_eq!(decode_range(&frames, 0..1, &bytes[1..]), Err(InvalidFrame));
        for logical_length in [9_999, 10_001] {
            assert_eq!(decode_range(&Frames { logical_length, ..frames.clone() }, 0..1, &bytes), Err(InvalidFrame));
            assert_eq!(decode_extent(&bytes, logical_length.into()), Err(InvalidFrame));
        }
    }
}

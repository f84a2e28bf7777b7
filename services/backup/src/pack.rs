//! The encoding of a pack, which holds the copies of many extents. Pure.
//!
//! ```text
//! contents   extent | extent | ... | table of contents (CBOR) | its length (4) | version (1)
//! file       64 KiB of the contents | tag (16) | 64 KiB | tag (16) | ...
//! ```
//!
//! Each block is encrypted and authenticated on its own, so reading a range takes one request. A pack's key is derived from a
//! keyed hash of its contents, so not even a cloned machine uses the same key for different bytes. That makes it safe to use the
//! block number as the nonce.

use std::ops::Range;

use bytes::Bytes;
use cairn_core::units::{KIB, MIB};
use cairn_core::{ClusterId, LogIndex, WriteId};
use cairn_erasure::TocEntry;
use cairn_state_machine::rows::pack::PackFile;
use minicbor::{Decode, Encode};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

use crate::envelope::BackupKey;
use crate::error::BackupError;
use crate::name::pack_name;

pub const PACK_DATA_BYTES_MAX: u64 = 64 * MIB;
pub const PACK_EXTENTS_MAX: usize = 4000;

pub(crate) const BLOCK_BYTES: u64 = 64 * KIB;
const TAG_BYTES: u64 = 16;
const STORED_BLOCK_BYTES: u64 = BLOCK_BYTES + TAG_BYTES;

/// The first bytes of a pack's salt are those of the backup key's id, so that the pack's name shows which key it needs.
const KEY_ID_BYTES: usize = 4;

const VERSION: u8 = 1;
const TRAILER_BYTES: usize = 5;

/// Enough for a pack with the maximum number of extents, all with the longest keys.
const TOC_BYTES_MAX: u64 = 8 * MIB;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PackToc {
    /// Sorted by their offsets in the pack.
    #[n(0)]
    pub entries: Vec<TocEntry>,
    /// The timeline in which the writing cluster last took over the backup location, or 0. It tells apart the packs of a clone
    /// that has taken over, which may use the same extent ids for different bytes.
    #[n(1)]
    pub owner_timeline: LogIndex,
}

#[derive(Debug)]
pub struct EncodedPack {
    pub file: PackFile,
    pub toc: PackToc,
    pub bytes: Bytes,
}

#[derive(Debug, Clone)]
pub struct PackCodec {
    pub cluster: ClusterId,
    pub key: BackupKey,
}

impl PackCodec {
    /// Builds a pack from the extents, replacing each entry's offset with its offset in the pack. Takes about a millisecond per
    /// MiB.
    pub fn encode(&self, id: WriteId, owner_timeline: LogIndex, extents: Vec<(TocEntry, Bytes)>) -> EncodedPack {
        let mut toc = PackToc { entries: Vec::new(), owner_timeline };
        let mut parts = Vec::new();
        let mut offset = 0;
        for (entry, data) in extents {
            assert_eq!(entry.length, data.len() as u64, "an extent is copied whole");
            toc.entries.push(TocEntry { offset, ..entry });
            offset += data.len() as u64;
            parts.push(data);
        }
        assert!(offset <= PACK_DATA_BYTES_MAX && parts.len() <= PACK_EXTENTS_MAX, "the extents fit into one pack");
        let mut tail = minicbor::to_vec(&toc).expect("encoding to memory cannot fail");
        tail.extend((tail.len() as u32).to_be_bytes().into_iter().chain([VERSION]));
        let length = offset + tail.len() as u64;
        parts.push(tail.into());

        let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key("cairn 2026 pack salt v1", self.key.expose()));
        parts.iter().for_each(|part| _ = hasher.update(blake3::hash(part).as_bytes()));
        let mut salt: [u8; 16] = *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes");
        salt[..KEY_ID_BYTES].copy_from_slice(&self.key.id()[..KEY_ID_BYTES]);
        let file = PackFile { id, salt, bytes: (length + length.div_ceil(BLOCK_BYTES) * TAG_BYTES) as u32 };
        EncodedPack { file, toc, bytes: self.encrypt(&file, parts) }
    }

    /// Whether the name of a pack shows that it was written with this key.
    pub fn has_key_of(&self, file: &PackFile) -> bool {
        file.salt[..KEY_ID_BYTES] == self.key.id()[..KEY_ID_BYTES]
    }

    /// Frees each part once it is copied, so that the data is not in memory twice.
    fn encrypt(&self, file: &PackFile, parts: Vec<Bytes>) -> Bytes {
        let cipher = self.cipher(file);
        let mut stored = Vec::with_capacity(file.bytes as usize);
        for mut part in parts {
            while !part.is_empty() {
                let block = stored.len() as u64 / STORED_BLOCK_BYTES;
                let start = (block * STORED_BLOCK_BYTES) as usize;
                let end = (start + BLOCK_BYTES as usize).min(file.bytes as usize - TAG_BYTES as usize);
                stored.extend_from_slice(&part.split_to(part.len().min(end - stored.len())));
                if stored.len() == end {
                    let tag = cipher.seal_in_place_separate_tag(nonce(block), Aad::empty(), &mut stored[start..]);
                    stored.extend_from_slice(tag.expect("a block is far below the cipher's limit").as_ref());
                }
            }
        }
        stored.into()
    }

    /// Decrypts `range` of the contents. `stored` must be the bytes of the file in [`stored_range`] for that range.
    pub(crate) fn decrypt(&self, file: &PackFile, range: &Range<u64>, stored: Bytes) -> Result<Bytes, BackupError> {
        let expected = stored_range(file, range)?;
        if stored.len() as u64 != expected.end - expected.start {
            return Err(damaged(file, "it has the wrong length"));
        }
        let cipher = self.cipher(file);
        let mut buffer = Vec::from(stored);
        for (count, start) in (0..buffer.len()).step_by(STORED_BLOCK_BYTES as usize).enumerate() {
            // Decrypt in place, and shift the plaintext towards the start to close the gaps left by earlier blocks' tags.
            let gap = count * TAG_BYTES as usize;
            let end = buffer.len().min(start + STORED_BLOCK_BYTES as usize);
            let block = range.start / BLOCK_BYTES + count as u64;
            let opened = cipher.open_within(nonce(block), Aad::empty(), &mut buffer[start - gap..end], gap..);
            opened.map_err(|_| damaged(file, "it fails authentication"))?;
        }
        let skipped = (range.start % BLOCK_BYTES) as usize;
        let wanted = skipped..skipped + (range.end - range.start) as usize;
        // Copy a short range, because a slice would keep the whole blocks in memory.
        Ok(if wanted.len() < BLOCK_BYTES as usize {
            Bytes::copy_from_slice(&buffer[wanted])
        } else {
            Bytes::from(buffer).slice(wanted)
        })
    }

    fn cipher(&self, file: &PackFile) -> LessSafeKey {
        let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 pack key v1");
        hasher.update(self.key.expose()).update(&self.cluster.to_bytes());
        let key = hasher.update(&file.id.to_bytes()).update(&file.salt).update(&file.bytes.to_be_bytes()).finalize();
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key.as_bytes()).expect("a hash has the length of a key"))
    }
}

fn nonce(block: u64) -> Nonce {
    Nonce::assume_unique_for_key(*u128::from(block).to_be_bytes().last_chunk().expect("a nonce has 12 bytes"))
}

fn damaged(file: &PackFile, reason: impl ToString) -> BackupError {
    BackupError::damaged(pack_name(file), reason)
}

pub(crate) fn content_bytes(file: &PackFile) -> u64 {
    let stored = u64::from(file.bytes);
    stored.saturating_sub(stored.div_ceil(STORED_BLOCK_BYTES) * TAG_BYTES)
}

/// The blocks of the file that hold a range of the contents.
pub(crate) fn stored_range(file: &PackFile, range: &Range<u64>) -> Result<Range<u64>, BackupError> {
    if range.is_empty() || range.end > content_bytes(file) {
        return Err(damaged(file, "it is too short"));
    }
    let end = range.end.div_ceil(BLOCK_BYTES) * STORED_BLOCK_BYTES;
    Ok(range.start / BLOCK_BYTES * STORED_BLOCK_BYTES..end.min(file.bytes.into()))
}

/// Where the table of contents is, according to the last bytes of the contents.
pub(crate) fn toc_range(file: &PackFile, tail: &[u8]) -> Result<Range<u64>, BackupError> {
    let [length @ .., version] = *tail.last_chunk::<TRAILER_BYTES>().ok_or_else(|| damaged(file, "it is too short"))?;
    if version > VERSION {
        return Err(BackupError::Newer { name: pack_name(file), found: version });
    }
    let length = u64::from(u32::from_be_bytes(length));
    let end = content_bytes(file) - TRAILER_BYTES as u64;
    if length > end.min(TOC_BYTES_MAX) {
        return Err(damaged(file, "its table of contents is too long"));
    }
    Ok(end - length..end)
}

/// Decodes and validates a table of contents. `data_bytes` is the length of the extent data that precedes it in the pack.
pub(crate) fn decode_toc(file: &PackFile, bytes: &[u8], data_bytes: u64) -> Result<PackToc, BackupError> {
    let toc: PackToc = minicbor::decode(bytes).map_err(|error| damaged(file, error))?;
    let end =
        toc.entries.iter().try_fold(0_u64, |end, entry| end.checked_add(entry.length).filter(|_| entry.offset == end));
    if end != Some(data_bytes) || toc.entries.len() > PACK_EXTENTS_MAX {
        return Err(damaged(file, "its table of contents does not match its data"));
    }
    Ok(toc)
}

#[cfg(test)]
mod tests {
    use cairn_core::{BucketId, ExtentId, ObjectKey, SessionId};

    use super::*;

    const ID: WriteId = WriteId { session: SessionId(1), counter: 2 };

    fn codec() -> PackCodec {
        PackCodec { cluster: ClusterId(3), key: BackupKey::from_bytes([7; 32]) }
    }

    fn encode(data: &[u8]) -> EncodedPack {
        let extent = |(part, ordinal): (&[u8], u16)| {
            let entry = TocEntry {
                extent: ExtentId { write: ID, ordinal },
                bucket: BucketId(4),
                key: ObjectKey::new("key").unwrap(),
                version: None,
                part: None,
                object_offset: 0,
                offset: 9,
                length: part.len() as u64,
                origin: None,
            };
            (entry, Bytes::copy_from_slice(part))
        };
        codec().encode(ID, LogIndex(0), data.chunks(50_000).zip(0..).map(extent).collect())
    }

    fn read(file: &PackFile, bytes: &[u8], range: Range<u64>) -> Result<Bytes, BackupError> {
        let stored = stored_range(file, &range)?;
        codec().decrypt(
            file,
            &range,
            Bytes::copy_from_slice(&bytes[stored.start as usize..bytes.len().min(stored.end as usize)]),
        )
    }

    #[test]
    fn ranges_and_the_table_round_trip_wherever_the_last_block_ends() {
        let all: Vec<u8> = (0..3 * BLOCK_BYTES).map(|at| (at % 251) as u8).collect();
        for length in 3 * BLOCK_BYTES - 200..=3 * BLOCK_BYTES {
            let EncodedPack { file, toc, bytes } = encode(&all[..length as usize]);
            assert_eq!(bytes.len(), file.bytes as usize);
            for range in [0..1, 1..length, BLOCK_BYTES - 1..BLOCK_BYTES + 1, BLOCK_BYTES..2 * BLOCK_BYTES] {
                assert!(read(&file, &bytes, range.clone()).unwrap() == all[range.start as usize..range.end as usize]);
            }
            let range = toc_range(&file, &read(&file, &bytes, length..content_bytes(&file)).unwrap()).unwrap();
            assert_eq!(decode_toc(&file, &read(&file, &bytes, range).unwrap(), length).unwrap(), toc);
        }
    }

    #[test]
    fn flipped_swapped_truncated_and_foreign_blocks_are_refused() {
        let EncodedPack { file, bytes, .. } = encode(&vec![1; 150_000]);
        let other = encode(&vec![2; 150_000]);
        assert_ne!(file.salt, other.file.salt);
        let mut flipped = bytes.to_vec();
        flipped[100] ^= 1;
        for wrong in [&flipped[..], &bytes[STORED_BLOCK_BYTES as usize..], &bytes[..1000], &other.bytes] {
            assert!(read(&file, wrong, 0..10).unwrap_err().is_damage());
        }
        assert!(read(&PackFile { bytes: STORED_BLOCK_BYTES as u32, ..file }, &bytes, 0..10).is_err());
    }

    #[test]
    fn encoding_does_not_change() {
        assert_eq!(blake3::hash(&encode(&vec![1; 70_000]).bytes).to_hex()[..16], *"77d4dfa0ffa7889a");
    }
}

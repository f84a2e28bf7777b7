//! The persisted list of the files in a reserve. The layout is in `docs/formats/drive.md`.

use std::io;
use std::ops::Range;

use crate::files::File;

const MAGIC: [u8; 8] = *b"CAIRNRSV";
const VERSION: u64 = 1;

/// Magic, version, sequence number and length of the entries.
const HEADER_BYTES: usize = 32;
const HASH_BYTES: usize = 32;

/// The space for each of the two copies.
pub(super) const SLOT_BYTES: u64 = 256 * 1024;

pub(super) const DATA_START: u64 = 2 * SLOT_BYTES;

/// These three bounds together keep the table within a slot.
pub(super) const FILES_MAX: usize = 512;
pub(super) const NAME_BYTES_MAX: usize = 96;
pub(super) const EXTENTS_MAX: usize = 12_000;

const _: () =
    assert!(HEADER_BYTES + FILES_MAX * (32 + NAME_BYTES_MAX) + EXTENTS_MAX * 16 + HASH_BYTES <= SLOT_BYTES as usize);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub name: String,
    /// The length of the file's prefix, which is stored in the ordinary file of the same name.
    pub prefix_bytes: u64,
    /// The length of the rest of the file, which is stored in `extents`.
    pub stored_bytes: u64,
    pub extents: Vec<Range<u64>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Table {
    /// Incremented by each commit. The valid copy with the higher sequence is current.
    pub sequence: u64,
    pub entries: Vec<Entry>,
}

impl Table {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for Entry { name, prefix_bytes, stored_bytes, extents } in &self.entries {
            let counts = [name.len() as u64, *prefix_bytes, *stored_bytes, extents.len() as u64];
            let bounds = extents.iter().flat_map(|extent| [extent.start, extent.end]);
            body.extend(counts.into_iter().chain(bounds).flat_map(u64::to_be_bytes));
            body.extend_from_slice(name.as_bytes());
        }
        let mut bytes = MAGIC.to_vec();
        bytes.extend([VERSION, self.sequence, body.len() as u64].into_iter().flat_map(u64::to_be_bytes));
        bytes.extend(body);
        let hash = blake3::hash(&bytes);
        bytes.extend_from_slice(hash.as_bytes());
        bytes
    }

    /// Reads one copy; `None` if it is torn or damaged. A slot that was never written holds the empty table.
    pub fn read(file: &dyn File, slot: u64) -> io::Result<Option<Self>> {
        let mut bytes = vec![0; HEADER_BYTES];
        file.read_exact_at(&mut bytes, slot * SLOT_BYTES)?;
        if bytes.iter().all(|&byte| byte == 0) {
            return Ok(Some(Self::default()));
        }
        let Some([_, version, sequence, length]) = numbers(&mut &bytes[..]) else { return Ok(None) };
        if !bytes.starts_with(&MAGIC) || length > SLOT_BYTES - (HEADER_BYTES + HASH_BYTES) as u64 {
            return Ok(None);
        }
        bytes.resize(HEADER_BYTES + length as usize + HASH_BYTES, 0);
        file.read_exact_at(&mut bytes, slot * SLOT_BYTES)?;
        let (covered, hash) = bytes.split_at(bytes.len() - HASH_BYTES);
        if blake3::hash(covered).as_bytes() != hash {
            return Ok(None);
        }
        if version != VERSION {
            let reason =
                format!("the metadata reserve has format version {version}, but this release supports {VERSION}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(entries(&covered[HEADER_BYTES..]).map(|entries| Self { sequence, entries }))
    }
}

fn entries(mut bytes: &[u8]) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        let [name_bytes, prefix_bytes, stored_bytes, count] = numbers(&mut bytes)?;
        let extents = (0..count).map(|_| numbers(&mut bytes).map(|[start, end]| start..end)).collect::<Option<_>>()?;
        let name = bytes.split_off(..usize::try_from(name_bytes).ok()?)?;
        entries.push(Entry { name: String::from_utf8(name.to_vec()).ok()?, prefix_bytes, stored_bytes, extents });
    }
    Some(entries)
}

fn numbers<const N: usize>(bytes: &mut &[u8]) -> Option<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = u64::from_be_bytes(bytes.split_off(..8)?.try_into().ok()?);
    }
    Some(numbers)
}

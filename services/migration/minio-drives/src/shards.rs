//! Reads a part from its shards. For each block of the part, a shard holds a HighwayHash-256 checksum followed by ceil(block
//! length / data shards) bytes.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use highway::{HighwayHash as _, HighwayHasher};
use reed_solomon_erasure::galois_8::ReedSolomon;

use crate::blocks::{Blocks, Input};
use crate::drive::{Drive, Lookup};
use crate::error::{Error, Result, unreadable};
use crate::version::StoredPart;
use crate::xl_meta::Geometry;

const HASH_BYTES: usize = 32;
const HASH_KEY: [u64; 4] = [0xcd8a_238e_fa34_e74b, 0x5285_96bb_e683_3e26, 0x1444_9fa3_5d93_0f04, 0xa036_de22_139d_e097];

/// The location of a version's data.
#[derive(Debug)]
pub(crate) struct Shards {
    pub bucket: String,
    /// The data directory in the bucket.
    pub path: String,
    pub geometry: Geometry,
    /// Sorted by index, so that parity is read only if a data shard fails.
    pub shards: Vec<Shard>,
}

pub(crate) struct Shard {
    pub index: usize,
    pub drive: Arc<Drive>,
    pub inline: Option<Bytes>,
    /// Whether MinIO marked the version's data as inline, which old releases never do. Without the mark, a part file is
    /// preferred, because `inline` may be left over from an overwritten null version.
    pub is_marked_inline: bool,
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} on {}", self.index, self.drive.name)
    }
}

enum OpenShard {
    Inline(Bytes),
    File(File),
}

struct PartReader {
    location: Arc<Shards>,
    part: StoredPart,
    /// Each shard is opened at its first use.
    opened: Vec<Option<Result<OpenShard>>>,
    code: Option<ReedSolomon>,
}

pub(crate) fn part_file(part: &StoredPart) -> String {
    format!("part.{}", part.number)
}

impl Shards {
    /// `range` must be within the part.
    pub fn read(self: Arc<Self>, part: StoredPart, range: Range<u64>) -> Blocks {
        let block_bytes = self.geometry.block_bytes;
        let numbers = range.start / block_bytes..range.end.div_ceil(block_bytes);
        let start = numbers.start * block_bytes;
        let opened = self.shards.iter().map(|_| None).collect();
        let mut reader = PartReader { location: self, part, opened, code: None };
        Input::new(Box::new(numbers.map(move |number| reader.block(number))))
            .slice(range.start - start..range.end - start)
    }

    fn open(&self, shard: &Shard, part: &StoredPart) -> Result<OpenShard> {
        let lookup = match shard.inline {
            Some(_) if shard.is_marked_inline => Lookup::Absent,
            _ => shard.drive.look_up(&self.bucket, &self.path, |directory| directory.file(&part_file(part)))?,
        };
        match (lookup, &shard.inline) {
            (Lookup::Found(file), _) => Ok(OpenShard::File(file)),
            (Lookup::Damaged(reason), _) => Err(Error::Unreadable(reason)),
            (_, Some(inline)) => Ok(OpenShard::Inline(inline.clone())),
            (_, None) => Err(unreadable(format_args!("{}: the shard is missing", shard.drive.name))),
        }
    }
}

impl OpenShard {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self {
            Self::File(file) => file.read_exact_at(buffer, offset),
            Self::Inline(bytes) => io::Read::read_exact(&mut bytes.get(offset as usize..).unwrap_or_default(), buffer),
        }
    }

    fn read_verified(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut expected = [0; HASH_BYTES];
        self.read_at(&mut expected, offset)?;
        self.read_at(buffer, offset + HASH_BYTES as u64)?;
        let hash = HighwayHasher::new(highway::Key(HASH_KEY)).hash256(buffer).map(u64::to_le_bytes);
        if hash.as_flattened() == expected { Ok(()) } else { Err(io::Error::other("the shard has a wrong checksum")) }
    }
}

impl PartReader {
    /// Data shards are read into their places in the result, so an intact block is not copied.
    fn block(&mut self, number: u64) -> Result<Bytes> {
        let Geometry { data, parity, block_bytes, .. } = self.location.geometry;
        let length = (self.part.size - number * block_bytes).min(block_bytes) as usize;
        let shard_bytes = length.div_ceil(data);
        let offset = number * (HASH_BYTES as u64 + block_bytes.div_ceil(data as u64));
        let mut block = vec![0; data * shard_bytes];
        let mut parity_block = Vec::new();
        let mut is_intact = vec![false; data + parity];
        let mut intact = 0;
        let mut problems = String::new();
        for (shard, opened) in self.location.shards.iter().zip(&mut self.opened) {
            if intact == data {
                break;
            }
            let buffer = if shard.index < data {
                &mut block[shard.index * shard_bytes..][..shard_bytes]
            } else {
                parity_block.resize(parity * shard_bytes, 0);
                &mut parity_block[(shard.index - data) * shard_bytes..][..shard_bytes]
            };
            let result = match opened.get_or_insert_with(|| self.location.open(shard, &self.part)) {
                Ok(open) => {
                    open.read_verified(buffer, offset).map_err(|error| Error::of_file(&shard.drive.name, &error))
                }
                Err(error) => Err(error.clone()),
            };
            match result {
                Ok(()) => {
                    is_intact[shard.index] = true;
                    intact += 1;
                }
                Err(Error::Unreadable(reason)) => problems.extend(["; ", &reason]),
                Err(error) => return Err(error),
            }
        }
        if intact < data {
            return Err(unreadable(format_args!(
                "block {number} of part {} has {intact} of the {data} intact shards that it needs{problems}. Mount or restore the drives",
                self.part.number
            )));
        }
        if !parity_block.is_empty() {
            let code = match &self.code {
                Some(code) => code,
                None => self.code.insert(ReedSolomon::new(data, parity).map_err(unreadable)?),
            };
            let buffers = block.chunks_mut(shard_bytes).chain(parity_block.chunks_mut(shard_bytes));
            code.reconstruct_data(&mut Vec::from_iter(buffers.zip(is_intact))).map_err(unreadable)?;
        }
        block.truncate(length);
        Ok(block.into())
    }
}

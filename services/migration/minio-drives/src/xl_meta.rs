//! Parses `xl.meta`, in which one drive records the versions of one key.
//!
//! ```text
//! file     = "XL2 " | major (u16) | minor (u16) | rest
//! 1.0      = body
//! 1.1      = bin(body) | inline
//! 1.2, 1.3 = bin(body) | low 32 bits of XXH64(body) | inline
//! body     = up to 1.2: {"Versions": [version...]}
//!            in 1.3: header version | metadata version | count | (bin(header) | bin(version))...
//! inline   = nothing, or 0x01 | {version id or data directory: shard}
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use twox_hash::XxHash64;

use crate::layout::SET_DRIVES_MAX;
use crate::msgpack::{Value, Values};
use crate::version::{Metadata, PARTS_MAX, StoredPart};

/// Ten times the limit that MinIO had for years.
const VERSIONS_MAX: usize = 100_000;

/// Bounds the memory of a parsed file, in which an entry takes many times its encoded size.
const ENTRIES_MAX: usize = 1_000_000;

/// The largest erasure block that is accepted. MinIO has used 10 MiB and 1 MiB.
const BLOCK_BYTES_MAX: u64 = 16 << 20;

/// A UUID. Zero is the id of the null version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub [u8; 16]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Geometry {
    pub data: usize,
    pub parity: usize,
    pub block_bytes: u64,
    /// For each drive of the set, its shard number, counted from 1. Unused entries are zero.
    pub distribution: [u8; SET_DRIVES_MAX],
}

/// The part of a version's record on which all drives must agree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Content {
    #[default]
    DeleteMarker,
    /// Converted from `xl.json`.
    Legacy,
    Object {
        directory: Id,
        geometry: Geometry,
        parts: Vec<StoredPart>,
    },
}

/// One drive's record of a version.
#[derive(Debug, Clone, Default)]
pub(crate) struct Record {
    pub id: Id,
    pub modified_ns: i64,
    pub content: Content,
    pub metadata: Metadata,
    /// `EcIndex`, counted from 1. When an object is copied onto itself, MinIO overwrites this field with the drive's position.
    pub index: usize,
    pub inline: Option<Bytes>,
}

impl Id {
    fn parse(value: Value<'_>) -> Option<Self> {
        value.bytes()?.try_into().ok().map(Self)
    }

    pub fn text(self) -> String {
        [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| hex::encode(&self.0[group])).join("-")
    }

    pub fn version_id(self) -> Option<String> {
        (self != Self::default()).then(|| self.text())
    }
}

/// The sections of a file.
#[derive(Debug)]
pub(crate) struct XlMeta<'a> {
    file: &'a Bytes,
    minor: u8,
    body: &'a [u8],
    checksum: Option<u32>,
    inline: &'a [u8],
}

/// Returns `None` if the file is damaged or of an unknown version.
pub(crate) fn parse(file: &Bytes) -> Option<Vec<Record>> {
    let meta = XlMeta::split(file)?;
    let is_intact = meta.checksum.is_none_or(|checksum| checksum == XxHash64::oneshot(0, meta.body) as u32);
    if is_intact { meta.records() } else { None }
}

impl<'a> XlMeta<'a> {
    pub fn split(file: &'a Bytes) -> Option<Self> {
        let (version, rest) = file.strip_prefix(b"XL2 ")?.split_first_chunk()?;
        match version {
            b"1   " | [1, 0, 0, 0] => Some(Self { file, minor: 0, body: rest, checksum: None, inline: &[] }),
            &[1, 0, minor @ 1..=3, 0] => {
                let mut values = Values(rest);
                let body = values.next()?.bytes()?;
                let checksum = if minor >= 2 { Some(values.next()?.integer()?) } else { None };
                Some(Self { file, minor, body, checksum, inline: values.0 })
            }
            _ => None,
        }
    }

    pub fn records(&self) -> Option<Vec<Record>> {
        // The checksum does not cover the inline section. If that is damaged, only this drive's shards are lost.
        let inline = self.inline_shards().unwrap_or_default();
        let mut records = Vec::new();
        let mut ids = BTreeSet::new();
        let mut entries = 0;
        for version in self.versions()? {
            let mut record = record(version)?;
            entries += record.metadata.len();
            if let Content::Object { directory, parts, .. } = &record.content {
                entries += parts.len();
                let shard = inline.get(record.id.version_id().as_deref().unwrap_or("null"));
                record.inline = shard.or_else(|| inline.get(&*directory.text())).map(|it| self.file.slice_ref(it));
            }
            if entries > ENTRIES_MAX {
                return None;
            }
            // Skip MinIO's "free versions", which only record that data in a remote tier remains to be deleted.
            if record.content != Content::DeleteMarker || record.metadata.internal("free-version").is_none() {
                records.push(record);
            }
        }
        // Keep only the newest record of each version id, so that a drive counts once in the quorum.
        records.sort_by_key(|record| std::cmp::Reverse(record.modified_ns));
        records.retain(|record| ids.insert(record.id));
        Some(records)
    }

    fn versions(&self) -> Option<Vec<Value<'a>>> {
        let mut values = Values(self.body);
        if self.minor < 3 {
            let (_, versions) = values.next()?.entries()?.find(|(name, _)| name.text() == Some("Versions"))?;
            let versions = Vec::from_iter(versions.items()?.take(VERSIONS_MAX + 1));
            return (versions.len() <= VERSIONS_MAX && values.0.is_empty()).then_some(versions);
        }
        let mut number = |max: usize| values.next()?.integer().filter(|number: &usize| *number <= max);
        let _header_version = number(3)?;
        let _metadata_version = number(3)?;
        (0..number(VERSIONS_MAX)?).map(|_| Value::first(values.nth(1)?.bytes()?)).collect()
    }

    fn inline_shards(&self) -> Option<BTreeMap<&'a str, &'a [u8]>> {
        let entries = Value::first(self.inline.strip_prefix(&[1])?)?.entries()?;
        Some(entries.take(VERSIONS_MAX).filter_map(|(name, shard)| name.text().zip(shard.bytes())).collect())
    }
}

fn record(version: Value<'_>) -> Option<Record> {
    let [kind, object, marker, legacy] = version.fields(["Type", "V2Obj", "DelObj", "V1Obj"])?;
    match kind.integer::<u8>()? {
        1 => object_record(object),
        2 => common_fields(marker),
        3 => {
            // `ModTime` is a MessagePack extension of type 5, which begins with the seconds.
            let time = legacy.fields(["Stat"])?[0].fields(["ModTime"])?[0].0.strip_prefix(&[0xc7, 12, 5])?;
            let modified_ns = i64::from_be_bytes(*time.first_chunk()?).checked_mul(1_000_000_000)?;
            Some(Record { modified_ns, content: Content::Legacy, ..Record::default() })
        }
        _ => None,
    }
}

fn common_fields(version: Value<'_>) -> Option<Record> {
    let [id, modified, user, system] = version.fields(["ID", "MTime", "MetaUsr", "MetaSys"])?;
    let entries = user.entries()?.chain(system.entries()?);
    let metadata = Metadata::new(entries.map(|(name, value)| name.text().zip(value.bytes())))?;
    Some(Record { id: Id::parse(id)?, modified_ns: modified.integer()?, metadata, ..Record::default() })
}

fn geometry(object: Value<'_>) -> Option<Geometry> {
    let [data, parity, block, order] = object.fields(["EcM", "EcN", "EcBSize", "EcDist"])?;
    let mut distribution = [0; SET_DRIVES_MAX];
    for (position, shard) in order.items()?.enumerate() {
        *distribution.get_mut(position)? = shard.integer()?;
    }
    let geometry =
        Geometry { data: data.integer()?, parity: parity.integer()?, block_bytes: block.integer()?, distribution };
    let (used, rest) = distribution.split_at_checked(geometry.data.checked_add(geometry.parity)?)?;
    let is_valid = geometry.data >= geometry.parity.max(1)
        && (1..=BLOCK_BYTES_MAX).contains(&geometry.block_bytes)
        && (1..=used.len() as u8).all(|shard| used.contains(&shard))
        && rest.iter().all(|shard| *shard == 0);
    is_valid.then_some(geometry)
}

fn object_record(object: Value<'_>) -> Option<Record> {
    let [directory, index] = object.fields(["DDir", "EcIndex"])?;
    let [size, numbers, sizes, original_sizes] = object.fields(["Size", "PartNums", "PartSizes", "PartASizes"])?;
    let mut sizes = sizes.items()?;
    let mut original_sizes = original_sizes.items()?;
    let parts = numbers.items()?.take(PARTS_MAX + 1).map(|number| {
        let original_size = original_sizes.next().and_then(Value::integer);
        Some(StoredPart { number: number.integer()?, size: sizes.next()?.integer()?, original_size })
    });
    let parts = parts.collect::<Option<Vec<_>>>()?;
    let is_valid = StoredPart::add_up_to(&parts, size.integer()?);
    let content = Content::Object { directory: Id::parse(directory)?, geometry: geometry(object)?, parts };
    is_valid.then_some(Record { content, index: index.integer()?, ..common_fields(object)? })
}

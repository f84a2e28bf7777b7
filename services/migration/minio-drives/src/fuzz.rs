//! The entry points of `tests/fuzz`. Each returns whether the input was accepted.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::blocks::Blocks;
use crate::drive::{Lookup, Set};
use crate::erasure_key::ErasureKey;
use crate::error::Result;
use crate::layout::Format;
use crate::xl_meta::XlMeta;
use crate::{KmsKey, Reader, Secrets, dare, drives, file_key, identities, s2, settings};

/// The key with which the samples are encrypted.
const KEY: [u8; 32] = [7; 32];

fn secrets() -> Secrets {
    Secrets { root: None, kms: Some(KmsKey { name: "key".into(), key: KEY.into() }), customer_keys: vec![KEY.into()] }
}

fn small_blocks(input: &[u8]) -> Blocks {
    Box::new(Vec::from_iter(input.chunks(100).map(Bytes::copy_from_slice)).into_iter().map(Ok))
}

/// Whether the read succeeded. Panics if it did, but yielded a length other than that of `range`.
fn is_read(range: Range<u64>, blocks: impl Iterator<Item = Result<Bytes>>) -> bool {
    let length = blocks.map(|block| Ok(block?.len() as u64)).sum::<Result<u64>>();
    length.inspect(|length| assert_eq!(*length, range.end - range.start)).is_ok()
}

/// Reads the input as the `xl.meta` of `bucket/key`, ignoring its checksum, in a set of two drives of which the other is offline.
pub fn xl_meta(input: &[u8]) -> bool {
    let Some(records) = XlMeta::split(&Bytes::copy_from_slice(input)).and_then(|it| it.records()) else { return false };
    let set = Set { drives: vec![Arc::default(), Arc::default()] };
    let sets = vec![(&set, vec![Lookup::Found(records), Lookup::Offline])];
    let key = ErasureKey { bucket: "bucket", key: "key", sets, ..ErasureKey::default() };
    key.resolve(&secrets()).is_ok_and(|key| {
        key.versions.iter().filter(|version| !version.is_delete_marker).all(|version| {
            let range = version.size / 3..version.size;
            Reader::new(version, range.clone()).is_ok_and(|reader| is_read(range, reader))
        })
    })
}

/// The input is a stream of at least 5,000 bytes of plaintext.
pub fn s2(input: &[u8]) -> bool {
    is_read(100..5000, s2::decompress(small_blocks(input), 100..5000))
}

pub fn dare(input: &[u8]) -> bool {
    let Some(size) = dare::plaintext_size(input.len() as u64) else { return false };
    let read = |range: Range<u64>| Ok(small_blocks(&input[range.start as usize..range.end as usize]));
    let is_sealed_value = dare::unseal(&KEY, input).is_some();
    dare::decrypt(KEY.into(), size, size / 3..size, read).is_ok_and(|it| is_read(size / 3..size, it)) || is_sealed_value
}

/// Parses the input as every kind of file in `.minio.sys`.
pub fn settings(input: &[u8]) -> bool {
    let text = secrets().decrypt_config("config/iam/users/alice/identity.json", input).unwrap_or_default();
    let entries = identities::TABLES.map(|(.., convert)| serde_json::from_slice(&text).ok().and_then(convert));
    entries.iter().any(Option::is_some)
        | settings::parse(input).is_some()
        | drives::parse_pools(input).is_some()
        | Format::parse(input).is_some()
        | file_key::describe("bucket", "key", input, 100, &secrets()).is_ok()
}

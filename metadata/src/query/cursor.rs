//! Key helpers for listings.

use cairn_core::BucketId;
use cairn_state_machine::row::{Table, write_terminated};

/// The smallest key greater than `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The common prefix that a key rolls up into: everything through the first delimiter after `prefix`.
pub(super) fn common_prefix<'k>(key: &'k str, prefix: &str, delimiter: Option<&str>) -> Option<&'k str> {
    let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty())?;
    let at = key.get(prefix.len()..)?.find(delimiter)?;
    Some(&key[..prefix.len() + at + delimiter.len()])
}

/// Bounds the rows scanned for one listing page. A bucket may have millions of consecutive delete markers, which are
/// not listed.
pub const SCANNED_ROWS_MAX: usize = 16 * 1024;

/// The encoded table byte and bucket id, followed by `key`.
pub(super) fn bucket_key(table: Table, bucket: BucketId, key: &str) -> Vec<u8> {
    [&[table as u8][..], &bucket.to_bytes(), key.as_bytes()].concat()
}

/// The prefix of the rows of one object key, in a table that has several rows for each.
pub(super) fn rows_of_key(table: Table, bucket: BucketId, key: &str) -> Vec<u8> {
    let mut bytes = bucket_key(table, bucket, "");
    write_terminated(key.as_bytes(), &mut bytes);
    bytes
}

/// Like [`rows_of_key`], for all object keys that start with `prefix`.
pub(super) fn rows_under(table: Table, bucket: BucketId, prefix: &str) -> Vec<u8> {
    let mut bytes = rows_of_key(table, bucket, prefix);
    // Strip the two-byte terminator.
    bytes.truncate(bytes.len() - 2);
    bytes
}

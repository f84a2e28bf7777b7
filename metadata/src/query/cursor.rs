//! Key helpers for listings.

use cairn_state_machine::row::Table;

/// The smallest key greater than `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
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
pub(super) fn bucket_key(table: Table, bucket: cairn_core::BucketId, key: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(9 + key.len());
    bytes.push(table as u8);
    bytes.extend_from_slice(&bucket.to_bytes());
    bytes.extend_from_slice(key.as_bytes());
    bytes
}

//! A place in a table that moves forward, row by row or in leaps: what listings are made of.

use bytes::Bytes;
use cairn_state_machine::row::{Table, prefix_end};
use cairn_state_machine::{RowError, RowSource, Walk};

/// A place in a table. Nothing is read before a row is asked for.
pub(super) struct Cursor<'a, S: ?Sized> {
    rows: &'a S,
    walk: Option<Box<dyn Walk + 'a>>,
    /// Where the walk is still to leap to; before every key where it is there already. None behind the end.
    from: Option<Vec<u8>>,
    /// Where the rows of interest end, excluded.
    end: Option<Vec<u8>>,
    peeked: Option<(Bytes, Bytes)>,
}

impl<'a, S: RowSource + ?Sized> Cursor<'a, S> {
    /// Before the first row whose key begins with `prefix`.
    pub(super) fn new(rows: &'a S, table: Table, prefix: &[u8]) -> Self {
        assert_eq!(prefix.first(), Some(&(table as u8)), "a cursor stays inside its table");
        Self { rows, walk: None, from: Some(prefix.to_vec()), end: prefix_end(prefix), peeked: None }
    }

    /// Leaps forward to the first row at `key` or behind; without a key, to the end. Never goes back.
    pub(super) fn seek(&mut self, key: Option<&[u8]>) {
        self.peeked.take_if(|(here, _)| key.is_none_or(|key| here[..] < *key));
        match (&mut self.from, key) {
            (Some(from), Some(key)) if from[..] < *key => key.clone_into(from),
            (_, Some(_)) => {}
            (from, None) => *from = None,
        }
    }

    /// The row here, not yet taken.
    pub(super) fn peek(&mut self) -> Result<Option<&(Bytes, Bytes)>, RowError> {
        self.peeked = self.next()?;
        Ok(self.peeked.as_ref())
    }

    /// Takes the row here.
    pub(super) fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RowError> {
        let (None, Some(from)) = (&self.peeked, &mut self.from) else { return Ok(self.peeked.take()) };
        let walk = match &mut self.walk {
            Some(walk) => walk,
            none => none.insert(self.rows.walk(from, self.end.as_deref())?),
        };
        if !from.is_empty() {
            walk.seek(from)?;
            from.clear();
        }
        let row = walk.next_row()?;
        if row.is_none() {
            self.from = None;
        }
        Ok(row)
    }
}

/// The smallest key that is greater.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// The common prefix that a key is shown as, where it is: up to the first delimiter behind the prefix.
pub(super) fn common_prefix<'k>(key: &'k str, prefix: &str, delimiter: Option<&str>) -> Option<&'k str> {
    let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty())?;
    let at = key.get(prefix.len()..)?.find(delimiter)?;
    Some(&key[..prefix.len() + at + delimiter.len()])
}

/// How many rows one page of a listing may pass over, shown or not: delete markers and old versions are not shown, and a
/// bucket may have millions of them in a row.
pub(super) const PASSED_MAX: usize = 16 * 1024;

/// The first bytes of the keys of a bucket's rows, with more of a key behind.
pub(super) fn bucket_key(table: Table, bucket: cairn_core::BucketId, key: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(9 + key.len());
    bytes.push(table as u8);
    bytes.extend_from_slice(&bucket.to_bytes());
    bytes.extend_from_slice(key.as_bytes());
    bytes
}

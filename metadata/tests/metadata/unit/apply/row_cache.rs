//! Tests of `apply::row_cache`.

use std::convert::Infallible;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_metadata::apply::row_cache::{RowCache, VALUE_BYTES_MAX};
use cairn_state_machine::Table;

const KEY: &[u8] = &[Table::Bucket as u8, 1];
const OTHER: &[u8] = &[Table::Object as u8, 1];
const DRIVE: &[u8] = &[Table::Drive as u8, 1];

fn row(value: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(value.as_bytes()))
}

/// Reads through the cache from a store that holds `stored`. Also returns whether the store was read.
fn read(cache: &RowCache, at: u64, key: &[u8], stored: Option<Bytes>) -> (Option<Bytes>, bool) {
    let mut missed = false;
    let find = || {
        missed = true;
        Ok::<_, Infallible>(stored)
    };
    let cached = cache.get(LogIndex(at), key, find).unwrap();
    (cached, missed)
}

#[test]
fn row_is_cached_until_it_changes() {
    let cache = RowCache::default();
    assert_eq!(read(&cache, 3, KEY, None), (None, true));
    assert_eq!(read(&cache, 4, KEY, row("not read")), (None, false));
    cache.invalidate_changed(LogIndex(5), &[(Bytes::from_static(OTHER), row("x"))]);
    assert_eq!(read(&cache, 5, KEY, row("not read")), (None, false), "other tables do not invalidate the cache");
    cache.invalidate_changed(LogIndex(6), &[(Bytes::from_static(KEY), row("new"))]);
    assert_eq!(read(&cache, 5, KEY, None), (None, true), "an older view");
    assert_eq!(read(&cache, 6, KEY, row("new")), (row("new"), true));
    assert_eq!(read(&cache, 7, KEY, None), (row("new"), false));
}

#[test]
fn row_invalidated_during_lookup_is_not_cached() {
    let cache = RowCache::default();
    let find = || {
        cache.invalidate_all(LogIndex(6));
        Ok::<_, Infallible>(row("old"))
    };
    assert_eq!(cache.get(LogIndex(5), KEY, find).unwrap(), row("old"));
    assert_eq!(read(&cache, 6, KEY, row("new")), (row("new"), true));
    cache.insert(0, KEY, Some(b"old"));
    assert_eq!(read(&cache, 6, KEY, None), (row("new"), false), "a late insert of a stale value is ignored");
}

#[test]
fn layout_index_changes_only_with_layout_tables() {
    let cache = RowCache::default();
    cache.invalidate_changed(LogIndex(3), &[(Bytes::from_static(KEY), row("x")), (Bytes::from_static(OTHER), None)]);
    assert_eq!(cache.layout_since(LogIndex(3)), Some(LogIndex(0)));
    cache.invalidate_changed(LogIndex(4), &[(Bytes::from_static(DRIVE), row("x"))]);
    assert_eq!(cache.layout_since(LogIndex(3)), None, "an older view");
    assert_eq!(cache.layout_since(LogIndex(9)), Some(LogIndex(4)));
    cache.invalidate_all(LogIndex(10));
    assert_eq!(cache.layout_since(LogIndex(10)), Some(LogIndex(10)));
}

#[test]
fn other_tables_and_large_values_are_not_cached() {
    let cache = RowCache::default();
    let long = Some(Bytes::from(vec![0; VALUE_BYTES_MAX + 1]));
    for (key, stored) in [(KEY, long), (OTHER, row("object")), (&[][..], None)] {
        for _ in 0..2 {
            assert_eq!(read(&cache, 3, key, stored.clone()), (stored.clone(), true), "{key:?}");
        }
    }
}

//! Compares the memtable with a model, and checks that a flush detects its corruption.

use std::path::PathBuf;

use cairn_core::entropy::SeededEntropy;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use proptest::prelude::*;

use super::*;
use crate::{LsmError, LsmOptions, LsmSizes, LsmStore, RunSet};

type Model = BTreeMap<Vec<u8>, BTreeMap<u64, Option<Bytes>>>;

fn newest(versions: &BTreeMap<u64, Option<Bytes>>, at: u64) -> Option<Option<Bytes>> {
    versions.range(..=at).next_back().map(|(_, value)| value.clone())
}

fn check(memtable: &Memtable, model: &Model, from: &[u8], to: &[u8], at: u64, limit: usize) {
    for (key, versions) in model {
        assert_eq!(memtable.get(key, LogIndex(at)), newest(versions, at), "key {key:?} at {at}");
    }
    let expected: Vec<Row> = model
        .iter()
        .filter(|(key, _)| key.as_slice() >= from && key.as_slice() < to)
        .filter_map(|(key, versions)| Some((Bytes::copy_from_slice(key), newest(versions, at)?)))
        .collect();
    let mut page = Vec::new();
    memtable.page(from, Some(to), LogIndex(at), limit, &mut page);
    assert_eq!(page, expected.into_iter().take(limit).collect::<Vec<_>>(), "{from:?} to {to:?} at {at}");

    let all: Vec<Version> = model
        .iter()
        .flat_map(|(key, versions)| versions.iter().rev().map(move |(index, value)| (key, index, value)))
        .map(|(key, index, value)| Version {
            key: Bytes::copy_from_slice(key),
            index: LogIndex(*index),
            value: value.clone(),
        })
        .collect();
    let mut found: Vec<Version> = Vec::new();
    loop {
        let last = found.last().cloned();
        let before = found.len();
        memtable.versions(last.as_ref().map(|v| (v.key.as_ref(), v.index)), limit, &mut found);
        if found.len() - before < limit {
            break;
        }
    }
    assert_eq!(found, all);
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0u8, 1, b'a', 255]), 1..4)
}

fn value() -> impl Strategy<Value = Option<Bytes>> {
    let lengths = prop_oneof![Just(0usize), 1..40usize];
    prop::option::weighted(0.8, (lengths, any::<u8>()).prop_map(|(length, byte)| Bytes::from(vec![byte; length])))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn memtable_matches_model(
        writes in prop::collection::vec((key(), value(), any::<bool>()), 1..200),
        probes in prop::collection::vec((key(), key(), 0u64..220, 1usize..30), 6),
    ) {
        let memtable = Memtable::default();
        let mut model = Model::new();
        let mut index = 1;
        for (key, value, next) in writes {
            let versions = model.entry(key.clone()).or_default();
            if next || versions.contains_key(&index) {
                index += 1;
            }
            versions.insert(index, value.clone());
            memtable.write(LogIndex(index), &[(Bytes::from(key), value)]);
        }
        for (from, to, at, limit) in probes {
            check(&memtable, &model, &from, &to, at, limit);
        }
    }
}

fn row(key: &str, value: Option<&str>) -> Row {
    (Bytes::copy_from_slice(key.as_bytes()), value.map(|value| Bytes::copy_from_slice(value.as_bytes())))
}

#[test]
fn page_skips_rows_with_many_versions() {
    let memtable = Memtable::default();
    for index in 1..=1000 {
        memtable.write(LogIndex(index), &[row("counter", Some(&index.to_string()))]);
    }
    memtable.write(LogIndex(3), &[row("z", Some("last"))]);
    for at in [1, 3, 500, 1000] {
        let mut page = Vec::new();
        memtable.page(b"a", None, LogIndex(at), 10, &mut page);
        assert_eq!(page[0].1.as_deref(), Some(at.to_string().as_bytes()));
        assert_eq!(page.len(), if at < 3 { 1 } else { 2 });
    }
}

#[test]
fn corrupt_memtable_is_not_flushed() {
    let key = |number: u64| format!("a{number:03}");
    for replacement in [None, Some(Bytes::from_static(b"something else"))] {
        let files = FaultyFs::new(5, FaultPlan::default()).shared();
        let directories = [PathBuf::from("/drive/rows")];
        files.create_dir_all(&directories[0]).unwrap();
        let options = LsmOptions { files, entropy: SeededEntropy::new(5), sizes: LsmSizes::divided_by(64) };
        let replay = || {
            let store = LsmStore::open(options.clone(), &RunSet::empty(), &directories).unwrap();
            for number in 1..=100 {
                store.apply(LogIndex(number), &[row(&key(number), Some("value"))]).unwrap();
            }
            store
        };
        let store = replay();
        let active = store.shared.sources().active.clone();
        let damaged = Bytes::from(key(50));
        active.inner().rows.write().remove(&damaged).unwrap();
        if replacement.is_some() {
            active.inner().write(LogIndex(50), &[(damaged, replacement)]);
        }
        let error = store.flush(&directories).unwrap_err();
        assert!(matches!(error, LsmError::MemtableCorrupt { .. }), "{error}");
        assert!(store.runs().is_empty());
        assert_eq!(store.shared.tree().index(), RunSet::empty().index());
        assert!(matches!(store.apply(LogIndex(101), &[]), Err(LsmError::Stopped)));
        assert!(matches!(store.flush(&directories), Err(LsmError::Stopped)));

        let store = replay();
        store.flush(&directories).unwrap();
        assert_eq!(store.stats().run_entries, 100);
        for number in 1..=100 {
            assert_eq!(store.view().get(key(number).as_bytes()).unwrap().unwrap(), "value");
        }
    }
}

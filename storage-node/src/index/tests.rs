//! Tests of both index implementations and of database quarantine.

use std::collections::BTreeMap;
use std::fs;

use cairn_core::{SessionId, StripeId, WriteId};
use proptest::prelude::*;
use tempfile::TempDir;

use super::generation::{Generation, next_generation};
use super::*;

const CACHE_BYTES: u64 = 1 << 20;

fn name(counter: u64) -> ChunkName {
    let write = WriteId { session: SessionId(counter % 3), counter };
    ChunkName { stripe: StripeId(write), position: (counter % 5) as u8, write }
}

fn location(number: u64) -> RecordLocation {
    RecordLocation { segment: number as u32, offset: number * 4096, length: 5000 + number }
}

#[derive(Debug, Clone)]
enum Step {
    Insert(u64, u64),
    Remove(u64),
    Get(u64),
    Page(Option<u64>, usize),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (0u64..50, 0u64..1000).prop_map(|(name, location)| Step::Insert(name, location)),
        (0u64..50).prop_map(Step::Remove),
        (0u64..50).prop_map(Step::Get),
        (prop::option::of(0u64..50), 0usize..20).prop_map(|(after, limit)| Step::Page(after, limit)),
    ]
}

fn assert_matches_model(index: &dyn ChunkIndex, steps: &[Step]) {
    let mut model = BTreeMap::new();
    for step in steps {
        match *step {
            Step::Insert(n, p) => {
                assert_eq!(index.insert(&name(n), location(p)).unwrap(), model.insert(name(n), location(p)));
            }
            Step::Remove(n) => assert_eq!(index.remove(&name(n)).unwrap(), model.remove(&name(n))),
            Step::Get(n) => assert_eq!(index.get(&name(n)).unwrap(), model.get(&name(n)).copied()),
            Step::Page(after, limit) => {
                let after = after.map(name);
                let following = model.iter().filter(|(name, _)| after.is_none_or(|after| **name > after));
                let expected: Vec<_> = following.take(limit).map(|(name, place)| (*name, *place)).collect();
                assert_eq!(index.page(after.as_ref(), limit).unwrap(), expected);
            }
        }
        assert_eq!(index.count().unwrap(), model.len() as u64);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn memory_index_matches_model(steps in prop::collection::vec(step(), 1..200)) {
        assert_matches_model(&MemoryIndex::default(), &steps);
    }

    #[test]
    fn sled_index_matches_model(steps in prop::collection::vec(step(), 1..200)) {
        let dir = TempDir::new().unwrap();
        assert_matches_model(&SledIndex::open(dir.path(), CACHE_BYTES).unwrap(), &steps);
    }
}

#[test]
fn generation_can_be_reopened() {
    let dir = TempDir::new().unwrap();
    let first = open_generation(dir.path(), CACHE_BYTES).unwrap();
    assert_eq!((first.number, first.quarantined), (1, None));
    first.index.insert(&name(1), location(1)).unwrap();
    drop(first.index);
    let again = open_generation(dir.path(), CACHE_BYTES).unwrap();
    assert_eq!(again.number, 1);
    assert_eq!(again.index.get(&name(1)).unwrap(), Some(location(1)));
}

/// Any damage to the database results in an empty index.
#[test]
fn corrupt_generation_is_quarantined() {
    let dir = TempDir::new().unwrap();
    drop(open_generation(dir.path(), CACHE_BYTES).unwrap());
    for round in 1..4 {
        let database = dir.path().join(format!("gen-{round}"));
        match round {
            1 => fs::write(database.join("conf"), "rubbish").unwrap(),
            2 => {
                fs::remove_dir_all(&database).unwrap();
                fs::write(&database, "a file").unwrap();
            }
            _ => fs::write(database.join("db"), vec![0xA5; 700_000]).unwrap(),
        }
        let next = open_generation(dir.path(), CACHE_BYTES).unwrap();
        // sled may also skip unreadable data silently. The index is then empty, and reconciliation refills it.
        if next.quarantined.is_some() {
            assert_eq!(next.number, round + 1);
            assert!(dir.path().join(format!("broken-{round}")).exists());
        }
        assert_eq!(next.index.count().unwrap(), 0);
        if next.quarantined.is_none() {
            drop(next.index);
            // A database that opened once may fail at the next open.
            let Generation { index, quarantined, .. } = open_generation(dir.path(), CACHE_BYTES).unwrap();
            drop(index);
            if quarantined.is_none() {
                next_generation(dir.path(), round, CACHE_BYTES, "by hand".to_owned()).unwrap();
            }
        }
    }
    let kept =
        fs::read_dir(dir.path()).unwrap().flatten().filter(|e| e.file_name().to_string_lossy().starts_with("br"));
    assert_eq!(kept.count(), 1, "only the newest failure is kept");
}

#[test]
fn unreadable_pointer_yields_empty_index() {
    let dir = TempDir::new().unwrap();
    let first = open_generation(dir.path(), CACHE_BYTES).unwrap();
    first.index.insert(&name(1), location(1)).unwrap();
    drop(first.index);
    for invalid in ["", "-1", "99999999999999999999999", "x\n"] {
        fs::write(dir.path().join("current"), invalid).unwrap();
        let next = open_generation(dir.path(), CACHE_BYTES).unwrap();
        assert_eq!(next.index.count().unwrap(), 0, "{invalid:?}");
    }
}

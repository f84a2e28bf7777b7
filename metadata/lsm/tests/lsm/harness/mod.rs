//! A store on a simulated disk, with a model of its expected contents.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_core::entropy::SeededEntropy;
use cairn_lsm::{
    CompactionPolicy, CompactionWork, KeyRange, LsmError, LsmOptions, LsmSizes, LsmStore, Merge, Purge, Row, RunSet,
    View,
};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

pub type Map = BTreeMap<Bytes, Bytes>;

/// One directory for each of three drives.
pub fn directories() -> Vec<PathBuf> {
    (0..3).map(|drive| PathBuf::from(format!("/drive{drive}/rows"))).collect()
}

/// A simulated disk and log.
pub struct Machine {
    pub files: FaultyFs,
    pub entropy: Arc<SeededEntropy>,
    pub sizes: LsmSizes,
    /// The changes of each log index, starting at 1.
    pub log: Vec<Vec<Row>>,
}

impl Machine {
    pub fn new(seed: u64) -> Self {
        cairn_core::checks::enable_expensive();
        let files = FaultyFs::new(seed, FaultPlan::default());
        for directory in directories() {
            files.shared().create_dir_all(&directory).unwrap();
        }
        Self { files, entropy: SeededEntropy::new(seed), sizes: LsmSizes::divided_by(64), log: Vec::new() }
    }

    /// A machine whose runs have about `run_bytes` each. Its other limits are so low that a few runs suffice to need a manifest
    /// and to exceed the number of open files.
    pub fn with_runs_of(seed: u64, run_bytes: u64) -> Self {
        let mut machine = Self::new(seed);
        machine.sizes = LsmSizes { run_bytes, open_files: 4, run_set_bytes: 600, ..machine.sizes };
        machine
    }

    pub fn options(&self) -> LsmOptions {
        LsmOptions { files: self.files.shared(), entropy: self.entropy.clone(), sizes: self.sizes }
    }

    /// Opens a run set and replays the rest of the log.
    pub fn open(&self, set: &RunSet) -> Result<LsmStore, LsmError> {
        let rows = LsmStore::open(self.options(), set, &directories())?;
        for (position, effects) in self.log.iter().enumerate().skip(set.index().0 as usize) {
            rows.apply(LogIndex(position as u64 + 1), effects)?;
        }
        Ok(rows)
    }

    pub fn apply(&mut self, rows: &LsmStore, effects: Vec<Row>) {
        self.log.push(effects);
        rows.apply(LogIndex(self.log.len() as u64), self.log.last().unwrap()).unwrap();
    }

    pub fn map(&self, index: LogIndex) -> Map {
        let mut map = Map::new();
        for (key, value) in self.log[..index.0 as usize].iter().flatten() {
            match value {
                Some(value) => map.insert(key.clone(), value.clone()),
                None => map.remove(key),
            };
        }
        map
    }
}

pub fn put(key: &str, value: &str) -> Row {
    (Bytes::copy_from_slice(key.as_bytes()), Some(Bytes::copy_from_slice(value.as_bytes())))
}

pub fn tombstone(key: &str) -> Row {
    (Bytes::copy_from_slice(key.as_bytes()), None)
}

/// Applies `count` rows, ten per log entry.
pub fn fill(machine: &mut Machine, rows: &LsmStore, prefix: &str, count: usize) {
    let numbers: Vec<usize> = (0..count).collect();
    for chunk in numbers.chunks(10) {
        let value = "v".repeat(100);
        let effects = chunk.iter().map(|n| put(&format!("{prefix}{n:06}"), &format!("{value}{n}"))).collect();
        machine.apply(rows, effects);
    }
}

pub fn read_all(view: &View) -> Result<Map, LsmError> {
    let mut cursor = view.cursor(&[], None)?;
    let mut found = Map::new();
    while let Some((key, value)) = cursor.next_row()? {
        assert!(found.last_key_value().is_none_or(|(last, _)| *last < key), "keys are increasing");
        found.insert(key, value);
    }
    Ok(found)
}

/// Checks a view against the model, by scan and by lookup.
pub fn assert_exact(machine: &Machine, view: &View) {
    let expected = machine.map(view.index());
    assert_eq!(read_all(view).unwrap(), expected, "rows at {}", view.index());
    for key in machine.log.iter().flatten().map(|(key, _)| key) {
        assert_eq!(view.get(key).unwrap().as_ref(), expected.get(key), "{key:?} at {}", view.index());
    }
}

pub fn run_set(rows: &LsmStore) -> RunSet {
    rows.pin().set().clone()
}

/// Describes a merge of `width` adjacent levels from `start`, whether or not the compaction policy would choose it.
pub fn merge_of(rows: &LsmStore, start: usize, width: usize) -> CompactionWork {
    let levels = rows.levels();
    CompactionWork::Merge(Merge { newest: levels[start], oldest: levels[start + width - 1] })
}

pub fn purge_of(first: &[u8], last: &[u8]) -> CompactionWork {
    CompactionWork::Purge(Purge::of(KeyRange {
        first: Bytes::copy_from_slice(first),
        last: Bytes::copy_from_slice(last),
    }))
}

/// Completes a merge of these adjacent levels.
pub fn merge(rows: &LsmStore, start: usize, width: usize) -> Result<(), LsmError> {
    let work = merge_of(rows, start, width);
    while rows.compact(&work, &directories())? {}
    Ok(())
}

/// Executes planned steps until none is due, and returns their number.
pub fn settle(rows: &LsmStore) -> usize {
    let mut steps = 0;
    while let Some(plan) = rows.plan_compaction(&CompactionPolicy::default()) {
        rows.compact(&plan.work, &directories()).unwrap();
        steps += 1;
        assert!(steps < 10_000, "compaction does not terminate: {plan:?}");
    }
    steps
}

pub fn run_files(machine: &Machine, directory: &Path) -> Vec<String> {
    machine.files.shared().list(directory).unwrap().into_iter().map(|entry| entry.name).collect()
}

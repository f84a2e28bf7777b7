//! Model-based test: every view matches the log at its index, across applies, flushes, compactions, removals and
//! restarts.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use crate::harness::*;
use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_lsm::{CompactionPolicy, LsmError, LsmStore, PinnedRuns, Row, RunSet, View};
use proptest::prelude::*;

#[derive(Debug, Clone)]
enum Step {
    Apply(Vec<Row>),
    /// A log index without changes.
    Skip,
    Hold,
    Release,
    Flush,
    /// Some steps of a merge, which may overlap an unfinished one.
    Merge {
        start: prop::sample::Index,
        width: usize,
        steps: usize,
    },
    /// The first step of a purge.
    Purge(Vec<u8>, Vec<u8>),
    /// Runs up to this many planned compaction steps, which continue unfinished merges and purges.
    Compact(usize),
    Checkpoint,
    RemoveObsolete,
    Reopen,
    Range {
        from: Vec<u8>,
        to: Vec<u8>,
        seek: Vec<u8>,
    },
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop::sample::select(vec![0u8, b'/', b'a', 255]), 1..5)
}

fn effects() -> impl Strategy<Value = Vec<Row>> {
    let length = prop_oneof![8 => 0usize..60, 1 => Just(5000usize)];
    let value = prop::option::weighted(0.7, (length, any::<u8>()).prop_map(|(n, byte)| Bytes::from(vec![byte; n])));
    prop::collection::btree_map(key().prop_map(Bytes::from), value, 1..12).prop_map(|map| map.into_iter().collect())
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        12 => effects().prop_map(Step::Apply),
        1 => Just(Step::Skip),
        3 => Just(Step::Hold),
        2 => Just(Step::Release),
        4 => Just(Step::Flush),
        3 => (any::<prop::sample::Index>(), 2usize..5, 1usize..6)
            .prop_map(|(start, width, steps)| Step::Merge { start, width, steps }),
        2 => (key(), key()).prop_map(|(a, b)| Step::Purge(a.clone().min(b.clone()), a.max(b))),
        3 => (1usize..12).prop_map(Step::Compact),
        2 => Just(Step::Checkpoint),
        2 => Just(Step::RemoveObsolete),
        1 => Just(Step::Reopen),
        4 => (key(), key(), key()).prop_map(|(from, to, seek)| Step::Range { from, to, seek }),
    ]
}

struct World {
    machine: Machine,
    rows: LsmStore,
    views: Vec<View>,
    /// The run set of the latest durable checkpoint.
    checkpointed: PinnedRuns,
}

impl World {
    fn new(machine: Machine) -> Self {
        let rows = machine.open(&RunSet::empty()).unwrap();
        Self { machine, checkpointed: rows.pin(), rows, views: Vec::new() }
    }

    fn take(&mut self, step: Step) {
        match step {
            Step::Apply(effects) => self.machine.apply(&self.rows, effects),
            Step::Skip => self.machine.log.push(Vec::new()),
            Step::Hold => self.views.push(self.rows.view()),
            Step::Release => self.views.truncate(self.views.len().saturating_sub(2)),
            Step::Flush => {
                let before = run_set(&self.rows);
                let flushed = self.rows.flush(&directories()).unwrap();
                assert_eq!(flushed.is_none(), before.index() == self.rows.applied());
                assert_eq!(run_set(&self.rows).index(), self.rows.applied());
            }
            Step::Merge { start, width, steps } => {
                let levels = self.rows.levels().len();
                let width = width.min(levels);
                if width >= 2 {
                    let work = merge_of(&self.rows, start.index(levels - width + 1), width);
                    for _ in 0..steps {
                        self.rows.compact(&work, &directories()).unwrap();
                    }
                }
                assert_exact(&self.machine, &self.rows.view());
            }
            Step::Purge(first, last) => {
                self.rows.compact(&purge_of(&first, &last), &directories()).unwrap();
            }
            Step::Compact(steps) => {
                let plans = std::iter::from_fn(|| self.rows.plan_compaction(&CompactionPolicy::default()));
                for plan in plans.take(steps) {
                    self.rows.compact(&plan.work, &directories()).unwrap();
                }
                assert_exact(&self.machine, &self.rows.view());
            }
            Step::Checkpoint => self.checkpointed = self.rows.pin(),
            Step::RemoveObsolete => {
                let removed = self.rows.remove_obsolete_runs(&self.checkpointed, &directories());
                assert!(removed.failed.is_empty());
                assert!(removed.deferred == 0 || !self.views.is_empty());
                let acknowledged = LsmStore::open(self.machine.options(), self.checkpointed.set(), &directories());
                let runs = [self.rows.runs(), acknowledged.unwrap().runs()].concat();
                let named: BTreeSet<_> = runs.iter().map(|run| run.id).collect();
                for directory in directories() {
                    assert_eq!(run_files(&self.machine, &directory).len(), named.len() + removed.deferred / 3);
                }
            }
            Step::Reopen => {
                // No view survives a restart, so check the open views now and drop them.
                self.check();
                self.views.clear();
                let decoded = RunSet::decode(&self.checkpointed.set().encode()).unwrap();
                self.rows = self.machine.open(&decoded).unwrap();
                self.checkpointed = self.rows.pin();
            }
            Step::Range { from, to, seek } => {
                for view in self.views.iter().chain([&self.rows.view()]) {
                    check_range(&self.machine, view, &from, &to, &seek);
                }
            }
        }
    }

    fn check(&self) {
        for view in self.views.iter().chain([&self.rows.view()]) {
            assert_exact(&self.machine, view);
        }
    }
}

fn check_range(machine: &Machine, view: &View, from: &[u8], to: &[u8], seek: &[u8]) {
    let map = machine.map(view.index());
    let expected: Vec<(Bytes, Bytes)> =
        map.into_iter().filter(|(key, _)| key.as_ref() >= from && key.as_ref() < to).collect();

    let mut found = Vec::new();
    view.scan(from, Some(to), &mut |key, value| {
        found.push((Bytes::copy_from_slice(key), value.clone()));
        if found.len() == 7 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .unwrap();
    assert_eq!(found, expected.iter().take(7).cloned().collect::<Vec<_>>());

    // Read two rows and seek. A backward seek has no effect.
    let mut cursor = view.cursor(from, Some(to)).unwrap();
    let mut found = Vec::new();
    for _ in 0..2 {
        found.extend(cursor.next_row().unwrap());
    }
    cursor.seek(seek).unwrap();
    while let Some(row) = cursor.next_row().unwrap() {
        found.push(row);
    }
    let behind = |position: usize, key: &Bytes| position < 2 || key.as_ref() >= seek;
    let expected: Vec<_> = expected
        .into_iter()
        .enumerate()
        .filter(|(position, (key, _))| behind(*position, key))
        .map(|(_, row)| row)
        .collect();
    assert_eq!(found, expected, "{from:?}..{to:?} seeking {seek:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, max_shrink_iters: 2000, ..ProptestConfig::default() })]
    #[test]
    fn views_match_model(
        seed: u64,
        run_bytes in prop::sample::select(vec![128, 400, 8000, 1 << 20]),
        steps in prop::collection::vec(step(), 1..80),
    ) {
        let mut world = World::new(Machine::with_runs_of(seed, run_bytes));
        for step in steps {
            world.take(step);
        }
        settle(&world.rows);
        world.check();
    }
}

#[test]
fn same_seed_writes_same_bytes() {
    let run = || {
        let mut machine = Machine::with_runs_of(42, 10_000);
        let rows = machine.open(&RunSet::empty()).unwrap();
        fill(&mut machine, &rows, "a", 500);
        rows.flush(&directories()).unwrap();
        fill(&mut machine, &rows, "b", 500);
        rows.flush(&directories()).unwrap();
        merge(&rows, 0, 2).unwrap();
        run_set(&rows).encode()
    };
    assert_eq!(run(), run());
}

#[test]
fn apply_is_atomic_during_flush_and_compaction() {
    const ENTRIES: u64 = 3000;
    const KEYS: u64 = 8;
    let machine = Machine::with_runs_of(3, 200);
    let rows = machine.open(&RunSet::empty()).unwrap();
    let entry =
        |index: u64| -> Vec<Row> { (0..KEYS).map(|key| put(&format!("key{key}"), &index.to_string())).collect() };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for index in 1..=ENTRIES {
                rows.apply(LogIndex(index), &entry(index)).unwrap();
            }
        });
        scope.spawn(|| {
            while rows.applied() < LogIndex(ENTRIES) {
                assert!(matches!(rows.flush(&directories()), Ok(_) | Err(LsmError::TooManyLevels)));
            }
        });
        let maintainer = scope.spawn(|| {
            while rows.applied() < LogIndex(ENTRIES) {
                if let Some(plan) = rows.plan_compaction(&CompactionPolicy::default()) {
                    rows.compact(&plan.work, &directories()).unwrap();
                }
                rows.remove_obsolete_runs(&rows.pin(), &directories());
            }
        });
        for _ in 0..2 {
            scope.spawn(|| {
                while rows.applied() < LogIndex(ENTRIES) {
                    let view = rows.view();
                    let expected = view.index().0.to_string();
                    let found = read_all(&view).unwrap();
                    if view.index() > LogIndex(0) {
                        assert_eq!(found.len() as u64, KEYS);
                        assert!(found.values().all(|value| value.as_ref() == expected.as_bytes()), "at {expected}");
                    }
                }
            });
        }
        writer.join().unwrap();
        maintainer.join().unwrap();
    });
}

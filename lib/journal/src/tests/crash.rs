//! Model-based test: random operations, faults and crashes, checked against the journal's guarantees.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::index_file::{LIMITS, assert_damage_changes_nothing, index_path};
use super::*;
use crate::format::is_small;
use crate::{DamageKind, FileSystem as _, IndexFileOptions};
use cairn_test_support::faulty_fs::FileOperation;

#[derive(Debug, Clone)]
enum Step {
    /// The body lengths of one group.
    Append(Vec<usize>),
    /// Punches a live record, chosen by index.
    Punch(usize),
    /// Punches consecutive records one by one, covering shared blocks fully or partly.
    PunchSome(usize, usize),
    /// Punches a record together with its neighbors, in one batch. The second field is n: every n-th record is left out.
    PunchBatch(usize, u64),
    Sync,
    RemoveBelow(u32),
    /// The process is killed, but the page cache survives.
    Restart,
    Close,
    /// The power fails after this many further changes to the filesystem.
    PowerOff(u64),
    Crash,
    FailSync,
    FailWrite,
    /// A restart during which one segment read fails.
    FailRead,
    /// Another program fills the disk or frees it.
    Full(bool),
    /// The next such operation on a path with this ending fails.
    Fail(FileOperation, &'static str),
    FlipInIndexFile(u64),
}

fn step_with_index_file() -> impl Strategy<Value = Step> {
    use FileOperation::{Name, Read, Sync, SyncDir, Write};
    let operation = proptest::sample::select(vec![Read, Write, Sync, Name]);
    let path = proptest::sample::select(vec![".index", ".index", ".index.new"]);
    prop_oneof![
        40 => step(),
        // Large records fill segments quickly, so that they are sealed. Long series of punches then empty those segments.
        6 => proptest::collection::vec(10_000usize..30_000, 2..6).prop_map(Step::Append),
        3 => (any::<usize>(), 10usize..60).prop_map(|(first, count)| Step::PunchSome(first, count)),
        2 => (operation, path).prop_map(|(operation, path)| Step::Fail(operation, path)),
        1 => Just(Step::Fail(SyncDir, "journal")),
        1 => any::<u64>().prop_map(Step::FlipInIndexFile),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![4 => 0usize..300, 3 => 0usize..20_000, 1 => Just(4096usize)];
    prop_oneof![
        10 => proptest::collection::vec(length, 1..6).prop_map(Step::Append),
        3 => proptest::collection::vec(2000usize..7000, 1..5).prop_map(Step::Append),
        // Many small records, which share blocks.
        5 => proptest::collection::vec(0usize..1500, 2..30).prop_map(Step::Append),
        4 => any::<usize>().prop_map(Step::Punch),
        3 => (any::<usize>(), 2usize..12).prop_map(|(first, count)| Step::PunchSome(first, count)),
        4 => (any::<usize>(), 3u64..9).prop_map(|(index, spared)| Step::PunchBatch(index, spared)),
        1 => Just(Step::Sync),
        1 => (0u32..6).prop_map(Step::RemoveBelow),
        1 => Just(Step::Restart),
        1 => Just(Step::Close),
        3 => (0u64..12).prop_map(Step::PowerOff),
        1 => Just(Step::Crash),
        1 => Just(Step::FailSync),
        1 => Just(Step::FailWrite),
        1 => Just(Step::FailRead),
        1 => any::<bool>().prop_map(Step::Full),
    ]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expectation {
    /// Acknowledged, so it must exist.
    Present,
    /// The outcome is unknown. The record may exist, but only with the correct data.
    Unknown,
    /// Durably deleted, so it must not reappear.
    Deleted,
}

struct Run {
    seed: u64,
    index_file: Option<IndexFileOptions>,
    plan: FaultPlan,
    files: FaultyFs,
    journal: Option<Journal>,
    lengths: BTreeMap<u64, usize>,
    expectations: BTreeMap<u64, Expectation>,
    locations: BTreeMap<u64, RecordLocation>,
    /// Punched by this process and not yet synced.
    punched: BTreeSet<u64>,
    /// Records whose deletion was attempted.
    to_delete: BTreeSet<u64>,
    opened: u64,
}

impl Run {
    fn new(seed: u64, index_file: Option<IndexFileOptions>) -> Self {
        // One disk in four cannot punch holes. All have direct I/O: without it, recovery could serve data whose sync had failed
        // from the page cache, and a later crash would lose that data.
        let plan = FaultPlan { punches: !seed.is_multiple_of(4), tears_holes: seed % 2 == 1, ..FaultPlan::default() };
        Self {
            seed,
            index_file,
            files: FaultyFs::new(seed, plan.clone()),
            plan,
            journal: None,
            lengths: BTreeMap::new(),
            expectations: BTreeMap::new(),
            locations: BTreeMap::new(),
            punched: BTreeSet::new(),
            to_delete: BTreeSet::new(),
            opened: 0,
        }
    }

    fn next_options(&mut self) -> Options {
        self.opened += 1;
        Options {
            index_file: self.index_file,
            ..options(self.seed.wrapping_mul(1000).wrapping_add(self.opened), 64 * 1024)
        }
    }

    fn number(name: &RecordName) -> u64 {
        u64::from_be_bytes(name.as_bytes().try_into().unwrap())
    }

    /// Reopens the journal until that succeeds, and checks the result against the model.
    fn start(&mut self) {
        self.journal = None;
        self.punched.clear();
        assert_damage_changes_nothing(&self.files, &self.plan, self.seed.wrapping_add(self.opened));
        let (journal, recorder) = loop {
            let options = self.next_options();
            match try_open(&self.files, options) {
                Ok((journal, _, recorder)) => break (journal, recorder),
                Err(JournalError::Io { .. }) => drop(self.restore_power()),
                Err(error) => panic!("{error}"),
            }
        };
        for (&number, expectation) in &self.expectations {
            let found = recorder.found.get(&name(number));
            match expectation {
                Expectation::Present => assert!(found.is_some(), "record {number} was acknowledged"),
                Expectation::Deleted => assert!(found.is_none(), "record {number} was durably deleted"),
                Expectation::Unknown => {}
            }
        }
        for damage in &recorder.damage {
            let expectation = damage.name.and_then(|name| self.expectations.get(&Self::number(&name)));
            assert_ne!(expectation, Some(&Expectation::Present), "{damage:?}");
            assert_ne!(damage.kind, DamageKind::Unreadable);
        }
        self.locations = recorder.found.iter().map(|(name, info)| (Self::number(name), info.location)).collect();
        for (&number, &location) in &self.locations {
            // If a delete by overwriting failed in its write or sync, the device still has the record while the page cache shows
            // zeros. A read may then fail, but must not return different data.
            let read = journal.reader().read_header(location, &name(number));
            if (!self.plan.punches || is_small(location.length))
                && self.to_delete.contains(&number)
                && matches!(read, Err(JournalError::Gone(_) | JournalError::Damaged { .. }))
            {
                let held = journal.reader().read_record_direct(location, &name(number)).unwrap();
                assert_eq!(held.body, body(number, self.lengths[&number]), "only the page cache differs");
                continue;
            }
            // A crash interrupted the punch, so the header may remain while part of the body is zeroed. The journal's user would
            // detect that with its own checksums.
            if self.plan.tears_holes && self.to_delete.contains(&number) {
                let held = journal.reader().read_record(location, &name(number)).unwrap().body;
                let written = body(number, self.lengths[&number]);
                if held != written {
                    let is_its_own = held.iter().zip(&written).all(|(held, written)| held == written || *held == 0);
                    assert!(is_its_own, "record {number} has bytes of another");
                    continue;
                }
            }
            check_record(&journal, location, number, self.lengths[&number]);
            // Recovery has returned this record, so every later start must find it too.
            self.expectations.insert(number, Expectation::Present);
            self.to_delete.remove(&number);
        }
        self.journal = Some(journal);
    }

    fn apply(&mut self, step: &Step) {
        let journal = self.journal.as_mut().unwrap();
        match step {
            Step::Append(lengths) => self.append(lengths),
            Step::Punch(index) => self.punch(*index, 1),
            Step::PunchSome(index, count) => self.punch(*index, *count),
            Step::PunchBatch(index, spared) => self.punch_batch(*index, *spared),
            Step::Sync => {
                if journal.sync().is_ok() {
                    let gone = std::mem::take(&mut self.punched);
                    self.expectations.extend(gone.into_iter().map(|number| (number, Expectation::Deleted)));
                }
            }
            Step::RemoveBelow(ordinal) => self.remove_below(*ordinal),
            Step::Restart => self.start(),
            Step::Close => {
                let journal = self.journal.take().unwrap();
                let closed = journal.close().is_ok();
                if closed {
                    self.expectations
                        .extend(std::mem::take(&mut self.punched).into_iter().map(|n| (n, Expectation::Deleted)));
                }
                self.start();
            }
            Step::PowerOff(after) => self.files.power_off_after(*after),
            Step::Crash => {
                self.files.crash();
                self.start();
            }
            Step::FailSync => self.files.fail_next(FileOperation::Sync, ".segment"),
            Step::FailWrite => self.files.fail_next(FileOperation::Write, ".segment"),
            Step::Fail(operation, path) => self.files.fail_next(*operation, path),
            Step::FlipInIndexFile(salt) => {
                if let Ok(length @ 1..) = self.files.open(&index_path()).and_then(|file| file.len()) {
                    self.files.flip_bit(&index_path(), length - 1 - salt % length.min(2000), *salt as u8).unwrap();
                }
            }
            Step::FailRead => self.start_with_a_failing_read(),
            Step::Full(full) => self.files.set_plan(FaultPlan {
                capacity_bytes: if *full { 0 } else { FaultPlan::default().capacity_bytes },
                ..self.plan.clone()
            }),
        }
    }

    fn append(&mut self, lengths: &[usize]) {
        let journal = self.journal.as_mut().unwrap();
        let first = self.lengths.len() as u64;
        let numbers: Vec<u64> = (first..).take(lengths.len()).collect();
        let appends = numbers.iter().zip(lengths).map(|(&number, &length)| append(number, length)).collect();
        self.lengths.extend(numbers.iter().copied().zip(lengths.iter().copied()));
        match journal.append_group(appends) {
            Ok(locations) => {
                for (&number, location) in numbers.iter().zip(locations) {
                    self.expectations.insert(number, Expectation::Present);
                    self.locations.insert(number, location);
                    check_record_if_powered(journal, location, number, self.lengths[&number]);
                }
            }
            Err(_) => self.expectations.extend(numbers.iter().map(|&number| (number, Expectation::Unknown))),
        }
    }

    fn remove_below(&mut self, ordinal: u32) {
        let journal = self.journal.as_mut().unwrap();
        let active = journal.reader().segments().last().copied();
        let result = journal.remove_segments_below(ordinal);
        let outcome = if result.is_ok() { Expectation::Deleted } else { Expectation::Unknown };
        let to_delete = self.locations.iter().filter(|(_, location)| location.segment < ordinal);
        let to_delete: Vec<u64> =
            to_delete.filter(|(_, location)| Some(location.segment) != active).map(|(&number, _)| number).collect();
        for number in to_delete {
            self.expectations.insert(number, outcome);
            self.locations.remove(&number);
        }
        // The newest segment is removed only if it is sealed, so its records may or may not be gone.
        let newest: Vec<u64> = self.locations.iter().filter(|(_, p)| p.segment < ordinal).map(|(&n, _)| n).collect();
        for number in newest {
            self.expectations.insert(number, Expectation::Unknown);
            self.locations.remove(&number);
        }
    }

    fn punch(&mut self, index: usize, count: usize) {
        let journal = self.journal.as_mut().unwrap();
        let first = index % self.locations.len().max(1);
        let to_delete: Vec<(u64, RecordLocation)> =
            self.locations.iter().skip(first).take(count).map(|(&n, &p)| (n, p)).collect();
        for (number, location) in to_delete {
            // Regardless of the result, the record may now be deleted.
            self.expectations.insert(number, Expectation::Unknown);
            self.to_delete.insert(number);
            self.locations.remove(&number);
            if journal.punch(location, &name(number)).is_ok_and(|was_there| was_there) {
                self.punched.insert(number);
            }
        }
    }

    fn punch_batch(&mut self, index: usize, spared: u64) {
        let journal = self.journal.as_mut().unwrap();
        let to_delete = self.locations.iter().filter(|(number, _)| !number.is_multiple_of(spared));
        let to_delete: crate::DeleteCandidates =
            to_delete.map(|(&number, &location)| (location, name(number))).collect();
        let mut locations = to_delete.keys().skip(index % to_delete.len().max(1));
        let Some(batch) = locations.find_map(|&location| journal.find_punch_batch(location, &to_delete)) else {
            return;
        };
        let numbers: Vec<u64> = batch.locations().iter().map(|location| Self::number(&to_delete[location])).collect();
        self.expectations.extend(numbers.iter().map(|&number| (number, Expectation::Unknown)));
        self.to_delete.extend(&numbers);
        self.locations.retain(|number, _| !numbers.contains(number));
        if journal.punch_batch(batch).is_ok() {
            self.punched.extend(numbers);
        }
    }

    /// Starts the journal while one segment read fails. Whether or not that start succeeds, the next one must find all records.
    fn start_with_a_failing_read(&mut self) {
        let names = self.files.list(&dir()).unwrap_or_default();
        let Some(segment) = names.iter().find(|entry| entry.name.ends_with(".segment")) else { return };
        let segment = dir().join(&segment.name);
        self.journal = None;
        self.files.fail_next(FileOperation::Read, ".segment");
        let options = self.next_options();
        drop(try_open(&self.files, options));
        // Consume the injected fault if recovery did not.
        if let Ok(file) = self.files.open(&segment) {
            drop(file.read_exact_at(&mut [0], 0));
        }
        self.restore_power();
        self.start();
    }

    /// If the power is off, simulates the crash and returns true. Otherwise the page cache is left intact.
    fn restore_power(&self) -> bool {
        let off = self.files.list(Path::new("/")).is_err();
        if off {
            self.files.crash();
        }
        off
    }

    /// Restarts after a power failure or when the journal is poisoned.
    fn recover(&mut self) {
        let failed = self.journal.as_ref().is_none_or(|journal| journal.poisoned().is_some());
        if self.restore_power() || failed {
            self.start();
        }
    }
}

fn check_record_if_powered(journal: &Journal, location: RecordLocation, number: u64, length: usize) {
    match journal.reader().read_record(location, &name(number)) {
        Ok(record) => assert_eq!(record.body, body(number, length)),
        Err(error) => assert!(matches!(error, JournalError::Io { .. }), "{error}"),
    }
}

fn run(seed: u64, steps: &[Step]) -> Vec<(u64, RecordLocation)> {
    run_with(seed, None, steps)
}

fn run_with(seed: u64, index_file: Option<IndexFileOptions>, steps: &[Step]) -> Vec<(u64, RecordLocation)> {
    let mut run = Run::new(seed, index_file);
    run.start();
    for step in steps {
        run.apply(step);
        run.recover();
    }
    run.files.stop_faults();
    run.files.set_plan(run.plan.clone());
    run.files.crash();
    run.start();
    // The journal must work again after the faults stop.
    let mut journal = run.journal.take().unwrap();
    let location = journal.append_group(vec![append(1 << 40, 5000)]).unwrap()[0];
    check_record(&journal, location, 1 << 40, 5000);
    journal.close().unwrap();
    let options = run.next_options();
    let (_, recovery, _) = try_open(&run.files, options).unwrap();
    assert!(recovery.clean);
    run.locations.into_iter().collect()
}

proptest! {
    // `PROPTEST_CASES` can raise the count.
    #![proptest_config(ProptestConfig {
        cases: ProptestConfig::default().cases.max(600),
        max_shrink_iters: 20_000,
        ..ProptestConfig::default()
    })]

    /// Acknowledged records survive, torn records are never served, and durable deletes are final.
    #[test]
    fn guarantees_hold_under_random_faults(seed: u64, steps in proptest::collection::vec(step(), 1..40)) {
        run(seed, &steps);
    }

    /// The crash guarantees also hold with an index file, and damaging that file never changes which records are found.
    #[test]
    fn guarantees_hold_with_index_file(seed: u64, steps in proptest::collection::vec(step_with_index_file(), 1..50)) {
        run_with(seed, Some(LIMITS), &steps);
    }
}

#[test]
fn delete_with_failed_write_and_sync_yields_no_wrong_data() {
    let steps = [Step::Append(vec![0]), Step::FailSync, Step::FailWrite, Step::Punch(0), Step::FailRead];
    run(12_793_420_372_777_378_060, &steps);
}

#[test]
fn sync_repeats_failed_directory_sync_after_segment_removal() {
    let fail = Step::Fail(FileOperation::SyncDir, "journal");
    let steps = [Step::Append(vec![40_000, 40_000]), fail, Step::Punch(0), Step::Sync];
    (0..16).for_each(|seed| drop(run(seed, &steps)));
}

#[test]
fn same_seed_gives_same_history() {
    let steps: Vec<Step> = (0..30)
        .map(|n| match n % 6 {
            0 => Step::PowerOff(n % 7),
            1 => Step::Punch(n as usize),
            _ => Step::Append(vec![(n as usize * 997) % 9000, 10]),
        })
        .collect();
    let first = run(42, &steps);
    assert!(!first.is_empty());
    assert_eq!(first, run(42, &steps));
}

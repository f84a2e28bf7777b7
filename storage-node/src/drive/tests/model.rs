//! Property tests that compare a drive with a map over random puts, deletes, restarts and faults.
//!
//! Detectable faults must not lose an acknowledged chunk: torn, lost or reordered unsynced writes, I/O errors and a
//! full disk. Silent faults (bit flips, and lost or misdirected writes) may lose chunks, at most one per bit flip. In
//! all cases a read returns either the correct data or an error.
//!
//! Deletes are not synced, so a power failure may undo one (invariant 7 covers collecting it again). A chunk that is
//! absent after a power failure must never reappear, unless a bit has flipped: a corrupt record whose punch was lost
//! looks damaged when recovery scans the segment, but present when recovery can read the footer. Half of the disks can
//! also tear a hole punch. That chunk reappears, is reported as damaged and can be deleted again.

use std::collections::{BTreeMap, BTreeSet};

use cairn_test_support::faulty_fs::{FileOperation, SilentFault};
use futures::future::join_all;
use proptest::prelude::*;

use super::*;
use cairn_test_support::chunk_conformance::{name, record};

#[derive(Debug, Clone)]
enum Step {
    /// Concurrently puts chunks of these lengths.
    Put(Vec<usize>),
    /// Retries the put of a stored chunk.
    PutAgain(usize),
    Delete(usize),
    /// Deletes a chunk together with its neighbors, as garbage collection does. The second field is n: every nth neighbor is left
    /// out.
    DeleteAround(usize, u64),
    Get(usize),
    ReadBack(usize),
    Sync,
    Close,
    /// Kills the process without a power failure.
    Kill,
    /// Cuts the power after this many filesystem operations.
    PowerOff(u64),
    Fail(FileOperation),
    /// Fills the disk from outside, or frees it again.
    Full(bool),
    FailIndexFile(FileOperation),
    DamageIndexFile(u64),
    Flip(u64),
    SilentFault(SilentFault),
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![6 => 0usize..9_000, 1 => 0usize..60_000, 1 => Just(4096usize)];
    let failing = prop_oneof![Just(FileOperation::Read), Just(FileOperation::Write), Just(FileOperation::Sync)];
    prop_oneof![
        12 => proptest::collection::vec(length, 1..8).prop_map(Step::Put),
        2 => any::<usize>().prop_map(Step::PutAgain),
        6 => any::<usize>().prop_map(Step::Delete),
        4 => (any::<usize>(), 3u64..9).prop_map(|(index, spared)| Step::DeleteAround(index, spared)),
        2 => any::<usize>().prop_map(Step::Get),
        1 => any::<usize>().prop_map(Step::ReadBack),
        1 => Just(Step::Sync),
        1 => Just(Step::Close),
        1 => Just(Step::Kill),
        3 => (0u64..20).prop_map(Step::PowerOff),
        2 => failing.clone().prop_map(Step::Fail),
        1 => failing.prop_map(Step::FailIndexFile),
        1 => any::<u64>().prop_map(Step::DamageIndexFile),
        1 => any::<bool>().prop_map(Step::Full),
    ]
}

fn step_with_silent_faults() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => step(),
        2 => any::<u64>().prop_map(Step::Flip),
        1 => prop_oneof![Just(SilentFault::Lost), Just(SilentFault::Misdirected)].prop_map(Step::SilentFault),
    ]
}

fn step_with_bit_flips() -> impl Strategy<Value = Step> {
    prop_oneof![8 => step(), 2 => any::<u64>().prop_map(Step::Flip)]
}

/// What the model knows about a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expectation {
    /// The put was acknowledged, so the chunk is intact.
    Stored,
    /// The delete was acknowledged. Only a power failure may bring the chunk back.
    Deleted,
    /// The chunk is either intact or absent.
    Unknown,
    /// Absent after a power failure. A misdirected write may bring its name back, which only a read detects.
    DurablyAbsent,
    /// Lost to a silent fault. It may be in any state, but must not return wrong data.
    Lost,
}

struct World {
    disk: Simulated,
    plan: FaultPlan,
    chunks: BTreeMap<ChunkName, (usize, Expectation)>,
    /// Chunks for which a delete has started since they were last seen intact.
    delete_started: BTreeSet<ChunkName>,
    next: u64,
    opened: u64,
    /// Whether power has failed since the last check.
    power_cut: bool,
    reads_failed: usize,
    /// The number of chunks that bit flips may still destroy.
    flips: usize,
    bit_flipped: bool,
    /// Whether a write was lost or misdirected, after which any chunk may be lost.
    silent_fault: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let plan = FaultPlan { cache_miss: 0.2, tears_holes: seed % 2 == 1, ..FaultPlan::default() };
        Self {
            disk: Simulated::new(seed, plan.clone()),
            plan,
            chunks: BTreeMap::new(),
            delete_started: BTreeSet::new(),
            next: 0,
            opened: seed.wrapping_mul(1000),
            power_cut: false,
            reads_failed: 0,
            flips: 0,
            bit_flipped: false,
            silent_fault: false,
        }
    }

    fn nth(&self, expected_state: Expectation, index: usize) -> Option<(ChunkName, usize)> {
        let found: Vec<_> =
            self.chunks.iter().filter(|(_, (_, f))| *f == expected_state).map(|(n, (l, _))| (*n, *l)).collect();
        found.get(index % found.len().max(1)).copied()
    }

    async fn delete_around(&mut self, drive: &Drive, index: usize, spared: u64) {
        let Some((name, _)) = self.nth(Expectation::Stored, index) else { return };
        let stored = self
            .chunks
            .iter()
            .filter(|(_, (_, expected_state))| *expected_state == Expectation::Stored)
            .map(|(name, _)| *name);
        let near = |other: &ChunkName| other.write.counter.abs_diff(name.write.counter) < 8;
        let candidates: Vec<_> =
            stored.filter(near).filter(|other| !other.write.counter.is_multiple_of(spared)).collect();
        let (others, expected_state) = match drive.delete_with_neighbors(name, candidates.clone()).await {
            Ok(others) => (others, Expectation::Deleted),
            Err(_) => (candidates.clone(), Expectation::Unknown),
        };
        assert!(others.iter().all(|other| candidates.contains(other)), "{others:?} were not all candidates");
        for gone in others.iter().chain([&name]) {
            self.chunks.get_mut(gone).unwrap().1 = expected_state;
            self.delete_started.insert(*gone);
        }
    }

    fn is_powered_off(&self) -> bool {
        self.disk.files.list(Path::new("/")).is_err()
    }

    /// Retries until the drive opens, and checks it against the model.
    async fn open(&mut self) -> Arc<Drive> {
        // Skip this check after a silent fault in a segment. A start without the index file reads the segments and may notice the
        // fault, so the results could differ.
        if !self.bit_flipped && !self.silent_fault {
            self.disk.assert_index_file_is_disposable(self.opened).await;
        }
        for attempt in 0.. {
            assert!(attempt < 100, "the drive does not open any more");
            if self.is_powered_off() {
                self.disk.files.crash();
                self.power_cut = true;
            }
            self.opened = self.opened.wrapping_add(1);
            let Ok(drive) = self.disk.try_open(self.opened) else { continue };
            // A read error during recovery hides records until the next open.
            if self.is_powered_off() || drive.report().recovery.unreadable > 0 {
                continue;
            }
            self.check(&drive).await;
            if !self.is_powered_off() {
                return drive;
            }
        }
        unreachable!("the loop ends by returning or failing")
    }

    /// Reads and checks a whole chunk, retrying I/O errors.
    async fn read(&self, drive: &Drive, name: ChunkName, length: usize) -> Result<(), ChunkError> {
        let mut result = self.read_once(drive, name, length).await;
        for _ in 0..3 {
            // Two injected errors in a row look like a bad block, but the next read must succeed.
            let has_failed_twice = self.reads_failed >= 2
                && matches!(&result, Err(ChunkError::Damaged { reason, .. }) if reason.starts_with("it cannot be read"));
            if (has_failed_twice || matches!(result, Err(ChunkError::Unavailable(..)))) && !self.is_powered_off() {
                result = self.read_once(drive, name, length).await;
            }
        }
        result
    }

    async fn read_once(&self, drive: &Drive, name: ChunkName, length: usize) -> Result<(), ChunkError> {
        let slice = drive.get(name, 0..length as u32).await?;
        let bytes = slice.verify(&name).map_err(|bad| ChunkError::damaged(DRIVE, bad))?;
        assert_eq!(bytes, bytes_of(&name, length), "{name}: wrong data passed verification");
        Ok(())
    }

    async fn check(&mut self, drive: &Drive) {
        assert_consistent(drive).await;
        let found: Vec<ChunkName> = listed(drive).await.into_iter().map(|stat| stat.name).collect();
        for name in &found {
            let (length, expected_state) = *self.chunks.get(name).unwrap_or_else(|| panic!("{name} was never put"));
            assert!(
                expected_state != Expectation::DurablyAbsent || self.silent_fault,
                "{name} reappeared after a durable delete"
            );
            if expected_state == Expectation::Deleted {
                assert!(
                    self.power_cut || self.flips > 0 || self.silent_fault,
                    "{name} was deleted but reappeared without a power failure"
                );
            }
            match self.read(drive, name.to_owned(), length).await {
                Err(_) if self.is_powered_off() => return,
                _ if expected_state == Expectation::Lost => {}
                Ok(()) if expected_state == Expectation::DurablyAbsent => {
                    panic!("{name} reappeared intact after a durable delete")
                }
                Ok(()) => {
                    self.chunks.insert(*name, (length, Expectation::Stored));
                    self.delete_started.remove(name);
                }
                Err(ChunkError::Damaged { .. }) if self.plan.tears_holes && self.delete_started.contains(name) => {
                    self.chunks.insert(*name, (length, Expectation::Lost));
                }
                Err(error) => self.lost(*name, length, expected_state, &error.to_string()),
            }
        }
        let missing: Vec<_> =
            self.chunks.iter().filter(|(name, _)| !found.contains(name)).map(|(n, v)| (*n, *v)).collect();
        for (name, (length, expected_state)) in missing {
            match expected_state {
                Expectation::Stored => self.lost(name, length, expected_state, "not found"),
                // Only after a power failure is a missing chunk known to stay missing. Even then it may reappear if corruption
                // has hidden its record, or if a write was lost or misdirected.
                Expectation::Deleted | Expectation::Unknown
                    if self.power_cut && (self.bit_flipped || self.may_hide_half_deleted(&name)) =>
                {
                    self.chunks.insert(name, (length, Expectation::Unknown));
                }
                Expectation::Deleted | Expectation::Unknown if self.power_cut && !self.silent_fault => {
                    self.chunks.insert(name, (length, Expectation::DurablyAbsent));
                }
                Expectation::Deleted | Expectation::Unknown | Expectation::DurablyAbsent | Expectation::Lost => {}
            }
        }
        self.power_cut = false;
    }

    /// Whether recovery may have missed this chunk: its hole punch may be torn, which looks like corruption if a read error hides
    /// the segment's footer.
    fn may_hide_half_deleted(&self, name: &ChunkName) -> bool {
        self.plan.tears_holes && self.reads_failed > 0 && self.delete_started.contains(name)
    }

    /// Records a lost chunk, which is allowed only after a silent fault.
    fn lost(&mut self, name: ChunkName, length: usize, expected_state: Expectation, reason: &str) {
        if expected_state == Expectation::Stored {
            assert!(self.silent_fault || self.flips > 0, "{name} was acknowledged, and is lost: {reason}");
            self.flips = self.flips.saturating_sub(1);
        } else {
            assert!(self.silent_fault || self.flips > 0, "{name} exists but is not intact: {reason}");
        }
        self.chunks.insert(name, (length, Expectation::Lost));
    }

    async fn put(&mut self, drive: &Drive, chunks: Vec<(ChunkName, usize)>) {
        for &(name, length) in &chunks {
            self.chunks.entry(name).or_insert((length, Expectation::Unknown));
        }
        let results = join_all(chunks.iter().map(|(name, length)| drive.put(record(*name, *length)))).await;
        for ((name, length), result) in chunks.into_iter().zip(results) {
            if result.is_ok() {
                self.chunks.insert(name, (length, Expectation::Stored));
            }
        }
    }

    /// Executes one step. Returns `false` if the drive must be reopened.
    async fn apply(&mut self, drive: &Drive, step: &Step) -> bool {
        match *step {
            Step::Put(ref lengths) => {
                let first = self.next;
                self.next += lengths.len() as u64;
                let chunks = (first..).zip(lengths).map(|(n, &length)| (name(n, (n % 6) as u8), length));
                self.put(drive, chunks.collect()).await;
            }
            Step::PutAgain(index) => {
                // A retry may find the chunk damaged only after a silent fault.
                if let Some(chunk) = self.nth(Expectation::Stored, index) {
                    let result = drive.put(record(chunk.0, chunk.1)).await;
                    let damage_possible = self.silent_fault || self.flips > 0;
                    assert!(damage_possible || !matches!(result, Err(ChunkError::Damaged { .. })), "{result:?}");
                }
            }
            Step::DeleteAround(index, spared) => self.delete_around(drive, index, spared).await,
            Step::Delete(index) => {
                if let Some((name, length)) = self.nth(Expectation::Stored, index) {
                    self.delete_started.insert(name);
                    let expected_state = match drive.delete(name).await {
                        Ok(was_there) => {
                            assert!(was_there || self.silent_fault || self.flips > 0, "{name} was acknowledged");
                            Expectation::Deleted
                        }
                        Err(_) => Expectation::Unknown,
                    };
                    self.chunks.insert(name, (length, expected_state));
                }
            }
            Step::Get(index) => {
                if let Some((name, length)) = self.nth(Expectation::Stored, index)
                    && let Err(error) = self.read(drive, name, length).await
                    && !self.is_powered_off()
                {
                    self.lost(name, length, Expectation::Stored, &error.to_string());
                }
            }
            Step::ReadBack(index) => {
                if let Some((name, _)) = self.nth(Expectation::Stored, index)
                    && let Err(ChunkError::Damaged { reason, .. }) = drive.read_back(name).await
                {
                    // Both read attempts may have hit injected errors, although the chunk is intact.
                    let failed = self.reads_failed >= 2 && reason.starts_with("it cannot be read");
                    assert!(self.silent_fault || self.flips > 0 || failed, "{name} is damaged on the device: {reason}");
                }
            }
            // Ignore the result, since power may have failed.
            Step::Sync => drop(drive.sync().await),
            Step::Close => {
                drop(drive.close().await);
                return false;
            }
            Step::Kill => return false,
            Step::PowerOff(after) => self.disk.files.power_off_after(after),
            Step::Fail(operation) => {
                self.reads_failed += usize::from(operation == FileOperation::Read);
                self.disk.files.fail_next(operation, ".segment");
            }
            Step::Full(full) => {
                let capacity_bytes = if full { 0 } else { self.plan.capacity_bytes };
                self.disk.files.set_plan(FaultPlan { capacity_bytes, ..self.plan.clone() });
            }
            Step::FailIndexFile(operation) => self.disk.files.fail_next(operation, ".index"),
            Step::DamageIndexFile(salt) => self.disk.damage_index_file(salt),
            Step::Flip(salt) => self.flip(salt),
            Step::SilentFault(fault) => {
                self.silent_fault = true;
                self.disk.files.corrupt_next(fault, ".segment");
            }
        }
        drive.health().writable.is_ok() && !self.is_powered_off()
    }

    /// Flips a bit in allocated data, avoiding holes.
    fn flip(&mut self, salt: u64) {
        let Ok(mut entries) = self.disk.files.list(&self.disk.path.join("chunks")) else { return };
        entries.retain(|entry| entry.name.ends_with(".segment"));
        let Some(entry) = entries.get(salt as usize % entries.len().max(1)) else { return };
        let path = self.disk.path.join("chunks").join(&entry.name);
        let flipped = (|| {
            let file = self.disk.files.open(&path).ok()?;
            let at = file.next_data((salt >> 8) % file.len().ok()?.max(1)).ok()??;
            let offset = (at - at % 4096 + (salt >> 40) % 4096).min(file.len().ok()? - 1);
            self.disk.files.flip_bit(&path, offset, salt as u8).ok()
        })();
        self.flips += usize::from(flipped.is_some());
        self.bit_flipped |= flipped.is_some();
    }
}

fn run(seed: u64, steps: &[Step]) -> Vec<(ChunkName, u64)> {
    let mut world = World::new(seed);
    let mut steps = steps.iter();
    while steps.len() > 0 {
        one_thread().block_on(async {
            let drive = world.open().await;
            for step in steps.by_ref() {
                if !world.apply(&drive, step).await {
                    return;
                }
            }
        });
    }
    // Once faults stop, the remaining chunks are intact, writes succeed and everything can be deleted.
    world.disk.files.stop_faults();
    world.disk.files.set_plan(FaultPlan { cache_miss: 0.0, ..world.plan.clone() });
    world.disk.files.crash();
    world.power_cut = true;
    one_thread().block_on(async {
        let drive = world.open().await;
        let held = listed(&*drive).await;
        let fresh = name(1 << 40, 0);
        drive.put(record(fresh, 5000)).await.unwrap();
        world.read(&drive, fresh, 5000).await.unwrap();
        for stat in listed(&*drive).await {
            assert!(drive.delete(stat.name).await.unwrap());
        }
        if !world.silent_fault {
            // Skip this check after a silent fault: the journal's totals include a record whose write was lost, until the next
            // open.
            assert_consistent(&drive).await;
        }
        assert_eq!((drive.health().chunks, drive.health().live_bytes), (0, 0));
        drive.close().await.unwrap();
        held.into_iter().map(|stat| (stat.name, stat.stored_bytes)).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, max_shrink_iters: 5_000, ..ProptestConfig::default() })]

    #[test]
    fn detectable_faults_lose_no_acknowledged_chunk(
        seed: u64, steps in proptest::collection::vec(step(), 1..60),
    ) {
        run(seed, &steps);
    }

    #[test]
    fn bit_flip_loses_at_most_one_chunk(
        seed: u64, steps in proptest::collection::vec(step_with_bit_flips(), 1..40),
    ) {
        run(seed, &steps);
    }

    #[test]
    fn silent_faults_never_yield_wrong_data(
        seed: u64, steps in proptest::collection::vec(step_with_silent_faults(), 1..40),
    ) {
        run(seed, &steps);
    }
}

/// Rare failing cases that the property tests found.
#[test]
#[expect(clippy::too_many_lines, reason = "a table of histories")]
fn regression_histories() {
    use Step::{Close, Delete, Fail, Flip, Get, PowerOff, Put, PutAgain};
    let read = || Fail(FileOperation::Read);
    run(13_509_239_064_291_801_551, &[Put(vec![1]), Get(0), Step::Kill, read(), read(), Get(0)]);
    // A corrupt, deleted chunk whose punch was lost, recovered once without the footer and once with it.
    let hidden_by_corruption = [
        Fail(FileOperation::Write),
        Put(vec![0]),
        read(),
        read(),
        Put(vec![0, 3904, 16144, 1, 1]),
        Close,
        PowerOff(6),
        Put(vec![0, 0]),
        Flip(14_663_496_122_857_732_918),
        Put(vec![0; 6]),
        Delete(1_365_613_359_873_608_573),
        Delete(6_822_128_199_970_402_945),
        Put(vec![0]),
        read(),
        PowerOff(3),
        Put(vec![36_544, 40_624]),
        Put(vec![0]),
    ];
    run(0, &hidden_by_corruption);
    // A segment with an unreadable header and a single torn group was treated as empty.
    run(2_998_844_814_601_719_330, &[read(), PowerOff(6), read(), Put(vec![0, 0]), Put(vec![0])]);
    // A footer survived a power failure, but a punch that it recorded did not.
    let footer_before_punch = [
        Put(vec![3904, 3904, 3904, 4096]),
        Put(vec![4096, 48_784]),
        PowerOff(5),
        PutAgain(0),
        Put(vec![3904]),
        Delete(0),
        Put(vec![3904]),
        PutAgain(0),
        read(),
        Put(vec![0]),
        Put(vec![4096, 0, 28_384, 0, 3904, 3904]),
        Close,
        Put(vec![0]),
        Put(vec![0]),
    ];
    run(11_155_883_217_266_810_346, &footer_before_punch);
    // After a failed sync, a punch existed only in the page cache, so recovery listed an unreadable chunk.
    let unsynced_punch = [
        vec![
            Put(vec![0, 1856, 0, 0, 0, 0, 0]),
            PutAgain(0),
            Fail(FileOperation::Sync),
            Delete(613_519_812_894_603_050),
        ],
        vec![Put(vec![0]); 22],
        vec![read(), Fail(FileOperation::Write), Put(vec![0]), Put(vec![0])],
    ];
    run(1_879_848_637_668_601_791, &unsynced_punch.concat());
    // The same failure, followed by a transient error in reading the footer: the deleted chunk reappeared and then vanished
    // again.
    let transient = [
        vec![Put(vec![0; 6]), Fail(FileOperation::Sync), Delete(0), Fail(FileOperation::Sync), Put(vec![0])],
        vec![Put(vec![3904, 0, 1856, 3904, 0]), PowerOff(0), Fail(FileOperation::Read)],
        vec![Put(vec![0]); 3],
    ];
    run(2_977_472_065_146_606_635, &transient.concat());
    // A misdirected write filled a deleted chunk's hole and brought its name back.
    let filled_hole = [
        Put(vec![7984, 3904, 44_704]),
        Get(0),
        Put(vec![4096, 7984]),
        Put(vec![7984, 3904]),
        Get(0),
        Put(vec![0, 0, 3904]),
        PowerOff(18),
        Delete(6_839_523_696_747_884_031),
        Delete(8_376_407_783_846_249_973),
        Put(vec![48_784, 3904, 7984, 3904, 3904, 0, 3904]),
        Close,
        Put(vec![0, 0, 0, 0]),
        Flip(0),
        Get(0),
        Put(vec![0, 0, 0, 0, 0]),
        Put(vec![0]),
        Step::SilentFault(SilentFault::Misdirected),
        PowerOff(1),
        Put(vec![7984, 0]),
    ];
    run(15_448_094_930_535_103_341, &filled_hole);
}

#[test]
fn history_is_deterministic() {
    let steps: Vec<Step> = (0..40)
        .map(|n| match n % 8 {
            0 => Step::PowerOff(n % 7),
            1 => Step::Delete(n as usize),
            2 => Step::Fail(FileOperation::Sync),
            _ => Step::Put(vec![(n as usize * 997) % 9000, 10]),
        })
        .collect();
    let first = run(42, &steps);
    assert!(!first.is_empty());
    assert_eq!(first, run(42, &steps));
}

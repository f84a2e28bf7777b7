//! A model test of the witness, on the real log: any drives may be absent at a start, the power fails at any step, and the
//! witness fails or is lost. No start without an operator's override may lack an acknowledged entry.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::DriveId;
use cairn_core::lock::Mutex;
use cairn_journal::WriterMode;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};

use super::fixture::{Fixture, bytes_of, entries, identity};
use crate::witness::LEASE_GROUPS_MIN;
use crate::{LogIdentity, OpLog, OpLogError, Reconfiguration, Recovered, RecoveryRejection, Witness, WitnessRecord};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Fault {
    #[default]
    None,
    BeforeVote,
    AfterVote,
    BeforeRecord,
}

const FAULTS: [Fault; 4] = [Fault::None, Fault::BeforeVote, Fault::AfterVote, Fault::BeforeRecord];

#[derive(Debug, Default)]
struct MemoryWitness {
    stored: Mutex<Option<WitnessRecord>>,
    fault: Mutex<Fault>,
    writes: AtomicU64,
    shares_disk: AtomicBool,
    /// A call of `record` hangs while this is locked.
    disk: tokio::sync::Mutex<()>,
}

impl Witness for MemoryWitness {
    fn read(&self, _: &LogIdentity) -> Option<WitnessRecord> {
        self.stored.lock().clone()
    }

    fn vote(&self, record: &WitnessRecord) -> io::Result<()> {
        let fault = *self.fault.lock();
        if fault != Fault::BeforeVote {
            *self.stored.lock() = Some(record.clone());
        }
        match fault {
            Fault::BeforeVote | Fault::AfterVote => Err(io::Error::other("injected")),
            Fault::None | Fault::BeforeRecord => Ok(()),
        }
    }

    fn record(&self, record: &WitnessRecord) {
        self.writes.fetch_add(1, Ordering::Relaxed);
        if self.disk.try_lock().is_err() {
            drop(self.disk.blocking_lock());
        }
        if *self.fault.lock() == Fault::None {
            *self.stored.lock() = Some(record.clone());
        }
    }

    fn is_independent(&self) -> bool {
        !self.shares_disk.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Wrote,
    Stale,
    Unconfirmed,
    Torn,
    Divergent,
    Failed,
}

struct Machine {
    fixture: Fixture,
    witness: Arc<MemoryWitness>,
    acknowledged: Vec<(u64, String)>,
    appends: u64,
    /// Whether the absent drives return while the log runs.
    rejoins_online: bool,
    /// Whether each run of the log ends with a clean shutdown.
    closes: bool,
}

impl Machine {
    async fn new(seed: u64, drives: u8) -> Self {
        let witness = Arc::new(MemoryWitness::default());
        let mut fixture = Fixture::new(seed, drives.into());
        fixture.options.copies_wanted = drives / 2 + 1;
        fixture.options.segment_bytes = 64 << 10;
        fixture.options.witness = Some(witness.clone());
        let mut machine =
            Self { fixture, witness, acknowledged: Vec::new(), appends: 0, rejoins_online: false, closes: false };
        assert_eq!(machine.run(ALL).await, Outcome::Wrote);
        machine.fixture.options.initialized = true;
        machine
    }

    async fn member(seed: u64, drives: u8) -> Self {
        let mut machine = Self::new(seed, drives).await;
        machine.fixture.options.fails_over = true;
        machine
    }

    /// Starts as a server does, writes, and crashes.
    async fn run(&mut self, present: &[u64]) -> Outcome {
        let outcome = self.start_and_write(present).await;
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        self.fixture.crash();
        self.fixture.options.directives.declared_lost.clear();
        *self.witness.fault.lock() = Fault::None;
        outcome
    }

    async fn start_and_write(&mut self, present: &[u64]) -> Outcome {
        loop {
            let (log, recovered) = match self.fixture.open_with(|drive| present.contains(&drive.0)).await {
                Ok(opened) => opened,
                Err(OpLogError::Rejected { rejection: RecoveryRejection::Stale { .. }, .. }) => return Outcome::Stale,
                Err(OpLogError::Rejected { rejection: RecoveryRejection::DivergentHistories { .. }, .. }) => {
                    return Outcome::Divergent;
                }
                Err(_) => return Outcome::Failed,
            };
            let report = &recovered.report;
            if report.read_only && !report.is_witnessed {
                return if report.is_torn { Outcome::Torn } else { Outcome::Unconfirmed };
            }
            self.check(&log, &recovered).await;
            if !report.read_only {
                let outcome = self.write(&log).await;
                return if self.closes && log.close().await.is_err() { Outcome::Failed } else { outcome };
            }
            let dropped = &mut self.fixture.options.directives.declared_lost;
            assert!(report.missing.iter().any(|drive| !dropped.contains(drive)), "no progress: {report:?}");
            dropped.extend(&report.missing);
        }
    }

    async fn check(&self, log: &OpLog, recovered: &Recovered) {
        for (index, text) in &self.acknowledged {
            assert!(recovered.last_index >= Some(*index), "entry {index} was acknowledged: {:?}", recovered.report);
            match log.read(*index..index + 1, usize::MAX).await {
                // The power has failed meanwhile.
                Err(OpLogError::Unreadable { .. }) => {}
                read => assert_eq!(read.unwrap(), [text.as_str()]),
            }
        }
    }

    async fn write(&mut self, log: &OpLog) -> Outcome {
        let index = log.stats().next_index.unwrap_or(0);
        if self.rejoins_online {
            let available = self.fixture.log_drives();
            let copies_wanted = self.fixture.options.copies_wanted;
            let wanted = Reconfiguration { available, leaving: BTreeSet::new(), copies_wanted };
            if log.reconfigure(wanted).await.is_ok() {
                log.refresh_witness().await;
            }
        }
        self.appends += 1;
        let text = self.appends.to_string();
        let Ok(completion) = log.append(vec![entries(index, &[&text])]) else { return Outcome::Failed };
        if completion.await.is_err() {
            return Outcome::Failed;
        }
        self.acknowledged.push((index, text));
        Outcome::Wrote
    }

    async fn write_many(&mut self, log: &OpLog, count: u64) {
        for _ in 0..count {
            assert_eq!(self.write(log).await, Outcome::Wrote);
        }
    }

    fn record(&self) -> WitnessRecord {
        self.witness.stored.lock().clone().unwrap()
    }
}

const ALL: &[u64] = &[1, 2, 3, 4];

#[tokio::test]
async fn only_one_half_continues_after_a_crash_at_any_step() {
    for drives in [2, 4] {
        let (first, second) = ALL[..usize::from(drives)].split_at(usize::from(drives / 2));
        for step in 0.. {
            let mut machine = Machine::new(step, drives).await;
            machine.fixture.disk(1).power_off_after(step);
            let interrupted = machine.run(first).await;
            let other = machine.run(second).await;
            let outcomes = [other, machine.run(first).await];
            assert!(outcomes.contains(&Outcome::Stale), "step {step}: {outcomes:?}");
            assert_eq!(machine.run(ALL).await, Outcome::Wrote, "step {step}");
            assert_eq!(machine.run(second).await, Outcome::Wrote, "step {step}: the drives have rejoined");
            if interrupted == Outcome::Wrote {
                assert_eq!(outcomes, [Outcome::Stale, Outcome::Wrote]);
                break;
            }
        }
    }
}

#[tokio::test]
async fn vote_decides_which_drive_continues() {
    for fault in FAULTS {
        let mut machine = Machine::new(1, 2).await;
        *machine.witness.fault.lock() = fault;
        machine.run(&[1]).await;
        let expected = if fault == Fault::BeforeVote { Outcome::Wrote } else { Outcome::Stale };
        assert_eq!(machine.run(&[2]).await, expected, "{fault:?}");
        assert_eq!(machine.run(ALL).await, Outcome::Wrote, "{fault:?}");
    }
}

#[tokio::test]
async fn outdated_witness_confirms_nothing() {
    let mut machine = Machine::new(1, 2).await;
    let outdated = machine.witness.stored.lock().clone();
    machine.run(ALL).await;
    machine.run(&[1]).await;
    *machine.witness.stored.lock() = outdated;
    assert_eq!(machine.run(&[2]).await, Outcome::Unconfirmed);
}

#[tokio::test]
async fn drive_with_its_own_quorum_is_refused_after_the_other_was_forced() {
    let mut machine = Machine::new(1, 2).await;
    machine.run(&[1]).await;
    *machine.witness.stored.lock() = None;
    assert_eq!(machine.run(&[2]).await, Outcome::Unconfirmed);
    machine.fixture.options.directives.declared_lost.insert(DriveId(1));
    machine.acknowledged.pop();
    assert_eq!(machine.run(&[2]).await, Outcome::Wrote);
    assert_eq!(machine.run(&[1]).await, Outcome::Stale);
}

#[tokio::test]
async fn log_that_has_lost_its_end_on_all_drives_is_refused() {
    let machine = Machine::new(1, 2).await;
    machine.witness.stored.lock().as_mut().unwrap().acknowledged.0 += 3;
    let opened = machine.fixture.open().await;
    assert!(matches!(opened, Err(OpLogError::Rejected { rejection: RecoveryRejection::Shortened { .. }, .. })));
}

#[tokio::test]
async fn returning_drive_that_proves_a_loss_is_not_overwritten() {
    let mut machine = Machine::new(1, 2).await;
    let (log, _) = machine.fixture.open().await.unwrap();
    let earlier = machine.fixture.disk(1).snapshot();
    machine.write_many(&log, 2).await;
    drop(log);
    machine.fixture.crash();
    machine.fixture.disks[0].1 = FaultyFs::from_snapshot(1, FaultPlan::default(), earlier);
    machine.acknowledged.truncate(1);
    machine.rejoins_online = true;
    for _ in 0..2 {
        assert_eq!(machine.run(&[1]).await, Outcome::Wrote);
        assert_eq!(machine.run(ALL).await, Outcome::Divergent);
    }

    machine.fixture.options.witness = None;
    machine.fixture.options.bypasses_witness = true;
    assert!(machine.fixture.open().await.unwrap().1.report.read_only);
}

#[tokio::test]
async fn group_in_flight_on_a_returning_drive_is_discarded() {
    for (closes, loses_witness) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut machine = Machine::new(1, 2).await;
        let (log, _) = machine.fixture.open().await.unwrap();
        let earlier = machine.fixture.disk(1).snapshot();
        machine.fixture.disk(1).fail_next(FileOperation::Sync, "");
        assert_eq!(machine.write(&log).await, Outcome::Failed);
        tokio::task::yield_now().await;
        if closes {
            log.close().await.unwrap_err();
        }
        drop(log);
        machine.fixture.crash();
        machine.fixture.disks[0].1 = FaultyFs::from_snapshot(1, FaultPlan::default(), earlier);
        for _ in 0..2 {
            assert_eq!(machine.run(&[1]).await, Outcome::Wrote);
        }
        if loses_witness {
            *machine.witness.stored.lock() = None;
        }
        assert_eq!(machine.run(ALL).await, Outcome::Wrote);
    }
}

#[tokio::test]
async fn survivor_with_a_damaged_end_is_never_confirmed() {
    let mut machine = Machine::new(1, 2).await;
    machine.appends = 123_456_788;
    machine.run(ALL).await;
    let disk = machine.fixture.disk(1);
    let find = |(name, bytes): (String, Vec<u8>)| Some((name, bytes.windows(9).position(|it| it == b"123456789")?));
    let (name, offset) = bytes_of(disk).into_iter().find_map(find).unwrap();
    disk.flip_bit(format!("/drive/log/{name}").as_ref(), offset as u64, 0).unwrap();
    assert_eq!(machine.run(&[1]).await, Outcome::Torn);
    assert_eq!(machine.run(&[1]).await, Outcome::Torn, "although the first start has truncated it");
    assert_eq!(machine.run(ALL).await, Outcome::Wrote);
    assert_eq!(machine.run(&[1]).await, Outcome::Wrote);
}

#[tokio::test]
async fn rolled_back_witness_confirms_only_within_its_lease() {
    for (writes, alone, together) in
        [(LEASE_GROUPS_MIN, Outcome::Unconfirmed, Outcome::Wrote), (1, Outcome::Wrote, Outcome::Divergent)]
    {
        let mut machine = Machine::new(1, 2).await;
        let (log, _) = machine.fixture.open().await.unwrap();
        let snapshot = machine.record();
        machine.write_many(&log, writes).await;
        log.close().await.unwrap();
        assert_eq!(machine.record().limit, Some(log.stats().acknowledged));
        assert_eq!(machine.run(&[1]).await, Outcome::Wrote);
        *machine.witness.stored.lock() = Some(snapshot);
        machine.acknowledged.pop();
        assert_eq!(machine.run(&[2]).await, alone);
        assert_eq!(machine.run(ALL).await, together);
    }
}

#[tokio::test(start_paused = true)]
async fn end_is_recorded_rarely_under_load_and_never_while_idle() {
    for present in [ALL, &[1]] {
        let mut machine = Machine::new(1, 2).await;
        machine.run(present).await;
        let (log, _) = machine.fixture.open_with(|drive| present.contains(&drive.0)).await.unwrap();
        machine.write_many(&log, 500).await;
        tokio::time::sleep(Duration::from_secs(11)).await;
        let record = machine.record();
        assert_eq!(record.acknowledged, log.stats().acknowledged);
        assert!(record.limit.is_none_or(|limit| limit.0 == record.acknowledged.0 + LEASE_GROUPS_MIN));
        assert!(machine.witness.writes.swap(0, Ordering::Relaxed) < 15);
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(machine.witness.writes.load(Ordering::Relaxed), 0);
    }
}

#[tokio::test]
async fn log_passes_its_lease_only_after_waiting_for_a_witness_that_hangs() {
    let mut machine = Machine::new(1, 2).await;
    let Fixture { options, entropy, .. } = &machine.fixture;
    let opening =
        OpLog::open(machine.fixture.log_drives(), identity(), options.clone(), entropy.clone(), WriterMode::Thread);
    let (log, _) = opening.await.unwrap();
    let witness = machine.witness.clone();
    let _hung = witness.disk.lock().await;
    let started = tokio::time::Instant::now();
    machine.write_many(&log, 4 * LEASE_GROUPS_MIN).await;
    assert!(started.elapsed() >= Duration::from_secs(2));
}

#[tokio::test]
async fn older_copy_of_the_survivor_is_refused_beside_the_stale_drive() {
    let mut machine = Machine::new(1, 2).await;
    let earlier = machine.fixture.disk(1).snapshot();
    assert_eq!(machine.run(&[1]).await, Outcome::Wrote);
    machine.fixture.disks[0].1 = FaultyFs::from_snapshot(1, FaultPlan::default(), earlier);
    let opened = machine.fixture.open().await;
    assert!(matches!(opened, Err(OpLogError::Rejected { rejection: RecoveryRejection::Shortened { .. }, .. })));
}

#[tokio::test]
async fn only_one_drive_of_a_member_continues_after_a_crash_at_any_step() {
    for step in 0.. {
        let mut machine = Machine::member(step, 2).await;
        machine.fixture.disk(1).power_off_after(step);
        let interrupted = machine.run(&[1]).await;
        let outcomes = [machine.run(&[2]).await, machine.run(&[1]).await];
        assert!(outcomes.contains(&Outcome::Wrote) && outcomes.contains(&Outcome::Unconfirmed), "{step}: {outcomes:?}");
        assert_eq!(machine.run(ALL).await, Outcome::Wrote, "step {step}");
        assert_eq!(machine.run(&[2]).await, Outcome::Wrote, "step {step}: the drive has rejoined");
        if interrupted == Outcome::Wrote {
            assert_eq!(outcomes, [Outcome::Unconfirmed, Outcome::Wrote]);
            break;
        }
    }
}

#[tokio::test]
async fn member_does_not_fail_over_with_a_witness_that_shares_a_disk() {
    let mut machine = Machine::member(1, 2).await;
    machine.witness.shares_disk.store(true, Ordering::Relaxed);
    assert_eq!(machine.run(&[1]).await, Outcome::Unconfirmed);
}

#[tokio::test]
async fn stale_drive_of_a_member_is_not_confirmed_by_a_witness_from_before_the_lease() {
    let mut machine = Machine::member(1, 2).await;
    let (log, _) = machine.fixture.open().await.unwrap();
    let snapshot = machine.record();
    machine.write_many(&log, LEASE_GROUPS_MIN).await;
    log.close().await.unwrap();
    assert_eq!(machine.run(&[1]).await, Outcome::Wrote);
    *machine.witness.stored.lock() = Some(snapshot);
    assert_eq!(machine.run(&[2]).await, Outcome::Unconfirmed);
}

async fn random_life(seed: u64, is_member: bool) -> Vec<Outcome> {
    let mut machine = Machine::new(seed, if seed.is_multiple_of(2) { 2 } else { 4 }).await;
    machine.fixture.options.fails_over = is_member;
    let mut outcomes = Vec::new();
    for _ in 0..10 {
        let fixture = &machine.fixture;
        match fixture.below(10) {
            0 => *machine.witness.stored.lock() = None,
            1 | 2 => *machine.witness.fault.lock() = FAULTS[fixture.below(4) as usize],
            3..6 => fixture.disks.iter().for_each(|(_, disk)| disk.power_off_after(fixture.below(60))),
            _ => {}
        }
        let present: Vec<u64> = ALL.iter().copied().filter(|_| fixture.below(5) < 3).collect();
        machine.rejoins_online = fixture.below(4) == 0;
        machine.closes = fixture.below(4) == 0;
        outcomes.push(machine.run(&present).await);
    }
    assert_eq!(machine.run(ALL).await, Outcome::Wrote, "all drives always start");
    outcomes
}

/// Runs a random life for each seed. Each of the `expected` outcomes must be common.
fn run_random_lives(is_member: bool, expected: &[Outcome]) {
    let (first, count) = super::crashes::seeds();
    let mut outcomes = Vec::new();
    for seed in first..first + count {
        let life = std::panic::catch_unwind(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(random_life(seed, is_member))
        });
        outcomes.extend(life.unwrap_or_else(|_| panic!("replay with CAIRN_SEED={seed}")));
    }
    for wanted in expected {
        let seen = outcomes.iter().filter(|outcome| *outcome == wanted).count();
        assert!(count < 300 || seen > 30, "{wanted:?} occurred {seen} times");
    }
}

#[test]
fn no_start_without_an_override_lacks_an_acknowledged_entry() {
    run_random_lives(false, &[Outcome::Wrote, Outcome::Stale, Outcome::Unconfirmed, Outcome::Failed]);
}

#[test]
fn no_start_of_a_member_lacks_an_acknowledged_entry() {
    run_random_lives(true, &[Outcome::Wrote, Outcome::Unconfirmed, Outcome::Failed]);
}

//! A model test of the witness, on the real log: any drives may be absent at a start, the power fails at any step, and the
//! witness fails or is lost. No start without an operator's override may lack an acknowledged entry.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use cairn_core::DriveId;
use cairn_core::lock::Mutex;

use super::fixture::{Fixture, entries};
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
        if *self.fault.lock() == Fault::None {
            *self.stored.lock() = Some(record.clone());
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Wrote,
    Stale,
    Unconfirmed,
    Failed,
}

struct Machine {
    fixture: Fixture,
    witness: Arc<MemoryWitness>,
    acknowledged: Vec<(u64, String)>,
    appends: u64,
    /// Whether the absent drives return while the log runs.
    rejoins_online: bool,
}

impl Machine {
    async fn new(seed: u64, drives: u8) -> Self {
        let witness = Arc::new(MemoryWitness::default());
        let mut fixture = Fixture::new(seed, drives.into());
        fixture.options.copies_wanted = drives / 2 + 1;
        fixture.options.segment_bytes = 64 << 10;
        fixture.options.witness = Some(witness.clone());
        let mut machine = Self { fixture, witness, acknowledged: Vec::new(), appends: 0, rejoins_online: false };
        assert_eq!(machine.run(ALL).await, Outcome::Wrote);
        machine.fixture.options.initialized = true;
        machine
    }

    /// Starts as a standalone server does, writes, and crashes.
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
                Err(_) => return Outcome::Failed,
            };
            let report = &recovered.report;
            if report.read_only && !report.is_witnessed {
                return Outcome::Unconfirmed;
            }
            self.check(&log, &recovered).await;
            if !report.read_only {
                return self.write(&log, recovered.next_index.unwrap_or(0)).await;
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

    async fn write(&mut self, log: &OpLog, index: u64) -> Outcome {
        if self.rejoins_online {
            let available = self.fixture.log_drives();
            let copies_wanted = self.fixture.options.copies_wanted;
            let wanted = Reconfiguration { available, leaving: BTreeSet::new(), copies_wanted };
            if let Ok(Some(epoch)) = log.reconfigure(wanted).await {
                self.witness.record(&WitnessRecord::of(&epoch));
            }
        }
        self.appends += 1;
        let text = self.appends.to_string();
        let Ok(completion) = log.append(vec![entries(index, &[&text])]) else { return Outcome::Failed };
        if completion.await.is_err() {
            return Outcome::Failed;
        }
        self.acknowledged.push((index, text));
        let stats = log.stats();
        self.witness.record(&WitnessRecord { acknowledged: stats.acknowledged, ..WitnessRecord::of(&stats.epoch) });
        Outcome::Wrote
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
    machine.witness.stored.lock().as_mut().unwrap().acknowledged.0 += 1;
    let opened = machine.fixture.open().await;
    assert!(matches!(opened, Err(OpLogError::Rejected { rejection: RecoveryRejection::Shortened { .. }, .. })));
}

async fn random_life(seed: u64) -> Vec<Outcome> {
    let mut machine = Machine::new(seed, if seed.is_multiple_of(2) { 2 } else { 4 }).await;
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
        outcomes.push(machine.run(&present).await);
    }
    assert_eq!(machine.run(ALL).await, Outcome::Wrote, "all drives always start");
    outcomes
}

#[test]
fn no_start_without_an_override_lacks_an_acknowledged_entry() {
    let (first, count) = super::crashes::seeds();
    let mut outcomes = Vec::new();
    for seed in first..first + count {
        let life = std::panic::catch_unwind(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            runtime.block_on(random_life(seed))
        });
        outcomes.extend(life.unwrap_or_else(|_| panic!("replay with CAIRN_SEED={seed}")));
    }
    for wanted in [Outcome::Wrote, Outcome::Stale, Outcome::Unconfirmed, Outcome::Failed] {
        let seen = outcomes.iter().filter(|outcome| **outcome == wanted).count();
        assert!(count < 300 || seen > 30, "{wanted:?} occurred {seen} times");
    }
}

//! Random faults. Each seed chooses a mix of fault kinds and draws its faults from it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use cairn_repair::scan::drive_states;
use cairn_state_machine::Operation;
use cairn_state_machine::rows::topology::DriveState;
use cairn_test_support::faulty_fs::FaultPlan;
use cairn_test_support::simulated_network::Faults;
use futures::future::select;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use tokio::time::{Instant, sleep, timeout};

use super::key_service::Outage;
use super::machine::{Machine, ip};
use super::{POLL_INTERVAL, World};
use crate::{coverage, panics};

/// How long the coverage report counts a fault as active after a machine is back.
const AFTERMATH: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// Delays, broken connections and bit flips.
    Network,
    /// A two-way or one-way network partition.
    Partition,
    /// One machine loses power, immediately or during a write.
    PowerCut,
    /// All machines lose power.
    Blackout,
    Restart,
    /// Reads, writes and syncs fail at random, or the disk becomes read-only.
    DiskErrors,
    FullDisk,
    /// One machine's wall clock steps. In every third simulation, all wall clocks do.
    ClockJump,
    /// A machine restarts with an empty disk.
    LostDisk,
    /// A machine restarts with an earlier state of its disk.
    RolledBack,
    /// An operator drains a drive temporarily.
    Draining,
    /// A drive's directory is replaced by its copy while its node runs.
    ReplacedDirectory,
    SwappedDirectories,
    SlowDisk,
    /// A disk completes no request for up to a minute.
    HungDisk,
    /// Another program gradually takes the free space.
    FillingDisk,
    MisdirectedReads,
    StaleReads,
    BitRot,
    RotDuringRepair,
    /// A machine never returns.
    LostMachine,
    /// The key service refuses or ignores one machine or all. Only for simulations that use the key service.
    KeyServiceOutage,
    /// Reads and writes of the external backup fail. Only for simulations that use the backup location.
    BackupOutage,
    /// One of several drives of a machine hangs. Only for simulations whose machines have several drives.
    HungDrive,
}

use FaultKind::*;

#[rustfmt::skip]
const KINDS: [FaultKind; 21] = [
    Network, Partition, PowerCut, Blackout, Restart, DiskErrors, FullDisk, ClockJump, LostDisk, Draining, SlowDisk, HungDisk,
    FillingDisk, MisdirectedReads, StaleReads, BitRot, RotDuringRepair, LostMachine,
    ReplacedDirectory, SwappedDirectories, RolledBack,
];

impl FaultKind {
    /// Whether the fault can destroy chunks or take a drive out of service.
    pub fn affects_redundancy(self) -> bool {
        matches!(
            self,
            LostDisk | RolledBack | Draining | MisdirectedReads | StaleReads | BitRot | RotDuringRepair | LostMachine
        )
    }
}

#[derive(Debug, Clone)]
pub struct FaultMix {
    pub kinds: Vec<FaultKind>,
    faults: usize,
    pause: Duration,
    /// How long the faults stay active after the last one has begun. Without this, some timeouts would never get to expire.
    hold: Duration,
}

impl FaultMix {
    /// Chooses a subset of the kinds (swarm testing). Enabling all of them in every run would exercise each one only
    /// shallowly. `CAIRN_FAULTS` overrides the choice.
    fn draw(rng: &mut StdRng) -> Self {
        let count = rng.random_range(2..7);
        let mut kinds: Vec<FaultKind> = KINDS.sample(rng, count).copied().collect();
        if let Ok(names) = std::env::var("CAIRN_FAULTS") {
            let named = |name| KINDS.into_iter().find(|kind| format!("{kind:?}") == name);
            kinds = names.split(',').map(|name| named(name).expect("CAIRN_FAULTS lists kinds of faults")).collect();
        }
        let pause = Duration::from_millis(*[400, 1_500, 4_000].choose(rng).unwrap());
        let hold = Duration::from_secs(*[0, 0, 0, 1, 1, 3, 10, 35].choose(rng).unwrap());
        Self { kinds, faults: rng.random_range(5..14), pause, hold }
    }
}

/// What the faults so far have done. Machines are given by number.
#[derive(Debug, Default)]
pub struct FaultState {
    /// The fault kinds that are in effect, each with its end time if that is known.
    active: BTreeMap<FaultKind, Option<Instant>>,
    /// The machines that may have lost data.
    pub damaged: BTreeSet<usize>,
    /// The machines whose drive directories were replaced by copies. Until they restart, they can read only the LSM runs that
    /// they already have open.
    pub replaced: BTreeSet<usize>,
    /// The machines that faults may damage. Their number is limited to the failures that the cluster tolerates.
    pub at_risk: Vec<usize>,
    /// Whether this simulation's fault mix can destroy a node's log.
    pub may_destroy_logs: bool,
    pub has_lost_a_disk: bool,
    /// Whether a Raft member may be lost for good although the cluster has storage-only nodes.
    pub has_spare_member: bool,
    /// The machines to restart after the faults, because a drive that returned errors stays failed until its node restarts.
    pub needs_restart: BTreeSet<usize>,
    pub corrupt_reserves: BTreeSet<usize>,
    pub filling: BTreeSet<usize>,
}

fn network_faults(rng: &mut StdRng) -> Faults {
    let late = *[0, 2, 30, 150].choose(rng).unwrap();
    Faults {
        delay: Duration::ZERO..=Duration::from_millis(late),
        reset_one_in: *[0, 0, 30, 5].choose(rng).unwrap(),
        reset_bytes_max: *[2_000, 100_000].choose(rng).unwrap(),
        flip_one_in: *[0, 0, 3_000].choose(rng).unwrap(),
    }
}

impl World {
    /// Draws a fault mix, and whether the machines use small buffers from their next start on.
    pub(super) fn draw_mix(&self) -> FaultMix {
        let (mix, has_small_buffers) = self.draw(|rng| (FaultMix::draw(rng), rng.random()));
        self.note(&format!("{mix:?}, small buffers: {has_small_buffers}"));
        self.machines.iter().for_each(|machine| machine.has_small_buffers.set(has_small_buffers));
        mix
    }

    pub(super) async fn inject_faults(&self, mix: &FaultMix) {
        coverage::declare_faults(&KINDS);
        coverage::declare_faults(&mix.kinds);
        self.faults.borrow_mut().may_destroy_logs =
            mix.kinds.iter().any(|it| it.affects_redundancy() && *it != Draining);
        let faults = async {
            for _ in 0..mix.faults {
                sleep(mix.pause.mul_f64(self.draw(|rng| rng.random()))).await;
                let kind = *self.draw(|rng| mix.kinds.choose(rng)).unwrap();
                let before = self.faults.borrow_mut().active.insert(kind, None);
                self.report_active_faults();
                let end = self.fault(kind, before.unwrap_or(Some(Instant::now()))).await;
                self.faults.borrow_mut().active.insert(kind, end);
                self.report_active_faults();
                assert!(panics::first().is_empty(), "a task has panicked: {}", panics::first());
            }
            sleep(mix.hold).await;
        };
        let background = async {
            loop {
                sleep(POLL_INTERVAL / 2).await;
                self.continue_filling();
                self.report_active_faults();
            }
        };
        select(Box::pin(faults), Box::pin(background)).await;
        self.stop_faults().await;
        Box::pin(self.repair_damage()).await;
    }

    fn report_active_faults(&self) {
        let is_any_off = self.machines.iter().any(|machine| !machine.is_switched_on() && !machine.is_lost.get());
        let faults = self.faults.borrow();
        let active = faults.active.iter().filter(|(_, end)| end.is_none_or(|end| Instant::now() < end));
        coverage::set_active_faults(active.map(|(kind, _)| kind).filter(|kind| **kind != PowerCut || is_any_off));
    }

    pub(super) fn random_machine(&self) -> &Rc<Machine> {
        let number = self.draw(|rng| rng.random_range(0..self.machines.len()));
        &self.machines[number]
    }

    /// Injects a fault. Returns when faults of this kind stop having an effect, or `None` if they last until they are healed.
    /// `end` is what the previous call for this kind returned.
    async fn fault(&self, kind: FaultKind, end: Option<Instant>) -> Option<Instant> {
        match kind {
            Network => {
                let network_faults = self.draw(network_faults);
                self.note(&format!("network faults: {network_faults:?}"));
                self.env.network.set_faults(network_faults);
            }
            Partition => return (!self.partition()).then(Instant::now),
            PowerCut => self.power_cut(),
            Blackout => {
                self.note("a blackout");
                self.machines.iter().for_each(|machine| machine.cut_power());
                sleep(Duration::from_millis(self.draw(|rng| rng.random_range(1..3_000)))).await;
                for machine in &self.machines {
                    sleep(Duration::from_millis(self.draw(|rng| rng.random_range(0..800)))).await;
                    machine.start();
                }
                return Some(Instant::now() + AFTERMATH);
            }
            Restart => {
                let machine = self.random_machine();
                self.note(&format!("machine {} is restarted", machine.number));
                machine.stop();
                sleep(Duration::from_millis(self.draw(|rng| rng.random_range(0..4_000)))).await;
                machine.start();
                return Some(Instant::now() + AFTERMATH);
            }
            ClockJump => self.clock_jump(),
            KeyServiceOutage => return end.max(Some(self.key_service_outage())),
            BackupOutage => {
                let chance = *self.draw(|rng| [0.0, 0.1, 1.0].choose(rng)).unwrap();
                self.note(&format!("the backup location fails with probability {chance}"));
                self.backup_location.set_plan(FaultPlan {
                    read_error: chance,
                    write_error: chance,
                    ..FaultPlan::default()
                });
                return (chance == 0.0).then(Instant::now);
            }
            Draining => self.drain().await,
            ReplacedDirectory => {
                let name = *self.draw(|rng| ["", "", "chunks", "log", "runs"].choose(rng)).unwrap();
                self.replace_directory(&self.machines_to_detach(), name).await;
                return Some(Instant::now() + AFTERMATH);
            }
            SwappedDirectories => {
                self.swap_directories(&self.machines_to_detach()).await;
                return Some(Instant::now() + AFTERMATH);
            }
            DiskErrors => self.disk_errors(),
            FullDisk => self.full_disk(),
            FillingDisk => self.start_filling(),
            SlowDisk => self.slow_disk(),
            HungDisk => return end.max(Some(self.hang_disk(self.random_machine()))),
            HungDrive => {
                let machines = self.machines.iter().filter(|machine| machine.has_several_drives());
                return end.max(Some(self.hang_disk(self.draw(|rng| machines.choose(rng)).unwrap())));
            }
            MisdirectedReads | StaleReads => self.false_reads(kind),
            RolledBack => Box::pin(self.roll_back_a_machine()).await,
            BitRot => self.bit_rot(),
            RotDuringRepair => self.rot_during_repair().await,
            LostDisk => return if self.lose_a_disk().await { None } else { end },
            LostMachine => return if self.lose_a_machine() { None } else { end },
        }
        None
    }

    /// Cuts the power of a random machine, or restores it if the machine is off.
    fn power_cut(&self) {
        let off = self.machines.iter().filter(|machine| !machine.is_switched_on()).count();
        let machine = self.random_machine();
        if !machine.is_switched_on() {
            self.note(&format!("machine {} gets its power back", machine.number));
            machine.start();
        } else if off < 2 {
            let later = self.draw(|rng| rng.random_range(0..60));
            self.note(&format!("machine {} will lose power after {later} writes", machine.number));
            if later == 0 { machine.cut_power() } else { machine.cut_power_after(later) }
        }
    }

    fn clock_jump(&self) {
        let by =
            *self.draw(|rng| [-86_400_000, -3_600_000, -5_000, 5_000, 3_600_000, 86_400_000_i64].choose(rng).unwrap());
        let machine = self.random_machine();
        let all_jump = self.env.seed.is_multiple_of(3);
        for machine in self.machines.iter().filter(|other| all_jump || other.number == machine.number) {
            self.note(&format!("the wall clock of machine {} jumps by {by} ms", machine.number));
            machine.clock.jump(by);
        }
    }

    /// Makes the key service unavailable for a random period, and returns the time at which it is back.
    fn key_service_outage(&self) -> Instant {
        let time = Duration::from_millis(self.draw(|rng| rng.random_range(500..12_000)));
        let outage = Outage { until: Instant::now() + time, is_silent: self.draw(|rng| rng.random_ratio(1, 3)) };
        let numbers = self.one_or_all_machines();
        self.note(&format!("machines {numbers:?} lose the key service for {time:?}, silently: {}", outage.is_silent));
        numbers.iter().for_each(|&number| self.machines[number].key_service.set_outage(Some(outage)));
        outage.until
    }

    /// Heals the network, then may add a one-way or a two-way partition. Returns whether it did.
    fn partition(&self) -> bool {
        let (network, count) = (&self.env.network, self.machines.len());
        network.heal();
        match self.draw(|rng| rng.random_range(0..4)) {
            0 => {
                self.note("the network is healed");
                return false;
            }
            1 => {
                let (from, to) = self.draw(|rng| (rng.random_range(0..count), rng.random_range(1..count)));
                let to = (from + to) % count;
                self.note(&format!("messages from machine {from} to machine {to} are dropped"));
                network.block(ip(from), ip(to));
            }
            _ => {
                let isolated: Vec<usize> = self.draw(|rng| {
                    let some = rng.random_range(1..=count / 2);
                    let all: Vec<usize> = (0..count).collect();
                    all.sample(rng, some).copied().collect()
                });
                self.note(&format!("machines {isolated:?} are partitioned from the rest"));
                for &one in &isolated {
                    for other in (0..count).filter(|other| !isolated.contains(other)) {
                        network.partition(ip(one), ip(other));
                    }
                }
            }
        }
        true
    }

    /// Toggles a random drive between active and draining.
    pub(super) async fn drain(&self) {
        let Some(running) = self.random_machine().running() else { return };
        let drives: Vec<_> = drive_states(&running.log.read_stale()).unwrap().into_iter().collect();
        let Some((drive, row)) = self.draw(|rng| drives.choose(rng).cloned()) else { return };
        let to = match row.state {
            DriveState::Active => DriveState::Draining,
            DriveState::Draining => DriveState::Active,
            DriveState::Lost | DriveState::Removed => return,
        };
        let change = Operation::SetDriveState { drive, from: row.state, to };
        let responded = timeout(Duration::from_secs(2), running.log.propose(vec![change])).await;
        self.note(&format!("set drive {drive} to {to:?}: {}", matches!(responded, Ok(Ok(_)))));
    }

    async fn stop_faults(&self) {
        self.note("the faults stop");
        self.faults.borrow_mut().active.clear();
        self.report_active_faults();
        self.env.network.set_faults(Faults::default());
        self.env.network.heal();
        for machine in &self.machines {
            machine.disk().stop_faults();
            machine.plan(FaultPlan::default());
            machine.latency.clear();
            machine.key_service.set_outage(None);
        }
        self.backup_location.set_plan(FaultPlan::default());
        // Restart machines whose log has had a drive error, because the log does not use that drive again until then.
        for machine in self.machines.iter().filter(|machine| machine.has_several_drives()) {
            let failures = machine.running().map(|it| it.metadata.status().log.failures).unwrap_or_default();
            if failures.iter().any(|failure| !failure.is_full()) {
                self.faults.borrow_mut().needs_restart.insert(machine.number);
            }
        }
        self.faults.borrow().needs_restart.iter().for_each(|&number| self.machines[number].cut_power());
        sleep(POLL_INTERVAL).await;
        self.erase_drives_with_corrupt_member_record();
        self.machines.iter().for_each(|machine| machine.start());
    }
}

//! Faults of a machine's first disk, and the check that the cluster repairs their damage.
//!
//! Data and metadata tolerate the loss of two machines. Faults that can destroy data therefore strike at most two in one run.

use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use cairn_journal::files::reserve::RESERVE_FILE;
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::topology::DriveState;
use cairn_storage_node::{DirError, DriveDir};
use cairn_test_support::faulty_fs::FaultPlan;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep, timeout};

use super::faults::FaultKind;
use super::invariants::chunks;
use super::machine::{DRIVE, Machine};
use super::{POLL_INTERVAL, REPAIR_TIMEOUT, SERVE_TIMEOUT, World};

const DAMAGED_DISKS_MAX: usize = 2;

/// How long to wait for repair to begin. It is longer than it takes to declare a drive lost.
const REPAIR_START_TIMEOUT: Duration = Duration::from_secs(15);

/// A node forgets the findings of a scrub when it restarts, so the scrub is repeated at this interval.
const SCRUB_INTERVAL: Duration = Duration::from_secs(30);

impl Machine {
    /// Changes a part of the first disk's fault plan and keeps the rest, so that different faults add up.
    fn change_plan(&self, change: impl FnOnce(&mut FaultPlan)) {
        let mut plan = self.disk().plan();
        change(&mut plan);
        self.plan(plan);
    }
}

impl World {
    /// A random machine whose failure the cluster still tolerates. A lost disk and its replacement count as two disks.
    pub(super) fn machine_to_risk(&self) -> &Rc<Machine> {
        let mut faults = self.faults.borrow_mut();
        let number = match faults.at_risk.len() + usize::from(faults.has_lost_a_disk) {
            DAMAGED_DISKS_MAX => *self.draw(|rng| faults.at_risk.choose(rng)).unwrap(),
            _ => self.random_machine().number,
        };
        if !faults.at_risk.contains(&number) {
            faults.at_risk.push(number);
        }
        &self.machines[number]
    }

    /// Chooses a machine whose data a fault may destroy, and records it for [`Self::repair_damage`].
    pub(super) fn machine_to_damage(&self) -> &Rc<Machine> {
        let machine = self.machine_to_risk();
        self.faults.borrow_mut().damaged.insert(machine.number);
        machine
    }

    /// One random machine, or all machines with a probability of 1/3.
    pub(super) fn one_or_all_machines(&self) -> Vec<usize> {
        let is_all = self.draw(|rng| rng.random_ratio(1, 3));
        if is_all { (0..self.machines.len()).collect() } else { vec![self.random_machine().number] }
    }

    /// Makes a disk fail reads, writes and syncs at random. Errors during a start make a node discard its log and its vote, but
    /// only with a quorum of the others, so any machine may be chosen unless other faults also destroy logs.
    pub(super) fn disk_errors(&self) {
        let may_destroy_logs = self.faults.borrow().may_destroy_logs;
        let machine = if may_destroy_logs { self.machine_to_risk() } else { self.random_machine() };
        let errors = [0.05, 0.02, 0.02]
            .map(|most| self.draw(|rng| if rng.random_ratio(1, 2) { rng.random::<f64>() * most } else { 0.0 }));
        self.faults.borrow_mut().needs_restart.insert(machine.number);
        // A third of the disks that have write errors are remounted read-only instead.
        if errors[1] > 0.0 && errors[1].to_bits().is_multiple_of(3) {
            self.note(&format!("the disk of machine {} becomes read-only", machine.number));
            return machine.change_plan(|plan| plan.read_only = true);
        }
        self.note(&format!("the disk of machine {} fails reads, writes and syncs: {errors:?}", machine.number));
        machine.change_plan(|plan| [plan.read_error, plan.write_error, plan.sync_error] = errors);
    }

    pub(super) fn full_disk(&self) {
        let machine = self.random_machine();
        let left: u64 = self.draw(|rng| rng.random_range(0..20 << 20));
        // In half of the cases another program also takes whatever is freed. A full disk needs no restart afterwards.
        let filled = left.is_multiple_of(2);
        self.note(&format!("the disk of machine {} has {left} bytes left, filled: {filled}", machine.number));
        machine.change_plan(|plan| (plan.capacity_bytes, plan.filled) = (machine.used_bytes() + left, filled));
    }

    pub(super) fn start_filling(&self) {
        let (numbers, left) = (self.one_or_all_machines(), self.draw(|rng| 1 << rng.random_range(24..32)));
        self.note(&format!("the disks of machines {numbers:?} have {left} bytes left, and fill up"));
        for machine in numbers.iter().map(|&number| &self.machines[number]) {
            machine.change_plan(|plan| plan.capacity_bytes = machine.used_bytes() + left);
        }
        self.faults.borrow_mut().filling.extend(numbers);
    }

    /// Removes 1/8 of each filling disk's free space, so that it spends some time between any two fullness thresholds.
    pub(super) fn continue_filling(&self) {
        for machine in self.faults.borrow().filling.iter().map(|&number| &self.machines[number]) {
            let used = machine.used_bytes();
            if used > 0 {
                machine.change_plan(|plan| plan.capacity_bytes -= plan.capacity_bytes.saturating_sub(used) / 8);
            }
        }
    }

    pub(super) fn slow_disk(&self) {
        let numbers = self.one_or_all_machines();
        let longest = Duration::from_millis(*self.draw(|rng| [3, 30, 300, 2_000].choose(rng)).unwrap());
        self.note(&format!("the disks of machines {numbers:?} take up to {longest:?}"));
        for machine in numbers.iter().map(|&number| &self.machines[number]) {
            machine.latency.set_longest(longest);
            machine.change_plan(|plan| plan.cache_miss = 0.5);
        }
    }

    /// Makes the disk hang for a random period, and returns the time at which it resumes.
    pub(super) fn hang_disk(&self, machine: &Machine) -> Instant {
        let time = self.draw(|rng| rng.random_range(500..60_000));
        self.note(&format!("the disk of machine {} hangs for {time} ms", machine.number));
        let until = Instant::now() + Duration::from_millis(time);
        machine.latency.hang_until(until);
        machine.change_plan(|plan| plan.cache_miss = 0.5);
        until
    }

    /// Injects stale or misdirected reads. They can lose data, because recovery truncates or deletes what seems invalid.
    pub(super) fn false_reads(&self, kind: FaultKind) {
        let (machine, chance) = (self.machine_to_damage(), *self.draw(|rng| [0.003, 0.03, 0.3].choose(rng)).unwrap());
        self.note(&format!("the disk of machine {}: {kind:?} with probability {chance}", machine.number));
        self.faults.borrow_mut().needs_restart.insert(machine.number);
        machine.change_plan(|plan| match kind {
            FaultKind::StaleReads => plan.stale_read = chance,
            _ => plan.misdirected_read = chance,
        });
    }

    /// Flips bits in the chunks, the log, the runs or the reserve. The drive's identity files are spared unless they are in the
    /// reserve, because only an operator can recover from their loss.
    pub(super) fn bit_rot(&self) {
        let name = *self.draw(|rng| ["chunks", "chunks", "log", "runs", RESERVE_FILE].choose(rng)).unwrap();
        self.rot(self.machine_to_damage(), name);
    }

    fn rot(&self, machine: &Machine, name: &str) {
        let chance = *self.draw(|rng| [0.005, 0.05, 0.3].choose(rng)).unwrap();
        let flipped = machine.disk().rot(&Path::new(DRIVE).join(name), chance);
        self.note(&format!("{flipped} bits flip in {name} of machine {}", machine.number));
        if name != "chunks" {
            // Require a restart, or a cache could hide the damage until the final checks.
            self.faults.borrow_mut().needs_restart.insert(machine.number);
        }
        if name == RESERVE_FILE && flipped > 0 {
            self.faults.borrow_mut().corrupt_reserves.insert(machine.number);
        }
    }

    /// A full disk keeps `member.json` in its reserve file. If bit rot has corrupted that record, or both copies of the reserve's
    /// table, the node refuses to start. The operator then erases the drive, as the message says. The machines must be off.
    pub(super) fn erase_drives_with_corrupt_member_record(&self) {
        for machine in self.faults.borrow().corrupt_reserves.iter().map(|&number| &self.machines[number]) {
            let record = DriveDir::open(machine.disk().shared(), Path::new(DRIVE)).and_then(|dir| dir.member_record());
            let Err(error) = record else { continue };
            let is_table_corrupt =
                matches!(&error, DirError::Io { source, .. } if source.kind() == ErrorKind::InvalidData);
            if is_table_corrupt || matches!(error, DirError::Corrupt { .. }) {
                self.note(&format!("the drive of machine {} is erased: {error}", machine.number));
                machine.replace_disk();
            }
        }
    }

    /// Makes repair move chunks, and meanwhile damages the chunks of a machine, which may be a source or a target.
    pub(super) async fn rot_during_repair(&self) {
        let is_lost = self.lose_a_disk().await;
        if !is_lost {
            self.drain().await;
        }
        let is_repairing = |machine: &Rc<Machine>| {
            let drives = machine.running().and_then(|running| drive_states(&running.log.read_stale()).ok());
            drives.is_some_and(|it| it.values().any(|row| matches!(row.state, DriveState::Lost | DriveState::Draining)))
        };
        let deadline = Instant::now() + if is_lost { REPAIR_START_TIMEOUT } else { POLL_INTERVAL };
        while !self.machines.iter().any(is_repairing) && Instant::now() < deadline {
            sleep(POLL_INTERVAL / 5).await;
        }
        let machine = self.machine_to_damage();
        for _ in 0..4 {
            // Add disk latency, because repair would otherwise finish instantly.
            machine.latency.set_longest(Duration::from_millis(100));
            self.rot(machine, "chunks");
            sleep(Duration::from_millis(self.draw(|rng| rng.random_range(0..700)))).await;
        }
    }

    /// Chooses the machine that loses its whole disk, and cuts its power. Returns `None` if a disk was already lost.
    fn machine_to_lose(&self) -> Option<&Rc<Machine>> {
        if self.faults.borrow().has_lost_a_disk {
            return None;
        }
        let machine = self.machine_to_damage();
        machine.cut_power();
        let mut faults = self.faults.borrow_mut();
        faults.has_lost_a_disk = true;
        faults.at_risk.retain(|number| *number != machine.number);
        Some(machine)
    }

    /// Restarts a machine with an empty disk. Returns whether it did.
    pub(super) async fn lose_a_disk(&self) -> bool {
        let Some(machine) = self.machine_to_lose() else { return false };
        self.note(&format!("machine {} loses its disk", machine.number));
        // Let the node exit before the disk is replaced.
        sleep(Duration::from_millis(1)).await;
        machine.replace_disk();
        sleep(Duration::from_millis(self.draw(|rng| rng.random_range(0..9_000)))).await;
        machine.start();
        true
    }

    /// Cuts the power of a machine, and returns whether it stays off for good. Machine 0 and five voters always remain for the
    /// final checks.
    pub(super) fn lose_a_machine(&self) -> bool {
        let Some(machine) = self.machine_to_lose() else { return false };
        let has_spare = self.machines.len() == 6 || self.faults.borrow().has_spare_member;
        let is_lost = has_spare && machine.number > 0 && !machine.storage_only.get();
        self.note(&format!("machine {} loses power; for good: {is_lost}", machine.number));
        machine.is_lost.set(is_lost);
        is_lost
    }

    /// Scrubs until each damaged machine can read all rows, and all chunks that the rows place on it.
    pub(super) async fn repair_damage(&self) {
        let damaged = self.faults.borrow().damaged.clone();
        for machine in self.members().filter(|machine| damaged.contains(&machine.number)) {
            let (started, mut scrub_at) = (Instant::now(), Instant::now());
            loop {
                let is_scrub_due = Instant::now() >= scrub_at;
                if is_scrub_due && started.elapsed() >= SCRUB_INTERVAL {
                    // Reactivate the drained drives, because the injected drains may have left no drive to rebuild onto.
                    self.within(SERVE_TIMEOUT, "all drives are active again", self.reactivate_drives()).await;
                }
                let attempt = async {
                    let running = machine.wait_until_running().await;
                    if is_scrub_due {
                        let request = r#"{"bytes_per_second": 100000000}"#.into();
                        if running.s3.send("POST", "/.cairn/v1/scrub", "", request).await.0 == 200 {
                            scrub_at = Instant::now() + SCRUB_INTERVAL;
                        }
                    }
                    let view = running.log.read().await?;
                    cairn_invariants::check(&view)?;
                    let chunks = chunks(&view)?;
                    for drive in running.drives.iter().filter_map(|drive| drive.upgrade()) {
                        for (_, name) in chunks.iter().filter(|(id, _)| *id == drive.drive()) {
                            drive.read_back(*name).await?;
                        }
                    }
                    anyhow::Ok(())
                };
                let result = timeout(SCRUB_INTERVAL, Box::pin(attempt)).await;
                let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) else { break };
                assert!(started.elapsed() < REPAIR_TIMEOUT, "machine {} stays damaged: {error:#}", machine.number);
                sleep(Duration::from_secs(2)).await;
            }
            self.note(&format!("machine {} is intact after {:?}", machine.number, started.elapsed()));
        }
    }
}

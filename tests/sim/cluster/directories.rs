//! Faults that put another directory at the path of a running machine's first drive, and the operator's response.
//!
//! These faults destroy no acknowledged data, unless the node acknowledges a write to a file that is no longer at that path.

use std::path::Path;
use std::time::Duration;

use cairn_core::chunk_store::REPLACED_MARKER;
use cairn_journal::FileSystem as _;
use rand::RngExt;
use tokio::time::sleep;

use super::machine::{DRIVE, Machine};
use super::{POLL_INTERVAL, SERVE_TIMEOUT, World, bootstrapped, run};

const ASIDE: &str = "/aside";

impl World {
    /// Chooses the machines whose drive directories are replaced. That can destroy a node's log, so if other faults of this run
    /// can destroy logs too, it chooses only one machine whose failure the cluster still tolerates.
    pub(super) fn machines_to_detach(&self) -> Vec<&Machine> {
        let may_destroy_logs = self.faults.borrow().may_destroy_logs;
        let numbers = if may_destroy_logs { vec![self.machine_to_risk().number] } else { self.one_or_all_machines() };
        numbers.into_iter().map(|number| &*self.machines[number]).collect()
    }

    /// Replaces the drive, or one of its subdirectories, by an exact copy, and deletes the original.
    pub(super) async fn replace_directory(&self, machines: &[&Machine], name: &str) {
        let path = Path::new(DRIVE).join(name);
        for machine in machines {
            self.note(&format!("{} of machine {} is replaced by its copy", path.display(), machine.number));
            machine.disk().move_tree(&path, Path::new(ASIDE));
            machine.disk().copy_tree(Path::new(ASIDE), &path);
            machine.disk().delete_tree(Path::new(ASIDE));
            self.faults.borrow_mut().replaced.insert(machine.number);
        }
        let marker = Path::new(DRIVE).join(REPLACED_MARKER);
        self.respond(machines, |machine| machine.disk().delete_tree(&marker)).await;
        self.faults.borrow_mut().replaced.clear();
    }

    /// Swaps the drive with a copy that lacks `drive.json`, and so is not a drive. Later swaps them back.
    pub(super) async fn swap_directories(&self, machines: &[&Machine]) {
        let (drive, aside) = (Path::new(DRIVE), Path::new(ASIDE));
        // Skip drives that are not formatted yet: the substitute directory would be empty, and would become the drive.
        let is_formatted = |machine: &&Machine| machine.disk().identity(&drive.join("drive.json")).is_ok();
        let machines: &[&Machine] = &machines.iter().copied().filter(is_formatted).collect::<Vec<_>>();
        for machine in machines {
            self.note(&format!("the drive of machine {} is swapped with another directory", machine.number));
            machine.disk().move_tree(drive, aside);
            machine.disk().copy_tree(aside, drive);
            machine.disk().move_tree(&drive.join("drive.json"), &drive.join("other.json"));
        }
        self.respond(machines, |machine| {
            machine.disk().delete_tree(drive);
            machine.disk().move_tree(aside, drive);
        })
        .await;
    }

    /// Some time later the operator switches the machines off, repairs them and starts them.
    async fn respond(&self, machines: &[&Machine], repair: impl Fn(&Machine)) {
        sleep(Duration::from_millis(self.draw(|rng| rng.random_range(500..8_000)))).await;
        machines.iter().for_each(|machine| machine.cut_power());
        sleep(POLL_INTERVAL).await;
        for machine in machines {
            repair(machine);
            machine.start();
        }
    }
}

#[test]
fn no_write_is_lost_when_all_directories_are_replaced_or_swapped() {
    run(1, 5, Some(bootstrapped(5)), async |world| {
        let all: Vec<&Machine> = world.machines.iter().map(|machine| &**machine).collect();
        let faults = async {
            world.replace_directory(&all, "").await;
            world.within(SERVE_TIMEOUT, "all serve from the copies", world.wait_until_serving()).await;
            world.swap_directories(&all).await;
        };
        world.run_with_workload(faults).await;
    });
}

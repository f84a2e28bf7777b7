//! Machines that return to an earlier state of their disks, as restored virtual machines do.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_node::environment::Environment;
use cairn_node::recovery::{Refusal, Source, prepare, prepare_rejoin};
use cairn_storage_node::DriveDir;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use super::machine::{DRIVE, Machine};
use super::{BUCKET, POLL_INTERVAL, SERVE_TIMEOUT, World, bootstrapped, run, run_on};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    /// Rolls one machine's disk back by some seconds, sometimes to before a restart. The cluster must be unaffected.
    pub(super) async fn roll_back_a_machine(&self) {
        let machine = self.machine_to_damage();
        let snapshot = machine.disk().snapshot();
        if self.draw(|rng| rng.random()) {
            switch_off([machine]).await;
            machine.start();
        }
        sleep(Duration::from_millis(self.draw(|rng| rng.random_range(100..8_000)))).await;
        let Some(last) = machine.running().map(|running| running.metadata.status().last_index) else { return };
        switch_off([machine]).await;
        // Wait until the other members have all of this machine's entries. Otherwise the rollback could leave a committed entry
        // on only a minority, which Raft cannot tolerate.
        let caught_up = async {
            for other in self.members().filter(|other| other.number != machine.number) {
                while !other.wait_until_running().await.log.read().await.is_ok_and(|view| view.index() > last) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        if timeout(CATCH_UP_TIMEOUT, caught_up).await.is_ok() && is_clock_after_last_start(machine) {
            self.note(&format!("machine {} is rolled back", machine.number));
            machine.restore_disk(snapshot);
        }
        machine.start();
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the wall clock, in milliseconds, is above the start counter in `member.json`, so that the next start gets an unused
/// number even after a rollback. If not, the node must learn the counter from a peer, which other faults can prevent.
fn is_clock_after_last_start(machine: &Machine) -> bool {
    let copy = FaultyFs::from_snapshot(0, FaultPlan::default(), machine.disk().snapshot());
    let record = DriveDir::open(copy.shared(), Path::new(DRIVE)).and_then(|dir| dir.member_record());
    record.is_ok_and(|record| record.starts < machine.clock.wall().as_millis())
}

/// How the operator resolves two divergent histories of the log.
#[derive(Debug, Clone, Copy)]
pub enum Choice {
    KeepMajority,
    KeepMinority,
}

/// Three of five voters are rolled back, and accept writes before the other two return. The number of `elections` before the
/// rollback decides whether the lost history's last term is below, equal to or above the new history's.
pub fn majority_is_rolled_back(elections: u64, choice: Choice) {
    let scenario = async |world: &World| {
        world.form().await;
        let (majority, minority) = world.machines.split_at(3);
        let snapshots: Vec<_> = majority.iter().map(|machine| machine.disk().snapshot()).collect();
        for _ in 0..elections {
            switch_off(&world.machines).await;
            start(world, &world.machines).await;
        }
        put(&minority[0], "lost").await;
        sleep(Duration::from_secs(3)).await;
        switch_off(&world.machines).await;
        majority.iter().zip(snapshots).for_each(|(machine, snapshot)| machine.restore_disk(snapshot));
        start(world, majority).await;
        put(&majority[0], "new").await;

        for _ in 0..2 {
            minority.iter().for_each(|machine| machine.start());
            for _ in 0..40 {
                sleep(POLL_INTERVAL).await;
                assert!(minority.iter().all(|machine| machine.running().is_none()), "a diverged member serves");
            }
            for machine in majority {
                let status = world.status(&machine.running().expect("the majority serves")).await.unwrap();
                let nodes = status["nodes"].as_array().unwrap();
                assert_eq!(nodes.iter().filter(|node| node["diverged"].is_string()).count(), 2, "{nodes:#?}");
            }
            switch_off(minority).await;
        }

        let (rejoining, expected) = match choice {
            Choice::KeepMajority => (minority, "new"),
            Choice::KeepMinority => {
                switch_off(majority).await;
                assert_eq!(rejoin(&minority[1]).await.unwrap_err().downcast_ref(), Some(&Refusal::NoQuorumToRejoin));
                let recover = async |env: &Environment, options| {
                    prepare(env, options, Source::Survivors, &|_| ()).await?.commit().await
                };
                minority[1].run_offline(None, recover).await.unwrap().unwrap();
                start(world, &minority[1..]).await;
                (&world.machines[..4], "lost")
            }
        };
        for machine in rejoining {
            rejoin(machine).await.unwrap();
        }
        start(world, rejoining).await;
        for machine in &world.machines {
            assert_eq!(send(machine, "GET", "").await, expected);
        }
    };
    run_on(elections, (5, true), Some(bootstrapped(5)), scenario);
}

/// A node's start counter, which follows its clock, is rolled back after the clock was a day ahead. The clock then no longer
/// gives an unused start number, so only the peers can reveal the rollback.
pub fn start_counter_is_rolled_back() {
    let scenario = async |world: &World| {
        let machine = &world.machines[1];
        world.form().await;
        let snapshot = machine.disk().snapshot();
        switch_off([machine]).await;
        machine.clock.jump(86_400_000);
        start(world, &world.machines).await;
        switch_off([machine]).await;
        machine.clock.jump(-86_400_000);
        machine.restore_disk(snapshot);
        start(world, &world.machines).await;
        sleep(Duration::from_secs(20)).await;
        let status = world.status(&world.machines[0].wait_until_running().await).await.unwrap();
        let nodes = status["nodes"].as_array().unwrap();
        assert!(nodes.iter().all(|node| node["liveness"] == "alive"), "{nodes:#?}");
    };
    run(5, 5, Some(bootstrapped(5)), scenario);
}

/// A read of the log fails once at a start. The node must keep its log, and with it its member id.
pub fn log_read_fails_once() {
    let scenario = async |world: &World| {
        world.form().await;
        let machine = &world.machines[1];
        let member = machine.wait_until_running().await.metadata.status().voter;
        switch_off([machine]).await;
        machine.disk().fail_next(FileOperation::Read, "log/0000000001.segment");
        start(world, &world.machines).await;
        assert_eq!(machine.wait_until_running().await.metadata.status().voter, member);
    };
    run(5, 5, Some(bootstrapped(5)), scenario);
}

async fn switch_off(machines: impl IntoIterator<Item = &Rc<Machine>>) {
    machines.into_iter().for_each(|machine| machine.cut_power());
    sleep(POLL_INTERVAL).await;
}

async fn start(world: &World, machines: &[Rc<Machine>]) {
    machines.iter().for_each(|machine| machine.start());
    for machine in machines {
        world.within(SERVE_TIMEOUT, "a node serves", machine.wait_until_running()).await;
    }
}

async fn rejoin(machine: &Machine) -> anyhow::Result<()> {
    let command = async |env: &Environment, options| prepare_rejoin(env, options).await?.commit();
    machine.run_offline(None, command).await.unwrap()
}

async fn put(machine: &Machine, body: &'static str) {
    send(machine, "PUT", body).await;
}

async fn send(machine: &Machine, method: &str, body: &'static str) -> Bytes {
    let s3 = machine.wait_until_running().await.s3;
    let (status, body) = s3.send(method, &format!("/{BUCKET}/key"), "", body.into()).await;
    assert_eq!(status, 200, "{body:?}");
    body
}

//! A standalone server whose disks fail and return, with the production grace period.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::drive::DriveState::{Active, Lost};
use cairn_admin_api::api::durability::Healing;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_core::clock::SimulatedClock;
use cairn_core::entropy::SeededEntropy;
use cairn_gateway::GatewayConfig;
use cairn_harness::seed;
use cairn_journal::files::reserve::Reserve;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::drives::discovery::discover;
use cairn_node::drives::locked::LockedDrives;
use cairn_node::environment::Environment;
use cairn_node::start::NodeRuntime;
use cairn_node::start::evidence::StartPolicy;
use cairn_node::start::root_key::RootKeySources;
use cairn_repair::RepairConfig;
use cairn_test_support::faulty_fs::FaultPlan;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{BUCKET, Client, World};
use crate::cluster::disks::Disks;
use crate::cluster::latency::Latency;
use crate::cluster::power::{Power, PoweredFiles};
use crate::seeds::with_large_stack;

const GRACE: Duration = Duration::from_secs(15 * 60);

/// The most drives that the log uses: twice the number of its copies.
const LOG_DRIVES_MAX: usize = 6;

struct Machine {
    world: World,
    disks: Disks,
    /// The directories on the command line.
    paths: Vec<PathBuf>,
    repair: RepairConfig,
}

pub(super) fn disk(number: u64) -> PathBuf {
    format!("/disk-{number}").into()
}

fn simulate(drives: u64, scenario: impl FnOnce(&mut Machine) + Send) {
    with_large_stack(|| {
        let (disks, paths) = (Disks::default(), (1..=drives).map(disk).collect());
        (1..=drives).for_each(|number| disks.mount(&disk(number), number));
        scenario(&mut Machine { world: World::new(drives), disks, paths, repair: RepairConfig::default() });
    });
}

pub(super) async fn start_server(
    env: Environment,
    paths: &[PathBuf],
    is_new: bool,
    repair: RepairConfig,
) -> (NodeRuntime, Client) {
    let found = discover(&*env.files, paths, is_new).unwrap();
    let locked = LockedDrives::open_server(&env, &found, &ClusterFile::generate(&*SeededEntropy::new(1))).unwrap();
    let policy = StartPolicy { bootstrapped: found.bootstrapped, ..StartPolicy::default() };
    let (key, gateway) = (RootKeySources::default(), GatewayConfig::default());
    let server = Box::pin(NodeRuntime::start_standalone(env, locked, policy, key, repair, gateway)).await.unwrap();
    let client = Client { gateway: server.gateway().clone(), credentials: server.credentials().clone() };
    (server, client)
}

impl Machine {
    /// Starts the server, checks every object, runs `work`, and cuts the power.
    fn boot(&mut self, work: impl AsyncFnOnce(&mut Self, &Client)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let clock = SimulatedClock::at(self.world.wall);
            let files = PoweredFiles {
                files: self.world.files.clone(),
                disks: self.disks.clone(),
                latency: Latency::new(0),
                power: Power::default(),
            };
            let mut env = Environment { files: Arc::new(files), ..self.world.environment(clock) };
            // With small runs and a small memtable, the space reserves depend on the rows, as they do in a large store.
            env.memory.tree.run_bytes = 1 << 20;
            env.memory.memtable = 1 << 20;
            let (server, client) = start_server(env, &self.paths, !self.world.has_bucket, self.repair.clone()).await;
            if !std::mem::replace(&mut self.world.has_bucket, true) {
                assert_eq!(client.send("PUT", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
                self.write(&client).await;
            }
            assert!(self.world.check(&client).await);
            work(self, &client).await;
            self.world.audit(&server).await;
            self.disks.cut_power();
        });
        drop(runtime);
        self.disks.crash();
        self.world.wall.0 += 7_200_000;
    }

    async fn write(&mut self, client: &Client) {
        for _ in 0..8 {
            let (key, body) =
                (format!("k{}", self.world.model.keys().len()), seed::bytes(&mut self.world.rng, 100_000));
            assert_eq!(client.send("PUT", &format!("/{BUCKET}/{key}"), "", body.clone()).await.0, 200);
            self.world.model.record_write(&key, Some(body), true);
        }
    }

    /// Fails disks, and writes so that the server notices.
    async fn fail(&mut self, client: &Client, numbers: &[u64]) {
        numbers.iter().for_each(|&number| self.disks.fail(&disk(number)));
        self.write(client).await;
    }

    async fn replace(&mut self, client: &Client, old: u64, new: u64) {
        self.disks.mount(&disk(new), new);
        self.paths.push(disk(new));
        post(client, "drives", json!({ "path": disk(new), "replaces": disk(old) })).await;
        until(client, "the old drive is removed", |status| status.fully_redundant && state(status, old).is_none())
            .await;
    }
}

pub(super) async fn post(client: &Client, endpoint: &str, request: Value) {
    let (code, body) = client.send("POST", &format!("/.cairn/v1/{endpoint}"), "", request.to_string().into()).await;
    assert_eq!(code, 200, "{body:?}");
}

pub(super) async fn status(client: &Client) -> ClusterStatus {
    serde_json::from_slice(&client.send("GET", "/.cairn/v1/status", "", Bytes::new()).await.1).unwrap()
}

pub(super) async fn until(client: &Client, what: &str, holds: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
    let deadline = Instant::now() + 2 * GRACE;
    loop {
        let status = status(client).await;
        if holds(&status) {
            return status;
        }
        assert!(Instant::now() < deadline, "{what}: {status:#?}");
        sleep(Duration::from_secs(10)).await;
    }
}

pub(super) fn state(status: &ClusterStatus, number: u64) -> Option<DriveState> {
    status.drives.iter().find(|drive| disk(number).as_os_str() == &*drive.path).map(|drive| drive.state)
}

/// Waits until data and log survive two more failures, with this many drives in service.
async fn until_healed(client: &Client, drives: usize) -> ClusterStatus {
    let is_healed = |status: &ClusterStatus| {
        let active: Vec<_> =
            status.drives.iter().filter(|drive| drive.state == Active).map(|drive| &drive.id).collect();
        let log = &status.metadata.log_drives;
        let has_log = log.len() == drives.min(LOG_DRIVES_MAX) && log.iter().all(|drive| active.contains(&drive));
        let survives = (status.data.survives_drives, status.metadata.survives_drives);
        status.fully_redundant && has_log && active.len() == drives && survives == (Some(2), 2)
    };
    until(client, "full redundancy", is_healed).await
}

#[test]
fn dead_drive_is_rebuilt_after_the_grace_period_and_can_still_be_replaced() {
    simulate(8, |machine| {
        machine.boot(async |machine, client| {
            assert_eq!(until_healed(client, 8).await.durability.unwrap().healing, Healing::Rebuild);
            machine.fail(client, &[3]).await;
            sleep(GRACE - Duration::from_secs(5)).await;
            assert_eq!(state(&status(client).await, 3), Some(Active));
            let healed = until_healed(client, 7).await;
            let problems = healed.problems();
            assert!(problems.iter().any(|it| it.message.starts_with("/disk-3 is lost")), "{problems:?}");
        });
        // Fail two more disks. The data, the log and the runs survive three dead disks only if the first loss was healed.
        [1, 2].into_iter().for_each(|number| machine.disks.fail(&disk(number)));
        machine.boot(async |machine, client| {
            machine.replace(client, 3, 9).await;
            until_healed(client, 6).await;
            post(client, "drain", json!({ "name": "/disk-1", "node": false, "undo": false })).await;
            let status = status(client).await;
            assert_eq!([1, 2].map(|number| state(&status, number)), [None, Some(Lost)]);
        });
        machine.boot(async |_, _| {});
    });
}

#[test]
fn drives_that_return_during_or_after_the_rebuild_are_used_again() {
    simulate(8, |machine| {
        machine.boot(async |machine, client| {
            machine.fail(client, &[1]).await;
            until_healed(client, 7).await;
            post(client, "repair", json!({ "action": "pause" })).await;
            machine.fail(client, &[2]).await;
            let status = until(client, "the second loss", |status| state(status, 2) == Some(Lost)).await;
            assert!(status.drives[1].chunks > 0);
        });
        [1, 2].into_iter().for_each(|number| machine.disks.reattach(&disk(number)));
        machine.boot(async |machine, client| {
            post(client, "repair", json!({ "action": "resume" })).await;
            assert_eq!(until_healed(client, 8).await.quarantine.chunks, 0);
            machine.write(client).await;
        });
        [3, 4].into_iter().for_each(|number| machine.disks.fail(&disk(number)));
        machine.boot(async |_, _| {});
    });
}

#[test]
fn nothing_is_declared_lost_when_more_drives_vanish_than_a_stripe_tolerates() {
    simulate(8, |machine| {
        machine.boot(async |machine, client| {
            machine.fail(client, &[1, 2, 3]).await;
            let held = until(client, "a hold", |status| status.repair.hold_reason.is_some()).await;
            assert!(held.repair.hold_reason.unwrap().starts_with("3 drives have failed"));
            assert!(held.drives.iter().all(|drive| drive.state == Active));
        });
        [1, 2, 3].into_iter().for_each(|number| machine.disks.reattach(&disk(number)));
        machine.boot(async |_, client| assert_eq!(until_healed(client, 8).await.repair.chunks_rebuilt, 0));
    });
}

#[test]
fn server_without_a_spare_drive_re_encodes() {
    simulate(6, |machine| {
        machine.repair.reshape_delay = Duration::from_secs(300);
        machine.boot(async |machine, client| {
            assert_eq!(until_healed(client, 6).await.durability.unwrap().healing, Healing::Reencode);
            machine.fail(client, &[6]).await;
            let healed = until_healed(client, 5).await;
            assert_eq!(healed.data.stripes_narrow, healed.data.stripes);
        });
        [1, 2].into_iter().for_each(|number| machine.disks.fail(&disk(number)));
        machine.boot(async |_, _| {});
    });
}

#[test]
fn without_auto_heal_only_an_operator_replaces_a_drive() {
    simulate(8, |machine| {
        machine.repair.auto_heal = false;
        machine.boot(async |machine, client| {
            machine.fail(client, &[4]).await;
            let held = until(client, "a hold", |status| status.repair.hold_reason.is_some()).await;
            assert_eq!((state(&held, 4), held.durability.unwrap().healing), (Some(Active), Healing::Off));
            assert!(held.repair.hold_reason.is_some_and(|reason| !reason.contains("node rm")));
            machine.replace(client, 4, 9).await;
            until_healed(client, 8).await;
        });
    });
}

/// Long random keys are the worst case: a tombstone is nearly as large as its row.
#[test]
fn everything_can_be_deleted_on_filled_disks_after_one_has_failed() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    simulate(6, |machine| {
        let mut key = || -> String {
            seed::bytes(&mut machine.world.rng, 950).iter().map(|byte| char::from(b'a' + byte % 26)).collect()
        };
        let paths: Vec<String> = (0..100_000).map(|_| format!("/{BUCKET}/{}", key())).collect();
        let send_all = async |client: &Client, method, paths: &[String], expected| {
            for batch in paths.chunks(100) {
                for (code, body) in join_all(batch.iter().map(|path| client.send(method, path, "", Bytes::new()))).await
                {
                    assert_eq!(code, expected, "{body:?}");
                }
                sleep(Duration::from_millis(20)).await;
            }
        };
        machine.boot(async |machine, client| {
            send_all(client, "PUT", &paths, 200).await;
            sleep(Duration::from_secs(60)).await;
            for path in &machine.paths {
                machine.disks.disk_for(path).unwrap().set_plan(FaultPlan { filled: true, ..FaultPlan::default() });
            }
            send_all(client, "DELETE", &paths[..10_000], 204).await;
            machine.disks.fail(&disk(1));
            send_all(client, "DELETE", &paths[10_000..], 204).await;
            sleep(2 * GRACE).await;
            let usage =
                |path: &PathBuf| Reserve::load(machine.disks.disk_for(path).unwrap().shared(), path).unwrap().usage();
            let usages: Vec<_> = machine.paths[1..].iter().map(usage).collect();
            assert!(usages.iter().all(|it| it.used_bytes - it.log_bytes < 8 << 20), "{usages:?}");
        });
    });
}

//! Simulation of a cluster: several machines, their network, and concurrent clients.
//!
//! ```text
//! form or restore a cluster -> inject faults while clients run and invariants are checked
//!   -> stop the faults -> all nodes serve -> redundancy is restored -> the history is linearizable
//! ```
//!
//! - [`machine`]: runs and restarts one node, using [`power`], [`clock`], [`disks`] and [`latency`]
//! - [`scenarios`]: scripted failures; [`drive_replacement`]: failure and replacement of log drives
//! - [`log_failover`]: logs that continue on one of two drives
//! - [`storage_only`]: a cluster with storage-only nodes, and changes of roles
//! - [`features`]: all features on the same objects, also with a [`key_service`]
//! - [`sites`]: three distant zones; [`shapes`]: unequal nodes with many drives
//! - [`recovery`]: backups, the loss of the metadata, and its recovery
//! - [`faults`] and [`disk_faults`]: random faults
//! - [`rollback`]: disks that return to an earlier state
//! - [`tables`]: races in the Iceberg catalog
//! - [`upgrade`]: an upgrade of the state machine
//! - [`workload`], [`model`], [`identity`], [`history`] and [`notifications`]: clients; [`invariants`] and [`verdict`]: continuous checks

pub mod clock;
mod directories;
mod disk_faults;
pub mod disks;
pub mod drive_replacement;
mod faults;
pub mod features;
mod history;
mod identity;
mod invariants;
pub mod key_service;
pub mod latency;
pub mod log_failover;
mod machine;
mod model;
mod notifications;
pub mod periods;
pub mod power;
pub mod recovery;
pub mod rollback;
pub mod scenarios;
pub mod shapes;
pub mod sites;
mod standby;
pub mod storage_only;
pub mod tables;
mod trace;
mod upgrade;
mod verdict;
mod workload;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::LogIndex;
use cairn_repair::scan::drive_states;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Operation, Outcome};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, Snapshot};
use cairn_test_support::simulated_network::{Faults, SimulatedNetwork};
use futures::future::{Either, join_all, select};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use crate::{coverage, panics};
use clock::MachineClock;
use faults::FaultState;
use history::HistoryClient;
use invariants::InvariantChecker;
use machine::{Machine, RunningNode, SharedState};
use model::ModelClient;
use model::generator::Generator;
pub use model::listings;
use model::remote::RemoteSite;
use notifications::{Subscriber, Webhook};
use trace::Trace;
use workload::{BUCKET, Workload};

const CLIENTS: u64 = 3;

/// Time allowed to form a cluster with the target number of voters, on a slow but reliable network.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(120);

/// Time allowed after the last fault until all nodes serve.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Time allowed to restore full redundancy once all nodes serve.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long clients continue after the last fault.
const COOLDOWN: Duration = Duration::from_secs(5);

pub fn simulate(seed: u64) -> Vec<String> {
    let machines = if seed.is_multiple_of(4) { 6 } else { 5 };
    let formed = (!seed.is_multiple_of(10)).then(|| bootstrapped(machines));
    run(seed, machines, formed, async |world| world.run_random_faults().await).0
}

/// Disk snapshots of a freshly formed, cleanly stopped cluster. Computed once and shared by all seeds.
fn bootstrapped(machines: usize) -> Vec<Snapshot> {
    static BOOTSTRAPPED: [OnceLock<Mutex<Vec<Snapshot>>>; 2] = [const { OnceLock::new() }; 2];
    let bootstrapped = BOOTSTRAPPED[usize::from(machines == 6)].get_or_init(|| {
        let (_, disks) = run(0, machines, None, async |world| world.bootstrap_only().await);
        Mutex::new(disks)
    });
    bootstrapped.lock().unwrap().clone()
}

/// Runs a scenario on new machines. Returns the trace and the final disk snapshots.
fn run(
    seed: u64,
    machines: usize,
    disks: Option<Vec<Snapshot>>,
    scenario: impl AsyncFnOnce(&World),
) -> (Vec<String>, Vec<Snapshot>) {
    run_on(seed, (machines, false), disks, scenario)
}

/// Like [`run`], optionally with production timeouts.
fn run_on(
    seed: u64,
    (machines, production_timeouts): (usize, bool),
    disks: Option<Vec<Snapshot>>,
    scenario: impl AsyncFnOnce(&World),
) -> (Vec<String>, Vec<Snapshot>) {
    panics::start_recording();
    coverage::start_recording();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let ended = runtime.block_on(async {
        let world = World::new(seed, machines, production_timeouts, disks);
        let run_loops = join_all(world.machines.iter().map(|machine| machine.run()));
        let run_loops = futures::future::join(run_loops, world.remote_site.serve(&world));
        let scenario = Box::pin(async {
            scenario(&world).await;
            assert!(panics::first().is_empty(), "a task has panicked: {}", panics::first());
        });
        match select(scenario, select(Box::pin(run_loops), Box::pin(world.record_log()))).await {
            Either::Left(_) => {}
            Either::Right(_) => panic!("a machine's run loop returned"),
        }
        let disks = world.machines.iter().map(|machine| machine.disk().snapshot()).collect();
        (world.env.trace.take(), disks)
    });
    drop(runtime);
    ended
}

struct World {
    env: Rc<SharedState>,
    machines: Vec<Rc<Machine>>,
    rng: RefCell<StdRng>,
    workload: Workload,
    webhook: Arc<Webhook>,
    remote_site: Arc<RemoteSite>,
    backup_location: FaultyFs,
    checker: RefCell<InvariantChecker>,
    until: Cell<Option<Instant>>,
    faults: RefCell<FaultState>,
}

impl World {
    fn new(seed: u64, machines: usize, production_timeouts: bool, disks: Option<Vec<Snapshot>>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let network = SimulatedNetwork::new(rng.random());
        let (webhook, trace) = (Arc::new(Webhook::new(seed)), Trace::begin());
        let remote_site = RemoteSite::new();
        let env = Rc::new(SharedState {
            seed,
            machines,
            production_timeouts,
            network,
            trace,
            webhook: webhook.clone(),
            remote_site: remote_site.clone(),
        });
        let mut disks: Vec<Option<Snapshot>> = match disks {
            Some(disks) => disks.into_iter().map(Some).collect(),
            None => vec![None; machines],
        };
        let machine = |number: usize| {
            let clock = MachineClock::new(rng.random_range(-60_000..60_000), rng.random_range(-200..200));
            Rc::new(Machine::new(number, env.clone(), clock, disks[number].take()))
        };
        let machines = (0..machines).map(machine).collect();
        let (workload, checker) = (Workload::default(), RefCell::default());
        let (until, faults) = (Cell::new(None), RefCell::default());
        let backup_location = FaultyFs::new(seed, FaultPlan::default());
        Self {
            env,
            machines,
            rng: RefCell::new(rng),
            workload,
            webhook,
            remote_site,
            backup_location,
            checker,
            until,
            faults,
        }
    }

    /// The machines that hold metadata and serve S3.
    fn members(&self) -> impl Iterator<Item = &Rc<Machine>> {
        self.machines.iter().filter(|machine| !machine.storage_only.get() && !machine.is_lost.get())
    }

    fn note(&self, line: &str) {
        self.env.trace.note(line);
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.rng.borrow_mut())
    }

    /// Awaits `done`, and panics on timeout.
    async fn within<T>(&self, longest: Duration, what: &str, done: impl Future<Output = T>) -> T {
        match timeout(longest, done).await {
            Ok(done) => done,
            Err(_) => panic!("timed out after {longest:?}: {what}"),
        }
    }

    /// Reads the operation log for the coverage report, and skips entries that are purged or unreadable. Never returns.
    async fn record_log(&self) {
        let mut next = LogIndex(0);
        for machine in self.machines.iter().cycle() {
            sleep(POLL_INTERVAL).await;
            let Some(RunningNode { metadata, .. }) = machine.running() else { continue };
            if let Ok(Ok(page)) = timeout(POLL_INTERVAL, metadata.read_log(next.max(metadata.first_log_index()))).await
            {
                page.entries.iter().for_each(coverage::log_entry);
                next = page.next;
            }
        }
    }

    async fn bootstrap_only(&self) {
        self.form().await;
        self.machines.iter().for_each(|machine| machine.stop());
        while self.machines.iter().any(|machine| machine.running().is_some()) {
            sleep(POLL_INTERVAL).await;
        }
        // The last node to stop has no peers to notify, and waits for its timeouts.
        sleep(Duration::from_secs(30)).await;
    }

    /// Starts all machines, waits until they form a cluster, and creates the bucket.
    async fn form(&self) {
        self.machines.iter().for_each(|machine| machine.start());
        self.within(BOOTSTRAP_TIMEOUT, "a cluster forms", async {
            let geometry = if self.machines.len() >= 6 { "4+2" } else { "2+2" };
            loop {
                let running = join_all(self.members().map(|machine| machine.wait_until_running())).await;
                let status = self.status(&running[0]).await;
                if status.is_some_and(|status| status["metadata"]["voters"] == 5 && status["standard"] == geometry) {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
            loop {
                let running = self.machines[0].wait_until_running().await;
                let (status, _) = running.s3.send("PUT", &format!("/{BUCKET}"), "", Bytes::new()).await;
                if status == 200 || status == 409 {
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        })
        .await;
        self.note("a cluster was formed");
    }

    /// The node's status report, or `None` if the request fails.
    async fn status(&self, running: &RunningNode) -> Option<serde_json::Value> {
        let (status, body) = running.s3.send("GET", "/.cairn/v1/status", "", Bytes::new()).await;
        if status == 200 { Some(serde_json::from_slice(&body).unwrap()) } else { None }
    }

    async fn run_random_faults(&self) {
        let mix = self.draw_mix();
        let upgrades = upgrade::is_planned(self);
        if upgrades {
            upgrade::install_previous_release(self);
        }
        if self.env.seed.is_multiple_of(10) {
            let late = Duration::from_millis(self.draw(|rng| rng.random_range(0..40)));
            self.env.network.set_faults(Faults { delay: Duration::ZERO..=late, ..Faults::default() });
            self.form().await;
        }
        let faults = Box::pin(self.inject_faults(&mix));
        if upgrades {
            let upgrade = Box::pin(self.within(2 * REPAIR_TIMEOUT, "the upgrade is final", upgrade::run(self)));
            self.run_with_workload(async { futures::join!(faults, upgrade).0 }).await;
        } else {
            self.run_with_workload(faults).await;
        }
    }

    /// Runs a scenario under client load with continuous invariant checks, then verifies the final state.
    async fn run_with_workload(&self, scenario_steps: impl Future<Output = ()>) -> ModelClient<'_> {
        self.machines.iter().for_each(|machine| machine.start());
        let clients = (0..CLIENTS).map(|number| {
            let rng = StdRng::seed_from_u64(self.draw(|rng| rng.random()));
            self.workload.run_client(number, &self.machines, rng, &self.until, &self.env.trace)
        });
        let clients = join_all(clients);
        let rng = StdRng::seed_from_u64(!self.env.seed);
        let users = Box::pin(identity::run_client(&self.machines, rng, &self.until, &self.env.trace));
        let mut history = HistoryClient::new(self.env.seed.rotate_left(32));
        let past = Box::pin(history.run(&self.machines, &self.until, &self.env.trace));
        let mut subscriber = Subscriber::new(&self.webhook, self.env.seed);
        let events = Box::pin(subscriber.run(&self.machines, &self.until));
        let rng = StdRng::seed_from_u64(self.env.seed.rotate_left(16));
        let mut model = ModelClient::new(self, Generator::beside_other_clients(rng));
        let modeled = Box::pin(model.run(&self.until));
        let scenario = async {
            self.within(SERVE_TIMEOUT, "all serve at first", self.wait_until_serving()).await;
            scenario_steps.await;
            let started = Instant::now();
            self.within(SERVE_TIMEOUT, "all serve after the faults", self.wait_until_serving()).await;
            self.note(&format!("all serve after {:?}", started.elapsed()));
            self.until.set(Some(Instant::now() + COOLDOWN));
        };
        let watching = select(Box::pin(self.check_continuously()), Box::pin(verdict::margins_are_never_too_high(self)));
        match select(Box::pin(async { futures::join!(scenario, clients, users, past, events, modeled) }), watching)
            .await
        {
            Either::Left(_) => {}
            Either::Right(_) => panic!("the invariant checker returned"),
        }
        self.within(REPAIR_TIMEOUT, "the rewind and the fork end", history.finish(&self.machines[0])).await;
        self.check_final_state().await;
        Box::pin(model.finish()).await;
        let delivered = subscriber.finish(&self.machines[0], &self.env.trace);
        self.within(REPAIR_TIMEOUT, "all events are delivered", Box::pin(delivered)).await;
        model
    }

    async fn check_continuously(&self) {
        let mut turn = 0;
        loop {
            sleep(POLL_INTERVAL).await;
            turn += 1;
            self.check_invariants(turn);
        }
    }

    fn check_invariants(&self, turn: usize) {
        let mut checker = self.checker.borrow_mut();
        for machine in &self.machines {
            if let Some(running) = machine.running() {
                checker.check_node(machine.number, &running);
            }
        }
        let number = turn % self.machines.len();
        if let Some(running) = self.machines[number].running() {
            let faults = self.faults.borrow();
            let is_damaged = faults.damaged.contains(&number) || faults.replaced.contains(&number);
            checker.check_rows(&running.log.read_stale(), is_damaged);
        }
    }

    /// Waits until every node serves a linearizable read.
    async fn wait_until_serving(&self) {
        let serves = async |machine: &Machine| {
            loop {
                let running = machine.wait_until_running().await;
                if running.log.read().await.is_ok() {
                    return;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        // The faults may still be running, and can take a machine away for good during the wait.
        let is_lost = async |machine: &Machine| {
            while !machine.is_lost.get() {
                sleep(POLL_INTERVAL).await;
            }
        };
        join_all(self.members().map(|it| futures::future::select(Box::pin(serves(it)), Box::pin(is_lost(it))))).await;
        while self.machines.iter().any(|machine| machine.storage_only.get() && machine.storage_node.get().is_none()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks linearizability, redundancy and replica convergence.
    async fn check_final_state(&self) {
        let responded = self.workload.responses();
        self.note(&format!("{responded} of {} requests got a response", self.workload.history.len()));
        self.within(SERVE_TIMEOUT, "all drives are active again", self.reactivate_drives()).await;
        for machine in self.members() {
            let running = machine.wait_until_running().await;
            let all = self.workload.read_all(CLIENTS, &running).await;
            assert!(all, "reads through machine {} fail after the faults have stopped", machine.number);
        }
        if let Err(violation) = self.workload.history.check() {
            panic!("invariant 3 (per key the history is linearizable): {violation}");
        }
        let started = Instant::now();
        let last = RefCell::new(String::new());
        let now = self.machines[0].wait_until_running().await.metadata.status().applied_index.0;
        let redundant = timeout(REPAIR_TIMEOUT, self.wait_until_redundant(now, &last)).await;
        assert!(redundant.is_ok(), "not fully redundant within {REPAIR_TIMEOUT:?}: {}", last.borrow());
        self.note(&format!("fully redundant after {:?}", started.elapsed()));
        Box::pin(verdict::margins_become_exact(self)).await;
        self.within(SERVE_TIMEOUT, "all have the same rows", self.wait_until_converged()).await;
        (0..self.machines.len()).for_each(|turn| self.check_invariants(turn));
        assert!(
            self.workload.read_all(CLIENTS, &self.machines[0].wait_until_running().await).await,
            "reads fail in the end"
        );
        if let Err(violation) = self.workload.history.check() {
            panic!("invariant 3 (per key the history is linearizable): {violation}");
        }
    }

    /// Makes all draining drives active again.
    async fn reactivate_drives(&self) {
        let draining = |(_, row): &(_, DriveRow)| row.state == DriveState::Draining;
        loop {
            let running = self.machines[0].wait_until_running().await;
            let Ok(view) = running.log.read().await else { continue };
            let drives: Vec<_> = drive_states(&view).unwrap().into_iter().filter(draining).collect();
            drop(view);
            if drives.is_empty() {
                return;
            }
            let active = |(drive, row): &(_, DriveRow)| Operation::SetDriveState {
                drive: *drive,
                from: row.state,
                to: DriveState::Active,
            };
            let outcomes = running.log.propose(drives.iter().map(active).collect()).await;
            if outcomes.is_ok_and(|outcomes| outcomes.iter().all(|outcome| *outcome == Outcome::Done)) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every node reports full redundancy as of `index` or later.
    async fn wait_until_redundant(&self, index: u64, last: &RefCell<String>) {
        loop {
            let mut redundant = true;
            for machine in self.members() {
                let status = self.status(&machine.wait_until_running().await).await;
                let healthy = status.as_ref().is_some_and(|status| {
                    let metadata = &status["metadata"];
                    let counted = status["data"]["as_of_index"].as_u64().is_some_and(|counted| counted >= index);
                    counted && status["fully_redundant"] == true && metadata["voters"] == metadata["voters_target"]
                });
                if !healthy {
                    let status = status.unwrap_or_default();
                    last.replace(format!(
                        "machine {}: {} {} {} {}",
                        machine.number, status["reasons"], status["data"], status["metadata"], status["repair"]
                    ));
                    redundant = false;
                    break;
                }
            }
            if redundant {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all nodes have the same applied index.
    async fn wait_until_converged(&self) {
        loop {
            let mut applied = Vec::new();
            for machine in self.members() {
                applied.push(machine.wait_until_running().await.metadata.status().applied_index);
            }
            if applied.iter().all(|index| *index == applied[0]) {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}

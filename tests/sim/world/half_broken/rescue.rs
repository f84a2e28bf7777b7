//! The rescue of a dying disk: it has bad sectors, fails every write or is read-only, and the power fails at any step.

use std::path::Path;

use super::*;

const NEW: u64 = 9;

impl Machine {
    /// Like [`Self::boot`], with a witness, and the faults of the disks remain. Returns `None` if the server does not start or fails.
    fn boot_with_faults<T>(&mut self, work: impl AsyncFnOnce(&mut Self, &Client) -> T) -> Option<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let result = runtime.block_on(async {
            let clock = SimulatedClock::at(self.world.wall);
            let started = self.start_with_witness(clock.clone()).await;
            let mut result = None;
            match &started {
                Err(error) => self.world.note(format!("the start failed: {error:#}")),
                Ok(server) => {
                    let client =
                        Client { gateway: server.gateway().clone(), credentials: server.credentials().clone() };
                    tokio::select! {
                        biased;
                        failure = server.failed() => self.world.note(format!("the server failed: {failure}")),
                        done = work(self, &client) => result = Some(done),
                    }
                    // A log that has stopped serves no reads until the next start.
                    if server.client().read().await.is_ok() {
                        self.world.audit(server).await;
                    }
                }
            }
            self.disks.cut_power();
            self.world.wall = clock.wall();
            result
        });
        drop(runtime);
        self.disks.crash();
        result
    }

    async fn start_with_witness(&self, clock: Arc<SimulatedClock>) -> anyhow::Result<NodeRuntime> {
        let files = PoweredFiles {
            files: self.world.files.clone(),
            disks: self.disks.clone(),
            latency: Latency::new(0),
            power: Power::default(),
        };
        let env = Environment { files: Arc::new(files), ..self.world.environment(clock) };
        let paths: Vec<PathBuf> = self.listed.iter().copied().map(disk).collect();
        let found = discover(&*env.files, &paths, false)?;
        let state = Path::new("/state");
        env.files.create_dir_all(state)?;
        let locked = LockedDrives::open_server(&env, &found, &ClusterFile::generate(&*SeededEntropy::new(1)))?;
        // Only the witness gets the state directory, because the other files in it are not simulated.
        let locked = locked.with_witness(&Environment { state_dir: Some(state.into()), ..env.clone() }, None);
        let (key, repair, gateway) = Default::default();
        Ok(Box::pin(NodeRuntime::start_standalone(env, locked, StartPolicy::default(), key, repair, gateway)).await?)
    }

    /// Like [`Self::boot_with_faults`], for a server that must work.
    fn must_work<T>(&mut self, work: impl AsyncFnOnce(&mut Self, &Client) -> T) -> T {
        self.boot_with_faults(work).unwrap_or_else(|| panic!("{:?}", self.world.trace.last()))
    }

    /// The objects that a GET does not return. No GET may return wrong bytes.
    async fn failing(&self, client: &Client) -> BTreeSet<String> {
        let mut failing = BTreeSet::new();
        for (key, written) in &self.objects {
            match client.send("GET", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await {
                (200, body) => assert!(body == *written, "{key} has wrong bytes"),
                _ => drop(failing.insert(key.clone())),
            }
        }
        failing
    }
}

fn simulate(seed: u64) -> Vec<String> {
    let drives = [1, 1, 2, 2, 3, 6][(seed % 6) as usize];
    let mut machine = Machine::new(seed, drives);
    machine.boot(async |machine, client| {
        for (count, bytes) in [(10, 100), (20, 20_000), (1, 200_000)] {
            assert!(machine.write(client, count, bytes).await);
        }
    });
    // The disk that stays may have bad sectors too, so that some data is readable only with the dying one.
    (1..=drives.min(2)).for_each(|number| machine.damage_at_random(number));
    let lost = machine.must_work(async |machine, client| machine.failing(client).await);

    let read_only = FaultPlan { read_only: true, ..FaultPlan::default() };
    let failing_writes = FaultPlan { write_error: 1.0, sync_error: 1.0, ..FaultPlan::default() };
    let plan = [read_only, failing_writes].choose(&mut machine.world.rng).unwrap().clone();
    machine.boot_with_faults(async |machine, client| {
        machine.write(client, 2, 20_000).await;
        machine.files(1).set_plan(plan);
        machine.write(client, 2, 20_000).await;
    });
    let replaces = machine.world.rng.random_bool(0.5).then(|| disk(1));
    machine.must_work(async |machine, client| {
        let failing = machine.failing(client).await;
        assert!(failing.is_subset(&lost), "an unwritable disk is still read: {failing:?}");
        assert_eq!(machine.write(client, 2, 20_000).await, drives > 1, "writes continue on the other drives");
        machine.mount(NEW);
        let request = json!({ "path": disk(NEW), "replaces": replaces }).to_string();
        let (code, body) = client.send("POST", "/.cairn/v1/drives", "", request.into()).await;
        // A server that must restart for a replacement asks for the request to be repeated, which the power failure prevents.
        assert_eq!(code, if drives == 1 && replaces.is_some() { 503 } else { 200 }, "{body:?}");
    });

    let mut lost = lost;
    for _ in 0..3 {
        let changes = machine.world.rng.random_range(0..60);
        machine.files(NEW).power_off_after(changes);
        machine.boot_with_faults(async |_, _| sleep(Duration::from_millis(changes)).await);
        if machine.world.rng.random_bool(0.3) {
            machine.damage_at_random(1);
            lost.extend(machine.must_work(async |machine, client| machine.failing(client).await));
        }
    }

    machine.must_work(async |machine, client| {
        assert!(machine.write(client, 2, 20_000).await, "writes resume");
        scrub(client).await;
        // Wait for longer than the grace period, after which the old drive is declared lost if no data needs it.
        sleep(Duration::from_secs(1200)).await;
        let unreadable = machine.compare_unreadable(client).await;
        assert!(unreadable.is_subset(&lost), "{unreadable:?} could be read before the rescue");
        machine.delete(client, unreadable).await;
        let is_given_up = |status: &ClusterStatus| matches!(state(status, 1), None | Some(DriveState::Lost));
        until(client, "the old drive is given up", is_given_up).await;
        sleep(Duration::from_secs(60)).await;
    });
    machine.listed.retain(|number| *number != 1);
    machine.must_work(async |machine, client| assert_eq!(machine.failing(client).await, BTreeSet::new()));
    machine.world.trace
}

#[test]
fn dying_disk_is_rescued() {
    Seeds { test: "dying_disk_is_rescued", default_count: 6, long_count: 300 }.run(simulate);
}

//! A backup location that is rolled back or emptied, while the cluster writes, idles or is switched off.
//!
//! Every restore point that the backup ever offers as complete must restore exactly. Lost remote objects must be reported.

use super::*;

const SNAPSHOT_DIR: &str = "/mnt/snapshot";

/// The key of the remote object. The model does not track this key.
const REMOTE_KEY: &str = "remote";

pub fn simulate(seed: u64) -> Vec<String> {
    let scenario = async |world: &World| {
        let target = Target { is_rolled_back: true, ..Target::new(seed) };
        // Tolerate missing metadata files: a file in flight during a rollback may arrive after the files that it needs are gone.
        target.has_dropped_metadata.set(true);
        let model = vec![(LogIndex(0)..LogIndex(u64::MAX), Objects::default())];
        let mut site = Site { world, target: &target, model };
        tokio::select! {
            biased;
            () = target.watch(world) => unreachable!(),
            () = world.within(5 * REPAIR_TIMEOUT, "the faults end", Box::pin(site.roll_back_repeatedly())) => {}
        }
        let points = target.points.take();
        assert!(points.len() >= 4, "too little has happened: {:?}", points.keys());
        for (point, [_, last_offered]) in points {
            world.note(&format!("restoring {point:?}"));
            let states = site.model.iter().filter(|(indexes, _)| indexes.contains(&point.index));
            let states = Vec::from_iter(states.map(|(_, objects)| objects));
            let files = FaultyFs::from_snapshot(0, FaultPlan::default(), last_offered);
            Box::pin(restore(world, &files, point, false, &states)).await.unwrap();
        }
    };
    run(seed, MACHINES, Some(bootstrapped(MACHINES)), scenario).0
}

impl Site<'_> {
    async fn roll_back_repeatedly(&mut self) {
        let (world, files) = (self.world, &self.target.files);
        let (location, snapshot) = (Path::new(BACKUP_DIR), Path::new(SNAPSHOT_DIR));
        start(world, files).await;
        let window = world.draw(|rng| *[0, 5, 3600].choose(rng).unwrap());
        let settings =
            json!({"url": BACKUP_DIR, "key": hex::encode(KEY), "window_seconds": window, "start_over": true});
        admin(&world.machines[0], "POST", "backup/external", settings.clone()).await;
        self.write(3).await;
        self.follow_advice(&settings).await;
        for _ in 0..3 {
            self.write(world.draw(|rng| rng.random_range(0..3))).await;
            let [is_emptied, has_remote, is_idle, is_off] =
                world.draw(|rng| [0.3; 4].map(|odds| rng.random_bool(odds)));
            if is_emptied {
                files.create_dir_all(snapshot).unwrap();
            } else {
                files.copy_tree(location, snapshot);
            }
            self.write(world.draw(|rng| rng.random_range(1..10))).await;
            if has_remote {
                self.offload().await;
            }
            if is_idle {
                self.follow_advice(&settings).await;
            }
            world.note(&format!(
                "the location loses files: emptied {is_emptied}, remote {has_remote}, idle {is_idle}, off {is_off}"
            ));
            world.machines.iter().filter(|_| is_off).for_each(|machine| machine.cut_power());
            files.delete_tree(location);
            files.move_tree(snapshot, location);
            start(world, files).await;
            if !is_idle {
                self.write(world.draw(|rng| rng.random_range(0..6))).await;
            }
            assert!(
                !is_emptied || names(files, BACKUP_DIR, "base-").is_empty(),
                "an empty location was used as if it were new"
            );
            assert_eq!(self.follow_advice(&settings).await, has_remote, "whether remote data was reported as lost");
        }
        world.machines.iter().for_each(|machine| machine.cut_power());
        sleep(POLL_INTERVAL).await;
    }

    async fn send(&self, method: &str, key: &str, query: &str, body: Bytes) {
        let s3 = self.world.machines[0].wait_until_running().await.s3;
        while Box::pin(s3.send(method, &format!("/{BUCKET}/{key}"), query, body.clone())).await.0 >= 300 {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn offload(&self) {
        let first = &self.world.machines[0];
        admin(first, "POST", "profiles/remote", json!({"class": "CLOUD"})).await;
        admin(first, "POST", "profiles/remote/bucket", json!({"bucket": BUCKET, "allowed": true})).await;
        self.send("PUT", REMOTE_KEY, "", seeded_bytes(0, 140_000)).await;
        // Use a random rule id, because lifecycle rules are applied at once only if they have changed.
        let id: u32 = self.world.draw(|rng| rng.random());
        let rules = format!(
            "<LifecycleConfiguration><Rule><ID>{id}</ID><Filter><Prefix>{REMOTE_KEY}</Prefix></Filter><Status>Enabled</Status><Transition>\
             <Date>2000-01-01T00:00:00Z</Date><StorageClass>CLOUD</StorageClass></Transition></Rule></LifecycleConfiguration>"
        );
        self.send("PUT", "", "lifecycle=", rules.into()).await;
        until(first, "backup", |status| status["backups"][1]["data"]["remote_bytes"].as_u64() > Some(0)).await;
    }

    /// Follows the advice in the backup status until the backup has every change. Returns whether the status reported lost remote
    /// data.
    async fn follow_advice(&self, settings: &Value) -> bool {
        let first = &self.world.machines[0];
        let mut has_lost_remote = false;
        loop {
            let status = until(first, "backup", |_| true).await;
            let backup = &status["backups"][1];
            let reported = backup["data"]["complete_point"]["index"].as_u64();
            let offered = open(self.world, &self.target.files).catalog().await.unwrap().points();
            if backup["failure"]["reason"].as_str().is_some_and(|reason| reason.contains("--start-over")) {
                admin_status(first, "POST", "backup/external", settings.clone()).await;
            } else if backup["displaced"] == true {
                take_over(self.world).await;
            } else if backup["data"]["lost_remote_bytes"].as_u64() > Some(0) {
                has_lost_remote = true;
                self.send("DELETE", REMOTE_KEY, "", Bytes::new()).await;
            } else if reported >= status["last_change_index"].as_u64()
                && offered.iter().any(|point| point.is_complete && Some(point.index.0) == reported)
            {
                self.target.observe(self.world).await;
                return has_lost_remote;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

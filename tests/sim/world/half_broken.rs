//! A standalone server whose disks have single bad blocks and intermittent errors.

mod rescue;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_admin_api::api::drive::{Drive, DriveCondition, DriveState};
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::api::verdict::SafetyLevel;
use cairn_admin_api::format::safety::sentence;
use cairn_core::clock::SimulatedClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{Clock as _, DriveId, Geometry};
use cairn_harness::object_mix::MixRequest;
use cairn_harness::seed;
use cairn_journal::FileSystem as _;
use cairn_node::config::cluster_file::ClusterFile;
use cairn_node::drives::discovery::discover;
use cairn_node::drives::locked::LockedDrives;
use cairn_node::environment::Environment;
use cairn_node::start::NodeRuntime;
use cairn_node::start::evidence::StartPolicy;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use futures::future::join_all;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::healing::{disk, post, state, status, until};
use super::{BUCKET, Client, World};
use crate::cluster::disks::Disks;
use crate::cluster::latency::Latency;
use crate::cluster::power::{Power, PoweredFiles};
use crate::seeds::{Seeds, with_large_stack};

const PAGE_BYTES: u64 = 4096;

struct Machine {
    world: World,
    disks: Disks,
    /// The numbers of the disks on the command line.
    listed: Vec<u64>,
    /// `--without`, for the next start.
    without: BTreeSet<DriveId>,
    objects: BTreeMap<String, Bytes>,
    /// The metadata client of the running server.
    metadata: Option<cairn_metadata::Client>,
}

impl Machine {
    fn new(seed: u64, drives: u64) -> Self {
        let mut machine = Self {
            world: World::new(seed),
            disks: Disks::default(),
            listed: Vec::new(),
            without: BTreeSet::new(),
            objects: BTreeMap::new(),
            metadata: None,
        };
        (1..=drives).for_each(|number| machine.mount(number));
        machine
    }

    fn mount(&mut self, number: u64) {
        self.disks.mount(&disk(number), self.world.rng.random());
        self.listed.push(number);
    }

    fn files(&self, number: u64) -> FaultyFs {
        self.disks.disk_for(&disk(number)).unwrap()
    }

    /// Starts the server, runs `work` and cuts the power. If `work` leaves disk faults enabled, the log may fail, and the server
    /// is shut down instead.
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
            let env = Environment { files: Arc::new(files), ..self.world.environment(clock.clone()) };
            let paths: Vec<PathBuf> = self.listed.iter().copied().map(disk).collect();
            let found = discover(&*env.files, &paths, !self.world.has_bucket).unwrap();
            let locked =
                LockedDrives::open_server(&env, &found, &ClusterFile::generate(&*SeededEntropy::new(1))).unwrap();
            let mut policy = StartPolicy { bootstrapped: found.bootstrapped, ..StartPolicy::default() };
            policy.directives.declared_lost = std::mem::take(&mut self.without);
            let starting = NodeRuntime::start_standalone(
                env,
                locked,
                policy,
                Default::default(),
                Default::default(),
                Default::default(),
            );
            let server = Box::pin(starting).await.unwrap();
            let client = Client { gateway: server.gateway().clone(), credentials: server.credentials().clone() };
            if !std::mem::replace(&mut self.world.has_bucket, true) {
                assert_eq!(client.send("PUT", &format!("/{BUCKET}"), "", Bytes::new()).await.0, 200);
            }
            self.metadata = Some(server.client().clone());
            let failure = tokio::select! {
                biased;
                failure = server.failed() => Some(failure),
                () = work(self, &client) => None,
            };
            self.metadata = None;
            let has_faults = self.listed.iter().any(|&number| self.files(number).plan() != FaultPlan::default());
            assert!(has_faults || failure.is_none(), "{failure:?}");
            self.listed.iter().for_each(|&number| self.files(number).set_plan(FaultPlan::default()));
            if has_faults {
                let stopped = server.stop().await;
                self.world.note(format!("stopped after {failure:?}: {stopped:?}"));
            } else {
                self.world.audit(&server).await;
            }
            self.disks.cut_power();
            self.world.wall = clock.wall();
        });
        drop(runtime);
        self.disks.crash();
    }

    /// Writes objects concurrently, so that they share stripes. Returns whether all were acknowledged.
    async fn write(&mut self, client: &Client, count: usize, bytes: usize) -> bool {
        let rng = &mut self.world.rng;
        let objects: Vec<_> =
            (0..count).map(|_| (format!("k{}", rng.random::<u64>()), seed::bytes(rng, bytes))).collect();
        let put = async |(key, body): (String, Bytes)| {
            (client.send("PUT", &format!("/{BUCKET}/{key}"), "", body.clone()).await.0 == 200).then_some((key, body))
        };
        let before = self.objects.len();
        self.objects.extend(join_all(objects.into_iter().map(put)).await.into_iter().flatten());
        sleep(Duration::from_secs(3)).await;
        self.objects.len() == before + count
    }

    /// The pages of a disk's chunk journal that hold data, without the headers of its segments.
    fn pages(&self, number: u64) -> Vec<(PathBuf, u64, Vec<u8>)> {
        let files = self.files(number);
        let dir = disk(number).join("chunks");
        let mut pages = Vec::new();
        for entry in files.list(&dir).unwrap() {
            let path = dir.join(entry.name);
            let file = files.open_read_only(&path).unwrap();
            for offset in (PAGE_BYTES..file.len().unwrap().min(8 << 20)).step_by(PAGE_BYTES as usize) {
                let mut page = vec![0; PAGE_BYTES as usize];
                if file.read_exact_at(&mut page, offset).is_ok() && page != [0; PAGE_BYTES as usize] {
                    pages.push((path.clone(), offset, page));
                }
            }
        }
        pages
    }

    /// Damages a block in the middle of the `rank`-th object on disk `number`, and returns the object's key.
    fn damage_object(&self, number: u64, rank: usize, is_unreadable: bool) -> String {
        let (key, body) = self.objects.iter().nth(rank).unwrap();
        let found = self.pages(number).into_iter().find_map(|(path, offset, page)| {
            Some((path, offset + memchr::memmem::find(&page, &body[body.len() / 2..][..8])? as u64))
        });
        let (path, offset) = found.expect("the disk has a copy of the object");
        match is_unreadable {
            true => self.files(number).set_unreadable(&path, offset..offset + 1).unwrap(),
            false => self.files(number).flip_bit(&path, offset, 0).unwrap(),
        }
        key.clone()
    }

    /// Damages random blocks, including headers, parity and tables of contents.
    fn damage_at_random(&mut self, number: u64) {
        let pages = self.pages(number);
        for _ in 0..self.world.rng.random_range(0..6) {
            let Some((path, page, _)) = pages.choose(&mut self.world.rng) else { return };
            let offset = page + self.world.rng.random_range(0..PAGE_BYTES);
            let is_unreadable = self.world.rng.random_bool(0.3);
            self.world.note(format!("damaging {} at {offset}; unreadable: {is_unreadable}", path.display()));
            match is_unreadable {
                true => self.files(number).set_unreadable(path, offset..offset + 1).unwrap(),
                false => self.files(number).flip_bit(path, offset, 0).unwrap(),
            }
        }
    }

    /// Checks that the admin API's list of unreadable objects has exactly those whose GET fails, and returns their keys. It
    /// fetches the list first, so that the server cannot learn of the damage from the GETs.
    async fn check_unreadable(&self, client: &Client) -> BTreeSet<String> {
        let level = until(client, "a scan", |status| status.data.as_of_index.is_some()).await.verdict().level;
        let listed = self.compare_unreadable(client).await;
        assert_eq!(level > SafetyLevel::AtRisk, !listed.is_empty(), "{:#?}", status(client).await.verdict());
        listed
    }

    async fn compare_unreadable(&self, client: &Client) -> BTreeSet<String> {
        let page: Value =
            serde_json::from_slice(&client.send("GET", "/.cairn/v1/unreadable", "", Bytes::new()).await.1).unwrap();
        let listed = page["versions"].as_array().unwrap().iter();
        let listed: BTreeSet<String> = listed.map(|version| version["key"].as_str().unwrap().to_owned()).collect();
        let mut failing = BTreeSet::new();
        // Also read the listed keys, which may include writes that took effect without being acknowledged.
        for key in self.objects.keys().chain(&listed) {
            match client.send("GET", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await {
                (200, body) => {
                    assert!(self.objects.get(key).is_none_or(|written| *written == body), "{key} has wrong bytes")
                }
                _ => drop(failing.insert(key.clone())),
            }
        }
        assert_eq!(listed, failing, "{:#?}", status(client).await);
        listed
    }

    async fn delete(&mut self, client: &Client, keys: BTreeSet<String>) {
        for key in keys {
            assert_eq!(client.send("DELETE", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await.0, 204);
            self.objects.remove(&key);
        }
    }

    /// Boots the server and writes objects, while each read and write of disk `number` fails with probability `chance`.
    fn run_with_errors(&mut self, number: u64, chance: f64) {
        self.boot(async |machine, client| {
            machine.files(number).set_plan(FaultPlan {
                read_error: chance,
                write_error: chance,
                ..FaultPlan::default()
            });
            for _ in 0..6 {
                machine.write(client, 3, 60_000).await;
            }
        });
    }
}

fn drive(status: &ClusterStatus, number: u64) -> &Drive {
    status.drives.iter().find(|drive| disk(number).as_os_str() == &*drive.path).unwrap()
}

async fn scrub(client: &Client) {
    post(client, "scrub", json!({ "bytes_per_second": 1 << 30 })).await;
    sleep(Duration::from_secs(30)).await;
}

async fn until_only_lost_data_is_degraded(client: &Client) {
    until(client, "all readable data is redundant", |status| {
        let total = &status.degraded.total;
        total.by_margin.is_empty()
            && total.unreachable.versions == 0
            && status.data.stripes_degraded == status.data.stripes_lost
    })
    .await;
}

fn simulate(seed: u64) -> Vec<String> {
    let drives = [1, 2, 2, 3, 4, 6][(seed % 6) as usize];
    let mut machine = Machine::new(seed, drives);
    machine.boot(async |machine, client| {
        for (count, bytes) in [(40, 5000), (20, 50_000), (1, 200_000)] {
            assert!(machine.write(client, count, bytes).await);
        }
    });
    let flaky = machine.world.rng.random_range(1..=drives);
    (0..machine.world.rng.random_range(0..4)).for_each(|_| machine.run_with_errors(flaky, 0.1));
    machine.boot(async |_, client| post(client, "drives/clear", json!({ "drive": disk(flaky) })).await);
    let lost = machine.world.rng.random_range(0..=Geometry::standard_for(drives as usize).tolerance() as u64);
    machine.boot(async |machine, client| {
        let is_whole = |status: &ClusterStatus| {
            status.verdict().level.is_healthy() && state(status, flaky) == Some(DriveState::Active)
        };
        let status = until(client, "the cleared drive returns", is_whole).await;
        assert_eq!(machine.check_unreadable(client).await, BTreeSet::new(), "intermittent errors lose nothing");
        machine.without = (1..=lost).map(|number| drive(&status, number).id.parse().unwrap()).collect();
        sleep(Duration::from_secs(3)).await;
    });
    machine.listed.retain(|number| *number > lost);
    (lost + 1..=drives).for_each(|number| machine.damage_at_random(number));
    let mut unreadable = BTreeSet::new();
    machine.boot(async |machine, client| {
        for old in 1..=lost {
            machine.mount(10 + old);
            post(client, "drives", json!({ "path": disk(10 + old), "replaces": disk(old) })).await;
        }
        scrub(client).await;
        until_only_lost_data_is_degraded(client).await;
        unreadable = machine.check_unreadable(client).await;
    });
    machine.boot(async |machine, client| {
        assert_eq!(machine.check_unreadable(client).await, unreadable, "after a restart");
        if let Some(stranded) = status(client).await.drives.iter().find(|drive| drive.stranded) {
            // Unmount the disks first, because an attached disk cannot be abandoned.
            (1..=lost).for_each(|number| machine.disks.unmount(&disk(number)));
            post(client, "drives/abandon", json!({ "drive": stranded.id })).await;
        }
        machine.delete(client, unreadable).await;
        until(client, "the verdict recovers", |status| status.verdict().level.is_healthy()).await;
        assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
    });
    machine.world.trace
}

#[test]
fn unreadable_lists_exactly_the_failing_objects() {
    Seeds { test: "unreadable_lists_exactly_the_failing_objects", default_count: 12, long_count: 300 }.run(simulate);
}

fn with_shared_stripes(drives: u64, scenario: impl FnOnce(&mut Machine) + Send) {
    with_large_stack(|| {
        let mut machine = Machine::new(1, drives);
        machine.boot(async |machine, client| assert!(machine.write(client, 30, 40_000).await));
        scenario(&mut machine);
    });
}

#[test]
fn bad_block_strands_one_object_and_its_drive_can_be_abandoned() {
    for is_unreadable in [false, true] {
        with_shared_stripes(1, |machine| {
            let lost = BTreeSet::from([machine.damage_object(1, 7, is_unreadable)]);
            machine.boot(async |machine, client| {
                machine.mount(2);
                post(client, "drives", json!({ "path": disk(2) })).await;
                post(client, "repair", json!({ "action": "pause" })).await;
                post(client, "drain", json!({ "name": disk(1) })).await;
                scrub(client).await;
                assert_eq!(machine.check_unreadable(client).await, lost);
                let abandon = json!({ "drive": disk(1) });
                assert_eq!(
                    client.send("POST", "/.cairn/v1/drives/abandon", "", abandon.to_string().into()).await.0,
                    409
                );
                post(client, "repair", json!({ "action": "resume" })).await;
                until(client, "the end of the drain", |status| drive(status, 1).stranded).await;
                post(client, "drives/abandon", abandon).await;
                sleep(Duration::from_secs(60)).await;
            });
            machine.listed = vec![2];
            machine.boot(async |machine, client| assert_eq!(machine.check_unreadable(client).await, lost));
        });
    }
}

/// Copies `length` bytes from the start of the object `source` with UploadPartCopy. Returns the query and the body that complete
/// the upload.
async fn copy_start(client: &Client, source: &str, length: usize, path: &str) -> (String, Bytes) {
    let element = |xml: Bytes, name: &str| {
        String::from_utf8_lossy(&xml).split(['<', '>']).skip_while(|it| *it != name).nth(1).unwrap().to_owned()
    };
    let upload = element(client.send("POST", path, "uploads=", Bytes::new()).await.1, "UploadId");
    let (source, range) = (format!("{BUCKET}/{source}"), format!("bytes=0-{}", length - 1));
    let headers = [("x-amz-copy-source", &*source), ("x-amz-copy-source-range", &*range)];
    let query = format!("partNumber=1&uploadId={upload}");
    let request = MixRequest { method: "PUT", path, query: &query, headers: &headers, body: Bytes::new(), key: None };
    let part = format!("<PartNumber>1</PartNumber><ETag>{}</ETag>", element(client.request(request).await.2, "ETag"));
    let parts = format!("<CompleteMultipartUpload><Part>{part}</Part></CompleteMultipartUpload>");
    (format!("uploadId={upload}"), parts.into())
}

#[test]
fn drive_cannot_be_abandoned_while_it_has_a_copy_of_the_intact_part_of_a_lost_object() {
    with_large_stack(|| {
        let mut machine = Machine::new(1, 1);
        let [intact, damaged] = ["intact", "damaged"].map(|key| format!("/{BUCKET}/{key}"));
        let mut completion = Default::default();
        machine.boot(async |machine, client| {
            assert!(machine.write(client, 1, 900_000).await);
            let source = machine.objects.keys().next().unwrap();
            completion = copy_start(client, source, 200_000, &intact).await;
            let (query, parts) = copy_start(client, source, 800_000, &damaged).await;
            assert_eq!(client.send("POST", &damaged, &query, parts).await.0, 200);
        });
        let source = machine.damage_object(1, 0, false);
        machine.boot(async |machine, client| {
            machine.mount(2);
            post(client, "drives", json!({ "path": disk(2) })).await;
            post(client, "drain", json!({ "name": disk(1) })).await;
            until(client, "the end of the drain", |status| drive(status, 1).stranded).await;
            let abandon = json!({ "drive": disk(1) });
            let assert_refused = async |reason: &str| {
                let body = abandon.to_string().into();
                let (code, error) = client.send("POST", "/.cairn/v1/drives/abandon", "", body).await;
                assert!(code == 409 && String::from_utf8_lossy(&error).contains(reason), "{code} {error:?}");
            };
            assert_refused("an unfinished upload").await;
            assert_eq!(client.send("POST", &intact, &completion.0, completion.1).await.0, 200);
            assert_refused(&format!(r#"\"intact\" in bucket {BUCKET}"#)).await;
            let expected = machine.objects[&source].slice(..200_000);
            assert_eq!(client.send("GET", &intact, "", Bytes::new()).await, (200, expected));
            assert_eq!(client.send("DELETE", &intact, "", Bytes::new()).await.0, 204);
            post(client, "drives/abandon", abandon).await;
        });
    });
}

#[test]
fn copy_that_races_with_abandoning_a_drive_is_not_lost() {
    with_large_stack(|| {
        let mut machine = Machine::new(1, 1);
        machine.boot(async |machine, client| assert!(machine.write(client, 1, 900_000).await));
        let source = machine.damage_object(1, 0, false);
        machine.boot(async |machine, client| {
            // A copy that is about to share data holds such a view.
            let earlier_view = machine.metadata.as_ref().unwrap().read_stale();
            machine.mount(2);
            post(client, "drives", json!({ "path": disk(2) })).await;
            post(client, "drain", json!({ "name": disk(1) })).await;
            until(client, "the end of the drain", |status| drive(status, 1).stranded).await;
            let abandon = json!({ "drive": disk(1) });
            assert_eq!(client.send("POST", "/.cairn/v1/drives/abandon", "", abandon.to_string().into()).await.0, 503);
            drop(earlier_view);

            let path = format!("/{BUCKET}/copy");
            let (query, parts) = copy_start(client, &source, 200_000, &path).await;
            assert_eq!(client.send("POST", &path, &query, parts).await.0, 200);
            post(client, "drives/abandon", abandon).await;
            sleep(Duration::from_secs(60)).await;
            let expected = machine.objects[&source].slice(..200_000);
            assert_eq!(client.send("GET", &path, "", Bytes::new()).await, (200, expected));
        });
    });
}

#[test]
fn drive_cannot_be_abandoned_once_its_read_error_has_ended() {
    with_shared_stripes(1, |machine| {
        machine.damage_object(1, 7, true);
        machine.boot(async |machine, client| {
            machine.mount(2);
            post(client, "drives", json!({ "path": disk(2) })).await;
            post(client, "drain", json!({ "name": disk(1) })).await;
            until(client, "the end of the drain", |status| drive(status, 1).stranded).await;
            for (path, ..) in machine.pages(1) {
                machine.files(1).set_unreadable(&path, 1 << 40..2 << 40).unwrap();
            }
            let abandon = json!({ "drive": disk(1) }).to_string();
            assert_eq!(client.send("POST", "/.cairn/v1/drives/abandon", "", abandon.into()).await.0, 409);
            until(client, "the removal", |status| state(status, 1).is_none()).await;
            assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
        });
    });
}

#[test]
fn damage_that_a_reader_finds_survives_a_restart_until_the_object_is_deleted() {
    with_shared_stripes(1, |machine| {
        machine.boot(async |_, client| scrub(client).await);
        let key = machine.damage_object(1, 7, false);
        machine.boot(async |_, client| {
            assert_eq!(client.send("GET", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await.0, 500);
            sleep(Duration::from_secs(10)).await;
        });
        machine.boot(async |machine, client| {
            assert_eq!(machine.check_unreadable(client).await, [key.clone()].into());
            machine.delete(client, [key].into()).await;
            sleep(Duration::from_secs(15)).await;
            let status = status(client).await;
            assert!(status.verdict().level.is_healthy(), "{:?}", status.verdict());
            assert_eq!(drive(&status, 1).condition, Some(DriveCondition::Suspect));
        });
    });
}

#[test]
fn stripe_whose_chunks_are_all_damaged_is_rebuilt_row_by_row() {
    with_shared_stripes(2, |machine| {
        machine.damage_object(1, 7, false);
        machine.damage_object(2, 8, true);
        machine.boot(async |machine, client| {
            post(client, "repair", json!({ "action": "pause" })).await;
            scrub(client).await;
            let data = status(client).await.data;
            assert_eq!((data.stripes_degraded, data.chunks_missing), (1, 2));
            assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
            post(client, "repair", json!({ "action": "resume" })).await;
            until(client, "full redundancy", |status| status.fully_redundant).await;
        });
    });
}

#[test]
fn verdict_warns_at_once_of_another_bad_block_in_a_damaged_chunk() {
    with_shared_stripes(2, |machine| {
        let key = machine.damage_object(1, 7, false);
        machine.damage_object(2, 8, false);
        machine.boot(async |machine, client| {
            post(client, "repair", json!({ "action": "pause" })).await;
            scrub(client).await;
            assert_eq!(status(client).await.verdict().level, SafetyLevel::AtRisk);
            machine.damage_object(2, 7, false);
            assert_ne!(client.send("GET", &format!("/{BUCKET}/{key}"), "", Bytes::new()).await.0, 200);
            assert_eq!(
                sentence(&status(client).await),
                "Some of your data may be unreadable; a background job is paused"
            );
            for _ in 0..300 {
                assert!(status(client).await.verdict().level >= SafetyLevel::MayBeUnreadable);
                sleep(Duration::from_millis(100)).await;
            }
            assert_eq!(status(client).await.verdict().level, SafetyLevel::Lost);
        });
    });
}

#[test]
fn dropped_drive_supplies_a_block_that_the_other_has_lost() {
    with_shared_stripes(2, |machine| {
        (0..2).for_each(|_| machine.run_with_errors(2, 1.0));
        machine.boot(async |machine, client| {
            until(client, "the loss", |status| state(status, 2) == Some(DriveState::Lost)).await;
            post(client, "repair", json!({ "action": "pause" })).await;
            machine.damage_object(1, 7, false);
            scrub(client).await;
            assert_eq!(status(client).await.verdict().level, SafetyLevel::AtRisk);
            assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
            post(client, "repair", json!({ "action": "resume" })).await;
            sleep(Duration::from_secs(120)).await;
            machine.files(2).set_plan(FaultPlan { read_error: 1.0, ..FaultPlan::default() });
            assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
        });
    });
}

#[test]
fn block_that_a_dropped_drive_has_lost_too_is_lost_during_a_pause() {
    with_shared_stripes(2, |machine| {
        (0..2).for_each(|_| machine.run_with_errors(2, 1.0));
        machine.boot(async |machine, client| {
            until(client, "the loss", |status| state(status, 2) == Some(DriveState::Lost)).await;
            post(client, "repair", json!({ "action": "pause" })).await;
            let lost = BTreeSet::from([1, 2].map(|number| machine.damage_object(number, 7, false)));
            scrub(client).await;
            until(client, "the verdict", |status| status.verdict().level == SafetyLevel::Lost).await;
            sleep(Duration::from_secs(60)).await;
            assert_eq!(status(client).await.verdict().level, SafetyLevel::Lost);
            assert_eq!(machine.check_unreadable(client).await, lost);
        });
    });
}

#[test]
fn dropped_drive_is_still_read_after_another_has_failed_and_after_its_replacement() {
    with_shared_stripes(3, |machine| {
        machine.boot(async |_, client| _ = post(client, "repair", json!({ "action": "pause" })).await);
        (0..2).for_each(|_| machine.run_with_errors(2, 1.0));
        machine.boot(async |machine, client| {
            until(client, "the loss", |status| state(status, 2) == Some(DriveState::Lost)).await;
            machine.mount(4);
            post(client, "drives", json!({ "replaces": disk(2), "path": disk(4) })).await;
            sleep(Duration::from_secs(60)).await;
            machine.files(3).set_plan(FaultPlan { read_error: 1.0, ..FaultPlan::default() });
            scrub(client).await;
            assert_eq!(machine.compare_unreadable(client).await, BTreeSet::new());
            // More drives have failed than 2+1 tolerates, so the verdict must warn although every object is still readable.
            assert_eq!(status(client).await.verdict().level, SafetyLevel::MayBeUnreadable);
        });
    });
}

#[test]
fn replaced_drive_cannot_be_abandoned_before_a_restart_has_read_it() {
    with_shared_stripes(2, |machine| {
        (0..2).for_each(|_| machine.run_with_errors(2, 1.0));
        machine.boot(async |machine, client| {
            until(client, "the loss", |status| state(status, 2) == Some(DriveState::Lost)).await;
            machine.damage_object(1, 7, false);
            machine.files(2).set_plan(FaultPlan { read_error: 1.0, ..FaultPlan::default() });
            machine.mount(3);
            post(client, "drives", json!({ "replaces": disk(2), "path": disk(3) })).await;
            until(client, "the end of the rebuild", |status| drive(status, 2).stranded).await;
            let abandon = json!({ "drive": disk(2) }).to_string();
            for read_error in [1.0, 0.0] {
                machine.files(2).set_plan(FaultPlan { read_error, ..FaultPlan::default() });
                assert_eq!(client.send("POST", "/.cairn/v1/drives/abandon", "", abandon.clone().into()).await.0, 409);
            }
        });
        machine.boot(async |machine, client| {
            until(client, "full redundancy", |status| status.fully_redundant).await;
            assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
        });
    });
}

#[test]
fn mirror_keeps_writing_if_a_cleared_drive_fails_before_it_has_caught_up() {
    with_shared_stripes(2, |machine| {
        machine.boot(async |_, client| _ = post(client, "repair", json!({ "action": "pause" })).await);
        for _ in 0..2 {
            (0..2).for_each(|_| machine.run_with_errors(2, 1.0));
            machine.boot(async |machine, client| {
                until(client, "the loss", |status| state(status, 2) == Some(DriveState::Lost)).await;
                assert!(machine.write(client, 5, 200_000).await);
                post(client, "drives/clear", json!({ "drive": disk(2) })).await;
            });
            machine.boot(async |_, client| {
                _ = until(client, "the return", |status| state(status, 2) == Some(DriveState::Active)).await
            });
        }
    });
}

#[test]
fn drive_is_dropped_at_its_second_failure_until_it_is_cleared() {
    with_shared_stripes(2, |machine| {
        machine.run_with_errors(2, 1.0);
        machine.boot(async |_, client| {
            assert_eq!(drive(&status(client).await, 2).condition, Some(DriveCondition::Suspect))
        });
        machine.run_with_errors(2, 1.0);
        machine.boot(async |machine, client| {
            let status = until(client, "the loss", |status| state(status, 2) == Some(DriveState::Lost)).await;
            assert_eq!(drive(&status, 2).condition, Some(DriveCondition::Failed));
            assert_eq!(status.metadata.log_drives, [drive(&status, 1).id.clone()]);
            assert!(machine.write(client, 5, 200_000).await);
            post(client, "drives/clear", json!({ "drive": disk(2) })).await;
        });
        machine.boot(async |machine, client| {
            let status = until(client, "full redundancy", |status| status.fully_redundant).await;
            assert_eq!(drive(&status, 2).condition, Some(DriveCondition::Healthy));
            assert_eq!(machine.check_unreadable(client).await, BTreeSet::new());
        });
    });
}

/// The applier asserts that no entry steps over more than a bounded number of tombstones.
#[test]
fn deleting_the_versions_of_a_key_newest_first_takes_bounded_work() {
    with_large_stack(|| {
        Machine::new(1, 1).boot(async |_, client| {
            let path = format!("/{BUCKET}");
            let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
            assert_eq!(client.send("PUT", &path, "versioning=", versioning.into()).await.0, 200);
            let mut versions = Vec::new();
            for _ in 0..600 {
                let (_, headers, _) = client.exchange("DELETE", &format!("{path}/key"), "", Bytes::new()).await;
                versions.push(headers["x-amz-version-id"].to_str().unwrap().to_owned());
            }
            versions.reverse();
            for batch in versions.chunks(200) {
                let object = |version| format!("<Object><Key>key</Key><VersionId>{version}</VersionId></Object>");
                let body = format!("<Delete>{}</Delete>", String::from_iter(batch.iter().map(object)));
                let (code, response) = client.send("POST", &path, "delete=", body.into()).await;
                assert!(code == 200 && !String::from_utf8_lossy(&response).contains("<Error>"), "{response:?}");
            }
        });
    });
}

//! Full disks are an ordinary state: writes are refused with 507, and reads, deletes, garbage collection and restarts work.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::disks::{Filler, in_mount_namespace, leave_free, mount};
use cairn_harness::server::Launch;
use cairn_harness::{Response, S3, Server, Testbed};
use cairn_node::config::credentials::Credentials;
use futures::future::join_all;
use futures::{StreamExt, stream};

use crate::workload::BUCKET;
use crate::{CAIRN, long};

const DISK_BYTES: u64 = 320 << 20;

/// The free space of each disk before a test fills it: the headroom for metadata, plus about 33 MiB for data.
const FREE_BYTES: u64 = 80 << 20;

const TIMEOUT: Duration = Duration::from_secs(180);

const MACHINES: [&str; 3] = ["one", "two", "three"];

const LARGE: usize = 3 << 20;
const SMALL: usize = 48 << 10;
const EMPTY: usize = 0;

enum Deployment {
    Standalone(Option<Server>),
    Cluster(Testbed),
}

impl Deployment {
    fn s3(&self) -> S3 {
        match self {
            Self::Standalone(server) => server.as_ref().unwrap().s3(),
            Self::Cluster(testbed) => {
                let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
                S3::new(&testbed.address("http://10.0.0.1:9000"), key)
            }
        }
    }

    fn cli(&mut self, command: &str) -> (String, i32) {
        match self {
            Self::Standalone(server) => server.as_ref().unwrap().cli(&command.split(' ').collect::<Vec<_>>()),
            Self::Cluster(testbed) => testbed.run("one", &format!("cairn {command}")),
        }
    }

    /// Kills every process and starts it again.
    fn kill_and_restart(&mut self) {
        match self {
            Self::Standalone(server) => {
                *server = Some(Launch { args: Vec::new(), ..server.take().unwrap().kill() }.start())
            }
            Self::Cluster(testbed) => MACHINES.iter().rev().for_each(|machine| {
                testbed.kill(machine);
                testbed.start(machine);
            }),
        }
    }

    async fn wait_for(&mut self, what: &str, holds: impl Fn(&serde_json::Value) -> bool) -> serde_json::Value {
        let started = Instant::now();
        loop {
            let text = self.cli("status --json").0;
            match serde_json::from_str(&text) {
                Ok(status) if holds(&status) => {
                    eprintln!("{what}: after {:?}", started.elapsed());
                    return status;
                }
                _ => assert!(started.elapsed() < TIMEOUT, "timed out: {what}\n{text}"),
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
    }
}

/// Long keys make large rows, so that few empty objects fill the metadata.
fn key(size: usize, number: usize) -> String {
    format!("{size}/{number}/{}", "k".repeat(950))
}

fn body(size: usize, number: usize) -> Bytes {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

fn assert_refused(what: &str, response: &Response) {
    let Response::Received(status, text) = response else { panic!("{what}: {response:?}") };
    let text = String::from_utf8_lossy(text);
    assert!(*status == 507 && text.contains("InsufficientCapacity") && text.contains("full"), "{what}: {response:?}");
}

/// Writes objects of one size until every client is refused. Returns those that were acknowledged.
async fn fill(s3: &S3, size: usize) -> Vec<(usize, usize)> {
    let clients = if size == LARGE { 2 } else { 32 };
    let padding = "m".repeat(1900);
    let client = async |first: usize| {
        let mut written = Vec::new();
        for number in (first..1_000_000).step_by(clients) {
            let path = format!("/{BUCKET}/{}", key(size, number));
            match s3.request("PUT", &path, "", &[("content-disposition", &padding)], body(size, number)).await {
                response if response.is_success() => written.push((size, number)),
                response if response.waits_for_space() => tokio::time::sleep(Duration::from_millis(100)).await,
                refused => {
                    assert_refused("an object", &refused);
                    return written;
                }
            }
        }
        panic!("more objects of {size} bytes are accepted than can fit");
    };
    let written = join_all((0..clients).map(client)).await.concat();
    eprintln!("{} objects of {size} bytes were accepted", written.len());
    written
}

async fn read_back(s3: &S3, objects: &[(usize, usize)]) {
    let read = async |&(size, number): &(usize, usize)| {
        assert!(s3.get(BUCKET, &key(size, number)).await.ok() == body(size, number), "object {number} of {size} bytes");
    };
    stream::iter(objects).for_each_concurrent(32, read).await;
}

/// A request that succeeds is repeated, because a memtable flush frees space briefly, until the `Filler` takes it.
async fn assert_all_additions_are_refused(s3: &S3, existing: &str) {
    let tags = Bytes::from("<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>");
    let (bucket, object, new) = (format!("/{BUCKET}"), format!("/{BUCKET}/{existing}"), format!("/{BUCKET}/new"));
    let objects = [EMPTY, 100, SMALL, LARGE].map(|size| ("PUT", new.as_str(), "", body(size, 0)));
    let others = [
        ("PUT", "/another", "", Bytes::new()),
        ("POST", &object, "uploads=", Bytes::new()),
        ("PUT", &object, "tagging=", tags.clone()),
        ("PUT", &bucket, "tagging=", tags),
    ];
    let started = Instant::now();
    for (method, path, query, body) in objects.into_iter().chain(others) {
        let mut response = s3.request(method, path, query, &[], body.clone()).await;
        while (response.is_success() || response.status() == Some(409)) && started.elapsed() < TIMEOUT {
            tokio::time::sleep(Duration::from_millis(250)).await;
            response = s3.request(method, path, query, &[], body.clone()).await;
        }
        assert_refused(&format!("{method} {path}?{query}"), &response);
    }
    s3.delete(BUCKET, "new").await.ok();
}

fn assert_reported_as_full(deployment: &mut Deployment) {
    let (status, code) = deployment.cli("status");
    let first = status.lines().next().unwrap();
    assert!(
        code != 0 && first.starts_with("FULL: ") && first.contains("disk-") && first.contains("% used"),
        "{status}"
    );
    let (doctor, code) = deployment.cli("doctor");
    assert!(code != 0 && doctor.contains("is full (") && doctor.contains("remove other programs' files"), "{doctor}");
}

fn refuses_everything(status: &serde_json::Value) -> bool {
    status["capacity"]["full_nodes"].as_array().is_some_and(|nodes| !nodes.is_empty())
}

async fn fill_and_recover(deployment: &mut Deployment, disks: &[PathBuf], order: [usize; 3]) {
    let s3 = deployment.s3();
    s3.make_bucket(BUCKET).await.ok();
    deployment.wait_for("healthy", |status| status["fully_redundant"] == true).await;
    disks.iter().for_each(|disk| leave_free(disk, FREE_BYTES));
    let mut written = Vec::new();
    for size in order {
        written.extend(fill(&s3, size).await);
    }
    assert!(written.iter().filter(|(size, _)| *size == order[0]).count() > 10);
    assert_reported_as_full(deployment);

    // From here on, the filler takes any space that is freed.
    let filler = Filler::start(disks);
    deployment.kill_and_restart();
    deployment.wait_for("full after the restart", refuses_everything).await;
    let s3 = deployment.s3();
    assert_all_additions_are_refused(&s3, &key(written[0].0, written[0].1)).await;
    assert_reported_as_full(deployment);
    // Keep every 16th object of the list. Selecting by object number could keep all that one client wrote, because each client's
    // numbers can be 32 apart.
    let (kept, deleted): (Vec<_>, Vec<_>) = written.into_iter().enumerate().partition(|(at, _)| at % 16 == 0);
    let [kept, deleted] = [kept, deleted].map(|objects| Vec::from_iter(objects.into_iter().map(|(_, object)| object)));
    read_back(&s3, &deleted).await;
    let delete = async |&(size, number): &(usize, usize)| drop(s3.delete(BUCKET, &key(size, number)).await.ok());
    stream::iter(&deleted).for_each_concurrent(32, delete).await;
    deployment.kill_and_restart();
    let collected = |status: &serde_json::Value| {
        let drives = status["drives"].as_array().unwrap();
        status["fully_redundant"] == true && drives.iter().all(|drive| drive["garbage_bytes"] == 0)
    };
    let status = deployment.wait_for("garbage is collected", collected).await;
    assert_eq!(status["stored"]["objects"], kept.len());
    assert!(status["drives"].as_array().unwrap().iter().all(|drive| drive["errors"] == 0), "{status}");

    // Dropping the filler releases only the space that the deletes have freed.
    drop(filler);
    deployment.wait_for("space again", |status| status["capacity"]["state"] != "full").await;
    let s3 = deployment.s3();
    let again = order.map(|size| (size, 1_000_000));
    for (size, number) in again {
        put_when_admitted(&s3, size, number).await;
    }
    read_back(&s3, &[&kept[..], &again].concat()).await;
    let (audit, code) = deployment.cli("audit --physical");
    assert_eq!(code, 0, "{audit}");
}

/// Retries a PUT until it is admitted, because the gateway learns of freed space with a short delay.
async fn put_when_admitted(s3: &S3, size: usize, number: usize) {
    let started = Instant::now();
    loop {
        let response =
            s3.request("PUT", &format!("/{BUCKET}/{}", key(size, number)), "", &[], body(size, number)).await;
        if response.is_success() {
            return;
        }
        if !response.waits_for_space() {
            assert_refused("an object", &response);
        }
        assert!(started.elapsed() < TIMEOUT, "writes are still refused");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a scenario for the usual order of object sizes, and in the long mode for all six. Each has a directory of its own.
fn in_orders(name: &str, usual: [usize; 3], scenario: impl AsyncFn(&Path, [usize; 3]) -> Vec<PathBuf>) {
    in_mount_namespace(name, |home| {
        let [a, b, c] = usual;
        let orders = [[a, b, c], [a, c, b], [b, a, c], [b, c, a], [c, a, b], [c, b, a]];
        for (number, order) in orders.into_iter().enumerate().take(if long() { 6 } else { 1 }) {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let disks = runtime.block_on(scenario(&home.join(number.to_string()), order));
            assert!(std::process::Command::new("umount").args(disks).status().unwrap().success());
        }
    });
}

#[test]
fn server_survives_full_disks() {
    in_orders("full::server_survives_full_disks", [LARGE, SMALL, EMPTY], async |home, order| {
        let disks: Vec<PathBuf> = (1..=6).map(|number| home.join(format!("disk-{number}"))).collect();
        disks.iter().for_each(|disk| mount(disk, DISK_BYTES));
        let drives: Vec<PathBuf> =
            (1..).zip(&disks).map(|(number, disk)| disk.join(format!("disk-{number}"))).collect();
        // The state directory is on a disk that fills up, too.
        let server = Launch::server(CAIRN, &disks[0].join("state"), &drives).args(&["--form"]).start();
        fill_and_recover(&mut Deployment::Standalone(Some(server)), &disks, order).await;
        disks
    });
}

#[test]
fn cluster_survives_full_disks() {
    in_orders("full::cluster_survives_full_disks", [EMPTY, SMALL, LARGE], async |home, order| {
        let mut testbed = Testbed::new(CAIRN, home).with_grace(600);
        let of = |machine| ["/srv/a", "/srv/b"].map(|disk| testbed.path(machine, disk));
        let disks = MACHINES.map(of).concat();
        disks.iter().for_each(|disk| mount(disk, DISK_BYTES));
        testbed.form(&MACHINES, "/srv/a/disk-1 /srv/b/disk-2", &[]);
        let mut cluster = Deployment::Cluster(testbed);
        fill_and_recover(&mut cluster, &disks, order).await;

        // Every node stores all rows, so one full node stops writes through the others.
        let (s3, filler) = (cluster.s3(), Filler::start(&disks[4..]));
        cluster.wait_for("the third node is full", refuses_everything).await;
        assert_all_additions_are_refused(&s3, &key(EMPTY, 1_000_000)).await;
        s3.delete(BUCKET, &key(EMPTY, 1_000_000)).await.ok();
        drop(filler);
        put_when_admitted(&s3, EMPTY, 1_000_000).await;
        disks
    });
}

#[test]
fn small_drive_is_refused_with_the_minimum() {
    in_mount_namespace("full::small_drive_is_refused_with_the_minimum", |home| {
        let mut testbed = Testbed::new(CAIRN, home);
        let small = testbed.path("one", "/srv/small");
        mount(&small, 128 << 20);
        let words = ["/srv/small/d is too small", "minimum is 200 MiB"];
        let node = |number: u8, secret: &str| {
            format!(
                "timeout 60 cairn server --state /var/lib/cairn --peers 10.0.0.1 --peer-listen 10.0.0.{number}:7000 --cluster-secret {secret}"
            )
        };
        testbed.assert_fails(
            "one",
            "cairn server --form --listen 10.0.0.1:9000 --state /var/lib/cairn /srv/a /srv/small/d",
            &words,
        );
        testbed.assert_fails("one", &format!("{} /srv/a /srv/small/d", node(1, &"secret".repeat(8))), &words);
        assert!(!testbed.path("one", "/srv/a").exists() && !small.join("d").exists(), "nothing was formatted");
        let token = testbed.form(&["one"], "/srv/a /srv/b", &[]);
        std::fs::create_dir(small.join("d")).unwrap();
        testbed.assert_fails("one", "cairn drive add /srv/small/d", &words);
        mount(&testbed.path("two", "/srv/small"), 128 << 20);
        testbed.assert_fails("two", &format!("{} /srv/small/d", node(2, &token)), &words);
    });
}

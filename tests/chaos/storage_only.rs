//! Storage-only nodes: they store their share of the chunks and no metadata, and operators can treat them like other nodes.

use std::fs;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::trail::{self, assert_recorded};
use cairn_harness::{S3, Seed, Testbed, seed};
use cairn_node::config::credentials::Credentials;
use cairn_node::config::node::Role;
use cairn_node::config::sources::Settings;
use serde_json::Value;

use crate::scrubbing::try_corrupt;
use crate::workload::BUCKET;
use crate::{CAIRN, destroy};

const TIMEOUT: Duration = Duration::from_secs(120);

const DISKS: &str = "/srv/disk-1 /srv/disk-2";

const STORAGE: [&str; 3] = ["four", "five", "six"];

/// Starts three full nodes and these storage-only nodes, and stores objects.
async fn start(testbed: &mut Testbed, storage: &[&str]) -> (S3, Vec<Bytes>) {
    let token = testbed.form(&["one", "two", "three"], DISKS, &[]);
    for (machine, number) in storage.iter().zip(4..) {
        let addresses = format!("--peer-listen 10.0.0.{number}:7000 --metrics 10.0.0.{number}:9200");
        testbed.configure(machine, &format!("{DISKS} {addresses} --roles storage"), Some(&token));
        testbed.start(machine);
    }
    testbed.run_ok("one", "cairn profile set-default 4+2 --yes");
    let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let s3 = S3::new(&testbed.address("http://10.0.0.1:9000"), key);
    wait_until(testbed, "all drives accept writes", is_healthy);
    s3.make_bucket(BUCKET).await.ok();
    let mut generator = Seed::take("objects on storage-only nodes").generator();
    let bodies: Vec<Bytes> = (0..20).map(|_| seed::bytes(&mut generator, 200_000)).collect();
    for (number, body) in bodies.iter().enumerate() {
        s3.put(BUCKET, &number.to_string(), body.clone()).await.ok();
    }
    (s3, bodies)
}

async fn assert_readable(s3: &S3, bodies: &[Bytes]) {
    for (number, body) in bodies.iter().enumerate() {
        assert!(s3.get(BUCKET, &number.to_string()).await.ok() == body, "object {number} differs");
    }
}

fn wait_until(testbed: &mut Testbed, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&testbed.run("one", "cairn status --json").0).unwrap_or_default();
        if status["fully_redundant"].is_boolean() && condition(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}: {status:#}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn is_healthy(status: &Value) -> bool {
    status["fully_redundant"] == true && status["nodes"].as_array().unwrap().iter().all(|it| it["liveness"] == "alive")
}

fn of_machine(list: &Value, number: u8) -> impl Iterator<Item = &Value> {
    let address = format!("10.0.0.{number}:7000");
    list.as_array().unwrap().iter().filter(move |item| item["address"] == *address)
}

fn node(status: &Value, number: u8) -> &Value {
    of_machine(&status["nodes"], number).next().unwrap()
}

fn chunks(status: &Value, number: u8) -> u64 {
    of_machine(&status["drives"], number).map(|drive| drive["chunks"].as_u64().unwrap()).sum()
}

/// The number of log and run files on a machine.
fn metadata_files(testbed: &Testbed, machine: &str) -> usize {
    let dirs = DISKS.split(' ').flat_map(|disk| ["log", "runs"].map(|dir| format!("{disk}/{dir}")));
    dirs.map(|dir| fs::read_dir(testbed.path(machine, &dir)).unwrap().count()).sum()
}

fn set_roles(testbed: &Testbed, machine: &str, roles: &[Role]) {
    let path = testbed.path(machine, "/etc/cairn/node.toml");
    let mut config = Settings::from_file(&path).resolve().unwrap();
    config.roles = roles.iter().copied().collect();
    fs::write(&path, config.to_toml().unwrap()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_only_nodes_are_operated_like_other_nodes() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (s3, bodies) = start(&mut testbed, &STORAGE).await;
    let status = wait_until(&mut testbed, "the cluster is healthy", is_healthy);
    for number in 1..=6 {
        assert!(chunks(&status, number) > 0, "machine {number}: {status:#}");
        assert_eq!(node(&status, number)["storage_only"], number > 3);
        assert_eq!(node(&status, number)["member"].is_null(), number > 3);
    }
    assert!(metadata_files(&testbed, "one") > 0);
    assert_eq!(STORAGE.map(|machine| metadata_files(&testbed, machine)), [0; 3]);

    assert!(testbed.run_ok("one", "cairn status").contains("6 of 6 alive (3 storage-only), 3 voters"));
    assert_eq!(testbed.run_ok("two", "cairn node ls").matches("storage-only").count(), 3);
    testbed.run_ok("one", "cairn doctor");
    testbed.run_ok("one", "cairn node can-stop 10.0.0.4:7000 --wait --timeout 60s");
    assert_eq!(testbed.run_ok("one", "cairn secret rotate").matches(":7000").count(), 6);
    assert!(testbed.run_ok("one", "cairn drive identify 10.0.0.5:7000:disk-1").contains("Directory"));
    assert_eq!(testbed.run_ok("four", "cairn health"), "ready\n");
    testbed.assert_fails("four", "cairn status", &["storage-only", "http://10.0.0.1:9000"]);
    let remote = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b cairn status --endpoint http://10.0.0.4:9200";
    testbed.assert_fails("one", remote, &["storage-only", "http://10.0.0.1:9000"]);
    let url = testbed.address("http://10.0.0.4:9200/metrics");
    let metrics = cairn_harness::s3::unsigned("GET", &url, Bytes::new());
    let metrics = String::from_utf8(metrics.await.ok().to_vec()).unwrap();
    assert!(metrics.contains("cairn_ready 1") && metrics.contains("cairn_engine_chunks{"), "{metrics}");

    // Only a scrub finds this damage, because nothing reads the object.
    let dirs = STORAGE.map(|machine| testbed.path(machine, "/srv"));
    let corrupt = |body: &Bytes| dirs.iter().find_map(|dir| try_corrupt(dir, &body[..64]));
    bodies.iter().find_map(corrupt).expect("some object begins on a storage-only node");
    testbed.run_ok("one", "cairn scrub start --bytes-per-second 1GiB");
    wait_until(&mut testbed, "the chunk is rebuilt", |it| it["repair"]["chunks_rebuilt"] == 1 && is_healthy(it));

    destroy(testbed.path("four", "/srv/disk-2"));
    wait_until(&mut testbed, "the drive has failed", |it| {
        of_machine(&it["drives"], 4).any(|it| it["problem"].is_string() || it["state"] == "lost")
    });
    fs::create_dir(testbed.path("four", "/srv/disk-3")).unwrap();
    // Let the shell build the path. The testbed would map a literal path to machine `one`, which runs the command.
    let replace = "cairn drive replace disk-2 $(cd ../four/srv; pwd)/disk-3 --node 10.0.0.4:7000";
    assert!(testbed.run_ok("one", replace).contains("and replaces"));
    wait_until(&mut testbed, "the drive is rebuilt", is_healthy);
    testbed.kill("four");
    testbed.start("four");
    let works = |drive: &&Value| drive["state"] == "active" && drive["problem"].is_null();
    wait_until(&mut testbed, "the new drive is remembered", |it| {
        is_healthy(it) && of_machine(&it["drives"], 4).filter(works).count() == 2
    });

    testbed.kill("six");
    wait_until(&mut testbed, "its chunks are rebuilt", |it| chunks(it, 6) == 0 && it["fully_redundant"] == true);
    testbed.start("six");
    let is_back = |it: &Value| is_healthy(it) && of_machine(&it["drives"], 6).all(|drive| drive["state"] == "active");
    wait_until(&mut testbed, "its drives are active again", is_back);

    testbed.run_ok("one", "cairn node drain 10.0.0.5:7000 --wait --yes");
    testbed.stop("five");
    testbed.run_until_ok("one", "cairn node rm 10.0.0.5:7000 --wait --yes");
    assert!(testbed.start_expecting_failure("five").contains("it was removed from the cluster"));
    assert_readable(&s3, &bodies).await;
    assert_eq!(metadata_files(&testbed, "six"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_drive_is_removed_as_advised_and_another_node_refuses_it() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (s3, bodies) = start(&mut testbed, &STORAGE).await;
    testbed.kill("four");
    wait_until(&mut testbed, "its chunks are rebuilt", |it| chunks(it, 4) == 0 && it["fully_redundant"] == true);
    let moved = testbed.path("five", "/srv/disk-3");
    fs::rename(testbed.path("four", "/srv/disk-2"), &moved).unwrap();
    testbed.start("four");

    let steps = |status: &Value| -> Vec<String> {
        let failures = status["problems"].as_array().unwrap().iter().filter(|it| it["name"] == "drive-failed");
        failures.map(|it| it["next"].as_str().unwrap().to_owned()).collect()
    };
    let status = wait_until(&mut testbed, "only the missing drive is lost", |it| {
        is_healthy(it) && of_machine(&it["drives"], 4).any(|drive| drive["state"] == "active") && steps(it).len() == 1
    });
    // The new disk has the old path, so a command that names the path could select the wrong drive.
    fs::create_dir(testbed.path("four", "/srv/disk-2")).unwrap();
    for command in steps(&status)[0].split('`').skip(1).step_by(2) {
        // Avoid literal paths. The testbed would map them to machine `one`, which runs the command.
        let command = command.replace(":/srv/", ":").replace(" DIR", " $(cd ../four/srv; pwd)/disk-2");
        // The node serves its chunks at once, but accepts a new drive only when it has registered.
        testbed.run_until_ok("one", &command.replace(" --wait", " --wait --yes"));
    }
    let status = wait_until(&mut testbed, "the problem has ended", |it| is_healthy(it) && steps(it).is_empty());
    assert_eq!(Vec::from_iter(of_machine(&status["drives"], 4).map(|drive| &drive["state"])), ["active", "active"]);

    testbed.stop("five");
    let path = testbed.path("five", "/etc/cairn/node.toml");
    let mut config = Settings::from_file(&path).resolve().unwrap();
    config.drives.push(moved);
    fs::write(&path, config.to_toml().unwrap()).unwrap();
    let error = testbed.start_expecting_failure("five");
    assert!(error.contains("disk-3 holds drive") && error.contains("without that directory"), "{error}");
    config.drives.pop();
    fs::write(&path, config.to_toml().unwrap()).unwrap();
    testbed.start("five");
    wait_until(&mut testbed, "the node is back", is_healthy);
    assert_readable(&s3, &bodies).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn further_bad_block_in_a_damaged_chunk_changes_the_verdict() {
    const CHUNK_BYTES: usize = 512 << 10;
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (s3, _) = start(&mut testbed, &STORAGE).await;
    let body = seed::bytes(&mut Seed::take("bad blocks").generator(), 4 * CHUNK_BYTES);
    s3.put(BUCKET, "object", body.clone()).await.ok();
    wait_until(&mut testbed, "the cluster is healthy", is_healthy);
    testbed.run_ok("one", "cairn repair pause");

    // Two chunks of the 4+2 stripe lose their first block, and one on a storage-only node loses its last.
    let block = |position: usize, offset: usize| &body[position * CHUNK_BYTES + offset..][..64];
    let dirs = STORAGE.map(|machine| testbed.path(machine, "/srv"));
    let corrupt = |position| dirs.iter().any(|dir| try_corrupt(dir, block(position, CHUNK_BYTES - 9000)).is_some());
    let position = (0..4).position(corrupt).expect("three members cannot have all four data chunks");
    let corrupt_first_block = |position| try_corrupt(home.path(), block(position % 4, 9000)).unwrap();
    assert_ne!(corrupt_first_block(position + 1), corrupt_first_block(position + 2));
    testbed.run_ok("one", "cairn scrub start --bytes-per-second 1GiB");
    wait_until(&mut testbed, "the chunks are examined", |it| {
        it["data"]["chunks_missing"] == 3 && it["verdict"]["level"] == "at_risk"
    });

    // Members check new damage again for two minutes, which would find the block too. The next check is ten minutes later.
    std::thread::sleep(Duration::from_secs(150));
    corrupt_first_block(position);
    testbed.run_ok("one", "cairn scrub start --bytes-per-second 1GiB");
    wait_until(&mut testbed, "the loss is reported", |it| it["verdict"]["level"] == "lost");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_deletes_its_log_only_after_its_vote_has_moved() {
    if !crate::long() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    let (s3, bodies) = start(&mut testbed, &["four"]).await;
    let restart_as = |testbed: &mut Testbed, machine, roles: &[Role]| {
        testbed.stop(machine);
        set_roles(testbed, machine, roles);
        testbed.start(machine);
    };

    // The voter `three` must refuse to become storage-only, because no learner can take over its vote.
    testbed.stop("three");
    set_roles(&testbed, "three", &[Role::Storage]);
    assert!(testbed.start_expecting_failure("three").contains("no other node can replace it"));
    assert!(metadata_files(&testbed, "three") > 0);

    restart_as(&mut testbed, "four", &Role::ALL);
    wait_until(&mut testbed, "the new member is alive", |it| {
        node(it, 4)["member"].is_u64() && node(it, 4)["liveness"] == "alive"
    });
    testbed.start("three");
    assert_eq!(metadata_files(&testbed, "three"), 0);
    let status = wait_until(&mut testbed, "the cluster is healthy", is_healthy);
    assert!(node(&status, 3)["member"].is_null() && node(&status, 4)["is_voter"] == true, "{status:#}");
    assert_eq!(status["metadata"]["voters"], 3);

    // With `four` down, the quorum needs the voter `two`, so `two` cannot become storage-only.
    ["two", "four"].into_iter().for_each(|machine| testbed.kill(machine));
    set_roles(&testbed, "two", &[Role::Storage]);
    let log = testbed.path("two", "log");
    testbed.launch("two", fs::File::create(&log).unwrap().into());
    // A node that was already storage-only starts even without a quorum.
    restart_as(&mut testbed, "three", &[Role::Storage]);
    testbed.run_until_ok("two", "grep -q 'start it with its previous roles' log");
    assert!(testbed.run("one", "cairn status").0.contains("10.0.0.2:7000 is down: it runs as a storage-only node"));
    restart_as(&mut testbed, "two", &Role::ALL);
    testbed.start("four");
    wait_until(&mut testbed, "the cluster is healthy again", is_healthy);
    assert_readable(&s3, &bodies).await;
}

#[test]
fn copy_of_a_running_node_does_not_start() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let token = testbed.form(&["one", "two", "three"], DISKS, &[]);
    for (machine, number) in [("four", 4), ("five", 5)] {
        let address = format!("--peer-listen 10.0.0.{number}:7000");
        testbed.configure(machine, &format!("{DISKS} {address} --roles storage"), Some(&token));
    }
    testbed.start("four");
    testbed.stop("four");
    crate::rollback::copy(&testbed.path("four", "/srv"), &testbed.path("five", "/srv"));
    testbed.start("four");
    wait_until(&mut testbed, "the original is back", is_healthy);
    let error = testbed.start_expecting_failure("five");
    assert!(error.contains("already running at 10.0.0.4:7000"), "{error}");
    testbed.start_without_waiting("five");
    assert_eq!(testbed.wait_for_exit("five").code(), Some(3), "the systemd unit must not retry");

    testbed.stop("four");
    let error = testbed.start_expecting_failure("five");
    let marker = error.split([' ', ',']).find(|word| word.contains("/duplicate-")).expect(&error);
    testbed.run_ok("five", &format!("rm {marker}"));
    testbed.start("five");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_that_is_attached_again_cannot_be_abandoned() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let (s3, _) = start(&mut testbed, &["four"]).await;
    testbed.run_ok("one", "cairn profile add SCRATCH 1+0 --yes");
    for number in 0..80 {
        let class = [("x-amz-storage-class", "SCRATCH")];
        s3.request("PUT", &format!("/{BUCKET}/single-{number}"), "", &class, vec![number; 200_000].into()).await.ok();
    }
    let [disk, away] = ["disk-2", "away"].map(|name| testbed.path("four", &format!("/srv/{name}")));
    testbed.stop("four");
    fs::rename(&disk, &away).unwrap();
    fs::create_dir(&disk).unwrap();
    testbed.start("four");
    let is_stranded = |drive: &&Value| drive["stranded"] == true;
    let status = wait_until(&mut testbed, "only lost data is left", |it| {
        of_machine(&it["drives"], 4).any(|drive| is_stranded(&drive))
    });
    let abandon =
        format!("cairn drive abandon --yes {}", of_machine(&status["drives"], 4).find(is_stranded).unwrap()["id"]);

    fs::rename(&away, &disk).unwrap();
    let (output, code) = testbed.run("one", &abandon);
    assert!(code == 1 && output.contains("is attached"), "{output}");
    fs::rename(&disk, &away).unwrap();
    testbed.run_ok("one", &abandon);
    assert_recorded(&testbed.run_ok("one", trail::COMMAND_LINE), "POST drives/abandon", "abandoned drive");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_known_by_names_that_are_unique() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    start(&mut testbed, &["four"]).await;
    let rename = |testbed: &mut Testbed, machine, name| {
        let path = testbed.path(machine, "/etc/cairn/node.toml");
        testbed.stop(machine);
        fs::write(&path, format!("node_name = '{name}'\n{}", fs::read_to_string(&path).unwrap())).unwrap();
        testbed.start(machine);
    };
    rename(&mut testbed, "four", "shelf");
    wait_until(&mut testbed, "the name is known", |it| node(it, 4)["name"] == "shelf" && is_healthy(it));
    for command in
        ["node ls", "node show shelf", "drive ls", "drive identify shelf:disk-1", "drive identify 10.0.0.4:7000:disk-1"]
    {
        assert!(testbed.run_ok("one", &format!("cairn {command}")).contains("shelf"), "{command}");
    }
    rename(&mut testbed, "two", "other");
    testbed.kill("four");
    testbed.run_until_ok("one", "(cairn status || true) | grep 'node shelf'");

    rename(&mut testbed, "three", "shelf");
    wait_until(&mut testbed, "the name is ambiguous", |it| node(it, 4)["name"].as_str().unwrap().starts_with("shelf."));
    testbed.assert_fails("one", "cairn node rm shelf --gone --yes", &["several nodes"]);
}

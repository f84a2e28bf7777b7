//! Draining and adding drives under load. No request may fail, and a crash may only delay the job.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use cairn_harness::server::{Launch, Server};
use cairn_harness::{Cluster, S3, Seed, seed};
use rand::rngs::StdRng;
use rustix::process::Signal;
use tokio::time::timeout;

use crate::CAIRN;
use crate::workload::{BUCKET, Model};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs concurrent writes, all of which must be acknowledged.
async fn write_all(model: &mut Model, gateways: &[S3], generator: &mut StdRng, writes: usize) {
    let acknowledged = model.write_through(gateways, generator, 4, writes).await;
    assert_eq!(acknowledged, 4 * writes, "no request may fail during a drain");
}

/// Stores several MiB per drive, so that a rate-limited job takes a few seconds.
async fn write_large(s3: &S3, generator: &mut StdRng) {
    for number in 0..8 {
        s3.put(BUCKET, &format!("large/{number}"), seed::bytes(generator, 2 << 20)).await.ok();
    }
}

/// Limits the repair rate, so that the job overlaps with client load.
fn throttle(server: &Server, bytes_per_second: &str) {
    assert_eq!(server.cli(&["repair", "throttle", "--bytes-per-second", bytes_per_second]).1, 0);
}

fn status(server: &Server) -> serde_json::Value {
    serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap()
}

fn drives(server: &Server) -> Vec<(String, String)> {
    let status = status(server);
    let drives = status["drives"].as_array().unwrap().iter();
    drives
        .map(|drive| {
            (
                drive["label"].as_str().unwrap().rsplit('/').next().unwrap().into(),
                drive["state"].as_str().unwrap().into(),
            )
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drive_is_drained_under_load_and_removed() {
    if !crate::long() {
        return;
    }
    let mut generator = Seed::take("a drained disk").generator();
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let disks: Vec<PathBuf> = (1..=7).map(|number| home.path().join(format!("disk-{number}"))).collect();
    let server = Launch::server(CAIRN, &state, &disks).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    write_all(&mut model, &[server.s3()], &mut generator, 60).await;
    write_large(&server.s3(), &mut generator).await;
    assert_eq!(server.cli(&["drive", "drain", "disk-3"]).1, 1, "a drain requires confirmation");
    assert_eq!(drives(&server).iter().filter(|(_, state)| state == "active").count(), 7);

    // Crash while most of the drain remains. The drain and its rate limit are in the log, so both survive the restart.
    throttle(&server, "256KiB");
    assert_eq!(server.cli(&["drive", "drain", "disk-3", "--yes"]).1, 0);
    write_all(&mut model, &[server.s3()], &mut generator, 5).await;
    server.kill();
    let server = Launch::server(CAIRN, &state, &disks).start();
    let s3 = server.s3();
    assert!(drives(&server).contains(&("disk-3".to_owned(), "draining".to_owned())), "{:?}", drives(&server));
    throttle(&server, "1MiB");
    let drained = timeout(TIMEOUT, server.cli_async(&["drive", "drain", "disk-3", "--yes", "--wait"]));
    let cli_output =
        model.with_load(std::slice::from_ref(&s3), &mut generator, drained).await.expect("the drain finishes in time");
    assert!(
        cli_output.0.contains(&format!("drained {}", home.path().join("disk-3").display())) && cli_output.1 == 0,
        "{cli_output:?}"
    );
    assert!(drives(&server).iter().all(|(label, _)| label != "disk-3"), "{:?}", drives(&server));
    let found = status(&server);
    let used: Vec<&str> = found["drives"].as_array().unwrap().iter().filter_map(|drive| drive["id"].as_str()).collect();
    let log_drives = found["metadata"]["log_drives"].as_array().unwrap();
    assert!(
        log_drives.iter().all(|drive| used.contains(&drive.as_str().unwrap())),
        "the log must no longer use the drive"
    );
    server.wait_until_closed(&disks[2], TIMEOUT);
    model.verify(&s3).await;
    assert_eq!(server.cli(&["drive", "drain", "disk-4", "--yes"]).1, 1, "the stripe width requires six drives");
    server.wait_until_redundant(TIMEOUT);
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    server.stop();

    // The server must start with or without the drained disk.
    let server = Launch::server(CAIRN, &state, &disks).start();
    model.verify(&server.s3()).await;
    server.stop();
    fs::remove_dir_all(&disks[2]).unwrap();
    let left: Vec<PathBuf> = disks.iter().filter(|disk| disk.exists()).cloned().collect();
    let server = Launch::server(CAIRN, &state, &left).start();
    model.verify(&server.s3()).await;
    server.wait_until_redundant(TIMEOUT);
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_drive_is_rebalanced_under_load() {
    if !crate::long() {
        return;
    }
    let mut generator = Seed::take("an added disk").generator();
    let home = tempfile::tempdir().unwrap();
    let state = home.path().join("state");
    let disks: Vec<PathBuf> = (1..=6).map(|number| home.path().join(format!("disk-{number}"))).collect();
    let server = Launch::server(CAIRN, &state, &disks).args(&["--form"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    let mut model = Model::default();
    write_all(&mut model, &[server.s3()], &mut generator, 100).await;
    write_large(&server.s3(), &mut generator).await;
    let fresh = home.path().join("disk-7");
    fs::create_dir(&fresh).unwrap();
    assert_eq!(server.cli(&["drive", "add", fresh.to_str().unwrap()]).1, 0);
    let plan: serde_json::Value = serde_json::from_str(&server.cli(&["rebalance", "plan", "--json"]).0).unwrap();
    let (moving, all) = (plan["chunks_moving"].as_u64().unwrap(), plan["chunks"].as_u64().unwrap());
    assert!(moving > 0 && moving < all / 4, "about a seventh moves: {plan}");
    let s3 = server.s3();
    throttle(&server, "1MiB");
    let rebalanced = timeout(TIMEOUT, server.cli_async(&["rebalance", "apply", "--yes", "--wait"]));
    let cli_output = model.with_load(std::slice::from_ref(&s3), &mut generator, rebalanced).await;
    assert_eq!(cli_output.unwrap_or_else(|_| panic!("{:#}", status(&server)["repair"])).1, 0);
    assert_eq!(status(&server)["repair"]["rebalancing"], false);
    model.verify(&s3).await;
    let found = status(&server);
    let drives = found["drives"].as_array().unwrap();
    let new = drives.iter().find(|drive| drive["label"].as_str().is_some_and(|path| path.ends_with("disk-7"))).unwrap();
    // Clients have overwritten some objects, so the exact count is unknown.
    assert!(new["chunks"].as_u64().unwrap() > 0, "{new}");
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_repair_leader_does_not_corrupt_a_drain() {
    let mut generator = Seed::take("paused repair leader").generator();
    let home = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 5);
    let nodes = cluster.nodes();
    cluster.s3(&nodes[0]).make_bucket(BUCKET).await.ok();
    let gateways: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    let mut model = Model::default();
    write_all(&mut model, &gateways, &mut generator, 60).await;
    // Throttle the drain so that the pause interrupts it.
    assert_eq!(cluster.cli(&["repair", "throttle", "--bytes-per-second", "1MiB"]).1, 0);
    let repairs = |status: &serde_json::Value| status["repair"]["node"].as_str().map(str::to_owned);
    let repair_leader = repairs(&cluster.status()).expect("a repair leader exists");
    let drained = nodes.iter().find(|node| node.id != repair_leader).unwrap();
    assert_eq!(cluster.cli(&["node", "drain", &drained.id, "--yes"]).1, 0);
    cluster.wait_until("draining", TIMEOUT, |status| {
        let jobs = status["repair"]["jobs"].as_array().cloned().unwrap_or_default();
        jobs.iter().any(|job| job["kind"] == "drain" && job["chunks_done"].as_u64() > Some(0))
    });
    let paused = nodes.iter().find(|node| node.id == repair_leader).unwrap();
    cluster.signal(paused, Signal::STOP);
    cluster.wait_until("another node leads repair", TIMEOUT, |status| {
        repairs(status).is_some_and(|node| node != repair_leader) && status["repair"]["jobs"].as_array().is_some()
    });
    // The old repair leader resumes its stale work while the new one continues at full speed.
    cluster.signal(paused, Signal::CONT);
    assert_eq!(cluster.cli(&["repair", "throttle", "--bytes-per-second", "none"]).1, 0);
    cluster.wait_until("drained and fully redundant", TIMEOUT, |status| {
        let drives = status["drives"].as_array().cloned().unwrap_or_default();
        status["fully_redundant"] == true && drives.len() == 4 && drives.iter().all(|drive| drive["state"] == "active")
    });
    for s3 in &gateways {
        model.verify(s3).await;
    }
    let (audit, code) = cluster.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    assert!(cluster.stop().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_is_drained_under_load() {
    let mut generator = Seed::take("a drained node").generator();
    let home = tempfile::tempdir().unwrap();
    // 2+2 on five nodes leaves one to spare.
    let cluster = Cluster::start(CAIRN, &home.path().join("data"), 5);
    let nodes = cluster.nodes();
    cluster.s3(&nodes[0]).make_bucket(BUCKET).await.ok();
    let gateways: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    let mut model = Model::default();
    write_all(&mut model, &gateways, &mut generator, 40).await;
    write_large(&gateways[0], &mut generator).await;
    let drained = nodes.iter().find(|node| **node != cluster.leader()).unwrap();
    let args = ["node", "drain", &drained.id, "--yes", "--wait"];
    assert_eq!(cluster.cli(&["repair", "throttle", "--bytes-per-second", "1MiB"]).1, 0);
    let cli_output = model.with_load(&gateways, &mut generator, timeout(TIMEOUT, cluster.cli_async(&args))).await;
    let cli_output = cli_output.unwrap_or_else(|_| panic!("{:#}", cluster.status()["repair"]));
    assert_eq!(cli_output.1, 0, "{cli_output:?}");
    cluster.wait_until("four drives and full redundancy", TIMEOUT, |status| {
        status["fully_redundant"] == true && status["drives"].as_array().is_some_and(|drives| drives.len() == 4)
    });
    for s3 in &gateways {
        model.verify(s3).await;
    }
    let (audit, code) = cluster.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    assert!(cluster.stop().success());
}

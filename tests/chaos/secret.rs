//! Rotation of the peer secret under load, and with a node that is down, paused or joining.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use cairn_harness::{S3, Site};
use cairn_node::config::credentials::Credentials;
use rustix::process::Signal;

use crate::CAIRN;

/// Sends puts and gets to the nodes in turn until stopped.
async fn client(through: Vec<S3>, over: Arc<AtomicBool>, done: Arc<AtomicU32>) {
    while !over.load(Ordering::Relaxed) {
        let number = done.load(Ordering::Relaxed);
        let (key, body) = (format!("{number}"), Bytes::from(vec![number as u8; 100_000]));
        through[number as usize % through.len()].put("films", &key, body.clone()).await.ok();
        assert_eq!(through[(number as usize + 1) % through.len()].get("films", &key).await.ok(), body);
        done.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_rotates_under_load_and_skipped_node_can_renew() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    let old = site.form(&["one", "two", "three"], "/srv/disk-1", &[]);
    let key = Credentials::read(&site.path("one", "/etc/cairn")).unwrap().unwrap();
    let endpoint = |at: u8| site.address(&format!("http://10.0.0.{at}:9000"));
    let through: Vec<S3> = (1..=3).map(|at| S3::new(&endpoint(at), key.clone())).collect();
    through[0].make_bucket("films").await.ok();

    // With all nodes up, clients are unaffected and the old token is revoked.
    let (over, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let load = tokio::spawn(client(through.clone(), over.clone(), done.clone()));
    while done.load(Ordering::Relaxed) < 3 {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    let said = site.must("two", "cairn secret rotate");
    assert!(said.contains("the old secret is revoked"), "{said}");
    let before = done.load(Ordering::Relaxed);
    while done.load(Ordering::Relaxed) < before + 5 && !load.is_finished() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    over.store(true, Ordering::Relaxed);
    load.await.unwrap();
    site.refused(
        "four",
        &format!("cairn join /srv/disk-1 --listen 10.0.0.4:7000 --token {old}"),
        &["changed its secret"],
    );
    for machine in ["one", "two", "three"] {
        let file = site.path(machine, "/etc/cairn/cluster.json");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    // Rotate while one node is stopped.
    site.stop("three");
    site.refused("one", "cairn secret rotate", &["nothing was changed", "10.0.0.3:7000", "--without"]);
    site.refused("one", "cairn secret rotate --without 10.0.0.2:7000", &["alive"]);
    let said = site.must("one", "cairn secret rotate --without 10.0.0.3:7000");
    assert!(said.contains("skipped: when it is back"), "{said}");
    let told = site.start_refused("three");
    assert!(told.trim_end().lines().last().unwrap().contains("run `cairn secret renew --token TOKEN` here"), "{told}");
    site.refused("three", &format!("cairn secret renew --token {old}"), &["changed its secret"]);
    let new = site.must("one", "cairn node token").trim().to_owned();
    let said = site.must("three", &format!("cairn secret renew --token {new}"));
    assert!(!said.contains(&new[20..60]) && !told.contains(&old[20..60]), "secrets must not be printed: {said} {told}");
    site.start("three");
    let settled: serde_json::Value = serde_json::from_str(&site.must("three", "cairn secret status --json")).unwrap();
    assert_eq!((&settled["converged"], settled["nodes"].as_array().unwrap().len()), (&true.into(), 3), "{settled}");
    assert_eq!(through[2].get("films", "0").await.ok(), vec![0; 100_000]);

    // A node that was paused during the rotation exits when it resumes.
    site.signal("three", Signal::STOP);
    let (mut said, mut code) = (String::new(), 1);
    while code != 0 {
        // Retry until the pause is detected.
        (said, code) = site.run("one", "cairn secret rotate --without 10.0.0.3:7000");
        assert!(code == 0 || said.contains("alive"), "{said}");
    }
    assert!(said.contains("skipped: when it is back"), "{said}");
    site.signal("three", Signal::CONT);
    assert_eq!(site.wait_until_ended("three").code(), Some(1), "the node must exit with an error, not crash");
    let new = site.must("one", "cairn node token").trim().to_owned();
    site.must("three", &format!("cairn secret renew --token {new}"));
    site.start("three");
}

#[test]
fn node_joining_during_rotation_gets_the_new_secret() {
    let home = tempfile::tempdir().unwrap();
    let mut site = Site::new(CAIRN, home.path());
    let site = &mut site;
    site.must("one", "cairn init /srv/disk-1 --listen 10.0.0.1:7000");
    site.start("one");
    let old = site.must("one", "cairn node token").trim().to_owned();
    for (machine, address) in [("two", "10.0.0.2"), ("three", "10.0.0.3")] {
        site.must(machine, &format!("cairn join /srv/disk-1 --listen {address}:7000 --token {old}"));
    }
    site.start("two");

    // The lock keeps node two from saving the new secret, which stalls the rotation after node one has generated it.
    let lock = fs::File::create(site.path("two", "/etc/cairn/.cluster.lock")).unwrap();
    lock.lock().unwrap();
    let mut rotate = Command::new(CAIRN);
    rotate.args(["secret", "rotate", "--dir"]).arg(site.path("one", "/etc/cairn"));
    rotate.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY");
    let mut rotating = rotate.spawn().unwrap();
    let drawn = site.path("one", "/etc/cairn/cluster.json");
    while !fs::read_to_string(&drawn).unwrap().contains("node_secrets") {
        assert!(rotating.try_wait().unwrap().is_none(), "the command exited before it generated a secret");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    site.start("three");
    drop(lock);
    // On a loaded machine the wait for node two may time out. The old secret then stays valid, so retry.
    let changed = rotating.wait().unwrap().success() || (0..5).any(|_| rotate.status().unwrap().success());
    assert!(changed, "the rotation failed");
    let settled: serde_json::Value = serde_json::from_str(&site.must("three", "cairn secret status --json")).unwrap();
    assert_eq!((&settled["converged"], settled["nodes"].as_array().unwrap().len()), (&true.into(), 3), "{settled}");
    assert!(settled["nodes"].as_array().unwrap().iter().all(|node| node["problem"].is_null()), "{settled}");
}

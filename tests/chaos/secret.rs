//! Rotation of the peer secret under load, and with a node that is down, paused or joining.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use cairn_harness::{S3, Testbed};
use cairn_node::config::credentials::Credentials;
use rustix::process::Signal;

use crate::CAIRN;

/// Sends puts and gets to the nodes in turn until stopped.
async fn client(gateways: Vec<S3>, over: Arc<AtomicBool>, done: Arc<AtomicU32>) {
    while !over.load(Ordering::Relaxed) {
        let number = done.load(Ordering::Relaxed);
        let (key, body) = (format!("{number}"), Bytes::from(vec![number as u8; 100_000]));
        gateways[number as usize % gateways.len()].put("films", &key, body.clone()).await.ok();
        assert_eq!(gateways[(number as usize + 1) % gateways.len()].get("films", &key).await.ok(), body);
        done.fetch_add(1, Ordering::Relaxed);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_rotates_under_load_and_skipped_node_can_renew() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    let old = testbed.form(&["one", "two", "three"], "/srv/disk-1", &[]);
    let key = Credentials::read(&testbed.path("one", "/etc/cairn")).unwrap().unwrap();
    let endpoint = |at: u8| testbed.address(&format!("http://10.0.0.{at}:9000"));
    let gateways: Vec<S3> = (1..=3).map(|at| S3::new(&endpoint(at), key.clone())).collect();
    gateways[0].make_bucket("films").await.ok();

    // With all nodes up, clients are unaffected and the old token is revoked.
    let (over, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
    let load = tokio::spawn(client(gateways.clone(), over.clone(), done.clone()));
    while done.load(Ordering::Relaxed) < 3 {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    let cli_output = testbed.run_ok("two", "cairn secret rotate");
    assert!(cli_output.contains("earlier join tokens cannot add a node"), "{cli_output}");
    let before = done.load(Ordering::Relaxed);
    while done.load(Ordering::Relaxed) < before + 5 && !load.is_finished() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    over.store(true, Ordering::Relaxed);
    load.await.unwrap();
    testbed.configure("four", "/srv/disk-1 --peer-listen 10.0.0.4:7000", Some(&old));
    testbed.start_expecting_notice("four", "does not accept this node's cluster secret");
    testbed.assert_fails("four", &format!("cairn secret renew --token {old}"), &["changed its secret"]);
    for machine in ["one", "two", "three"] {
        let file = testbed.path(machine, "/etc/cairn/cluster.json");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    // Rotate while one node is stopped.
    testbed.stop("three");
    testbed.assert_fails("one", "cairn secret rotate", &["nothing was changed", "10.0.0.3:7000", "--without"]);
    testbed.assert_fails("one", "cairn secret rotate --without 10.0.0.2:7000", &["alive"]);
    let cli_output = testbed.run_ok("one", "cairn secret rotate --without 10.0.0.3:7000");
    assert!(cli_output.contains("skipped: when it is back"), "{cli_output}");
    let reported = testbed.start_expecting_failure("three");
    assert!(
        reported.trim_end().lines().last().unwrap().contains("run `cairn secret renew --token TOKEN` here"),
        "{reported}"
    );
    testbed.assert_fails("three", &format!("cairn secret renew --token {old}"), &["changed its secret"]);
    let new = testbed.run_ok("one", "cairn node token").trim().to_owned();
    let cli_output = testbed.run_ok("three", &format!("cairn secret renew --token {new}"));
    assert!(
        !cli_output.contains(&new[20..60]) && !reported.contains(&old[20..60]),
        "secrets must not be printed: {cli_output} {reported}"
    );
    testbed.start("three");
    let settled: serde_json::Value =
        serde_json::from_str(&testbed.run_ok("three", "cairn secret status --json")).unwrap();
    assert_eq!((&settled["converged"], settled["nodes"].as_array().unwrap().len()), (&true.into(), 3), "{settled}");
    assert_eq!(gateways[2].get("films", "0").await.ok(), vec![0; 100_000]);

    // A node that was paused during the rotation exits when it resumes.
    testbed.signal("three", Signal::STOP);
    let (mut cli_output, mut code) = (String::new(), 1);
    while code != 0 {
        // Retry until the pause is detected.
        (cli_output, code) = testbed.run("one", "cairn secret rotate --without 10.0.0.3:7000");
        assert!(code == 0 || cli_output.contains("alive"), "{cli_output}");
    }
    assert!(cli_output.contains("skipped: when it is back"), "{cli_output}");
    testbed.signal("three", Signal::CONT);
    assert_eq!(testbed.wait_for_exit("three").code(), Some(1), "the node must exit with an error, not crash");
    let new = testbed.run_ok("one", "cairn node token").trim().to_owned();
    testbed.run_ok("three", &format!("cairn secret renew --token {new}"));
    testbed.start("three");
}

#[test]
fn node_joining_during_rotation_gets_the_new_secret() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let testbed = &mut testbed;
    testbed.configure("one", "/srv/disk-1 --peer-listen 10.0.0.1:7000", None);
    testbed.start("one");
    let old = testbed.run_ok("one", "cairn node token").trim().to_owned();
    for (machine, address) in [("two", "10.0.0.2"), ("three", "10.0.0.3")] {
        testbed.configure(machine, &format!("/srv/disk-1 --peer-listen {address}:7000"), Some(&old));
    }
    testbed.start("two");

    // The lock keeps node two from saving the new secret, which stalls the rotation after node one has generated it.
    let lock = fs::File::create(testbed.path("two", "/etc/cairn/.cluster.lock")).unwrap();
    lock.lock().unwrap();
    let mut rotate = Command::new(CAIRN);
    rotate.args(["secret", "rotate", "--dir"]).arg(testbed.path("one", "/etc/cairn"));
    rotate.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY");
    let mut rotating = rotate.spawn().unwrap();
    let drawn = testbed.path("one", "/etc/cairn/cluster.json");
    while !fs::read_to_string(&drawn).unwrap().contains("node_secrets") {
        assert!(rotating.try_wait().unwrap().is_none(), "the command exited before it generated a secret");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    testbed.start("three");
    drop(lock);
    // On a loaded machine the wait for node two may time out. The old secret then stays valid, so retry.
    let changed = rotating.wait().unwrap().success() || (0..5).any(|_| rotate.status().unwrap().success());
    assert!(changed, "the rotation failed");
    let settled: serde_json::Value =
        serde_json::from_str(&testbed.run_ok("three", "cairn secret status --json")).unwrap();
    assert_eq!((&settled["converged"], settled["nodes"].as_array().unwrap().len()), (&true.into(), 3), "{settled}");
    assert!(settled["nodes"].as_array().unwrap().iter().all(|node| node["problem"].is_null()), "{settled}");
}

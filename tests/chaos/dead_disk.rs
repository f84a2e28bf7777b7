//! A disk that is missing at startup, or fails at run time, is rebuilt elsewhere without operator action.

use std::fs;
use std::time::Duration;

use cairn_harness::server::Launch;
use cairn_harness::{Cluster, S3, Seed, Testbed};
use serde_json::Value;

use crate::workload::{BUCKET, Model};
use crate::{CAIRN, destroy};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Finds a drive by the end of its path.
fn drive<'a>(status: &'a Value, label: &str) -> &'a Value {
    let drives = status["drives"].as_array();
    drives
        .and_then(|drives| {
            drives.iter().find(|drive| drive["label"].as_str().is_some_and(|path| path.ends_with(label)))
        })
        .unwrap_or(&Value::Null)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_disk_is_rebuilt_automatically() {
    let home = tempfile::tempdir().unwrap();
    let mut generator = Seed::take("a dead disk").generator();
    let mut cluster = Cluster::start(CAIRN, &home.path().join("data"), 3);
    let nodes = cluster.nodes();
    let node = &nodes[2];
    cluster.s3(&nodes[0]).make_bucket(BUCKET).await.ok();
    let second = cluster.dir(node).join("second");
    fs::create_dir(&second).unwrap();
    let (cli_output, code) = cluster.cli_on(node, &["drive", "add", second.to_str().unwrap()]);
    assert_eq!(code, 0, "{cli_output}");
    let mut model = Model::default();
    let gateways: Vec<S3> = nodes.iter().map(|node| cluster.s3(node)).collect();
    model.write_through(&gateways, &mut generator, 6, 120).await;
    cluster.wait_until("chunks on the disk", TIMEOUT, |status| {
        status["fully_redundant"] == true && drive(status, "second")["chunks"].as_u64() > Some(0)
    });

    cluster.kill(node);
    let pulled_path = home.path().join("pulled");
    fs::rename(&second, &pulled_path).unwrap();
    let node = cluster.restart(node);
    let elapsed = cluster.wait_until("rebuilt", TIMEOUT, |status| {
        let dead = drive(status, "second");
        status["fully_redundant"] == true && dead["state"] != "active" && dead["chunks"].as_u64().unwrap_or(0) == 0
    });
    println!("the disk was lost and rebuilt after {elapsed:?}");
    model.verify(&cluster.s3(&nodes[0])).await;

    // The disk is reconnected and must be used again.
    cluster.kill(&node);
    fs::rename(&pulled_path, &second).unwrap();
    cluster.restart(&node);
    cluster.wait_until("the disk is active again", TIMEOUT, |status| {
        status["fully_redundant"] == true && drive(status, "second")["state"] == "active"
    });
    model.verify(&cluster.s3(&nodes[0])).await;

    // Now the disk fails at run time, for both reads and writes.
    for chunks in fs::read_dir(second.join("chunks")).unwrap() {
        fs::File::options().write(true).open(chunks.unwrap().path()).unwrap().set_len(0).unwrap();
    }
    destroy(&second);
    let elapsed = cluster.wait_until("rebuilt without a restart", TIMEOUT, |status| {
        let dead = drive(status, "second");
        status["fully_redundant"] == true && dead["state"] != "active" && dead["chunks"].as_u64().unwrap_or(0) == 0
    });
    println!("the disk failed at run time and was rebuilt after {elapsed:?}");
    model.verify(&cluster.s3(&nodes[0])).await;
    let (audit, code) = cluster.cli(&["audit", "--physical"]);
    assert_eq!(code, 0, "{audit}");
    assert!(cluster.stop().success());
}

#[test]
fn server_and_node_start_without_drives_whose_records_are_damaged() {
    let home = tempfile::tempdir().unwrap();
    let damage = |drives: &[std::path::PathBuf]| {
        fs::write(drives[0].join("drive.json"), "damaged").unwrap();
        fs::write(drives[1].join("member.json"), "damaged").unwrap();
    };
    let drives: Vec<_> = (1..=6).map(|number| home.path().join(format!("disk-{number}"))).collect();
    let launch = Launch::server(CAIRN, &home.path().join("state"), &drives);
    launch.clone().args(&["--form"]).start().stop();
    damage(&drives);
    let server = launch.start();
    assert_eq!(server.cli(&["bucket", "ls"]).1, 0);
    let (doctor, _) = server.cli(&["doctor"]);
    assert!(doctor.contains("disk-1 is damaged. Replace the drive"), "{doctor}");
    drop(server);
    // A `member.json` of a newer release must stop the start. Skipping the drive as damaged would hide the downgrade.
    fs::write(drives[1].join("member.json"), r#"{"format": 99}"#).unwrap();
    let (_, message) = launch.start_expecting_failure();
    assert!(message.contains("member.json was written by a newer release"), "{message}");
    for drive in &drives {
        fs::write(drive.join("drive.json"), "damaged").unwrap();
    }
    let (_, message) = launch.start_expecting_failure();
    assert!(message.contains("disk-1 is damaged"), "{message}");

    let mut testbed = Testbed::new(CAIRN, home.path());
    let drives: Vec<_> = (1..=6).map(|number| format!("/srv/disk-{number}")).collect();
    testbed.form(&["one"], &drives.join(" "), &[]);
    testbed.stop("one");
    damage(&[testbed.path("one", &drives[0]), testbed.path("one", &drives[1])]);
    testbed.start("one");
    testbed.run_ok("one", "cairn bucket ls");
}

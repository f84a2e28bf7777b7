//! Runs the disaster recovery runbook, with objects of every kind.

use std::fs;

use cairn_harness::object_mix::{MASTER_KEYS, ObjectMix};
use cairn_harness::{Guide, S3, Testbed};

use crate::recover::{FAST_BACKUPS, body, destroy_metadata, s3, wait_for};
use crate::{CAIRN, destroy};

/// Forms a cluster with `disks` drives per machine, and writes the objects.
async fn form(testbed: &mut Testbed, machines: &[&str], disks: usize) -> ObjectMix {
    for machine in machines {
        let keys = format!("mkdir -p /var/lib/keys; umask 077; echo '{}' > /var/lib/keys/master", MASTER_KEYS.trim());
        testbed.run_ok(machine, &keys);
    }
    testbed.form(machines, &format!("/srv/disk-{{1..{disks}}} --master-keys /var/lib/keys/master"), FAST_BACKUPS);
    if machines.len() * disks > 6 {
        // Change to 4+2 and wait until a drive could be drained, which shows that the backup on the drives has rewritten its
        // wider stripes. This must precede the restore points, because a recovery does not rewrite backup files.
        testbed.run_until_ok("one", "cairn backup status --wait");
        testbed.run_ok("one", "cairn profile set-default 4+2 --yes");
        testbed.run_until_ok("one", "cairn drive drain 10.0.0.1:7000:/srv/disk-3 --json | grep drives_remaining");
    }
    ObjectMix::write(&s3(testbed, "one")).await
}

fn kill_and_destroy_metadata(testbed: &mut Testbed, machine: &str) {
    testbed.kill(machine);
    for entry in fs::read_dir(testbed.path(machine, "/srv")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("disk-") {
            destroy_metadata(&entry.path());
        }
    }
}

fn follow(testbed: &mut Testbed, heading: &str) {
    Guide::open("how-to/disaster-recovery.md").follow(testbed, heading);
}

/// Waits for the recovery, and checks the objects.
async fn verify(testbed: &mut Testbed, mix: &ObjectMix) -> S3 {
    testbed.run_until_ok("one", "cairn recover status --wait");
    let s3 = s3(testbed, "one");
    mix.verify(&s3).await;
    s3
}

/// Takes the steps of the runbook's last section, whose output is that of another recovery. Checks the objects before and after them.
async fn finish(testbed: &mut Testbed, mix: &ObjectMix) {
    let s3 = verify(testbed, mix).await;
    testbed.run_ok("one", "cairn recover salvage /srv/salvage && cairn recover finish --yes && cairn audit");
    mix.verify(&s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_voters_are_lost() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    let mix = form(&mut testbed, &["one", "two", "three", "four", "five"], 1).await;
    wait_for("there are five voters", || testbed.run("one", "cairn status --json").0.contains("\"voters\": 5"));
    // Read through `two`, which will survive, to make sure that it has every log entry.
    mix.verify(&s3(&testbed, "two")).await;
    testbed.kill("three");
    ["one", "four"].into_iter().for_each(|machine| kill_and_destroy_metadata(&mut testbed, machine));
    let mut guide = Guide::open("how-to/disaster-recovery.md");
    // Either survivor can have received one more entry than the other.
    guide.substitute("the log of node 1fcd3253354ea3bd", "the log of 10.0.0.2:7000");
    guide.follow(&mut testbed, "Most voters are lost");
    ["one", "four"].into_iter().for_each(|machine| testbed.start(machine));
    finish(&mut testbed, &mix).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_from_before_deletes_and_a_drain_is_restored() {
    const MACHINES: [&str; 3] = ["one", "two", "three"];
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path()).with_grace(600);
    let mix = form(&mut testbed, &MACHINES, 3).await;
    testbed.run_ok("one", "cairn backup enable /srv/backup --no-data --key-file /etc/cairn/backup.key");
    testbed.run_until_ok("one", "cairn backup status --wait");
    let (backup, away) = (testbed.path("one", "/srv/backup"), testbed.path("one", "/srv/away"));
    fs::rename(&backup, &away).unwrap();

    mix.delete_half(&s3(&testbed, "one")).await;
    s3(&testbed, "one").put("mix", "later", body(7)).await.ok();
    testbed.run_ok("one", "cairn bucket compression mix on");
    let compressed = body(8).repeat(60);
    s3(&testbed, "one").put("mix", "later-compressed", compressed.clone().into()).await.ok();
    let drives: serde_json::Value = serde_json::from_str(&testbed.run_ok("one", "cairn drive ls --json")).unwrap();
    let is_drained = |drive: &&serde_json::Value| drive["path"] == "/srv/disk-3" && drive["chunks"].as_u64() > Some(0);
    let drained = drives.as_array().unwrap().iter().find(is_drained).unwrap()["id"].as_str().unwrap().to_owned();
    testbed.run_until_ok("one", &format!("cairn drive drain {drained} --wait --yes"));
    for machine in MACHINES {
        kill_and_destroy_metadata(&mut testbed, machine);
        let disk = testbed.path(machine, "/srv/disk-3");
        if fs::read_to_string(disk.join("drive.json")).unwrap().contains(&drained) {
            destroy(disk);
        }
    }
    fs::rename(&away, &backup).unwrap();

    follow(&mut testbed, "Restore an external backup");
    testbed.run_until_ok("one", &format!("cairn drive drain {drained} --wait --yes"));
    let s3 = verify(&mut testbed, &mix).await;
    follow(&mut testbed, "Finish the recovery");
    testbed.run_ok("one", "cairn audit");
    mix.verify(&s3).await;
    assert_eq!(s3.get("mix", "later").await.status(), Some(404));
    let salvaged = fs::read_dir(testbed.path("one", "/srv/salvage/objects/mix")).unwrap().map(Result::unwrap);
    let mut salvaged: Vec<_> = salvaged.map(|entry| fs::read(entry.path()).unwrap()).collect();
    salvaged.sort();
    assert!(salvaged == [body(7).to_vec(), compressed]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k_drives_without_metadata_are_scanned() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    let mix = form(&mut testbed, &["one", "two", "three"], 2).await;
    testbed.run_until_ok("one", "cairn backup status --wait");
    ["one", "two", "three"].into_iter().for_each(|machine| kill_and_destroy_metadata(&mut testbed, machine));
    destroy(testbed.path("two", "/srv"));
    testbed.start_without_waiting("three");
    let scan =
        "cairn recover --config /etc/cairn/node.toml --peers 10.0.0.3:7000 --dry-run --scan | grep '4 drives scanned'";
    testbed.run_until_ok("one", scan);
    follow(&mut testbed, "Only the drives are left");
    finish(&mut testbed, &mix).await;
}

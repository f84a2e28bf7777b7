//! Getting files back. The scenarios of `cairn extract` are in `tests/durability/extract.py`.

use std::path::Path;

use cairn_admin_api::format::timestamp;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_harness::clients::Clients;
use cairn_harness::guide::Outcome;
use cairn_harness::{Guide, Testbed};

use crate::CAIRN;
use crate::pages::start_server;

fn run_script(scenario: &str) {
    let Some(clients) = Clients::get(Path::new(env!("CARGO_TARGET_TMPDIR"))) else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/durability/extract.py");
    let output = clients.python().args(["-B", script, CAIRN, scenario]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn files_of_a_server_are_extracted_from_a_directory_and_from_drives() {
    run_script("server");
}

#[test]
fn files_of_a_cluster_are_extracted_from_s3_and_from_drives() {
    run_script("cluster");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guide_matches_real_output() {
    let home = tempfile::tempdir().unwrap();
    let mut testbed = Testbed::new(CAIRN, home.path());
    testbed.env.push(("CAIRN_BACKUP_INTERVAL_SECONDS", "1"));
    let s3 = start_server(&mut testbed, 6);
    for bucket in ["documents", "photos"] {
        s3.make_bucket(bucket).await.ok();
    }
    testbed.run_ok("one", "cairn bucket history documents --window 7d");
    let (documents, photo) = (["taxes/2025.pdf", "taxes/2026.pdf", "taxes/notes.txt"], vec![7; 2 << 20]);
    for key in documents {
        s3.put("documents", key, vec![1; 20 << 10].into()).await.ok();
    }
    for key in ["cat.jpg", "rome/forum.jpg", "rome/pantheon.jpg"] {
        s3.put("photos", key, photo.clone().into()).await.ok();
    }
    testbed.run_ok(
        "one",
        "cairn backup enable /srv/backup --key-file /etc/cairn/backup.key && cairn backup status --wait",
    );
    let before = timestamp(SystemClock::start().wall());
    // This command also lets the clock pass that time.
    testbed.run_ok("one", "cairn bucket ls");
    for (bucket, key) in [("documents", documents[0]), ("documents", documents[1]), ("photos", "rome/forum.jpg")] {
        s3.delete(bucket, key).await.ok();
    }
    s3.put("documents", documents[2], "Call the accountant.".into()).await.ok();

    let mut guide = Guide::open("how-to/get-a-file-back.md");
    guide.substitute("--to 2h", &format!("--to {before}"));
    guide.follow(&mut testbed, "From history or versions");
    // The backup then has restore points on both sides of that time.
    testbed.run_ok("one", "cairn backup status --wait");
    guide.follow_block(&mut testbed, "From a backup", 1, Outcome::Refusal);
    guide.follow_block(&mut testbed, "From a backup", 2, Outcome::Success);
    for key in documents {
        assert_eq!(s3.get("documents", key).await.ok(), vec![1; 20 << 10]);
    }
    assert_eq!(std::fs::read(testbed.path("one", "/srv/restored/photos/rome/forum.jpg")).unwrap(), photo);
    testbed.stop("one");
    guide.follow(&mut testbed, "From the drives of a stopped server");
    assert_eq!(std::fs::read(testbed.path("one", "/srv/rescued/photos/cat.jpg")).unwrap(), photo);
}

//! Getting files back. The scenarios of `cairn extract` are in `tests/durability/extract.py`.

use std::path::{Path, PathBuf};

use cairn_admin_api::format::timestamp;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_harness::clients::Clients;
use cairn_harness::server::Launch;
use cairn_harness::{Testbed, page};

use crate::CAIRN;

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
    std::fs::create_dir_all(testbed.path("one", "/srv")).unwrap();
    let disks: Vec<PathBuf> = (1..=6).map(|number| testbed.path("one", &format!("/srv/disk-{number}"))).collect();
    let launch = Launch::server(CAIRN, &testbed.path("one", "/etc/cairn"), &disks);
    let server = launch.args(&["--form"]).env("CAIRN_BACKUP_INTERVAL_SECONDS", "1").start();
    let s3 = server.s3();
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
    s3.put("documents", documents[2], "oops".into()).await.ok();

    let guide = include_str!("../../docs/how-to/get-a-file-back.md").replace("--to 2h", &format!("--to {before}"));
    for part in ["From history or versions", "From a backup"] {
        page::run(&mut testbed, page::section(&guide, part));
    }
    for key in documents {
        assert_eq!(s3.get("documents", key).await.ok(), vec![1; 20 << 10]);
    }
    assert_eq!(std::fs::read(testbed.path("one", "/srv/restored/photos/rome/forum.jpg")).unwrap(), photo);
    server.stop();
    page::run(&mut testbed, page::section(&guide, "From the drives of a stopped server"));
    assert_eq!(std::fs::read(testbed.path("one", "/srv/rescued/photos/cat.jpg")).unwrap(), photo);
}

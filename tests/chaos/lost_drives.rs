//! Drives that are lost or unreadable between a stop and the next start.

use std::fs;
use std::path::Path;
use std::time::Duration;

use cairn_harness::Seed;
use cairn_harness::server::Launch;
use rand::seq::{IndexedRandom, SliceRandom};

use crate::workload::{BUCKET, Model};
use crate::{CAIRN, long};

/// Time allowed to restore full redundancy.
const TIMEOUT: Duration = Duration::from_secs(60);

fn drive(dir: &Path, number: usize) -> std::path::PathBuf {
    dir.join(format!("drive-{number}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_two_of_six_drives_can_be_lost() {
    let mut generator = Seed::take("two of six drives").generator();
    let mut pairs: Vec<(usize, usize)> = (1..=6).flat_map(|a| (a + 1..=6).map(move |b| (a, b))).collect();
    pairs.shuffle(&mut generator);
    if !long() {
        pairs.truncate(3);
    }
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut launch = Launch::dev(CAIRN, &dir);
    let mut model = Model::default();
    for (round, (a, b)) in pairs.into_iter().enumerate() {
        let server = launch.start();
        if round == 0 {
            server.s3().make_bucket(BUCKET).await.ok();
        }
        model.write(&server.s3(), &mut generator, 4, 40).await;
        // Alternate between a graceful stop and SIGKILL.
        launch = if round % 2 == 0 { server.stop().0 } else { server.kill() };
        fs::remove_dir_all(drive(&dir, a)).unwrap();
        fs::remove_dir_all(drive(&dir, b)).unwrap();
        let server = launch.start();
        model.verify(&server.s3()).await;
        let elapsed = server.wait_until_redundant(TIMEOUT);
        eprintln!("drives {a} and {b}: fully redundant after {elapsed:?}");
        model.verify(&server.s3()).await;
        launch = server.stop().0;
    }
    // The rebuilt data survives another restart.
    let server = launch.start();
    model.verify(&server.s3()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_missing_drives_fail_startup_without_changes() {
    let mut generator = Seed::take("three of six drives").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let launch = Launch::dev(CAIRN, &dir);
    let server = launch.start();
    let mut model = Model::default();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut generator, 4, 20).await;
    server.stop();
    let mut numbers = [1, 2, 3, 4, 5, 6].sample(&mut generator, 3).copied().collect::<Vec<usize>>();
    numbers.sort_unstable();
    for &number in &numbers {
        fs::rename(drive(&dir, number), home.path().join(number.to_string())).unwrap();
    }
    let (status, cli_output) = launch.start_expecting_failure();
    assert!(!status.success());
    for &number in &numbers {
        assert!(cli_output.contains(&format!("drive-{number}")), "{cli_output}");
        assert!(!drive(&dir, number).exists(), "a failed start must not create directories");
        fs::rename(home.path().join(number.to_string()), drive(&dir, number)).unwrap();
    }
    let server = launch.start();
    model.verify(&server.s3()).await;
    server.wait_until_redundant(TIMEOUT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_successive_loss_of_all_original_drives() {
    let mut generator = Seed::take("two drives after two drives").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut launch = Launch::dev(CAIRN, &dir);
    let mut model = Model::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut generator, 4, 40).await;
    launch = server.stop().0;
    // Lose every drive once, two at a time.
    for pair in [(1, 2), (3, 4), (5, 6)] {
        fs::remove_dir_all(drive(&dir, pair.0)).unwrap();
        fs::remove_dir_all(drive(&dir, pair.1)).unwrap();
        let server = launch.start();
        server.wait_until_redundant(TIMEOUT);
        model.verify(&server.s3()).await;
        launch = server.stop().0;
    }
    assert!(model.acknowledged() > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unopenable_chunk_store_affects_only_its_drive() {
    let mut generator = Seed::take("a drive that cannot be opened").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut launch = Launch::dev(CAIRN, &dir);
    let mut model = Model::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut generator, 4, 40).await;
    launch = server.stop().0;
    // Put a log segment among the chunks. The journal rejects it because it has another owner.
    let chunks = drive(&dir, 2).join("chunks");
    let aside = home.path().join("aside");
    fs::rename(&chunks, &aside).unwrap();
    fs::create_dir(&chunks).unwrap();
    let log = fs::read_dir(drive(&dir, 2).join("log")).unwrap().flatten().next().expect("the log has a segment");
    fs::copy(log.path(), chunks.join(log.file_name())).unwrap();

    let server = launch.start();
    model.verify(&server.s3()).await;
    model.write(&server.s3(), &mut generator, 4, 10).await;
    let (cli_output, _) = server.cli(&["status"]);
    assert!(cli_output.contains("drive-2") && cli_output.contains("cannot open"), "{cli_output}");
    launch = server.stop().0;

    // After a manual fix, the drive works again.
    fs::remove_dir_all(&chunks).unwrap();
    fs::rename(&aside, &chunks).unwrap();
    let server = launch.start();
    model.verify(&server.s3()).await;
    server.wait_until_redundant(TIMEOUT);
}

/// Covers both files that a start reads first: the drive's identity file and its lock file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_drive_is_skipped_but_not_declared_lost() {
    let mut generator = Seed::take("unresponsive drive").generator();
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let mut launch = Launch::dev(CAIRN, &dir);
    let mut model = Model::default();
    let server = launch.start();
    server.s3().make_bucket(BUCKET).await.ok();
    model.write(&server.s3(), &mut generator, 4, 40).await;
    launch = server.stop().0;
    // A test cannot make a real disk fail, so replace the file with a directory to cause a read error.
    let aside = |file: &str| {
        let path = dir.join(file);
        fs::rename(&path, home.path().join("aside")).unwrap();
        fs::create_dir(&path).unwrap();
        path
    };
    for file in ["drive-2/lock", "drive-3/drive.json"] {
        let path = aside(file);
        let server = launch.start();
        model.verify(&server.s3()).await;
        model.write(&server.s3(), &mut generator, 4, 10).await;
        let (json, _) = server.cli(&["status", "--json"]);
        let status: serde_json::Value = serde_json::from_str(&json).unwrap();
        let label = file.split_once('/').unwrap().0;
        let drives = status["drives"].as_array().unwrap();
        let failing =
            drives.iter().find(|drive| drive["label"].as_str().is_some_and(|path| path.ends_with(label))).unwrap();
        assert_eq!(failing["state"], "active", "{failing}");
        assert!(failing["problem"].is_string() && status["fully_redundant"] == false, "{status}");
        launch = server.stop().0;
        fs::remove_dir(&path).unwrap();
        fs::rename(home.path().join("aside"), &path).unwrap();
        let server = launch.start();
        model.verify(&server.s3()).await;
        server.wait_until_redundant(TIMEOUT);
        launch = server.stop().0;
    }
}

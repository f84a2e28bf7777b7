//! A small server grows on real filesystems of unequal size. Its operator runs only the commands that Cairn prints, and never
//! changes the command line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_admin_api::api::space::DriveUsage;
use cairn_core::units::MIB;
use cairn_harness::disks::{in_mount_namespace, leave_free, mount};
use cairn_harness::server::{Launch, Server};
use cairn_harness::{S3, Seed};
use futures::future::join_all;
use serde_json::Value;

use crate::standalone::until_node;
use crate::workload::{BUCKET, Model};
use crate::{CAIRN, destroy, long};

const TIMEOUT: Duration = Duration::from_secs(180);

const OBJECT_BYTES: u64 = 4 * MIB;

/// Mounts a filesystem, and returns an empty directory on it.
fn new_disk(home: &Path, name: &str, mebibytes: u64) -> PathBuf {
    mount(&home.join(name), mebibytes * MIB);
    let dir = home.join(name).join("cairn");
    fs::create_dir(&dir).unwrap();
    dir
}

/// The first command in `output` that begins with `words`.
#[track_caller]
fn printed(output: &str, words: &str) -> String {
    let command = output.split('`').skip(1).step_by(2).find(|command| command.starts_with(words));
    command.unwrap_or_else(|| panic!("`{words}` is not suggested in:\n{output}")).to_owned()
}

fn advised(server: &Server, words: &str, dir: &Path) -> String {
    printed(&server.cli(&["status"]).0, words).replace("DIR", dir.to_str().unwrap())
}

/// Runs a command line, which must succeed. Callers append `--yes` where an operator would confirm a prompt.
async fn paste(server: &Server, command: &str) -> String {
    let (output, code) = server.cli_async(&command.split(' ').skip(1).collect::<Vec<_>>()).await;
    eprintln!("$ {command}\n{output}");
    assert_eq!(code, 0);
    output
}

fn status(server: &Server) -> Value {
    serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default()
}

async fn status_when(server: &Server, holds: impl Fn(&Value) -> bool) -> Value {
    let started = Instant::now();
    loop {
        let status: Value = serde_json::from_str(&server.cli_async(&["status", "--json"]).await.0).unwrap_or_default();
        if holds(&status) {
            return status;
        }
        assert!(started.elapsed() < TIMEOUT, "{status:#}");
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

async fn until_level(server: &Server, level: &str) -> Value {
    status_when(server, |status| status["verdict"]["level"] == level).await
}

#[track_caller]
fn assert_margins(status: &Value, drives: u64) {
    let verdict = &status["verdict"];
    assert!(verdict["data"]["drives"] == drives && verdict["metadata"]["drives"] == drives, "{verdict:#}");
}

/// Kills the server, and checks that copies of the drives `survivors` alone serve every object. Returns the restarted server.
async fn prove_survival(server: Server, survivors: &[&PathBuf], model: &mut Model) -> Server {
    let status = status(&server);
    let launch = server.kill();
    let home = tempfile::tempdir_in(launch.dir.parent().unwrap()).unwrap();
    let copy = |from: &Path, name: &str| {
        let to = home.path().join(name);
        assert!(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(&to).status().unwrap().success());
        to
    };
    let copies: Vec<PathBuf> =
        survivors.iter().zip(0..).map(|(dir, number)| copy(dir, &format!("copy-{number}"))).collect();
    let is_lost = |drive: &&Value| survivors.iter().all(|dir| drive["path"].as_str() != dir.to_str());
    let lost = status["drives"].as_array().unwrap().iter().filter(|drive| drive["state"] == "active").filter(is_lost);
    let lost: Vec<&str> = lost.map(|drive| drive["id"].as_str().unwrap()).collect();
    let clone =
        Launch::server(CAIRN, &copy(&launch.dir, "state"), &copies).args(&["--without", &lost.join(",")]).start();
    model.verify(&clone.s3()).await;
    read_back(&clone.s3(), 0..3).await;
    // Start the original while the clone runs, to check that the clone has not locked any of the original's drives.
    launch.start()
}

fn body(number: u64) -> Bytes {
    let mut bytes = vec![0; OBJECT_BYTES as usize];
    blake3::Hasher::new().update(&number.to_be_bytes()).finalize_xof().fill(&mut bytes);
    bytes.into()
}

/// Returns whether there was space for the object, if necessary after garbage collection.
async fn put(s3: &S3, number: u64) -> bool {
    let started = Instant::now();
    let mut response = s3.put(BUCKET, &number.to_string(), body(number)).await;
    while response.waits_for_space() && started.elapsed() < TIMEOUT {
        tokio::time::sleep(Duration::from_millis(200)).await;
        response = s3.put(BUCKET, &number.to_string(), body(number)).await;
    }
    assert!(response.is_success() || response.status() == Some(507), "{response:?}");
    response.is_success()
}

async fn read_back(s3: &S3, numbers: std::ops::Range<u64>) {
    for number in numbers {
        assert!(s3.get(BUCKET, &number.to_string()).await.ok() == body(number), "object {number} differs");
    }
}

fn run(name: &str, test: impl AsyncFnOnce(&Path)) {
    in_mount_namespace(name, |home| tokio::runtime::Runtime::new().unwrap().block_on(test(home)));
}

/// Fills a disk with a bucket that has a week of history, and returns the number of objects.
async fn fill_with_history(home: &Path) -> (Server, u64) {
    let server = start_with_objects(home, 250, 0).await;
    paste(&server, &format!("cairn bucket history {BUCKET} --window 7d")).await;
    let mut count = 0;
    while put(&server.s3(), count).await {
        count += 1;
    }
    (server, count)
}

async fn delete_all(server: &Server, count: u64) {
    for number in 0..count {
        server.s3().delete(BUCKET, &number.to_string()).await.ok();
    }
}

/// Waits until the status blames `kind` for the full disk, and returns the command that it then advises.
async fn advice_for(server: &Server, kind: &str, words: &str) -> String {
    status_when(server, |status| status["capacity"]["largest"]["kind"] == kind).await;
    printed(&server.cli(&["status"]).0, words)
}

async fn until_writes_resume(server: &Server) {
    until_node("writes resume", async || put(&server.s3(), 0).await).await;
}

/// Takes both parts of the step, and checks that the bucket counts as unprotected between them.
async fn discard_history_as_advised(server: &Server) {
    let discard = advice_for(server, "guaranteed_history", "cairn bucket history").await;
    let protect = printed(&server.cli(&["status"]).0, &format!("cairn bucket history {BUCKET} --window 7d"));
    paste(server, &discard).await;
    let discarded = status_when(server, |status| status["stored"]["past_bytes"] == 0).await;
    assert_eq!(discarded["stored"]["buckets_with_undo"], 0);
    assert!(paste(server, &protect).await.contains("window 7d, guaranteed 7d"));
    assert_eq!(status(server)["stored"]["buckets_with_undo"], 1);
}

/// On a disk of this size, the warning begins before the server releases anything by itself.
#[test]
fn advice_for_a_nearly_full_disk_releases_history_and_names_the_backup() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    run("growing::advice_for_a_nearly_full_disk_releases_history_and_names_the_backup", async |home| {
        let server = start_with_objects(home, 800, 70).await;
        paste(&server, &format!("cairn bucket history {BUCKET} --window 7d")).await;
        delete_all(&server, 70).await;
        let [backup, key] = ["backup", "key"].map(|name| home.join(name).display().to_string());
        fs::create_dir(&backup).unwrap();
        paste(&server, &format!("cairn backup enable {backup} --key-file {key} --yes")).await;
        let free_bytes = status(&server)["capacity"]["drives"][0]["free_bytes"].as_u64().unwrap();
        fs::write(home.join("first/other"), vec![1; (free_bytes - 66 * MIB) as usize]).unwrap();

        let status = status_when(&server, |status| status["capacity"]["state"] == "nearly_full").await;
        assert!(status["problems"].to_string().contains("The external backup keeps deleted data"), "{status:#}");
        discard_history_as_advised(&server).await;
    });
}

#[test]
fn advice_for_a_disk_that_history_has_filled_works() {
    run("growing::advice_for_a_disk_that_history_has_filled_works", async |home| {
        let (server, count) = fill_with_history(home).await;
        status_when(&server, |status| status["capacity"]["largest"]["kind"] == "objects_with_history").await;
        paste(&server, &format!("cairn snapshot add {BUCKET} full")).await;
        delete_all(&server, count).await;
        let total = paste(&server, "cairn du").await;
        let total = Vec::from_iter(total.split("(total)").nth(1).unwrap().split_whitespace().take(2)).join(" ");
        let text = server.cli(&["status"]).0;
        assert!(text.contains(&format!("{total} in 0 objects")) && !text.contains("delete objects"), "{text}");

        let removal = advice_for(&server, "snapshots", "cairn snapshot rm").await;
        assert!(!server.cli(&["status"]).0.contains("--guaranteed"), "a lower guarantee would free nothing yet");
        paste(&server, &removal.replace("NAME", "full")).await;
        discard_history_as_advised(&server).await;
        until_writes_resume(&server).await;
    });
}

#[test]
fn advice_for_a_full_disk_gives_up_no_history_that_holds_no_space() {
    run("growing::advice_for_a_full_disk_gives_up_no_history_that_holds_no_space", async |home| {
        let server = start_with_objects(home, 250, 1).await;
        paste(&server, &format!("cairn bucket history {BUCKET} --window 7d")).await;
        let (s3, source) = (server.s3(), format!("/{BUCKET}/0"));
        let headers = [("x-amz-copy-source", source.as_str()), ("x-amz-metadata-directive", "REPLACE")];
        for _ in 0..70 {
            s3.request("PUT", &source, "", &headers, Bytes::new()).await.ok();
        }
        let assert_blames = async |kind: &str| {
            status_when(&server, |status| status["capacity"]["largest"]["kind"] == kind).await;
            assert!(!server.cli(&["status"]).0.contains("--guaranteed"));
        };
        let disk = Path::new(status(&server)["drives"][0]["path"].as_str().unwrap()).parent().unwrap().to_owned();
        leave_free(&disk, 50 * MIB);
        assert_blames("other_files").await;

        fs::remove_file(disk.join("ballast")).unwrap();
        until_writes_resume(&server).await;
        let mut count = 1;
        while put(&s3, count).await {
            count += 1;
        }
        assert_blames("shared").await;
    });
}

/// The dead extents of deleted small objects hide that the history shares all its data with another bucket.
#[test]
fn advice_for_a_full_disk_does_not_promise_the_space_of_moved_objects() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    run("growing::advice_for_a_full_disk_does_not_promise_the_space_of_moved_objects", async |home| {
        let server = start_with_objects(home, 400, 15).await;
        let s3 = server.s3();
        paste(&server, &format!("cairn bucket history {BUCKET} --window 7d")).await;
        s3.make_bucket("moved").await.ok();
        for number in 0..15 {
            let source = format!("/{BUCKET}/{number}");
            let headers = [("x-amz-copy-source", source.as_str())];
            s3.request("PUT", &format!("/moved/{number}"), "", &headers, Bytes::new()).await.ok();
        }
        delete_all(&server, 15).await;

        // Four buckets keep each holder smaller than the history.
        let buckets = ["small-1", "small-2", "small-3", "small-4"];
        for bucket in buckets {
            s3.make_bucket(bucket).await.ok();
        }
        let small = body(0).slice(..64 << 10);
        let name = |number: usize| (buckets[number % 4], number.to_string());
        let mut count = 0;
        while status(&server)["capacity"]["state"] == "normal" {
            let batch = (count..count + 100).map(name);
            join_all(batch.map(async |(bucket, key)| s3.put(bucket, &key, small.clone()).await)).await;
            count += 100;
        }
        for (bucket, key) in (0..count).step_by(5).map(name) {
            s3.delete(bucket, &key).await.ok();
        }
        leave_free(&home.join("first"), 20 * MIB);

        let status = status_when(&server, |status| status["capacity"]["largest"].is_object()).await;
        let step = status["problems"][0]["next"].as_str().unwrap();
        let (before, after) = step.split_once("--guaranteed 0s").expect(step);
        assert!(before.contains("To make room without losing anything"), "{step}");
        assert!(after.contains("if you have copied or moved these objects, you may gain nothing"), "{step}");
        paste(&server, &printed(step, "cairn bucket history")).await;
        for number in 0..15 {
            assert!(s3.get("moved", &number.to_string()).await.ok() == body(number), "object {number} differs");
        }
    });
}

#[test]
fn advice_for_a_disk_that_a_deleted_bucket_has_filled_works() {
    run("growing::advice_for_a_disk_that_a_deleted_bucket_has_filled_works", async |home| {
        let (server, count) = fill_with_history(home).await;
        delete_all(&server, count).await;
        paste(&server, &format!("cairn bucket rm {BUCKET} --yes")).await;
        let command = advice_for(&server, "deleted_bucket", "cairn bucket purge-history").await;
        paste(&server, &format!("{command} --yes")).await;
        server.s3().make_bucket(BUCKET).await.ok();
        until_writes_resume(&server).await;
    });
}

#[test]
fn garbage_alone_does_not_make_a_disk_full() {
    run("growing::garbage_alone_does_not_make_a_disk_full", async |home| {
        let disk = new_disk(home, "only", 300);
        let server = Launch::server(CAIRN, &home.join("state"), &[disk]).start();
        let s3 = server.s3();
        s3.make_bucket(BUCKET).await.ok();
        for round in 0..100 {
            assert!(put(&s3, round % 4).await, "507 after {round} writes of four objects");
        }
        read_back(&s3, 0..4).await;
    });
}

#[test]
fn log_gives_up_its_past_before_a_disk_is_full_and_du_accounts_for_the_disk() {
    run("growing::log_gives_up_its_past_before_a_disk_is_full_and_du_accounts_for_the_disk", async |home| {
        let disks = [new_disk(home, "first", 2000), new_disk(home, "second", 2000)];
        let server = Launch::server(CAIRN, &home.join("state"), &disks).start();
        let s3 = server.s3();
        s3.make_bucket(BUCKET).await.ok();
        assert!(put(&s3, 0).await);
        server.bench("put --size 100 --concurrency 1 --objects 11000 --duration 1h");
        let usage = async || {
            let du: Value = serde_json::from_str(&server.cli_async(&["du", "--json"]).await.0).unwrap();
            let drives = du["drives"].as_array().unwrap().iter();
            Vec::from_iter(drives.map(|it| serde_json::from_value::<DriveUsage>(it["usage"].clone()).unwrap()))
        };
        let before = usage().await;
        for usage in &before {
            assert_eq!(usage.parts().into_iter().sum::<u64>(), usage.total_bytes, "{usage:?}");
            assert!(usage.data_bytes + usage.parity_bytes >= OBJECT_BYTES && usage.log_bytes > 80 * MIB, "{usage:?}");
            // On tmpfs, the filesystem needs no space for itself.
            assert!(usage.other_bytes < MIB || std::env::var_os("CAIRN_TEST_FILESYSTEM").is_some(), "{usage:?}");
        }
        // Chunks are refused below 108 MiB.
        leave_free(&home.join("first"), 190 * MIB);
        until_node("the log has shrunk", async || usage().await[0].log_bytes <= before[0].log_bytes - 32 * MIB).await;
    });
}

#[test]
fn small_server_loses_no_write_in_its_life() {
    run("growing::small_server_loses_no_write_in_its_life", live);
}

async fn live(home: &Path) {
    let mut generator = Seed::take("a small server").generator();
    let mut model = Model::default();

    // One disk.
    let first = new_disk(home, "first", 400);
    let server = Launch::server(CAIRN, &home.join("state"), std::slice::from_ref(&first)).start();
    server.s3().make_bucket(BUCKET).await.ok();
    assert_eq!(model.write(&server.s3(), &mut generator, 4, 10).await, 40);
    assert!(put(&server.s3(), 0).await);
    assert_margins(&until_level(&server, "unprotected").await, 0);

    // A second disk makes a mirror.
    let add = printed(&server.cli(&["status"]).0, "cairn drive add");
    let add = |dir: &Path| add.replace("DIR", dir.to_str().unwrap());
    let second = new_disk(home, "second", 520);
    paste(&server, &format!("{} --yes", add(&second))).await;
    assert_margins(&status(&server), 1);
    until_level(&server, "safe").await;

    // Fail the only disk that the command line names, during writes. This also tests the "safe" verdict above.
    let s3 = server.s3();
    let fail = async {
        assert!(put(&s3, 1).await);
        destroy(&first);
    };
    tokio::join!(model.write(&s3, &mut generator, 4, 20), fail);
    let is_lost = |drive: &Value| drive["state"] == "lost";
    status_when(&server, |status| status["drives"].as_array().is_some_and(|drives| drives.iter().any(is_lost))).await;
    assert_eq!(model.write(&server.s3(), &mut generator, 4, 5).await, 20);
    assert!(put(&server.s3(), 2).await);
    let server = server.kill().start();
    model.verify(&server.s3()).await;
    assert_margins(&status_when(&server, |status| status["verdict"]["data"]["drives"].is_number()).await, 0);
    assert_eq!(status(&server)["verdict"]["level"], "at_risk");

    // Replace the failed disk. The data that was written meanwhile gets its second copy.
    let replacement = new_disk(home, "replacement", 440);
    paste(&server, &advised(&server, "cairn drive replace", &replacement)).await;
    assert_margins(&until_level(&server, "safe").await, 1);
    let server = prove_survival(server, &[&replacement], &mut model).await;

    // Add a third disk without `--yes`, as a script would. The profile must change only with the suggested command.
    let third = new_disk(home, "third", 360);
    let offer = paste(&server, &add(&third)).await;
    assert_eq!(status(&server)["standard"], "1+1");
    paste(&server, &printed(&offer, "cairn profile set-default 2+1")).await;
    let widened = status(&server);
    assert_eq!(widened["data"]["stripes_narrow"], 0);
    assert_margins(&widened, 1);
    let server = prove_survival(server, &[&second, &third], &mut model).await;

    // A fourth disk.
    let fourth = new_disk(home, "fourth", 640);
    paste(&server, &format!("{} --yes", add(&fourth))).await;
    assert_margins(&status(&server), 2);
    let server = prove_survival(server, &[&third, &fourth], &mut model).await;

    if !long() {
        for (disk, mebibytes) in [("second", 90), ("replacement", 80), ("third", 70), ("fourth", 120)] {
            leave_free(&home.join(disk), mebibytes * MIB);
        }
    }
    fill_and_free(&server, 3).await;
    let server = server.kill().start();
    assert_margins(&until_level(&server, "safe").await, 2);
    model.verify(&server.s3()).await;
    read_back(&server.s3(), 0..4).await;
    paste(&server, "cairn audit --physical").await;
}

/// Writes objects numbered from `first` until the server is full, deletes them, and writes object `first` again.
async fn fill_and_free(server: &Server, first: u64) {
    let s3 = server.s3();
    let started = Instant::now();
    let mut end = first;
    loop {
        while put(&s3, end).await {
            end += 1;
        }
        // Repeat until the status is `FULL`, because garbage collection may still free the old chunks of re-encoded data.
        let (text, code) = server.cli(&["status"]);
        if text.starts_with("FULL") {
            assert!(code == 3 && text.contains("To make room"), "{text}");
            break;
        }
        assert!(started.elapsed() < TIMEOUT, "{text}");
    }
    assert!(end > first);
    assert_margins(&until_level(server, "safe").await, 2);
    read_back(&s3, first..end).await;
    for number in first..end {
        s3.delete(BUCKET, &number.to_string()).await.ok();
    }
    status_when(server, |status| status["classes"]["STANDARD"]["usable_bytes"].as_u64() > Some(4 * OBJECT_BYTES)).await;
    assert!(put(&s3, first).await);
}

async fn start_with_objects(home: &Path, disk_mebibytes: u64, objects: u64) -> Server {
    let server = Launch::server(CAIRN, &home.join("state"), &[new_disk(home, "first", disk_mebibytes)]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    for number in 0..objects {
        assert!(put(&server.s3(), number).await);
    }
    server
}

#[test]
fn reencoding_that_does_not_fit_is_foreseen_and_harmless() {
    run("growing::reencoding_that_does_not_fit_is_foreseen_and_harmless", async |home| {
        let server = start_with_objects(home, 400, 30).await;
        let offer = paste(&server, &format!("cairn drive add {} --yes", new_disk(home, "small", 200).display())).await;
        assert!(offer.contains("does not fit"));
        assert_eq!(status(&server)["standard"], "1+0");

        paste(&server, &format!("{} --yes", printed(&offer, "cairn profile set-default"))).await;
        let blocked =
            status_when(&server, |status| status["verdict"].to_string().contains("too little free space")).await;
        assert_eq!(blocked["verdict"]["level"], "at_risk");
        assert!(put(&server.s3(), 30).await, "space must be left for clients");
        read_back(&server.s3(), 0..31).await;
    });
}

#[test]
fn data_without_parity_is_mirrored_into_the_margin() {
    run("growing::data_without_parity_is_mirrored_into_the_margin", async |home| {
        let server = start_with_objects(home, 400, 18).await;
        let offer = paste(&server, &format!("cairn drive add {}", new_disk(home, "small", 200).display())).await;
        assert!(offer.contains("The change re-encodes"));
        paste(&server, &format!("{} --yes", advised(&server, "cairn profile set-default", home))).await;
        assert_margins(&until_level(&server, "safe").await, 1);
        read_back(&server.s3(), 0..18).await;
    });
}

#[test]
fn full_disk_does_not_hold_up_a_mirror_on_two_others() {
    run("growing::full_disk_does_not_hold_up_a_mirror_on_two_others", async |home| {
        let server = start_with_objects(home, 400, 6).await;
        let ballast = status(&server)["drives"][0]["available_bytes"].as_u64().unwrap();
        fs::write(home.join("first/ballast"), vec![1; ballast as usize]).unwrap();
        for name in ["second", "third"] {
            paste(&server, &format!("cairn drive add {}", new_disk(home, name, 300).display())).await;
        }
        paste(&server, "cairn profile set-default 1+1 --yes").await;
        assert_margins(&until_level(&server, "safe").await, 1);
        read_back(&server.s3(), 0..6).await;
    });
}

#[test]
fn full_disk_is_not_recommended_for_a_mirror() {
    run("growing::full_disk_is_not_recommended_for_a_mirror", async |home| {
        let server = start_with_objects(home, 400, 1).await;
        leave_free(&home.join("first"), 36 * MIB);
        paste(&server, &format!("cairn drive add {} --yes", new_disk(home, "second", 600).display())).await;
        let verdict = until_level(&server, "unprotected").await["verdict"].to_string();
        assert!(verdict.contains("too full") && !verdict.contains("set-default"), "{verdict}");
        assert!(put(&server.s3(), 1).await);
    });
}

#[test]
fn full_survivor_is_mirrored_again_after_the_printed_remedy() {
    if !long() {
        return;
    }
    run("growing::full_survivor_is_mirrored_again_after_the_printed_remedy", async |home| {
        let disks = ["first", "second"].map(|name| new_disk(home, name, 200));
        let server = Launch::server(CAIRN, &home.join("state"), &disks).start();
        server.s3().make_bucket(BUCKET).await.ok();
        destroy(&disks[1]);
        status_when(&server, |status| status["verdict"].to_string().contains("NEW DATA HAS NO REDUNDANCY")).await;
        // The status says so at once. The server then starts again on the remaining disk.
        let is_lost = |drive: &Value| drive["state"] == "lost";
        status_when(&server, |status| status["drives"].as_array().is_some_and(|it| it.iter().any(is_lost))).await;
        until_node("the server writes again", async || server.s3().put(BUCKET, "0", body(0)).await.is_success()).await;
        let mut end = 0;
        while put(&server.s3(), end).await {
            end += 1;
        }
        // Use up the remaining space. With room for more than one chunk, repair would keep trying to use it.
        fs::write(home.join("first/ballast"), vec![1; 2 * OBJECT_BYTES as usize]).unwrap();
        paste(&server, &advised(&server, "cairn drive replace", &new_disk(home, "new", 400))).await;
        let cause = format!("{} has too little free space", disks[0].display());
        status_when(&server, |status| status["verdict"].to_string().contains(&cause)).await;
        let (text, _) = server.cli(&["status"]);
        assert!(text.contains("at least 8 MiB free on it"), "{text}");

        // Free much more than the advised 8 MiB, or repair would have to wait for garbage collection after each stripe.
        for number in 0..end / 2 {
            server.s3().delete(BUCKET, &number.to_string()).await.ok();
        }
        paste(&server, &printed(&text, "cairn repair run")).await;
        assert_margins(&until_level(&server, "safe").await, 1);
        read_back(&server.s3(), end / 2..end).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rebuild_on_two_of_three_drives_says_that_it_needs_a_drive() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).args(&["--drives", "3"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    assert!(put(&server.s3(), 0).await);
    destroy(home.path().join("data/drive-1"));
    status_when(&server, |status| status["verdict"]["level"] == "at_risk").await;
    paste(&server, "cairn repair run").await;
    status_when(&server, |status| status["repair"]["jobs"].to_string().contains("no drive to rebuild on")).await;
}

#[test]
fn disk_that_is_mostly_full_is_mirrored_in_several_rounds() {
    if !long() {
        return;
    }
    run("growing::disk_that_is_mostly_full_is_mirrored_in_several_rounds", async |home| {
        let server = start_with_objects(home, 400, 10).await;
        // Fill the disk until less space is left for chunks than the margin that background jobs keep free.
        let ballast = status(&server)["drives"][0]["available_bytes"].as_u64().unwrap() - 40 * MIB;
        fs::write(home.join("first/ballast"), vec![1; ballast as usize]).unwrap();
        let add = format!("cairn drive add {} --yes", new_disk(home, "second", 600).display());
        tokio::time::timeout(TIMEOUT, paste(&server, &add)).await.unwrap();
        assert_margins(&status(&server), 1);
        read_back(&server.s3(), 0..10).await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_server_continues_with_only_an_added_drive() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).args(&["--drives", "1"]).start();
    server.s3().make_bucket(BUCKET).await.ok();
    assert!(put(&server.s3(), 0).await);
    let added = home.path().join("added");
    fs::create_dir(&added).unwrap();
    paste(&server, &format!("cairn drive add {} --yes", added.display())).await;
    destroy(home.path().join("data/drive-1"));
    until_node("the server writes again", async || server.s3().put(BUCKET, "1", body(1)).await.is_success()).await;
    let (launch, _) = server.stop();
    let server = launch.start();
    read_back(&server.s3(), 0..2).await;
}

//! Drive directories that are replaced, swapped or deleted under a running server.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Seed, seed};
use rand::rngs::StdRng;
use serde_json::Value;

use crate::metadata_drives::write_until_flushed;
use crate::standalone::cli_ok;
use crate::workload::BUCKET;
use crate::{CAIRN, long};

const TIMEOUT: Duration = Duration::from_secs(90);

/// A standalone server with the drives `d1`, `d2` and so on, and the writes that it has acknowledged.
struct Machine {
    home: tempfile::TempDir,
    launch: Launch,
    generator: StdRng,
    acknowledged: BTreeMap<String, Bytes>,
}

impl Machine {
    async fn start(drives: usize) -> (Self, Server) {
        Self::start_on((1..=drives).map(|number| format!("d{number}"))).await
    }

    async fn start_on(names: impl Iterator<Item = String>) -> (Self, Server) {
        let home = tempfile::tempdir().unwrap();
        let drives: Vec<PathBuf> = names.map(|name| home.path().join(name)).collect();
        let launch = Launch::server(CAIRN, &home.path().join("state"), &drives).env("CAIRN_MEMORY", "512MiB");
        let server = launch.start();
        server.s3().make_bucket(BUCKET).await.ok();
        let generator = Seed::take("detached drives").generator();
        let mut machine = Self { home, launch, generator, acknowledged: BTreeMap::new() };
        for _ in 0..6 {
            assert!(machine.put(&server, 300_000).await);
        }
        (machine, server)
    }

    async fn put(&mut self, server: &Server, length: usize) -> bool {
        let (key, body) = (format!("object-{}", self.acknowledged.len()), seed::bytes(&mut self.generator, length));
        let is_acknowledged = server.s3().put(BUCKET, &key, body.clone()).await.is_success();
        self.acknowledged.extend(is_acknowledged.then_some((key, body)));
        is_acknowledged
    }

    async fn verify(&self, server: &Server) {
        for (key, body) in &self.acknowledged {
            assert!(server.s3().get(BUCKET, key).await.ok() == *body, "{key} has the wrong content");
        }
    }

    fn shell(&self, script: &str) {
        let status = Command::new("sh").args(["-ec", script]).current_dir(self.home.path()).status().unwrap();
        assert!(status.success(), "{script}");
    }

    /// Runs a script while the server is paused, so that the server sees all its changes at once.
    fn while_paused(&self, server: &Server, script: &str) {
        self.shell(&format!("kill -STOP {0}; {script}; kill -CONT {0}", server.pid()));
    }
}

fn until(server: &Server, what: &str, holds: impl Fn(&Value) -> bool) {
    let started = Instant::now();
    loop {
        let status = serde_json::from_str(&server.cli(&["status", "--json"]).0).unwrap_or_default();
        if holds(&status) {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out: {what}: {status:#}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn failed_drives(status: &Value) -> Vec<&Value> {
    status["drives"].as_array().into_iter().flatten().filter(|drive| drive["problem"].is_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_copies_of_all_drives_take_no_write_and_are_refused_at_the_next_start() {
    let (mut machine, server) = Machine::start(3).await;
    machine.while_paused(&server, "mkdir copy old; cp -a d? copy");
    assert!(machine.put(&server, 100).await);
    machine.while_paused(&server, "mv d? old; mv copy/d? .");
    assert!(!machine.put(&server, 100).await, "a write to replaced directories was acknowledged");
    assert!(!server.wait_for_exit(TIMEOUT).success());
    let (_, message) = machine.launch.start_expecting_failure();
    assert!(message.contains("may lack acknowledged writes") && message.contains("copy it again"), "{message}");

    machine.shell("rm -r d?; cp -a old/d? .");
    machine.verify(&machine.launch.start()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn name_of_a_directory_does_not_change_the_kind_of_its_fault() {
    let names = ["disk full", "d2", "d3", "d4", "d5"];
    let (machine, server) = Machine::start_on(names.into_iter().map(str::to_owned)).await;
    // Add this drive by command, because the server's arguments treat a colon as a separator between drives.
    machine.shell("mkdir 'detached: x'");
    cli_ok(&server, &["drive", "add", machine.home.path().join("detached: x").to_str().unwrap()]);
    let assert_fault = |server: &Server, name: &str, fault: &str| {
        let has_fault = |drive: &&Value| drive["path"].as_str().unwrap().ends_with(name) && drive["fault"] == fault;
        until(server, fault, |status| failed_drives(status).iter().any(has_fault));
        let (status, _) = server.cli(&["status"]);
        assert!(status.contains("5 of 6 working"), "{status}");
        server.cli(&["doctor"]).0
    };
    machine.shell("mv 'disk full' away");
    let report = assert_fault(&server, "disk full", "detached");
    assert!(report.contains("is detached from its path") && !report.contains("ran out of space"), "{report}");

    let launch = server.kill();
    machine.shell("mv away 'disk full'; echo garbage > 'detached: x/drive.json'");
    let report = assert_fault(&launch.start(), "detached: x", "damaged");
    assert!(report.contains("is damaged. Replace the drive") && !report.contains("from its path"), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drives_that_are_overwritten_with_older_copies_fail() {
    let (mut machine, server) = Machine::start(6).await;
    machine.while_paused(&server, "mkdir copy; cp -a d1 d2 copy");
    assert!(machine.put(&server, 300_000).await);
    let count = |drive: &str| std::fs::metadata(machine.home.path().join(drive).join("lock")).unwrap().len();
    until(&server, "the write is counted", |_| count("d1") != count("copy/d1") && count("d2") != count("copy/d2"));
    machine.while_paused(&server, "cp -a copy/. .");
    machine.put(&server, 300_000).await;
    until(&server, "both drives have failed", |status| failed_drives(status).len() == 2);
    let (report, _) = server.cli(&["doctor"]);
    assert!(report.contains("d1 was overwritten with a copy"), "{report}");
    machine.verify(&server.kill().start()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swapped_directories_lose_no_write() {
    let (mut machine, server) = Machine::start(3).await;
    machine.while_paused(&server, "mv d1 old; mv d2 d1; mv d3 d2; mv old d3");
    // The server restarts in-process and finds each drive at its new path. Write enough to fill a journal segment.
    let started = Instant::now();
    while machine.acknowledged.len() < 6 + 9 {
        machine.put(&server, 8 << 20).await;
        assert!(started.elapsed() < TIMEOUT, "writes do not resume");
    }
    let server = server.kill().start();
    machine.verify(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_drive_with_a_replaced_subdirectory_is_copied_out_and_returns_as_advised() {
    let (machine, server) = Machine::start(7).await;
    machine.while_paused(&server, "mv d2/chunks old; cp -a old d2/chunks; rm -r old");
    until(
        &server,
        "the drive has failed and is empty",
        |status| matches!(failed_drives(status)[..], [drive] if drive["chunks"] == 0),
    );
    let (report, _) = server.cli(&["doctor"]);
    assert!(report.contains("d2/chunks was replaced") && report.contains("d2 is detached"), "{report}");
    let (launch, exit) = server.stop();
    assert!(exit.success());

    let server = launch.start();
    let (report, _) = server.cli(&["doctor"]);
    server.stop();
    machine.shell(report.rsplit('`').find(|quoted| quoted.starts_with("rm -f")).expect(&report));
    let server = launch.start();
    server.wait_until_redundant(TIMEOUT);
    machine.verify(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_deleted_directories_of_six_count_as_missing_and_are_copied_out() {
    let (mut machine, server) = Machine::start(6).await;
    assert_eq!(server.cli(&["repair", "pause"]).1, 0);
    machine.while_paused(&server, "rm -r d1");
    // This object's stripe is 3+2, so it survives the loss of `d3` and `d5`. Repair must still move its chunks off them.
    assert!(machine.put(&server, 300_000).await);
    machine.while_paused(&server, "rm -r d3 d5");
    machine.put(&server, 300_000).await;
    until(&server, "three drives have failed", |status| failed_drives(status).len() == 3);
    let (audit, code) = server.cli(&["audit", "--physical"]);
    assert!(code == 3 && audit.contains("missing"), "{audit}");
    until(&server, "the scan misses their chunks", |status| status["data"]["stripes_lost"].as_u64() >= Some(6));
    let (unreadable, code) = server.cli(&["unreadable", "--json"]);
    assert_eq!((unreadable.lines().count(), code), (6, 3), "{unreadable}");

    until(&server, "the log has all its copies", |status| status["metadata"]["under_replicated_parts"] == 0);
    assert_eq!(server.cli(&["repair", "resume"]).1, 0);
    server.wait_until_redundant(TIMEOUT);
    machine.verify(&server.kill().start()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn runs_are_copied_out_when_all_their_drives_are_deleted() {
    if !long() {
        return;
    }
    let (machine, server) = Machine::start(6).await;
    server.s3().make_bucket("inline").await.ok();
    write_until_flushed(&server).await;
    machine.while_paused(&server, "rm -r $(ls d?/runs/run-* | cut -d/ -f1 | uniq)");
    until(&server, "the log has left them", |status| {
        status["metadata"]["log_drives"].as_array().is_some_and(|drives| drives.len() == 3)
    });
    server.wait_until_redundant(TIMEOUT);
    machine.verify(&server.kill().start()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outdated_copies_that_arrive_after_the_server_has_exited_are_refused() {
    let (mut machine, server) = Machine::start(3).await;
    machine.while_paused(&server, "mkdir copy old; cp -a d? copy");
    assert!(machine.put(&server, 100).await);
    machine.while_paused(&server, "mv d? old");
    machine.put(&server, 100).await;
    server.wait_for_exit(TIMEOUT);
    machine.shell("mv copy/d? .");
    let (_, message) = machine.launch.start_expecting_failure();
    assert!(message.contains("has lost its end"), "{message}");

    machine.shell("rm -r d?; mv old/d? .");
    machine.verify(&machine.launch.start()).await;
}

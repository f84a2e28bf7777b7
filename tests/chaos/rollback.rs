//! Real rollbacks: an old copy of the log and the runs is restored under newer chunks. Nothing is collected until an operator
//! purges the quarantine.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_harness::s3::unsigned;
use cairn_harness::server::{Launch, Server};
use cairn_harness::trail::{self, assert_recorded};
use serde_json::Value;

use crate::CAIRN;
use crate::workload::BUCKET;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Three drives, so that each object of these tests is one stripe of three chunks.
const DRIVES: u64 = 3;

struct Machine {
    home: tempfile::TempDir,
    drives: Vec<PathBuf>,
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

impl Machine {
    async fn formed() -> (Self, Server) {
        let home = tempfile::tempdir().unwrap();
        let drives = (0..DRIVES).map(|number| home.path().join(format!("disk-{number}"))).collect();
        let machine = Self { home, drives };
        let server = machine.launch().args(&["--form"]).start();
        server.s3().make_bucket(BUCKET).await.ok();
        put(&server, "old").await;
        (machine, server)
    }

    fn launch(&self) -> Launch {
        Launch::server(CAIRN, &self.home.path().join("state"), &self.drives).args(&["--metrics", "127.0.0.1:0"])
    }

    /// Pairs each metadata directory with its location in the named backup.
    fn backup_paths(&self, backup: &str) -> Vec<(PathBuf, PathBuf)> {
        let saved = |number: usize, name: &str| self.home.path().join(format!("{backup}-{number}-{name}"));
        let of =
            |(number, drive): (usize, &PathBuf)| ["log", "runs"].map(|name| (drive.join(name), saved(number, name)));
        self.drives.iter().enumerate().flat_map(of).collect()
    }

    fn back_up(&self, backup: &str) {
        self.backup_paths(backup).iter().for_each(|(live, saved)| copy(live, saved));
    }

    /// Takes a crash-consistent backup, as a filesystem snapshot would. The server's sessions are still open in that backup.
    fn back_up_running(&self, server: &Server, backup: &str) {
        run(Command::new("kill").args(["-STOP", &server.pid().to_string()]));
        self.back_up(backup);
        run(Command::new("kill").args(["-CONT", &server.pid().to_string()]));
    }

    fn restore(&self, backup: &str) {
        for (live, saved) in self.backup_paths(backup) {
            fs::remove_dir_all(&live).unwrap();
            fs::rename(saved, live).unwrap();
        }
    }
}

pub fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").args(["-a", "--sparse=always"]).arg(from).arg(to));
}

fn body(key: &str) -> Bytes {
    key.bytes().cycle().take(100_000).collect()
}

async fn put(server: &Server, key: &str) {
    server.s3().put(BUCKET, key, body(key)).await.ok();
}

fn json(server: &Server, args: &[&str]) -> Value {
    let (text, _) = server.cli(&[args, &["--json"]].concat());
    serde_json::Deserializer::from_str(&text).into_iter().next().unwrap().unwrap_or_else(|_| panic!("{text}"))
}

async fn status_when(server: &Server, holds: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let status = json(server, &["status"]);
        if holds(&status) {
            return status;
        }
        assert!(Instant::now() < deadline, "{status}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Waits until a whole repair pass has been executed, and checks that it quarantined these objects and condemned nothing.
async fn assert_quarantined(server: &Server, objects: u64) -> Value {
    let scanned_index = |status: &Value| status["data"]["as_of_index"].as_u64();
    let first = scanned_index(&status_when(server, |status| scanned_index(status).is_some()).await);
    assert_eq!(server.cli(&["repair", "run"]).1, 0);
    let status = status_when(server, |status| scanned_index(status) > first).await;
    assert_eq!(status["repair"]["orphans_marked"], 0, "{status}");
    assert_eq!(status["quarantine"]["chunks"], objects * DRIVES, "{status}");
    status["quarantine"].clone()
}

fn reasons(quarantine: &Value) -> BTreeSet<&str> {
    quarantine["sessions"].as_array().unwrap().iter().map(|session| session["reason"].as_str().unwrap()).collect()
}

/// Returns the high bits of the counter in the write id of an object's stripe. They change when the session is renewed.
fn renewal_of(server: &Server, key: &str) -> u64 {
    let placement = json(server, &["placement", "explain", &format!("{BUCKET}/{key}")]);
    let stripe = placement["extents"][0]["stripe"]["id"].as_str().unwrap();
    u64::from_str_radix(stripe.split_once('-').unwrap().1, 16).unwrap() >> 24
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_within_one_session_loses_no_chunk() {
    let (machine, server) = Machine::formed().await;
    machine.back_up_running(&server, "old");
    // A session renewal may have been in flight during the backup. Write until the second renewal after the backup, which the
    // backup certainly lacks.
    let (mut keys, mut renewals, deadline) = (Vec::new(), BTreeSet::new(), Instant::now() + TIMEOUT);
    while renewals.len() < 3 {
        assert!(Instant::now() < deadline, "the write counter does not follow renewals");
        let key = format!("new-{}", keys.len());
        put(&server, &key).await;
        renewals.insert(renewal_of(&server, &key));
        keys.push(key);
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    server.stop();
    machine.back_up("new");

    machine.restore("old");
    let server = machine.launch().start();
    assert_eq!(server.s3().get(BUCKET, &keys[0]).await.status(), Some(404));
    assert_eq!(reasons(&assert_quarantined(&server, keys.len() as u64).await), ["lost-renewal"].into());
    server.stop();

    machine.restore("new");
    let server = machine.launch().start();
    for key in &keys {
        assert_eq!(server.s3().get(BUCKET, key).await.ok(), body(key));
    }
    assert_quarantined(&server, 0).await;
    server.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantine_is_reported_everywhere_and_purged_only_on_confirmation() {
    let (machine, server) = Machine::formed().await;
    machine.back_up_running(&server, "old");
    put(&server, "known-session").await;
    server.stop();
    let server = machine.launch().start();
    put(&server, "unknown-session").await;
    server.stop();

    machine.restore("old");
    let server = machine.launch().start();
    let quarantine = assert_quarantined(&server, 2).await;
    assert!(reasons(&quarantine).contains("unknown-session"), "{quarantine}");
    for command in [&["status"][..], &["doctor"], &["audit", "--physical"], &["repair", "quarantine", "ls"]] {
        let (text, _) = server.cli(command);
        assert!(text.lines().any(|line| line.contains("6 chunks") && line.contains("quarantined")), "{text}");
    }
    let metrics = unsigned("GET", &server.metrics(), Bytes::new()).await.ok();
    assert!(String::from_utf8_lossy(&metrics).contains("cairn_quarantine_chunks 6\n"));

    let purge = |args: &[&str]| server.cli(&[&["repair", "quarantine", "purge"], args].concat()).1;
    assert_ne!(purge(&[]), 0, "there is no terminal to confirm on");
    assert_ne!(purge(&["--yes", "--token", "0000000000000001-1"]), 0, "the token is not that of the listing");
    assert_quarantined(&server, 2).await;
    assert_eq!(purge(&["--yes", "--token", quarantine["token"].as_str().unwrap()]), 0);
    assert_recorded(&server.cli(&trail::COMMAND).0, "POST quarantine/purge", "released the quarantined chunks");
    let status = status_when(&server, |status| status["repair"]["orphans_marked"] == 2 * DRIVES).await;
    assert_eq!(status["quarantine"]["chunks"], 0);
    assert_eq!(server.s3().get(BUCKET, "old").await.ok(), body("old"));
    server.stop();
}

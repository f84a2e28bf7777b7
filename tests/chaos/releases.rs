//! Compatibility with released formats. Each archive in `releases/` holds a server that one release wrote, and the next release
//! must serve it. **If a test here fails, fix the code: an archive is never changed.** See `docs/formats/README.md`.
//!
//! ```text
//! drive-1 .. drive-8   the drives, after `kill -9`        backup/, backup.key   an external backup of the metadata
//! state/               the key files                      expected.json         requests, and what that release responded
//!                                                         offsite/              an earlier backup with data, from 0.2.0 on
//! ```
//!
//! `0.2.0.tar.xz` must be refused. An upgrade rewrites no rows or chunks, so `0.1.0-upgraded.tar.xz` and `0.2.0-upgraded.tar.xz` hold
//! those releases' data after each later release has taken the steps in "From an earlier release" of `docs/how-to/upgrade.md`.
//! Release 0.3.0 has then begun a new backup on the drives, and changed objects in the bucket `filler`, so that a restore replays
//! its entries on the older rows. `0.2.0-finalized.tar.xz` lacks these last steps. None of the three has an external backup.

mod generator;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use cairn_harness::server::Launch;
use cairn_harness::{S3, Server};
use cairn_node::config::credentials::Credentials;
use serde::{Deserialize, Serialize};

use crate::cross_program;
use crate::tables::client::Client;

const DRIVES: usize = 8;

const REFUSED_ARCHIVE: &str = "0.2.0.tar.xz";

/// An archive whose log and backup still have entries that release 0.2.0 wrote.
const FINALIZED_ARCHIVE: &str = "0.2.0-finalized.tar.xz";

/// The responses expected from a release's archive. They must not depend on the date, the directory or the OS user.
#[derive(Default, Serialize, Deserialize)]
struct Expected {
    /// Requests that change nothing.
    reads: Vec<Exchange>,
    /// Requests that change the archived data, and reads that check those changes, in the order in which they are sent.
    writes: Vec<Exchange>,
    /// Requests to check after restoring the backup that includes object data.
    #[serde(default)]
    offsite: Vec<Exchange>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Exchange {
    /// `None` means the root key.
    key: Option<Credentials>,
    method: String,
    /// The path and the query.
    target: String,
    headers: Vec<(String, String)>,
    body: String,
    status: u16,
    /// The BLAKE3 hash of the response body.
    hash: Option<String>,
    /// Parts of the response's headers or body. A later release may add to a response, so it is not compared as a whole.
    contains: Vec<String>,
}

impl Exchange {
    async fn send(&self, server: &Server) -> http::Response<Bytes> {
        if let Some(route) = self.target.strip_prefix("/_iceberg/v1/lake/") {
            let client = Client::log_in(server.endpoint(), server.credentials()).await;
            let document = (!self.body.is_empty()).then(|| serde_json::from_str(&self.body).unwrap());
            return http::Response::new(client.send(&self.method, route, document.as_ref()).await.ok());
        }
        let s3 = S3::new(server.endpoint(), self.key.clone().unwrap_or_else(|| server.credentials()));
        let (path, query) = self.target.split_once('?').unwrap_or((&self.target, ""));
        let headers: Vec<_> = self.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
        s3.exchange(&self.method, path, query, &headers, self.body.clone().into()).await.unwrap()
    }

    async fn check(&self, server: &Server) {
        let response = self.send(server).await;
        let lines = response.headers().iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
        let body = if self.hash.is_some() && response.status().is_success() { &[][..] } else { response.body() };
        let text = lines.collect::<String>() + &String::from_utf8_lossy(body);
        let request = format!("{} {}", self.method, self.target);
        assert_eq!(response.status(), self.status, "{request}\n{text}");
        assert!(self.hash.as_ref().is_none_or(|expected| *expected == hash(response.body())), "{request}: wrong bytes");
        for part in &self.contains {
            assert!(text.contains(part), "{request}: {part:?} is missing in\n{text}");
        }
    }
}

fn hash(bytes: &[u8]) -> String {
    blake3::hash(bytes).to_string()
}

fn archive_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/chaos/releases")
}

fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output.stdout
}

fn has_xz() -> bool {
    let is_installed = Command::new("xz").arg("--version").output().is_ok();
    if !is_installed {
        cairn_harness::skip("xz is not installed; on Debian, install the package xz-utils");
    }
    is_installed
}

fn unpack(archive: &Path) -> (tempfile::TempDir, Expected) {
    eprintln!("opening {}", archive.display());
    let home = tempfile::tempdir().unwrap();
    run(Command::new("tar").args(["--no-same-owner", "--touch", "-xJf"]).arg(archive).current_dir(home.path()));
    let expected = serde_json::from_slice(&fs::read(home.path().join("expected.json")).unwrap()).unwrap();
    (home, expected)
}

/// Unpacks each archive that this release must serve into a new directory.
fn releases() -> impl Iterator<Item = (tempfile::TempDir, Expected)> {
    let files = fs::read_dir(archive_dir()).unwrap().map(|entry| entry.unwrap().path());
    let has_own_test = |path: &PathBuf| path.ends_with(REFUSED_ARCHIVE) || path.ends_with(FINALIZED_ARCHIVE);
    let is_served = |path: &PathBuf| path.extension().is_some_and(|it| it == "xz") && !has_own_test(path);
    let archives: Vec<_> = files.filter(is_served).collect();
    for name in ["0.1.0-upgraded.tar.xz", "0.2.0-upgraded.tar.xz", "0.3.0.tar.xz", "0.4.0.tar.xz"] {
        assert!(archives.iter().any(|path| path.ends_with(name)), "{name} is missing");
    }
    archives.into_iter().filter(|_| has_xz()).map(|archive| unpack(&archive))
}

fn drives(home: &Path) -> Vec<PathBuf> {
    (1..=DRIVES).map(|number| home.join(format!("drive-{number}"))).collect()
}

fn launch(home: &Path) -> Launch {
    let master_keys = home.join("state/master.keys");
    Launch::server(&cross_program(), &home.join("state"), &drives(home))
        .args(&["--master-keys", master_keys.to_str().unwrap()])
}

async fn cli(server: &Server, line: &str) -> String {
    let (text, code) = server.cli_async(&line.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(code, 0, "cairn {line}\n{text}");
    text
}

async fn check_all(server: &Server, exchanges: &[Exchange]) {
    for exchange in exchanges {
        exchange.check(server).await;
    }
}

async fn read_audit_and_write(home: &Path, expected: &Expected) {
    let server = launch(home).start();
    check_all(&server, &expected.reads).await;
    cli(&server, "audit --physical").await;
    cli(&server, "upgrade finalize --yes").await;
    check_all(&server, &expected.writes).await;
    let (s3, body) = (server.s3(), generator::contents(0, 2 << 20));
    s3.make_bucket("after-the-upgrade").await.ok();
    s3.put("after-the-upgrade", "new", body.clone()).await.ok();
    let server = server.kill().start();
    assert!(server.s3().get("after-the-upgrade", "new").await.ok() == body);
    cli(&server, "audit --physical").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_every_release_is_read_audited_and_changed() {
    for (home, expected) in releases() {
        read_audit_and_write(home.path(), &expected).await;
    }
}

/// Healthy reads use no parity, so only this test notices a change of the erasure codes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_of_every_release_is_read_without_two_drives() {
    for (home, expected) in releases() {
        drives(home.path())[..2].iter().for_each(crate::destroy);
        check_all(&launch(home.path()).start(), &expected.reads).await;
    }
}

const RESTORE: &[&str] = &["restore", "--from", "backup", "--key-file", "backup.key"];

/// A restore replays the log and checks the state hash that the old release recorded, so this test fails if an old entry now has
/// other effects.
#[test]
fn backups_of_every_release_can_be_restored() {
    for (home, _) in releases() {
        let external = home.path().join("backup").exists().then_some(RESTORE);
        for source in [&["recover", "--scan"][..]].into_iter().chain(external) {
            let mut command = Command::new(cross_program());
            command.arg(source[0]).args(drives(home.path())).args(["--state", "state", "--dry-run"]).args(&source[1..]);
            let plan = String::from_utf8(run(command.current_dir(home.path()))).unwrap();
            assert!(plan.contains("up to index") && !plan.contains("Damaged"), "{plan}");
        }
    }
}

/// Hashes each file below `dir`, except the lock files and the operation log, which changes whenever it is opened.
fn file_hashes(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut hashes = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.ends_with("log") || path.ends_with("lock") {
            continue;
        }
        if path.is_dir() {
            hashes.extend(file_hashes(&path));
        } else {
            hashes.insert(path.clone(), hash(&fs::read(path).unwrap()));
        }
    }
    hashes
}

#[test]
fn start_and_restore_that_need_version_11_are_refused_and_change_nothing() {
    if !has_xz() {
        return;
    }
    let (home, _) = unpack(&archive_dir().join(REFUSED_ARCHIVE));
    let before = file_hashes(home.path());

    let (status, errors) = launch(home.path()).start_expecting_failure();
    assert_eq!(status.code(), Some(1), "{errors}");
    for step in ["version 11", "release 0.3.0", "`cairn upgrade finalize`", "checkpoint"] {
        assert!(errors.contains(step), "{step} is missing in\n{errors}");
    }
    assert_eq!(file_hashes(home.path()), before);

    let mut restore = Command::new(cross_program());
    restore.args(RESTORE).args(drives(home.path())).args(["--state", "state", "--yes"]);
    let output = restore.current_dir(home.path()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && errors.contains("Restore it with release 0.3.0"), "{output:?}");
    assert_eq!(file_hashes(home.path()), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalized_store_of_0_2_0_is_served_and_loses_its_need_for_old_entries() {
    if !has_xz() {
        return;
    }
    let (home, expected) = unpack(&archive_dir().join(FINALIZED_ARCHIVE));
    let scan = || {
        let mut command = Command::new(cross_program());
        command.arg("recover").args(drives(home.path())).args(["--state", "state", "--scan", "--dry-run"]);
        command.current_dir(home.path()).output().unwrap()
    };
    let refused = scan();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("Restore it with release 0.3.0"), "{refused:?}");

    let server = launch(home.path()).args(&["--backup-interval-seconds", "1"]).start();
    check_all(&server, &expected.reads).await;
    let log = cli(&server, "raft status").await;
    assert!(log.contains("\nlog ") && !log.contains("\nlog 1 to "), "the old entries were not purged:\n{log}");
    server.s3().make_bucket("after-the-upgrade").await.ok();
    cli(&server, "backup status --wait").await;
    cli(&server, "backup verify").await;
    cli(&server, "audit --physical").await;
    drop(server);
    let restored = scan();
    assert!(String::from_utf8_lossy(&restored.stdout).contains("up to index"), "{restored:?}");
}

async fn restore_and_read(home: &Path, expected: &Expected) {
    let restore = "restore new/drive --state new/state --from offsite --key-file backup.key --drill --yes";
    run(Command::new(cross_program()).args(restore.split(' ')).current_dir(home));
    fs::copy(home.join("state/credentials.json"), home.join("new/state/credentials.json")).unwrap();
    let launch = Launch::server(&cross_program(), &home.join("new/state"), &[home.join("new/drive")])
        .args(&["--master-keys", home.join("state/master.keys").to_str().unwrap()]);
    check_all(&launch.start(), &expected.offsite).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_with_data_of_every_release_is_served_from_an_empty_drive() {
    for (home, expected) in releases().filter(|(_, expected)| !expected.offsite.is_empty()) {
        restore_and_read(home.path(), &expected).await;
    }
}

/// A standalone server has no `member.json`, so the archives do not cover it.
#[test]
fn member_record_of_the_first_release_is_read() {
    let file = r#"{"format": 1, "starts": 7, "generation": 70, "superseded_by": 90, "consent": 80, "member": 17, "stage": "member",
        "checksum": "9c8dd25c854874823b719e74b600f83b"}"#;
    let record = cairn_storage_node::MemberRecord::decode(file.as_bytes()).unwrap();
    assert_eq!((record.starts, record.generation, record.membership.unwrap().member), (7, 70, 17));
}

//! Compatibility with released formats. Each archive in `releases/` holds a server that one release wrote, and every later commit
//! must serve it. **If a test here fails, fix the code: an archive is never changed.** See `docs/formats/README.md`.
//!
//! ```text
//! drive-1 .. drive-8   the drives, after `kill -9`        backup/, backup.key   an external backup of the metadata
//! state/               the key files                      expected.json         requests, and what that release responded
//!                                                         offsite/              an earlier backup with data, from 0.2.0 on
//! ```

mod generator;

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

/// Nothing in it may depend on the date, the directory or the user.
#[derive(Default, Serialize, Deserialize)]
struct Expected {
    /// Requests that change nothing.
    reads: Vec<Exchange>,
    /// Requests that change what the release wrote, and their reads, in order.
    writes: Vec<Exchange>,
    /// Reads after a restore of the backup with data.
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

/// Unpacks each archive into a new directory.
fn releases() -> impl Iterator<Item = (tempfile::TempDir, Expected)> {
    let files = fs::read_dir(archive_dir()).unwrap().map(|entry| entry.unwrap().path());
    let mut archives: Vec<_> =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "xz")).collect();
    assert!(archives.iter().any(|path| path.ends_with("0.1.0.tar.xz")), "the archive of the first release is missing");
    if Command::new("xz").arg("--version").output().is_err() {
        cairn_harness::skip("xz is not installed; on Debian, install the package xz-utils");
        archives.clear();
    }
    archives.into_iter().map(|archive| {
        eprintln!("opening {}", archive.display());
        let home = tempfile::tempdir().unwrap();
        run(Command::new("tar").args(["--no-same-owner", "--touch", "-xJf"]).arg(archive).current_dir(home.path()));
        let expected = serde_json::from_slice(&fs::read(home.path().join("expected.json")).unwrap()).unwrap();
        (home, expected)
    })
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

/// A restore replays the log and compares the state hash, so this also notices if an old entry now has other effects.
#[test]
fn backups_of_every_release_can_be_restored() {
    for (home, _) in releases() {
        for source in [&["restore", "--from", "backup", "--key-file", "backup.key"][..], &["recover", "--scan"]] {
            let mut command = Command::new(cross_program());
            command.arg(source[0]).args(drives(home.path())).args(["--state", "state", "--dry-run"]).args(&source[1..]);
            let plan = String::from_utf8(run(command.current_dir(home.path()))).unwrap();
            assert!(plan.contains("up to index") && !plan.contains("Damaged"), "{plan}");
        }
    }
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

//! Cairn on the drives of a real MinIO (`docs/design/events.md#taking-over-minios-drives`). Cairn must serve what MinIO served: before it copies the objects, afterwards,
//! and after it prunes MinIO's files.

mod content;
mod damage;
mod differential;
mod pruning;
mod snapshot;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::minio::MinioOptions;
use cairn_harness::server::Launch;
use cairn_harness::{Minio, S3, Server, long_or_selected, skip};
use cairn_node::config::credentials::Credentials;
use serde_json::Value;
use tempfile::TempDir;

use self::snapshot::{Snapshot, assert_same};
use crate::migration::{CUSTOMER_KEY, assert_refused, cli};
use crate::{CAIRN, eventually};

const KMS_KEY: (&str, &str) = ("MINIO_KMS_SECRET_KEY", "old-key:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=");

/// Values of `--import-reserve-percent` that pause the copy or let it run, however much free space the machine has.
const PAUSED: &str = "100";
const COPYING: &str = "0";

/// MinIO and its drives.
struct Site {
    minio: Minio,
    pools: Vec<PathBuf>,
    drives: Vec<PathBuf>,
    home: TempDir,
}

impl Site {
    /// `None` if the test is skipped.
    fn start(pool_sizes: &[usize], parent: Option<&Path>) -> Option<Self> {
        if Command::new("mc").arg("--version").output().is_err() {
            skip("`mc` is not on PATH; install it from conda-forge, as .ci/run does");
            return None;
        }
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("customer.keys"), CUSTOMER_KEY[1].1).unwrap();
        let parent = parent.unwrap_or(home.path());
        let mut pools = Vec::new();
        let mut drives = Vec::new();
        for (pool, &size) in pool_sizes.iter().enumerate() {
            pools.push(parent.join(if size == 1 { format!("{pool}-1") } else { format!("{pool}-{{1...{size}}}") }));
            drives.extend((1..=size).map(|drive| parent.join(format!("{pool}-{drive}"))));
        }
        let env = vec![
            KMS_KEY,
            ("MINIO_COMPRESSION_ENABLE", "on"),
            ("MINIO_COMPRESSION_EXTENSIONS", ".txt"),
            ("MINIO_COMPRESSION_MIME_TYPES", "text/*"),
            ("MINIO_COMPRESSION_ALLOW_ENCRYPTION", "on"),
        ];
        let minio = Minio::start_with(MinioOptions { pools: pools.clone(), env, has_tls: true })?;
        Some(Self { minio, pools, drives, home })
    }

    fn for_long_test(pool_sizes: &[usize]) -> Option<Self> {
        long_or_selected().then(|| Self::start(pool_sizes, None))?
    }

    /// Records all that MinIO serves, and then kills it.
    async fn stop_minio(&mut self) -> Snapshot {
        let snapshot = Snapshot::take(&self.minio.s3()).await;
        self.minio.kill();
        snapshot
    }

    /// Configures Cairn with MinIO's arguments and environment variables, and with a separate state directory.
    fn cairn(&self, reserve_percent: &str) -> Launch {
        let home = self.home.path();
        Launch::server(CAIRN, &home.join("state"), &self.pools)
            .env("CAIRN_IMPORT_RESERVE_PERCENT", reserve_percent)
            .args(&["--backup-interval-seconds", "1"])
            .env("CAIRN_CUSTOMER_KEYS", home.join("customer.keys").to_str().unwrap())
            .env("XDG_STATE_HOME", home.join("user").to_str().unwrap())
            .env("MINIO_ROOT_USER", Minio::ACCESS_KEY)
            .env("MINIO_ROOT_PASSWORD", Minio::SECRET_KEY)
            .env(KMS_KEY.0, KMS_KEY.1)
    }

    fn cairn_without_state(&self, reserve_percent: &str) -> Launch {
        Launch { dir: self.drives[0].join(".cairn/state"), names_state: false, ..self.cairn(reserve_percent) }
    }

    /// The modification time and the digest of each of MinIO's files under the path `below` on each drive.
    fn fingerprints(&self, below: &str) -> BTreeMap<String, String> {
        let describe = |file: PathBuf| {
            let modified = file.metadata().unwrap().modified().unwrap();
            (file.display().to_string(), format!("{modified:?} {}", blake3::hash(&fs::read(&file).unwrap())))
        };
        self.drives.iter().flat_map(|drive| files(&drive.join(below))).map(describe).collect()
    }
}

/// The files below a directory that are not Cairn's, sorted.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path());
    let entries = entries.filter(|path| !path.ends_with(".cairn"));
    let mut all = Vec::from_iter(entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }));
    all.sort();
    all
}

fn stop(server: Server) {
    assert!(server.stop().1.success());
}

fn assert_start_refused(launch: &Launch, expected: &str) {
    let (status, error) = launch.start_expecting_failure();
    assert!(!status.success() && error.contains(expected), "{error}");
}

/// Waits until every migration meets a condition, and returns them.
async fn migrations(server: &Server, condition: impl Fn(&Value) -> bool) -> Vec<Value> {
    let mut previous = Vec::new();
    eventually("the migrations are as expected", async || {
        let all: Vec<Value> = serde_json::from_slice(&server.s3().get(".cairn", "v1/migrations").await.ok()).unwrap();
        all.iter().filter(|it| !previous.contains(*it)).for_each(|changed| eprintln!("{changed}"));
        previous.clone_from(&all);
        (!all.is_empty() && all.iter().all(&condition)).then_some(all)
    })
    .await
}

fn is_paused(migration: &Value) -> bool {
    migration["last_error"].as_str().is_some_and(|error| error.contains("--import-reserve-percent"))
}

fn is_finished(migration: &Value) -> bool {
    migration["state"] == "finished"
}

/// Prunes all buckets, and returns the keys that were kept.
async fn prune(server: &Server) -> Vec<String> {
    assert_eq!(server.cli(&["migrate", "prune", "--all", "--yes"]).1, 0);
    let all = migrations(server, |it| it["pruning"]["is_complete"] == true).await;
    let kept = all.iter().flat_map(|it| it["pruning"]["kept"].as_array().unwrap());
    kept.map(|finding| finding["key"].as_str().unwrap().to_owned()).collect()
}

/// The steps of docs/how-to/from-minio.md.
async fn take_over(mut site: Site) {
    const KEYS_WARNING: &str = "are on a data drive";
    content::add_objects(&site).await;
    content::add_settings(&site);
    let expected = site.stop_minio().await;
    let original = site.fingerprints("");

    let server = site.cairn_without_state(PAUSED).start();
    expected.assert_current(&server, "before the copy").await;
    content::assert_settings(&server).await;
    migrations(&server, is_paused).await;
    assert!(server.cli(&["status"]).0.contains(KEYS_WARNING));
    assert_refused(&server, "migrate prune --all --yes", "only copy of the server's keys");
    let key_files = ["cluster.json", "credentials.json"].map(|name| server.dir().join(name));
    server.kill();

    let server = site.cairn(COPYING).start();
    assert!(!key_files.iter().any(|file| file.exists()) && !server.cli(&["status"]).0.contains(KEYS_WARNING));
    migrations(&server, is_finished).await;
    expected.assert_all(&server, "after the copy").await;
    assert_eq!(cli(&server, "migrate prune --all --dry-run").await.1, 0);
    assert_refused(&server, "migrate prune --all", "--yes");
    assert_same(&original, &site.fingerprints(""), "MinIO's files");

    assert_eq!(prune(&server).await, [""; 0]);
    assert_eq!(cli(&server, "target rm minio").await.1, 0);
    stop(server);
    for drive in &site.drives {
        fs::remove_dir_all(drive.join(".minio.sys")).unwrap();
        assert_eq!(files(drive), Vec::<PathBuf>::new());
    }
    assert_start_refused(&site.cairn_without_state(COPYING), "--state");
    let server = site.cairn(COPYING).start();
    expected.assert_all(&server, "after pruning").await;
    content::assert_settings(&server).await;
    assert_eq!(cli(&server, "audit").await.1, 0);
}

#[tokio::test]
async fn four_drives_are_served_copied_and_pruned() {
    let Some(site) = Site::start(&[4], None) else { return };
    take_over(site).await;
}

#[tokio::test]
async fn writes_of_a_minio_that_runs_again_are_reported_before_its_files_are_deleted() {
    let Some(mut site) = Site::start(&[1], None) else { return };
    site.minio.s3().make_bucket("photos").await.ok();
    site.minio.kill();
    let server = site.cairn(COPYING).start();
    migrations(&server, is_finished).await;
    site.minio.restart();
    site.minio.s3().put("photos", "later", "text".into()).await.ok();
    site.minio.kill();
    for command in [&["status"][..], &["doctor"], &["migrate", "report", "photos"]] {
        assert!(server.cli(command).0.contains("MinIO has run on these drives"), "{command:?}");
    }
    assert_refused(&server, "target rm minio", "MinIO has run on these drives");
    assert_eq!(cli(&server, "target rm minio --force").await.1, 0);
}

#[test]
fn backup_and_its_key_are_refused_in_the_directory_that_was_taken_over() {
    let Some(mut site) = Site::start(&[1], None) else { return };
    site.minio.kill();
    let server = site.cairn_without_state(COPYING).start();
    for (backup, key) in [(&*site.drives[0], site.home.path()), (site.home.path(), &*site.drives[0])] {
        let (backup, key) = (backup.join("backup"), key.join("backup.key"));
        assert_refused(
            &server,
            &format!("backup enable {} --key-file {}", backup.display(), key.display()),
            "inside the drive",
        );
        assert!(!backup.exists() && !key.exists());
    }
}

#[tokio::test]
async fn one_drive_is_served_copied_and_pruned() {
    let Some(site) = Site::for_long_test(&[1]) else { return };
    take_over(site).await;
}

#[tokio::test]
async fn two_pools_are_served_copied_and_pruned() {
    let Some(mut first) = Site::for_long_test(&[5]) else { return };
    // Create a bucket before the second pool exists, so that the second pool has no directory for it.
    content::add_keys(&first, &["older"]).await;
    first.minio.kill();
    take_over(Site::start(&[5, 4], Some(first.home.path())).unwrap()).await;
}

#[tokio::test]
async fn mc_prints_the_same_before_the_copy() {
    let Some(mut site) = Site::for_long_test(&[1]) else { return };
    content::add_objects(&site).await;
    let commands =
        ["cat minio/plain/small.txt", "stat --json minio/plain/headers", "ls --versions --recursive minio/versions"];
    let printed = commands.map(|line| content::run(site.minio.mc(), line));
    let expected = site.stop_minio().await;
    let server = site.cairn(PAUSED).start();
    let alias = server.endpoint().replace("//", &format!("//{}:{}@", Minio::ACCESS_KEY, Minio::SECRET_KEY));
    for (line, printed) in commands.into_iter().zip(printed) {
        let mut mc = site.minio.mc();
        mc.env("MC_HOST_minio", &alias);
        // Only MinIO gives a delete marker a storage class.
        assert_eq!(content::run(mc, line).replace(" STANDARD", ""), printed.replace(" STANDARD", ""));
    }
    expected.assert_all(&server, "before the copy").await;
}

#[tokio::test]
async fn setup_file_grants_nothing_to_a_name_from_minio() {
    let Some(mut site) = Site::start(&[1], None) else { return };
    let (policy, file) = (site.home.path().join("any.json"), site.home.path().join("setup.toml"));
    let any = r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::*"}]}"#;
    fs::write(&policy, any).unwrap();
    for line in [
        "admin user add minio eve eve-secret",
        "admin policy attach minio writeonly --user eve",
        &format!(
            "admin user svcacct add minio eve --access-key ops --secret-key ops-secret --policy {}",
            policy.display()
        ),
    ] {
        content::run(site.minio.mc(), line);
    }
    site.minio.kill();
    let launch = site.cairn(COPYING).env("CAIRN_APPLY", file.to_str().unwrap());
    let administrator = |name| format!("[buckets.plain]\n[users.{name}]\npolicies = ['AdministratorAccess']");

    fs::write(&file, administrator("ops")).unwrap();
    let server = launch.start();
    let key = Credentials { access_key: "ops".to_owned(), secret_key: "ops-secret".to_owned() };
    let service_account = S3::new(server.endpoint(), key);
    service_account.put("plain", "top", "x".into()).await.ok();
    assert_eq!(service_account.get("plain", "top").await.status(), Some(403));
    stop(server);

    fs::write(&file, administrator("eve")).unwrap();
    assert_start_refused(&launch, "user eve: imported from MinIO");
}

#[test]
fn unsafe_starts_are_refused_and_create_nothing() {
    let Some(mut site) = Site::for_long_test(&[4, 4]) else { return };
    let launch = site.cairn(COPYING);
    assert_start_refused(&launch, "is running on");
    site.minio.kill();
    let on = |drives: &[PathBuf]| Launch { drives: Some(drives.to_vec()), ..launch.clone() };
    let inside = site.drives[0].join("inside");
    assert_start_refused(&on(std::slice::from_ref(&inside)), "holds MinIO's data");
    assert_start_refused(&Launch { dir: inside, ..launch.clone() }, "inside MinIO's directory");
    assert_start_refused(&on(&site.drives[..4]), "pool");
    assert_start_refused(&on(&site.drives[..5]), "drive 2 of set 1");
    assert!(site.drives.iter().all(|drive| drive.read_dir().unwrap().count() == 1));
}

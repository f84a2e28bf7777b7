//! Optional third-party clients, each enabled by name:
//! `CAIRN_CLIENTS=rclone,restic,s3cmd,duckdb,delta,js,go cargo verify --test s3 other_clients`.
//!
//! rclone and restic must be on the path. The others are installed below the target directory: s3cmd, DuckDB and Delta
//! Lake from `other_clients/python.txt`, the JavaScript SDK from `other_clients/package.json`, and the Go SDK from
//! `other_clients/go`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Seed, seed};
use rand::RngExt;

use crate::{fresh, run, tree, with_key};

/// Whether a client is enabled. Prints a notice if not.
fn wanted(client: &str) -> bool {
    let wanted = std::env::var("CAIRN_CLIENTS").unwrap_or_default();
    let wanted = wanted.split(',').any(|name| name.trim() == client);
    if !wanted {
        eprintln!("SKIPPED: {client}, because CAIRN_CLIENTS does not name it");
    }
    wanted
}

fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/s3/other_clients")
}

fn installed() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("other_clients")
}

/// Creates files of various sizes, some large enough for multipart upload.
fn make_tree(root: &Path, test: &str) {
    let mut generator = Seed::take(test).generator();
    for number in 0..200 {
        let dir = root.join(format!("dir {}/ü{}", number % 10, number % 3));
        fs::create_dir_all(&dir).unwrap();
        let length = if number % 50 == 0 { 21 << 20 } else { generator.random_range(0..50_000) };
        fs::write(dir.join(format!("file+{number}.bin")), seed::bytes(&mut generator, length)).unwrap();
    }
}

/// A Python interpreter with the clients, which are installed on first use.
fn python() -> Command {
    let (dir, wanted) = (installed().join("python"), sources().join("python.txt"));
    let receipt = dir.join("installed.txt");
    let pins = fs::read_to_string(&wanted).unwrap();
    if !fs::read_to_string(&receipt).is_ok_and(|installed| installed == pins) {
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&dir));
        run(Command::new(dir.join("bin/python")).args(["-m", "pip", "install", "--quiet", "-r"]).arg(&wanted));
        fs::write(receipt, pins).unwrap();
    }
    Command::new(dir.join("bin/python"))
}

fn python_script(name: &str) -> Command {
    let mut command = python();
    command.arg(sources().join(name));
    command
}

/// Runs a self-checking script against a new server. The endpoint is its last argument.
fn script(client: &str, command: impl FnOnce() -> Command) {
    if !wanted(client) {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let printed = run(with_key(command(), &server).arg(server.endpoint()));
    assert!(printed.trim_end().ends_with("all checks passed"), "{printed}");
}

#[test]
fn rclone() {
    if !wanted("rclone") {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let (up, down) = (home.path().join("up"), home.path().join("down"));
    make_tree(&up, "rclone");
    let rclone = || {
        let mut command = with_key(Command::new("rclone"), &server);
        command.env("RCLONE_CONFIG", "/dev/null").env("RCLONE_CONFIG_CAIRN_TYPE", "s3");
        command.env("RCLONE_CONFIG_CAIRN_PROVIDER", "Other").env("RCLONE_CONFIG_CAIRN_ENV_AUTH", "true");
        command.env("RCLONE_CONFIG_CAIRN_ENDPOINT", server.endpoint());
        command.args(["--s3-upload-cutoff", "10M", "--s3-chunk-size", "5M", "--retries", "1"]);
        command
    };
    run(rclone().arg("mkdir").arg("cairn:tree"));
    run(rclone().arg("sync").arg(&up).arg("cairn:tree/t"));
    run(rclone().args(["check", "--download"]).arg(&up).arg("cairn:tree/t"));
    run(rclone().args(["sync", "cairn:tree/t"]).arg(&down));
    assert!(tree(&up) == tree(&down), "the downloaded tree differs");
    // Server-side copies. rclone sets times by a self-copy that replaces the metadata.
    run(rclone().args(["copy", "cairn:tree/t", "cairn:tree/copy"]));
    run(rclone().args(["check", "cairn:tree/t", "cairn:tree/copy"]));
    run(rclone().args(["touch", "--timestamp", "2020-01-02T03:04:05", "cairn:tree/copy/dir 1/ü1/file+1.bin"]));
    let listed = run(rclone().args(["lsl", "cairn:tree/copy/dir 1/ü1/file+1.bin"]));
    assert!(listed.contains("2020-01-02 03:04:05"), "{listed}");
    run(rclone().args(["purge", "cairn:tree"]));
    assert_eq!(run(rclone().args(["lsd", "cairn:"])).trim(), "");
}

#[test]
fn restic_backs_up_checks_and_restores() {
    if !wanted("restic") {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let (up, down) = (home.path().join("up"), home.path().join("down"));
    make_tree(&up, "restic");
    let restic = || {
        let mut command = with_key(Command::new("restic"), &server);
        command.env("RESTIC_PASSWORD", "a password").env("RESTIC_CACHE_DIR", home.path().join("cache"));
        command.arg("--repo").arg(format!("s3:{}/backups/one", server.endpoint()));
        command
    };
    run(restic().arg("init"));
    run(restic().arg("backup").arg("--quiet").arg(&up));
    fs::remove_file(up.join("dir 1/ü1/file+1.bin")).unwrap();
    run(restic().arg("backup").arg("--quiet").arg(&up));
    run(restic().args(["forget", "--keep-last", "1", "--prune", "--quiet"]));
    run(restic().args(["check", "--read-data", "--quiet"]));
    run(restic().args(["restore", "latest", "--quiet", "--target"]).arg(&down));
    let restored = down.join(up.strip_prefix("/").unwrap());
    assert!(tree(&up) == tree(&restored), "the restored tree differs");
}

#[test]
fn s3cmd() {
    if !wanted("s3cmd") {
        return;
    }
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let (up, down) = (home.path().join("up"), home.path().join("down"));
    make_tree(&up, "s3cmd");
    fs::create_dir_all(&down).unwrap();
    let host = server.endpoint().trim_start_matches("http://").to_owned();
    let key = server.credentials();
    let s3cmd = |version_2: bool| {
        let program = python();
        let mut command = Command::new(program.get_program());
        command.arg(installed().join("python/bin/s3cmd")).args(["--config", "/dev/null", "--no-ssl", "--quiet"]);
        command.args(["--host", &host, "--host-bucket", &host, "--access_key", &key.access_key]);
        command.args(["--secret_key", &key.secret_key, "--multipart-chunk-size-mb", "5"]);
        if version_2 {
            command.arg("--signature-v2");
        }
        command
    };
    for version_2 in [false, true] {
        let below = format!("s3://tree/{version_2}/");
        if !version_2 {
            run(s3cmd(version_2).args(["mb", "s3://tree"]));
        }
        run(s3cmd(version_2).arg("sync").arg(format!("{}/", up.display())).arg(&below));
        let down = down.join(version_2.to_string());
        fs::create_dir_all(&down).unwrap();
        run(s3cmd(version_2).arg("sync").arg(&below).arg(format!("{}/", down.display())));
        assert!(tree(&up) == tree(&down), "the downloaded tree differs");
        run(s3cmd(version_2).args(["cp", "--recursive", &below, &format!("s3://tree/copy-{version_2}/")]));
    }
    run(s3cmd(false).args(["rb", "--recursive", "--force", "s3://tree"]));
}

#[test]
fn duckdb() {
    script("duckdb", || python_script("parquet.py"));
}

#[test]
fn delta_tables() {
    script("delta", || python_script("delta.py"));
}

/// Installs the packages of `package.json` for one script, and returns the command that runs it.
fn node(script: &str) -> Command {
    let dir = installed().join("js").join(script.trim_end_matches(".mjs"));
    fs::create_dir_all(&dir).unwrap();
    for name in ["package.json", script] {
        fs::copy(sources().join(name), dir.join(name)).unwrap();
    }
    run(Command::new("npm").args(["install", "--no-audit", "--no-fund", "--silent"]).current_dir(&dir));
    let mut node = Command::new("node");
    // Node resolves packages relative to the script.
    node.arg(dir.join(script));
    node
}

#[test]
fn javascript_sdk() {
    script("js", || node("sdk.mjs"));
}

#[test]
fn streamed_uploads_of_minio_js_all_succeed() {
    if !cairn_harness::long_or_selected() {
        return;
    }
    if Command::new("npm").arg("--version").output().is_err() {
        return cairn_harness::skip("Node.js is not installed; on Debian, install the package npm");
    }
    let home = tempfile::tempdir().unwrap();
    let server = fresh(&home).start();
    let printed = run(with_key(node("minio.mjs"), &server).arg(server.endpoint()));
    assert!(printed.contains("all checks passed"), "{printed}");
}

#[test]
fn go_sdk() {
    let go = || {
        let (dir, program) = (sources().join("go"), installed().join("go/client"));
        run(Command::new("go").args(["build", "-mod=readonly", "-o"]).arg(&program).arg(".").current_dir(dir));
        Command::new(program)
    };
    script("go", go);
}

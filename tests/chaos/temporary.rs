//! `cairn dev --temp`: seeds, isolation from real installations, and that nothing remains however it ends.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use cairn_harness::S3;
use cairn_s3_client::signature::{Request, Signer};
use rustix::process::{Pid, Signal, geteuid, kill_process};

use crate::CAIRN;

const UNPRIVILEGED_ID: u32 = 65534;

const TEMP: &str = "dev --temp --json --listen 127.0.0.1:0";

/// The home directory of an ordinary user, even if the tests run as root. `TMPDIR` is its subdirectory `tmp`.
pub struct Home(tempfile::TempDir);

impl Home {
    pub fn new() -> Self {
        let home = Self(tempfile::tempdir().unwrap());
        // Put the program in the home directory, because the unprivileged user may be unable to reach the build directory.
        fs::hard_link(CAIRN, home.path("cairn")).unwrap_or_else(|_| {
            assert!(Command::new("cp").arg(CAIRN).arg(home.path("cairn")).status().unwrap().success())
        });
        chown(home.0.path(), geteuid().is_root().then_some(UNPRIVILEGED_ID), None).unwrap();
        home.shell("mkdir tmp");
        home
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.0.path()).env_clear().env("HOME", self.0.path()).env("TMPDIR", self.path("tmp"));
        command.envs(std::env::var_os("CAIRN_PORTABLE").map(|value| ("CAIRN_PORTABLE", value)));
        if geteuid().is_root() {
            command.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID);
        }
        command.stdout(Stdio::piped());
        command
    }

    pub fn cairn(&self, arguments: &str) -> Command {
        let mut command = self.command(self.path("cairn"));
        command.args(arguments.split_whitespace());
        command
    }

    pub fn shell(&self, script: &str) {
        let output = self.command("/bin/sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    fn temporary_dirs(&self) -> Vec<PathBuf> {
        fs::read_dir(self.path("tmp")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    /// Checks that the command fails with one line that contains `expected`, and returns that line.
    pub fn assert_fails(&self, command: &mut Command, expected: &str) -> String {
        let mut process = Running::spawn(command.stderr(Stdio::piped()));
        let code = process.wait();
        let error = std::io::read_to_string(process.0.stderr.take().unwrap()).unwrap();
        let lines = error.lines().filter(|line| !line.contains("portable mode")).count();
        assert!(code == Some(1) && error.contains(expected) && lines == 1, "{expected}: {error}");
        assert!(self.temporary_dirs().is_empty());
        error
    }
}

/// Killed on drop.
pub struct Running(Child);

impl Running {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    pub fn lines(&mut self) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.0.stdout.take().unwrap()).lines().map(Result::unwrap)
    }

    /// Reads the line that `--json` prints at startup, closes the pipe, and returns a client for the server.
    fn ready(&mut self) -> S3 {
        let line: serde_json::Value = serde_json::from_str(&self.lines().next().unwrap()).unwrap();
        S3::new(line["endpoint"].as_str().unwrap(), serde_json::from_value(line.clone()).unwrap())
    }

    fn wait(&mut self) -> Option<i32> {
        wait_until("the process exits", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }

    pub fn stop(&mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        assert_eq!(self.wait(), Some(0));
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn wait_until(event: &str, mut has_happened: impl FnMut() -> bool) {
    let started = Instant::now();
    while !has_happened() {
        assert!(started.elapsed() < Duration::from_secs(120), "timed out waiting until {event}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Counts the greater of the apparent and the allocated size of each file. Files may disappear meanwhile.
fn disk_bytes(path: &Path) -> u64 {
    let below: u64 = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path())).sum();
    below + path.metadata().map_or(0, |file| file.len().max(file.blocks() * 512))
}

#[tokio::test]
async fn seed_is_served_and_can_be_forked() {
    let home = Home::new();
    home.shell("mkdir -p seed/photos/a/b seed/empty seed/.git; : > seed/photos/zero; ln -s a/b/c seed/photos/link");
    let names = ["a/b/c", ".hidden", "100% +?#&=", "line\nbreak", "back\\slash", " ", "größe"];
    let mut objects = Vec::from(names.map(|name| (name, Bytes::from(name))));
    objects.push(("large", (0..(8 << 20) + 5).map(|at: u32| (at % 251) as u8).collect()));
    for (key, body) in &objects {
        fs::write(home.path("seed/photos").join(key), body).unwrap();
    }
    objects.extend([("zero", Bytes::new()), ("link", "a/b/c".into())]);
    let mut server = Running::spawn(&mut home.cairn(&format!("{TEMP} --seed seed")));
    let s3 = server.ready();
    home.shell(
        "./cairn bucket history photos --window 0s --dir tmp/*; ./cairn bucket fork photos fork --wait --dir tmp/*",
    );
    for (key, body) in objects {
        assert!(s3.get("photos", key).await.ok() == body && s3.get("fork", key).await.ok() == body, "{key}");
    }
    s3.put("empty", "key", Bytes::new()).await.ok();
    server.stop();
    assert!(home.temporary_dirs().is_empty());
}

#[test]
fn invalid_seed_is_refused_with_its_path() {
    let home = Home::new();
    let mut start = home.cairn(&format!("{TEMP} --seed seed"));
    home.assert_fails(&mut start, "\"seed\": No such file");
    let long_key = format!("d={}; mkdir -p $d/$d/$d/$d/$d; : > $d/$d/$d/$d/$d/x", "d".repeat(250));
    for (script, expected) in [
        (": > ../x", "x\": it is in no bucket"),
        ("mkdir ../Bad_Name", "Bad_Name\": its name is not a bucket name"),
        ("mkfifo x", "x\": it is not a regular file"),
        ("ln -s x x", "x\": it is a broken symbolic link"),
        ("ln -s missing x", "x\": it is a broken symbolic link"),
        ("ln -s . x", "x\": a symbolic link must point to a file inside"),
        ("ln -s /etc/passwd x", "x\": a symbolic link must point to a file inside"),
        (": > x; chmod 0 x", "x\": Permission denied"),
        ("mkdir -m 0 x", "x\": Permission denied"),
        ("truncate -s 80G x", "x\": it is larger than"),
        (&long_key, "x\": "),
    ] {
        home.shell(&format!("rm -rf seed; mkdir -p seed/bucket; cd seed/bucket; {script}"));
        home.assert_fails(&mut start, expected);
    }
    fs::create_dir(home.path("seed").join(OsStr::from_bytes(b"\xff"))).unwrap();
    home.assert_fails(&mut start, "not UTF-8");
}

#[test]
fn signal_interrupts_the_streaming_of_a_huge_file() {
    let home = Home::new();
    home.shell("mkdir -p seed/bucket; truncate -s 70G seed/bucket/huge");
    let mut server = Running::spawn(&mut home.cairn(&format!("{TEMP} --seed seed")));
    wait_until("a part is stored", || disk_bytes(&home.path("tmp")) > 16 << 20);
    server.stop();
    assert_eq!(server.lines().next(), None);
    assert!(home.temporary_dirs().is_empty());
}

#[tokio::test]
async fn servers_run_side_by_side_in_under_10_mib_each() {
    let home = Home::new();
    let mut servers = [(); 4].map(|()| Running::spawn(&mut home.cairn("dev --temp --json")));
    for server in &mut servers {
        let s3 = server.ready();
        assert_eq!(s3.get("bucket", "key").await.status(), Some(404));
        s3.make_bucket("bucket").await.ok();
        s3.put("bucket", "key", vec![1; 300_000].into()).await.ok();
    }
    let sizes: Vec<u64> = home.temporary_dirs().iter().map(|dir| disk_bytes(dir)).collect();
    assert!(sizes.len() == 4 && sizes.iter().all(|bytes| *bytes < 10 << 20), "{sizes:?}");
}

#[test]
fn port_in_use_is_an_error() {
    let home = Home::new();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    home.assert_fails(&mut home.cairn(&format!("dev --temp --listen {}", listener.local_addr().unwrap())), "in use");
}

#[test]
fn json_without_a_reader_is_an_error() {
    let home = Home::new();
    let (_, writer) = std::io::pipe().unwrap();
    home.assert_fails(home.cairn(TEMP).stdout(writer), "standard output");
}

#[test]
fn settings_of_a_real_installation_are_ignored() {
    let home = Home::new();
    home.shell("mkdir -p cairn-data/node-1");
    let variables = "CAIRN_DIR CAIRN_STATE CAIRN_CONFIG CAIRN_DRIVES CAIRN_LISTEN CAIRN_APPLY CAIRN_ACCESS_LOG CAIRN_TLS_KEY \
        CAIRN_MASTER_KEYS CAIRN_ROOT_ACCESS_KEY CAIRN_ROOT_SECRET_KEY_FILE MINIO_ROOT_USER MINIO_ROOT_PASSWORD";
    for (flags, expected) in [
        ("", r#","access_key":"cairn","secret_key":"cairn-secret"}"#),
        ("--root-access-key own --root-secret-key 12345678", r#","access_key":"own","secret_key":"12345678"}"#),
    ] {
        let mut command = home.cairn(&format!("{TEMP} {flags}"));
        let mut server = Running::spawn(command.envs(variables.split(' ').map(|name| (name, "production"))));
        let mut lines = server.lines();
        assert!(lines.next().unwrap().ends_with(expected));
        server.stop();
        assert_eq!(lines.next(), None);
    }
    assert!(!home.path("production").exists());
    assert_eq!(fs::read_dir(home.path("cairn-data")).unwrap().count(), 1);
}

/// Sends a signed GET with any `Host` to the server that printed `ready`. `more` is empty or further header lines.
fn get_as_host(ready: &serde_json::Value, host: &str, path: &str, more: &str) -> String {
    let [endpoint, id, secret] = ["endpoint", "access_key", "secret_key"].map(|name| ready[name].as_str().unwrap());
    let request = Request { method: "GET", host, path, query: "", body: Some(&[]) };
    let signed = Signer::new(id, secret).sign(request, &[], SystemClock::start().wall());
    let headers = signed.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect::<Vec<_>>().concat();
    let mut stream = TcpStream::connect(endpoint.trim_start_matches("http://")).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\n{headers}{more}connection: close\r\n\r\n").unwrap();
    std::io::read_to_string(stream).unwrap()
}

#[test]
fn web_page_cannot_use_the_public_key_on_the_admin_apis() {
    let home = Home::new();
    for (flags, is_public) in [("", true), ("--root-access-key own --root-secret-key 12345678", false)] {
        let mut server = Running::spawn(&mut home.cairn(&format!("{TEMP} --domains s3.ci.test {flags}")));
        let ready = server.lines().next().unwrap().parse().unwrap();
        let is_ok = |host, path| get_as_host(&ready, host, path, "").starts_with("HTTP/1.1 200");
        for path in ["/.cairn/v1/status", "/minio/admin/v3/info"] {
            for host in ["localhost:9000", "127.0.0.1", "[::1]:9000", "s3:9000", "S3.ci.test:9000"] {
                assert!(is_ok(host, path), "{host}{path}");
            }
            for host in ["page.example:9000", "127.0.0.1.page.example", "0.0.0.0:9000", "[::ffff:7f00:1]"] {
                assert_eq!(is_ok(host, path), !is_public, "{host}{path}");
                assert_eq!(get_as_host(&ready, host, path, "").contains("--domains"), is_public, "{host}{path}");
            }
            let of_stored_page = get_as_host(&ready, "127.0.0.1", path, "sec-fetch-site: same-origin\r\n");
            assert!(of_stored_page.contains("cannot be used from a web page"), "{of_stored_page}");
        }
        assert!(is_ok("s3.default.svc:9000", "/"), "S3 accepts any host");
    }
}

#[tokio::test]
async fn start_removes_only_the_directories_of_killed_servers() {
    let home = Home::new();
    let mut killed = Running::spawn(&mut home.cairn(TEMP));
    killed.ready();
    let abandoned = home.temporary_dirs().remove(0);
    let mut live = Running::spawn(&mut home.cairn(TEMP));
    let s3 = live.ready();
    drop(killed);
    home.shell(&format!("mkdir real tmp/cairn-temp-notes; : > real/file; ln -s ../real tmp/cairn-temp-{:032}", 1));
    symlink(home.path("real"), abandoned.join("link")).unwrap();
    if geteuid().is_root() {
        let of_root = home.path(&format!("tmp/cairn-temp-{:032}", 2));
        fs::create_dir(&of_root).unwrap();
        fs::set_permissions(of_root, Permissions::from_mode(0o777)).unwrap();
    }
    let before = home.temporary_dirs();
    Running::spawn(&mut home.cairn(TEMP)).ready();
    assert_eq!(before.into_iter().filter(|dir| !dir.exists()).collect::<Vec<_>>(), [abandoned]);
    assert!(home.path("real/file").exists());
    s3.make_bucket("bucket").await.ok();
}

#[test]
fn ordinary_server_refuses_a_temporary_directory() {
    let home = Home::new();
    home.assert_fails(&mut home.cairn(&format!("dev --dir tmp/cairn-temp-{:032}", 1)), "rename it");
}

#[test]
fn server_exits_when_its_parent_is_killed() {
    let home = Home::new();
    for child in [format!("./cairn {TEMP} --exit-with-parent"), format!("(./cairn {TEMP} --exit-with-parent=$$; :)")] {
        let mut parent = Running::spawn(home.command("/bin/sh").arg("-c").arg(format!("{child} & wait")));
        let mut lines = parent.lines();
        assert!(lines.next().is_some());
        // Kill the parent without waiting for it. The server must notice its exit although it remains as a zombie.
        parent.0.kill().unwrap();
        wait_until("the directory is removed", || home.temporary_dirs().is_empty());
        assert_eq!(lines.next(), None);
    }
}

#[test]
fn server_does_not_start_after_its_parent_has_exited() {
    let home = Home::new();
    let mut parent = Running::spawn(&mut Command::new("true"));
    parent.wait();
    home.assert_fails(&mut home.cairn(&format!("{TEMP} --exit-with-parent={}", parent.0.id())), "already exited");
}

#[tokio::test]
async fn server_outlives_the_thread_that_started_it() {
    let home = Home::new();
    let mut command = home.cairn(&format!("{TEMP} --exit-with-parent={}", std::process::id()));
    let starting = std::thread::spawn(move || {
        let mut server = Running::spawn(&mut command);
        (server.ready(), server)
    });
    let (s3, mut server) = starting.join().unwrap();
    s3.make_bucket("bucket").await.ok();
    s3.put("bucket", "key", Bytes::new()).await.ok();
    server.stop();
}

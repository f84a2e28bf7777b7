//! Small real filesystems for tests, without root: the test runs itself again in a user and mount namespace.
//!
//! They are tmpfs. As root, `CAIRN_TEST_FILESYSTEM=ext4` (or `xfs`) makes them loop devices instead.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use cairn_journal::FileSystem;
use cairn_journal::files::is_full;
use cairn_journal::files::real::RealFs;

/// This variable is set only inside the namespace. It names the directory for the test's files.
const HOME: &str = "CAIRN_TEST_NAMESPACE_HOME";

const FILESYSTEM: &str = "CAIRN_TEST_FILESYSTEM";

/// Runs `test` in a mount namespace, with an empty directory. `name` is the full name of the calling test. The mounts vanish with
/// the namespace. If namespaces are not allowed, the test is skipped with a message.
pub fn in_mount_namespace(name: &str, test: impl FnOnce(&Path)) {
    with_filesystem(name, std::env::var(FILESYSTEM).ok(), test);
}

/// Like [`in_mount_namespace`], for a test that cannot use tmpfs. It needs root.
pub fn with_loop_devices(name: &str, test: impl FnOnce(&Path)) {
    if File::open("/dev/loop-control").is_err() {
        return crate::skip("it needs root and loop devices");
    }
    with_filesystem(name, Some(std::env::var(FILESYSTEM).unwrap_or_else(|_| "ext4".to_owned())), test);
}

fn with_filesystem(name: &str, kind: Option<String>, test: impl FnOnce(&Path)) {
    if let Some(home) = std::env::var_os(HOME) {
        return test(Path::new(&home));
    }
    let as_root = kind.is_some();
    let flags: &[&str] = if as_root { &["--mount"] } else { &["--user", "--map-root-user", "--mount"] };
    if !Command::new("unshare").args(flags).arg("true").status().is_ok_and(|status| status.success()) {
        return crate::skip("it needs `unshare` (util-linux) and permission to create user namespaces");
    }
    let home = tempfile::tempdir().expect("a temporary directory can be created");
    let mut command = Command::new("unshare");
    command.envs(kind.map(|kind| (FILESYSTEM, kind)));
    command.args(flags).arg(std::env::current_exe().expect("the test binary has a path"));
    let output =
        command.args(["--exact", name, "--nocapture"]).env(HOME, home.path()).output().expect("unshare starts");
    let printed = String::from_utf8_lossy(&output.stdout);
    eprintln!("{}{printed}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && printed.contains(" 1 passed"), "{name} failed in its namespace");
}

/// Like [`in_mount_namespace`], with a private network, and a directory in memory. The test is the first process of a PID
/// namespace and is killed when its caller ends, so no process, mount, device or file outlives it, even after SIGKILL.
pub fn in_network_namespace(name: &str, test: impl FnOnce(&Path)) {
    if let Some(home) = std::env::var_os(HOME) {
        return test(Path::new(&home));
    }
    let isolated = |script: &str| {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "unshare", "--user", "--map-root-user", "--mount", "--net", "--pid"]);
        command.args(["--kill-child", "--mount-proc", "sh", "-c", &format!("mount -t tmpfs none /run && {script}")]);
        command
    };
    if !isolated("ip tuntap add mode tun && command -v cc").output().is_ok_and(|output| output.status.success()) {
        return crate::skip("it needs util-linux, iproute2, cc, and root or else user namespaces and /dev/net/tun");
    }
    let mut command = isolated(r#"exec "$0" --exact "$1" --nocapture"#);
    command.arg(std::env::current_exe().expect("the test binary has a path")).arg(name).env(HOME, "/run");
    let output = command.stderr(std::process::Stdio::inherit()).output().expect("setpriv starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{name} failed in its namespace");
}

/// Mounts an empty filesystem at a new directory.
pub fn mount(at: &Path, bytes: u64) {
    std::fs::create_dir_all(at).expect("a mount point can be created");
    let script = match std::env::var(FILESYSTEM) {
        Ok(kind) => {
            format!(r#"truncate -s {bytes} "$1.img" && mkfs.{kind} -q "$1.img" && mount -o loop "$1.img" "$1""#)
        }
        Err(_) => format!(r#"mount -t tmpfs -o size={bytes} none "$1""#),
    };
    let mounted = Command::new("sh").args(["-c", &script, "sh"]).arg(at).status().expect("a shell starts");
    assert!(mounted.success(), "cannot mount {}", at.display());
}

/// Adds a file to a filesystem so that about `free_bytes` are left, which makes it quicker to fill.
pub fn leave_free(disk: &Path, free_bytes: u64) {
    let available = RealFs.space(disk).expect("the disk is mounted").available_bytes;
    let ballast = RealFs.create(&disk.join("ballast")).expect("there is space for a file");
    ballast.allocate(available - free_bytes).expect("the space is available");
}

/// Simulates another program that fills filesystems completely and takes any space that is freed. Dropping it deletes its files.
#[derive(Debug)]
pub struct Filler {
    paths: Vec<PathBuf>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Filler {
    /// Returns when the filesystems are full.
    pub fn start(disks: &[PathBuf]) -> Self {
        let paths: Vec<PathBuf> = disks.iter().map(|disk| disk.join("filler")).collect();
        let create = |path| OpenOptions::new().write(true).create_new(true).open(path).expect("a file can be created");
        let files: Vec<File> = paths.iter().map(create).collect();
        let zeros = vec![0; 1 << 20];
        files.iter().for_each(|file| fill(file, &zeros));
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                files.iter().for_each(|file| fill(file, &zeros));
                std::thread::sleep(Duration::from_millis(2));
            }
        });
        Self { paths, stop, thread: Some(thread) }
    }
}

fn fill(file: &File, zeros: &[u8]) {
    for step in [zeros.len(), 1024] {
        loop {
            match file.write_at(&zeros[..step], file.metadata().expect("the file is open").len()) {
                Ok(_) => {}
                Err(error) if is_full(&error) => break,
                Err(error) => panic!("the filler cannot write: {error}"),
            }
        }
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        if !std::thread::panicking() {
            assert!(matches!(ended, Some(Ok(()))), "the filler failed");
            self.paths.iter().for_each(|path| std::fs::remove_file(path).expect("the filler's file is there"));
        }
    }
}

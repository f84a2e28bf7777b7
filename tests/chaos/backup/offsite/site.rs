//! A bucket on MinIO or Cairn, and the sites that use it, with the settings and policies that the guides print.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Child;

use cairn_admin_api::api::status::ClusterStatus;
use cairn_harness::minio::Minio;
use cairn_harness::object_mix::MASTER_KEYS;
use cairn_harness::server::{Launch, Server};
use cairn_harness::{Guide, S3, Testbed};
use cairn_node::config::credentials::Credentials;
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

use crate::CAIRN;
use crate::backup::wait_for;

const GUIDE: &str = include_str!("../../../../docs/how-to/backup.md");
const RUNBOOK: &str = include_str!("../../../../docs/how-to/site-is-lost.md");

pub const ONE_MACHINE: &str = "Restore onto one machine";
pub const CLUSTER: &str = "Restore onto a cluster";
pub const DRILL: &str = "Rehearse with a drill";

pub const MACHINES: [&str; 3] = ["one", "two", "three"];

/// The two users on the server that stores the backup.
pub const WRITER: &str = "writer";
pub const READER: &str = "reader";

/// The first code block in that language.
fn block<'a>(page: &'a str, language: &str) -> &'a str {
    page.split_once(&format!("```{language}\n")).unwrap().1.split_once("```").unwrap().0
}

pub fn settings(heading: &str) -> &'static str {
    block(RUNBOOK.split_once(&format!("## {heading}\n")).unwrap().1, "toml")
}

/// A server with the bucket `backups` and its users.
pub trait Location {
    fn endpoint(&self) -> String;

    fn credentials(&self, user: &str) -> Credentials;

    /// A client with the cluster's credentials.
    fn s3(&self) -> S3 {
        S3::new(&self.endpoint(), self.credentials(WRITER))
    }
}

/// A Cairn server whose bucket has Object Lock.
pub struct LockedTarget {
    server: Server,
    _home: TempDir,
    keys: BTreeMap<&'static str, Credentials>,
}

impl LockedTarget {
    pub async fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let server = Launch::dev(CAIRN, home.path()).start();
        let lock = [("x-amz-bucket-object-lock-enabled", "true")];
        server.s3().request("PUT", "/backups", "", &lock, "".into()).await.ok();
        let keys = [(WRITER, GUIDE), (READER, RUNBOOK)].map(|(user, page)| {
            let policy = NamedTempFile::new().unwrap();
            fs::write(&policy, block(page, "json")).unwrap();
            assert_eq!(server.cli(&["policy", "add", user, policy.path().to_str().unwrap()]).1, 0);
            let (added, _) = server.cli(&["user", "add", user, "--policy", user, "--json"]);
            (user, serde_json::from_str(&added).unwrap())
        });
        Self { server, _home: home, keys: keys.into() }
    }
}

impl Location for LockedTarget {
    fn endpoint(&self) -> String {
        self.server.endpoint().to_owned()
    }

    fn credentials(&self, user: &str) -> Credentials {
        self.keys[user].clone()
    }
}

pub struct Target {
    pub minio: Minio,
}

impl Location for Target {
    fn endpoint(&self) -> String {
        self.minio.endpoint()
    }

    fn credentials(&self, user: &str) -> Credentials {
        Credentials { access_key: user.into(), secret_key: format!("{user}-secret") }
    }
}

impl Target {
    /// `options` go to `mc mb`. Returns `None` if the test is skipped.
    pub fn start(options: &str) -> Option<Self> {
        let target = Self { minio: Minio::start()? };
        target.mc(&format!("mb minio/backups {options}"));
        for (user, page) in [(WRITER, GUIDE), (READER, RUNBOOK)] {
            let policy = NamedTempFile::new().unwrap();
            fs::write(&policy, block(page, "json")).unwrap();
            target.mc(&format!("admin policy create minio {user} {}", policy.path().display()));
            target.mc(&format!("admin user add minio {user} {user}-secret"));
            target.mc(&format!("admin policy attach minio {user} --user {user}"));
        }
        Some(target)
    }

    fn mc(&self, line: &str) -> String {
        let output = self.minio.mc().args(line.split_whitespace()).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The keys of the files whose names have this prefix.
    pub fn keys(&self, prefix: &str) -> BTreeSet<String> {
        let listing = self.mc("find minio/backups");
        let keys = listing.lines().filter_map(|line| line.strip_prefix("minio/backups/"));
        keys.filter(|key| key.starts_with(&format!("cairn/{prefix}"))).map(str::to_owned).collect()
    }

    pub async fn corrupt(&self, key: &str) {
        let mut bytes = self.s3().get("backups", key).await.ok().to_vec();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        self.s3().put("backups", key, bytes.into()).await.ok();
    }

    /// The requests that `user` sends during `work`, including refused ones, each as its method and path.
    pub async fn requests(&self, user: &str, work: impl Future<Output = ()>) -> Vec<String> {
        let log = NamedTempFile::new().unwrap();
        let mut command = self.minio.mc();
        command.args(["admin", "trace", "--verbose", "--json", "minio"]).stdout(log.reopen().unwrap());
        let _trace = Trace(command.spawn().unwrap());
        let mark = |marker: &str| {
            wait_for("the trace is current", || {
                self.mc(&format!("ls minio/backups/{marker}"));
                fs::read_to_string(&log).unwrap().contains(marker)
            });
        };
        mark("trace-begins");
        work.await;
        mark("trace-ends");
        let text = fs::read_to_string(&log).unwrap();
        let lines = text.lines().take_while(|line| !line.contains("trace-ends"));
        let describe = |line: &str| {
            let call: Value = serde_json::from_str(line).unwrap();
            format!("{} {}", call["request"]["method"].as_str().unwrap(), call["path"].as_str().unwrap())
        };
        lines.filter(|line| line.contains(&format!("Credential={user}/"))).map(describe).collect()
    }
}

struct Trace(Child);

impl Drop for Trace {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

/// Dropping a site kills its nodes, and deletes their drives and state.
pub struct Site {
    pub testbed: Testbed,
    pub runbook: Guide,
    /// The value of the runbook's `$BACKUP`.
    location: String,
    state: String,
    _home: TempDir,
}

impl Site {
    /// Sets up machines with no data: each has only its settings and the files that the runbook requires for a restore.
    pub fn empty(target: &impl Location, user: &str, settings: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut testbed = Testbed::new(CAIRN, home.path());
        testbed.env.push(("CAIRN_BACKUP_INTERVAL_SECONDS", "1"));
        let parsed: toml::Table = settings.parse().unwrap();
        for (machine, number) in MACHINES.into_iter().zip(1..) {
            let address = match parsed.contains_key("peers") {
                true => format!("peer_listen = \"10.0.0.{number}:7000\"\ntimeouts.session_seconds = 5"),
                false => format!("listen = \"10.0.0.{number}:9000\""),
            };
            for (name, text) in [
                ("cairn.toml", format!("{settings}\n{address}")),
                ("master.keys", MASTER_KEYS.to_owned()),
                ("backup.key", "7b".repeat(32)),
                ("access-key", target.credentials(user).access_key),
                ("secret-key", target.credentials(user).secret_key),
            ] {
                testbed.run_ok(machine, &format!("umask 077; mkdir -p /etc/cairn; echo '{text}' > /etc/cairn/{name}"));
            }
        }
        let location = block(RUNBOOK, "sh").split('"').nth(1).unwrap().replace('\n', "");
        let location = location.replace("https://s3.example.org", &target.endpoint());
        let mut runbook = Guide::open("how-to/site-is-lost.md");
        runbook.substitute("$BACKUP", &location);
        runbook.substitute("https://s3.example.org", &target.endpoint());
        Self { testbed, runbook, location, state: parsed["state"].as_str().unwrap().to_owned(), _home: home }
    }

    /// A running server with 4+2, and any further settings.
    pub fn server(target: &impl Location, more: &str) -> Self {
        let mut site = Self::empty(target, WRITER, &(settings(ONE_MACHINE).replace("1..4", "1..6") + more));
        site.start();
        site
    }

    /// Three running nodes with 4+2.
    pub fn cluster(target: &Target) -> Self {
        let settings = format!("{}cluster_secret = \"{}\"", settings(CLUSTER), "5ec2e7f0".repeat(8));
        let mut site = Self::empty(target, WRITER, &settings);
        MACHINES.into_iter().for_each(|machine| site.testbed.start_without_waiting(machine));
        site.wait_until("the cluster has formed", |status| status.metadata.voters == 3 && status.standard == "4+2");
        site
    }

    /// A running drill. `options` go to `cairn restore`.
    pub fn drill(target: &Target, options: &str) -> Self {
        let mut site = Self::empty(target, READER, settings(DRILL));
        let (text, code) = site.restore(&format!("--drill {options}"));
        assert_eq!(code, 0, "{text}");
        site.start();
        site
    }

    /// Starts the server and waits for a response, because a standalone server prints its first line before it serves.
    pub fn start(&mut self) {
        self.testbed.start("one");
        self.wait_until("the server responds", |_| true);
    }

    pub fn restore(&mut self, options: &str) -> (String, i32) {
        self.testbed
            .run("one", &format!("cairn restore --config /etc/cairn/cairn.toml {} --yes {options}", self.location))
    }

    /// Runs the commands below a heading of the runbook.
    pub fn follow(&mut self, heading: &str) {
        self.runbook.follow(&mut self.testbed, heading);
    }

    /// Takes the steps of [`ONE_MACHINE`], for a backup whose output differs from that in the runbook.
    pub fn restore_and_start(&mut self) {
        let (text, code) = self.restore("");
        assert_eq!(code, 0, "{text}");
        self.start();
        self.wait_until("data is only in the backup", |status| status.data.stripes_in_backup > 0);
    }

    /// Like [`Self::restore_and_start`], for the first steps of "Fill the drives".
    pub fn finish_recovery(&mut self) {
        self.cairn("recover status --wait");
        self.cairn("recover finish --yes");
    }

    /// Like [`Self::restore_and_start`], for the last steps of "Fill the drives".
    pub fn wait_until_filled(&mut self) {
        self.wait_until("the drives are filled", |status| status.fully_redundant && status.data.stripes_in_backup == 0);
        self.catch_up();
        self.cairn("audit --physical");
    }

    pub fn run(&mut self, line: &str) -> (String, i32) {
        self.testbed.run("one", &format!("cairn {line} --dir {}", self.state))
    }

    pub fn cairn(&mut self, line: &str) -> String {
        self.testbed.run_ok("one", &format!("cairn {line} --dir {}", self.state))
    }

    pub fn enable(&mut self, options: &str) -> (String, i32) {
        self.run(&format!("backup enable {} {options}", self.location.trim_start_matches("--from")))
    }

    /// Enables the backup, and waits until it has everything.
    pub fn back_up(&mut self, options: &str) {
        let (text, code) = self.enable(options);
        assert_eq!(code, 0, "{text}");
        self.catch_up();
    }

    pub fn catch_up(&mut self) {
        self.cairn("backup status --wait --timeout 2m");
    }

    pub fn s3(&self) -> S3 {
        let key = Credentials::read(&self.testbed.path("one", &self.state)).unwrap().unwrap();
        S3::new(&self.testbed.address("http://10.0.0.1:9000"), key)
    }

    pub fn status(&mut self) -> ClusterStatus {
        serde_json::from_str(&self.run("status --json").0).unwrap()
    }

    pub fn wait_until(&mut self, what: &str, holds: impl Fn(&ClusterStatus) -> bool) {
        wait_for(what, || serde_json::from_str(&self.run("status --json").0).is_ok_and(|status| holds(&status)));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            ["status --verbose", "jobs"].into_iter().for_each(|line| println!("{}", self.run(line).0));
        }
    }
}

//! The cluster under test: one process per network namespace, each with its own small filesystems and wall clock.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cairn_harness::disks::mount;
use cairn_node::config::credentials::Credentials;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::router::{PEER_PORT, address, namespace};

/// The drives of each node. With three, a node can still keep two copies of its log after one drive has failed.
const DRIVES: usize = 3;

const DISK_BYTES: u64 = 384 << 20;

/// Some faults last longer than these timeouts, so that sessions are fenced, voters replaced and drives rebuilt.
const TIMEOUTS: [&str; 4] = ["--grace-seconds", "20", "--session-seconds", "15"];

pub fn endpoint(node: usize) -> String {
    format!("http://{}:9000", address(node))
}

pub fn root_key() -> Credentials {
    Credentials { access_key: "chaos".into(), secret_key: "chaos-secret".into() }
}

/// Nodes are numbered from 1. Their processes end with the test's PID namespace.
pub struct Nodes {
    pub count: usize,
    home: PathBuf,
    logs: PathBuf,
    running: BTreeMap<usize, Child>,
}

impl Nodes {
    pub fn start(count: usize, home: &Path, logs: &Path) -> Self {
        // Run a copy of the binary, so that a build during the test does not change what restarted nodes run.
        fs::copy(crate::CAIRN, home.join("cairn")).unwrap();
        fs::write(home.join("clock.c"), include_str!("clock.c")).unwrap();
        super::shell(&format!("cd {} && cc -O2 -shared -fPIC -o clock.so clock.c", home.display()));
        let mut nodes = Self { count, home: home.to_owned(), logs: logs.to_owned(), running: BTreeMap::new() };
        for node in 1..=count {
            nodes.disks(node).iter().for_each(|disk| mount(disk, DISK_BYTES));
            nodes.set_clock(node, 0);
            nodes.launch(node);
        }
        nodes
    }

    fn path(&self, node: usize, name: &str) -> PathBuf {
        self.home.join(format!("node-{node}/{name}"))
    }

    fn log(&self, node: usize) -> PathBuf {
        self.logs.join(format!("node-{node}.log"))
    }

    /// The mount points. Each has a directory `drive`.
    pub fn disks(&self, node: usize) -> Vec<PathBuf> {
        (1..=DRIVES).map(|disk| self.path(node, &format!("disk-{disk}"))).collect()
    }

    fn command(&self, wrapper: [&str; 2]) -> Command {
        let (mut command, key) = (Command::new(wrapper[0]), root_key());
        command.arg(wrapper[1]).arg(self.home.join("cairn")).stdin(Stdio::null());
        command.env("CAIRN_ROOT_ACCESS_KEY", key.access_key).env("CAIRN_ROOT_SECRET_KEY", key.secret_key);
        command
    }

    pub fn launch(&mut self, node: usize) {
        let peers: Vec<String> = (1..=self.count).map(|peer| format!("{}:{PEER_PORT}", address(peer))).collect();
        let log = File::options().create(true).append(true).open(self.log(node)).unwrap();
        let mut command = self.command(["nsenter", &namespace(node)]);
        command.arg("server").args(self.disks(node).iter().map(|disk| disk.join("drive"))).args(TIMEOUTS);
        command.args(["--peers", &peers.join(","), "--memory", "1GiB", "--state"]).arg(self.path(node, "state"));
        command.env("CAIRN_CLUSTER_SECRET", "the cluster secret of the network chaos test");
        command.env("LD_PRELOAD", self.home.join("clock.so")).env("CLOCK_OFFSET_FILE", self.path(node, "clock"));
        self.running.insert(node, command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }

    pub fn kill(&mut self, node: usize) {
        self.assert_none_crashed();
        let mut child = self.running.remove(&node).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Does nothing if the node has been killed.
    pub fn signal(&self, node: usize, signal: Signal) {
        if let Some(child) = self.running.get(&node) {
            kill_process(Pid::from_child(child), signal).unwrap();
        }
    }

    pub fn set_clock(&self, node: usize, offset_seconds: i64) {
        // The node has mapped the file, so it must not be truncated.
        let file = File::options().create(true).write(true).truncate(false).open(self.path(node, "clock")).unwrap();
        file.write_all_at(&offset_seconds.to_ne_bytes(), 0).unwrap();
    }

    /// None of the faults that this test injects may make a node exit.
    pub fn assert_none_crashed(&mut self) {
        let exited = self.running.iter_mut().find_map(|(node, child)| Some((*node, child.try_wait().unwrap()?)));
        if let Some((node, status)) = exited {
            self.running.remove(&node);
            let log = fs::read_to_string(self.log(node)).unwrap();
            let lines: Vec<&str> = log.lines().collect();
            panic!("node {node} ended with {status}:\n{}", lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }

    /// Searches the logs, because a panic in a task that is not essential does not end its process.
    pub fn assert_none_panicked(&self) {
        for node in 1..=self.count {
            let log = fs::read_to_string(self.log(node)).unwrap();
            let panic: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at")).take(3).collect();
            assert!(panic.is_empty(), "node {node}: {}", panic.join("\n"));
        }
    }

    /// Runs a `cairn` command against a node. Returns whether it succeeded, and its standard output and error.
    pub fn cli(&self, node: usize, command: &str) -> (bool, String) {
        let mut cli = self.command(["timeout", "120"]);
        let output = cli.args(command.split(' ')).args(["--endpoint", &endpoint(node)]).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// The JSON output of a command, or null.
    pub fn json(&self, node: usize, command: &str) -> Value {
        let (_, text) = self.cli(node, &format!("{command} --json"));
        serde_json::Deserializer::from_str(&text).into_iter().next().and_then(Result::ok).unwrap_or_default()
    }

    /// The Raft leader, if `node` knows one.
    pub fn leader(&self, node: usize) -> Option<usize> {
        let listed = self.json(node, "node ls");
        let leader = listed.as_array()?.iter().find(|node| node["is_leader"] == true)?;
        (1..=self.count).find(|&node| leader["s3"] == endpoint(node))
    }
}

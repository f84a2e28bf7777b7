//! A cluster of real processes, started by `cairn dev --processes N`. Nodes can be killed, paused and restarted
//! individually.

use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use cairn_node::config::node::NodeConfig;
use cairn_node::config::sources::Settings;
use cairn_node::config::state_dir::{RunningNode, read_nodes};
use cairn_platform::process::has_exited;
use rustix::process::{Pid, Signal, kill_process};

use crate::s3::S3;
use crate::server::{Launch, Server};

/// Generous, because the node must catch up on a loaded machine.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running cluster. Dropping it kills all of its processes.
#[derive(Debug)]
pub struct Cluster {
    server: Server,
    restarted: Vec<Child>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Starts at 1.
    pub number: usize,
    pub id: String,
    pub pid: u32,
    pub s3: String,
}

impl Cluster {
    /// Starts the nodes below `dir` and waits until all of them serve.
    pub fn start(program: &str, dir: &std::path::Path, processes: usize) -> Self {
        Self::from_launch(Launch::dev(program, dir), processes)
    }

    /// Like [`Self::start`], with custom arguments for `cairn dev`.
    pub fn from_launch(launch: Launch, processes: usize) -> Self {
        let launch = launch.args(&["--processes", &processes.to_string()]);
        Self { server: launch.start(), restarted: Vec::new() }
    }

    /// The nodes currently listed in `nodes.json`.
    pub fn nodes(&self) -> Vec<Node> {
        let nodes = read_nodes(self.server.dir()).expect("nodes.json is valid");
        let node = |(at, node): (usize, RunningNode)| Node { number: at + 1, id: node.id, pid: node.pid, s3: node.s3 };
        nodes.into_iter().enumerate().map(node).collect()
    }

    pub fn s3(&self, node: &Node) -> S3 {
        S3::new(&node.s3, self.server.credentials())
    }

    pub fn signal(&self, node: &Node, signal: Signal) {
        let pid = i32::try_from(node.pid).ok().and_then(Pid::from_raw).expect("a valid pid");
        kill_process(pid, signal).expect("the node runs");
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self, node: &Node) {
        self.end(node, Signal::KILL);
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn terminate(&mut self, node: &Node) {
        self.end(node, Signal::TERM);
    }

    fn end(&mut self, node: &Node, signal: Signal) {
        self.signal(node, signal);
        // The original nodes are reaped by their parent, `cairn dev`.
        let started = Instant::now();
        while !has_exited(node.pid) {
            assert!(started.elapsed() < RESTART_TIMEOUT, "{node:?} did not exit");
            std::thread::sleep(Duration::from_millis(5));
        }
        // Restarted nodes are our children and must be reaped here.
        for child in &mut self.restarted {
            if child.id() == node.pid {
                child.wait().expect("the child can be reaped");
            }
        }
    }

    /// Restarts a node with `cairn server` and waits until it serves.
    pub fn restart(&mut self, node: &Node) -> Node {
        self.restart_all(std::slice::from_ref(node)).remove(0)
    }

    /// Restarts several nodes at once. None of them serves until there is a quorum.
    pub fn restart_all(&mut self, nodes: &[Node]) -> Vec<Node> {
        let pids: Vec<u32> = nodes.iter().map(|node| self.launch(node)).collect();
        let started = Instant::now();
        loop {
            if let Some(found) = self.serving(&pids, started) {
                return found;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Non-blocking variant of [`Self::restart_all`].
    pub async fn restart_all_async(&mut self, nodes: &[Node]) -> Vec<Node> {
        let pids: Vec<u32> = nodes.iter().map(|node| self.launch(node)).collect();
        let started = Instant::now();
        loop {
            if let Some(found) = self.serving(&pids, started) {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The nodes with these pids, once all of them have published their endpoints.
    fn serving(&self, pids: &[u32], started: Instant) -> Option<Vec<Node>> {
        let running = self.nodes();
        assert!(started.elapsed() < RESTART_TIMEOUT, "not all of {pids:?} serve again: {running:?}");
        pids.iter().map(|pid| running.iter().find(|found| found.pid == *pid).cloned()).collect()
    }

    fn launch(&mut self, node: &Node) -> u32 {
        let config: PathBuf = self.server.dir().join(format!("node-{}", node.number)).join("node.toml");
        let mut command = Command::new(self.server.program());
        command.arg("server").arg("--config").arg(config).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.spawn().expect("the program starts");
        let pid = child.id();
        self.restarted.push(child);
        pid
    }

    /// The output of `cairn status --json` from any reachable node.
    pub fn status(&self) -> serde_json::Value {
        let (text, _) = self.server.cli(&["status", "--json"]);
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// Runs a `cairn` command against any reachable node. Returns stdout and the exit code.
    pub fn cli(&self, args: &[&str]) -> (String, i32) {
        self.server.cli(args)
    }

    /// Non-blocking variant of [`Self::cli`].
    pub async fn cli_async(&self, args: &[&str]) -> (String, i32) {
        self.server.cli_async(args).await
    }

    /// Runs a `cairn` command against one node. Returns stdout followed by stderr, and the exit code.
    pub fn cli_on(&self, node: &Node, args: &[&str]) -> (String, i32) {
        combined_output(self.cli_command(node, args).output().expect("the program starts"))
    }

    /// Non-blocking variant of [`Self::cli_on`].
    pub async fn cli_on_async(&self, node: &Node, args: &[&str]) -> (String, i32) {
        let mut command = tokio::process::Command::from(self.cli_command(node, args));
        command.stdin(Stdio::null()).kill_on_drop(true);
        combined_output(command.output().await.expect("the program starts"))
    }

    fn cli_command(&self, node: &Node, args: &[&str]) -> Command {
        let key = self.server.credentials();
        let mut command = Command::new(self.server.program());
        command.args(args).arg("--endpoint").arg(&node.s3);
        command.env("CAIRN_ROOT_ACCESS_KEY", &key.access_key).env("CAIRN_ROOT_SECRET_KEY", &key.secret_key);
        command
    }

    /// The directory with the node's configuration and drives.
    pub fn dir(&self, node: &Node) -> PathBuf {
        self.server.dir().join(format!("node-{}", node.number))
    }

    /// Edits the node's configuration file. Takes effect at its next start.
    pub fn configure(&self, node: &Node, change: impl FnOnce(&mut NodeConfig)) {
        let path = self.dir(node).join("node.toml");
        let mut config = Settings::from_file(&path).resolve().expect("node.toml is valid");
        change(&mut config);
        std::fs::write(&path, config.to_toml().expect("the configuration serializes")).expect("node.toml is writable");
    }

    pub fn leader(&self) -> Node {
        let started = Instant::now();
        loop {
            let status = self.status();
            let leads =
                status["nodes"].as_array().and_then(|nodes| nodes.iter().find(|node| node["is_leader"] == true));
            if let Some(leader) = leads
                && let Some(found) = self.nodes().into_iter().find(|node| Some(&*node.id) == leader["id"].as_str())
            {
                return found;
            }
            assert!(started.elapsed() < RESTART_TIMEOUT, "no leader: {status}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Polls the status until the condition holds. Returns the elapsed time.
    pub fn wait_until(
        &self,
        what: &str,
        time_limit: Duration,
        condition: impl Fn(&serde_json::Value) -> bool,
    ) -> Duration {
        let started = Instant::now();
        loop {
            let status = self.status();
            if condition(&status) {
                return started.elapsed();
            }
            assert!(started.elapsed() < time_limit, "timed out after {time_limit:?} waiting for: {what}: {status:#}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Stops all nodes gracefully. Returns the exit status of `cairn dev`.
    pub fn stop(mut self) -> std::process::ExitStatus {
        let restarted = std::mem::take(&mut self.restarted);
        // Reap the restarted nodes concurrently, because `cairn dev` waits until they are gone.
        let waiting = restarted.into_iter().map(|mut child| std::thread::spawn(move || child.wait()));
        let waiting: Vec<_> = waiting.collect();
        let status = self.server.terminate();
        for thread in waiting {
            drop(thread.join());
        }
        status
    }
}

fn combined_output(output: Output) -> (String, i32) {
    let combined = [output.stdout, output.stderr].concat();
    (String::from_utf8_lossy(&combined).into_owned(), output.status.code().unwrap_or(-1))
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in &mut self.restarted {
            if matches!(child.try_wait(), Ok(None)) {
                // SIGKILL also ends paused processes.
                drop(child.kill());
                drop(child.wait());
            }
        }
    }
}

/// Whether a status shows fully redundant stripes. It ignores voters that are down, since repair cannot fix that.
pub fn is_rebuilt(status: &serde_json::Value) -> bool {
    let is_about_voters = |finding: &serde_json::Value| {
        ["node_down", "metadata_degraded", "weak_metadata", "shared_disk"].iter().any(|kind| finding["kind"] == *kind)
    };
    let holds_up_repair = |drive: &serde_json::Value| drive["problem"].is_string();
    status["verdict"]["findings"].as_array().is_some_and(|findings| findings.iter().all(is_about_voters))
        && status["drives"].as_array().is_some_and(|drives| !drives.iter().any(holds_up_repair))
}

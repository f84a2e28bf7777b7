//! Machines as the documentation speaks of them: `one`, `two` and so on, with addresses from 10.0.0.1 and disks below `/srv`. Here each
//! is a directory, and its address one of the loopback's, so that commands run as they are printed.
//!
//! ```text
//! 10.0.0.2        127.x.y.2, x and y being this site's own
//! /srv, /etc ...  HOME/two/srv, HOME/two/etc, and /var/lib
//! systemctl       starts and ends `cairn node` of that machine
//! mount DEVICE /srv/disk-1    # disk-2 of three        carries that disk there
//! ```

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// How long a node may take until it serves, and until it has ended. Two cores are shared.
const PATIENCE: Duration = Duration::from_secs(120);

/// The network that the documentation uses.
const DOCUMENTED: &str = "10.0.0.";

/// What a node waits for on these machines: a test watches. For how long it may be away, a site says itself.
const PATIENCE_OF_NODES: [(&str, u32); 3] =
    [("session_seconds", 5), ("reencode_degraded_seconds", 5), ("reencode_all_seconds", 5)];

/// How long a node may be away before its drives are given up, unless a test wants to look at it meanwhile.
const GRACE_SECONDS: u32 = 5;

/// Some machines. Every node that runs on them is ended, by its pid, when this is dropped.
#[derive(Debug)]
pub struct Site {
    program: PathBuf,
    home: PathBuf,
    network: String,
    running: BTreeMap<String, Child>,
    grace_seconds: u32,
}

impl Site {
    /// Machines below a directory.
    pub fn new(program: &str, home: &Path) -> Self {
        static SITES: AtomicU8 = AtomicU8::new(1);
        let own = 1 + std::process::id() % 250;
        let network = format!("127.{own}.{}.", SITES.fetch_add(1, Ordering::Relaxed));
        Self {
            program: program.into(),
            home: home.to_owned(),
            network,
            running: BTreeMap::new(),
            grace_seconds: GRACE_SECONDS,
        }
    }

    /// The same with more time for nodes that are away.
    #[must_use]
    pub fn with_grace(mut self, seconds: u32) -> Self {
        self.grace_seconds = seconds;
        self
    }

    /// A path of a machine, as it is here.
    pub fn path(&self, machine: &str, path: &str) -> PathBuf {
        self.home.join(machine).join(path.trim_start_matches('/'))
    }

    /// An address as it is here.
    pub fn address(&self, documented: &str) -> String {
        documented.replace(DOCUMENTED, &self.network)
    }

    /// What is printed on a machine, as the documentation would have it.
    fn documented(&self, text: &str) -> String {
        let mut text = text.replace(&self.network, DOCUMENTED);
        for machine in std::fs::read_dir(&self.home).expect("the machines' directory is there") {
            let path = machine.expect("a directory can be listed").path();
            text = text.replace(&*path.to_string_lossy(), "");
        }
        text
    }

    /// Runs a command on a machine: what it printed, errors among it, and its exit code.
    pub fn run(&mut self, machine: &str, command: &str) -> (String, i32) {
        let home = self.home.join(machine);
        std::fs::create_dir_all(home.join("srv")).expect("a machine's directory can be made");
        if let Some(rest) = command.strip_prefix("systemctl ") {
            self.service(machine, rest);
            return (String::new(), 0);
        }
        if let Some(rest) = command.strip_prefix("mount ") {
            self.carry(machine, rest);
            return (String::new(), 0);
        }
        let here = |path: &str| format!("{}{path}", home.display());
        let places = ["/srv/", "/etc/", "/var/lib/"];
        let line = places.into_iter().fold(command.to_owned(), |line, place| line.replace(place, &here(place)));
        let line = self.address(&line);
        let programs = self.program.parent().expect("a program lies in a directory");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("exec 2>&1; {line}")).env("PATH", path).env("CAIRN_DIR", here("/etc/cairn"));
        shell.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY").current_dir(&home);
        let output = shell.stdin(Stdio::null()).output().expect("a shell starts");
        (self.documented(&String::from_utf8_lossy(&output.stdout)), output.status.code().unwrap_or(-1))
    }

    /// The same for what must go well.
    pub fn must(&mut self, machine: &str, command: &str) -> String {
        let (text, code) = self.run(machine, command);
        assert_eq!(code, 0, "{machine}$ {command}\n{text}");
        text
    }

    /// Repeats a command until it succeeds, for commands that need a node that is still starting.
    pub fn must_eventually(&mut self, machine: &str, command: &str) {
        let began = Instant::now();
        while let (text, code) = self.run(machine, command)
            && code != 0
        {
            assert!(began.elapsed() < PATIENCE, "{machine}$ {command}\n{text}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Runs a command that must be refused: in one line, with these words.
    pub fn refused(&mut self, machine: &str, command: &str, words: &[&str]) {
        let (said, code) = self.run(machine, command);
        assert!(code == 1 && said.trim_end().lines().count() == 1, "{machine}$ {command}\n{said}");
        for word in words {
            assert!(said.contains(word), "{word:?} is missing in: {said}");
        }
    }

    /// Makes a cluster of these machines, the first of which is `one`, and starts their nodes. `said` is what `cairn init` and `cairn join`
    /// are told of each, disks first, `more` what `cairn node` is. The answer is the token to join with.
    pub fn form(&mut self, machines: &[&str], said: &str, more: &[&str]) -> String {
        let mut token = String::new();
        for (machine, number) in machines.iter().zip(1..) {
            let place = format!("{said} --listen 10.0.0.{number}:7000");
            if token.is_empty() {
                self.must(machine, &format!("cairn init {place}"));
            } else {
                self.must(machine, &format!("cairn join {place} --token {token}"));
            }
            self.start_with(machine, more);
            token = self.must("one", "cairn node token").trim().to_owned();
        }
        // Votes are given one by one, and two voters survive no loss.
        let began = Instant::now();
        while machines.len() >= 3 && self.voters() < Some(3) {
            assert!(began.elapsed() < PATIENCE, "three do not vote");
            std::thread::sleep(Duration::from_millis(100));
        }
        token
    }

    fn voters(&mut self) -> Option<u64> {
        let status: serde_json::Value = serde_json::from_str(&self.run("one", "cairn status --json").0).ok()?;
        status["metadata"]["voters"].as_u64()
    }

    fn service(&mut self, machine: &str, arguments: &str) {
        let verb = arguments.split(' ').find(|word| !word.starts_with('-'));
        match verb.expect("systemctl is told what to do") {
            "enable" | "start" => self.start(machine),
            "disable" | "stop" => self.stop(machine),
            "kill" => self.kill(machine),
            "restart" => {
                self.stop(machine);
                self.start(machine);
            }
            other => panic!("systemctl {other} is not known here"),
        }
    }

    fn carry(&self, machine: &str, arguments: &str) {
        let (place, disk) = arguments.split_once('#').expect("it is said which disk it is");
        let place = place.split_whitespace().nth(1).expect("a device is mounted somewhere");
        let (disk, owner) = disk.trim().split_once(" of ").expect("a disk comes from a machine");
        let from = self.path(owner, &format!("/srv/{disk}"));
        std::fs::rename(from, self.path(machine, place)).expect("the disk is there, and its new place is free");
    }

    fn spawn(&self, machine: &str, more: &[&str], errors: Stdio) -> Child {
        let config = self.path(machine, "/etc/cairn/node.toml");
        let text = std::fs::read_to_string(&config).expect("a node has a file");
        let line = |line: &str| {
            let grace = [("grace_seconds", self.grace_seconds)];
            let hasty = PATIENCE_OF_NODES.iter().chain(&grace).find(|(name, _)| line.starts_with(name));
            hasty.map_or_else(|| line.to_owned(), |(name, seconds)| format!("{name} = {seconds}"))
        };
        std::fs::write(&config, text.lines().map(|text| line(text) + "\n").collect::<String>()).expect("and keeps it");
        let mut command = Command::new(&self.program);
        command
            .arg("node")
            .arg("--config")
            .arg(config)
            .args(more)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors);
        command.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY");
        command.spawn().expect("the program starts")
    }

    /// Starts the node of a machine and waits until it serves.
    pub fn start(&mut self, machine: &str) {
        self.start_with(machine, &[]);
    }

    /// The same with more arguments.
    pub fn start_with(&mut self, machine: &str, more: &[&str]) {
        let mut child = self.spawn(machine, more, Stdio::inherit());
        let lines = BufReader::new(child.stdout.take().expect("its output is piped")).lines();
        let (sender, said) = mpsc::channel();
        // Read to its end, so that the node never waits for a full pipe; only the first line is waited for.
        std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| drop(sender.send(line))));
        let first = said.recv_timeout(PATIENCE);
        if first.is_err() {
            drop(child.kill());
            panic!("{machine} does not serve: {first:?}, {:?}", child.wait());
        }
        assert!(self.running.insert(machine.to_owned(), child).is_none(), "{machine} runs already");
    }

    /// Starts a node that cannot serve before other nodes are started.
    pub fn start_without_waiting(&mut self, machine: &str) {
        self.launch(machine, Stdio::inherit());
    }

    /// Starts the node of a machine without waiting until it serves. Its log goes to `errors`.
    pub fn launch(&mut self, machine: &str, errors: Stdio) {
        let child = self.spawn(machine, &[], errors);
        assert!(self.running.insert(machine.to_owned(), child).is_none(), "{machine} runs already");
    }

    /// Starts the node of a machine, expecting that it ends by itself: what it said.
    pub fn start_refused(&mut self, machine: &str) -> String {
        self.start_refused_with(machine, &[])
    }

    /// The same with more arguments.
    pub fn start_refused_with(&mut self, machine: &str, more: &[&str]) -> String {
        let output = self.spawn(machine, more, Stdio::piped()).wait_with_output().expect("a child can be waited for");
        assert!(!output.status.success(), "it ended well");
        self.documented(&String::from_utf8_lossy(&output.stderr))
    }

    /// Sends a signal to the node of a machine.
    pub fn signal(&self, machine: &str, signal: Signal) {
        let pid = self.running[machine].id();
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process has a number");
        kill_process(pid, signal).expect("a child that was not waited for keeps its number");
    }

    /// Asks the node of a machine to end, and waits until it has.
    pub fn stop(&mut self, machine: &str) {
        self.signal(machine, Signal::TERM);
        let (mut child, asked) = (self.running.remove(machine).expect("it runs"), Instant::now());
        while child.try_wait().expect("a child can be waited for").is_none() {
            assert!(asked.elapsed() < PATIENCE, "{machine} does not end");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits until the node of a machine has ended by itself.
    pub fn wait_until_ended(&mut self, machine: &str) -> ExitStatus {
        let (mut child, asked) = (self.running.remove(machine).expect("it runs"), Instant::now());
        loop {
            if let Some(status) = child.try_wait().expect("a child can be waited for") {
                return status;
            }
            if asked.elapsed() > PATIENCE {
                self.running.insert(machine.to_owned(), child);
                panic!("{machine} does not end by itself");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Power goes, for one machine.
    pub fn kill(&mut self, machine: &str) {
        self.signal(machine, Signal::KILL);
        self.running.remove(machine).expect("it runs").wait().expect("a killed child ends");
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            // Paused ones end as well.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

//! Emulates the machines that the documentation uses (`one`, `two`, ...), so that its commands run as printed. Each
//! machine is a directory and a loopback address.
//!
//! ```text
//! 10.0.0.2                127.x.y.2, where x and y are unique to the testbed
//! /srv, /etc, /var/lib    HOME/two/srv and so on
//! sudo                    is left out
//! systemctl               starts and stops the machine's `cairn server`
//! mount DEVICE /srv/disk-1    # disk-2 of three        moves that disk to this machine
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cairn_node::config::address::Address;
use cairn_node::config::join_token::JoinToken;
use cairn_node::config::node::NodeConfig;
use cairn_node::config::sources::Settings;
use clap::{Args as _, FromArgMatches as _};
use rustix::process::{Pid, Signal, kill_process};

use crate::server::RARE_BACKUPS;

/// Generous, because the test machine may be heavily loaded.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The network that the documentation uses.
const DOCUMENTED: &str = "10.0.0.";

const SHORTENED_SETTINGS: [(&str, u32); 3] =
    [("session_seconds", 5), ("reencode_degraded_seconds", 5), ("reencode_all_seconds", 5)];

/// The default time until the drives of an unreachable node are declared lost.
const GRACE_SECONDS: u32 = 5;

/// The configuration of a machine on which the package is installed. [`Testbed::configure`] writes [`NODE_CONFIG`] instead.
const PACKAGE_CONFIG: &str = "/etc/cairn/cairn.toml";

/// Its directory is also the state directory.
const NODE_CONFIG: &str = "/etc/cairn/node.toml";

/// The ends of the lines at which the program waits for a reply.
pub(crate) const PROMPTS: [&str; 2] = ["[y/N] ", "Token: "];

/// With this sequence, a progress bar removes itself from a terminal.
const ERASE_LINE: &str = "\r\x1b[2K";

/// A set of machines. Dropping it kills all of their nodes.
#[derive(Debug)]
pub struct Testbed {
    program: PathBuf,
    home: PathBuf,
    network: String,
    running: BTreeMap<String, Child>,
    /// The cluster secret of each configured machine that has not served yet. Afterwards it has a `cluster.json`.
    first_secrets: BTreeMap<String, String>,
    grace_seconds: u32,
    /// Variables for the nodes and commands that are started from now on.
    pub env: Vec<(&'static str, &'static str)>,
}

impl Testbed {
    pub fn new(program: &str, home: &Path) -> Self {
        static NEXT_NETWORK: AtomicU8 = AtomicU8::new(1);
        // Tests in namespaces each have their own process, so use as much of its id as fits.
        let (pid, count) = (std::process::id(), NEXT_NETWORK.fetch_add(1, Ordering::Relaxed));
        let network = format!("127.{}.{}.", 1 + pid % 250, (pid / 250 + u32::from(count)) % 256);
        Self {
            program: program.into(),
            home: home.to_owned(),
            network,
            running: BTreeMap::new(),
            first_secrets: BTreeMap::new(),
            grace_seconds: GRACE_SECONDS,
            env: Vec::new(),
        }
    }

    /// Overrides the grace period for unreachable nodes.
    #[must_use]
    pub fn with_grace(mut self, seconds: u32) -> Self {
        self.grace_seconds = seconds;
        self
    }

    /// Maps a path on a machine to the real path.
    pub fn path(&self, machine: &str, path: &str) -> PathBuf {
        self.home.join(machine).join(path.trim_start_matches('/'))
    }

    /// Maps a documented address to the real one.
    pub fn address(&self, documented: &str) -> String {
        documented.replace(DOCUMENTED, &self.network)
    }

    /// Maps the documented addresses and paths in `text` to the real ones.
    fn real(&self, machine: &str, text: &str) -> String {
        let home = self.home.join(machine);
        ["/srv/", "/etc/", "/var/lib/"]
            .into_iter()
            .fold(self.address(text), |text, place| text.replace(place, &format!("{}{place}", home.display())))
    }

    /// Sets up `machines`, starting with `one`, as the package does, with `config` and one secret in `/etc/cairn/secret`.
    pub fn install(&mut self, machines: &[&str], config: &str) {
        let timeouts = SHORTENED_SETTINGS.map(|(name, seconds)| format!("{name} = {seconds}\n")).concat();
        for (machine, number) in machines.iter().zip(1..) {
            self.run_ok(
                machine,
                &format!("umask 077; mkdir -p /etc/cairn; echo {} > /etc/cairn/secret", "5ec2e7f0".repeat(8)),
            );
            let text = format!(
                "state = \"/var/lib/cairn\"\npeer_listen = \"10.0.0.{number}:7000\"\n{config}\n[timeouts]\ngrace_seconds = {}\n{timeouts}",
                self.grace_seconds
            );
            std::fs::write(self.path(machine, PACKAGE_CONFIG), self.real(machine, &text)).expect("/etc is writable");
        }
    }

    /// Sets up a standalone server as the package does, with a directory `/srv/disk-N/cairn` on each of its disks.
    pub fn install_standalone(&mut self, machine: &str, host: &str, disks: usize) {
        self.run_ok(machine, &format!("mkdir -p /etc/cairn $(seq -f /srv/disk-%g/cairn {disks})"));
        let text = format!(
            "drives = [\"/srv/disk-{{1..{disks}}}/cairn\"]\nstate = \"/var/lib/cairn\"\nlisten = \"{host}:9000\"\n"
        );
        std::fs::write(self.path(machine, PACKAGE_CONFIG), self.real(machine, &text)).expect("/etc is writable");
    }

    fn has_package(&self, machine: &str) -> bool {
        self.path(machine, PACKAGE_CONFIG).exists()
    }

    /// Maps real addresses and paths in output back to the documented ones.
    fn documented(&self, text: &str) -> String {
        let mut text = text.replace(&self.network, DOCUMENTED);
        for machine in std::fs::read_dir(&self.home).expect("the machines' directory is there") {
            let path = machine.expect("a directory can be listed").path();
            text = text.replace(&*path.to_string_lossy(), "");
        }
        text
    }

    /// Runs a shell command on a machine. Returns stdout and stderr combined, and the exit code.
    pub fn run(&mut self, machine: &str, command: &str) -> (String, i32) {
        if self.emulate(machine, command) {
            return (String::new(), 0);
        }
        let shell = self.start_shell(machine, command);
        self.finish_shell(shell)
    }

    /// Like [`Self::run`], in Bash on a terminal, which `script` of util-linux provides. Each of the [`PROMPTS`] gets the next reply,
    /// or an empty one.
    pub fn run_on_terminal(&mut self, machine: &str, command: &str, replies: &[String]) -> (String, i32) {
        let command = command.trim_start_matches("sudo -u cairn ").trim_start_matches("sudo ");
        if self.emulate(machine, command) {
            return (String::new(), 0);
        }
        let line = format!("USER=$(id -u); {}", self.real_command(machine, command));
        let mut script = self.command(machine, "script");
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        // A command that opens a stopped node may log warnings, depending on how the node stopped.
        script
            .env("SHELL", "/bin/bash")
            .env("TERM", "xterm")
            .env("CAIRN_LOG", "error")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut script = script.spawn().expect("`script` of util-linux is installed");
        let mut keyboard = script.stdin.take().expect("its input is piped");
        let screen = BufReader::new(script.stdout.take().expect("its output is piped"));
        let (mut printed, mut replies) = (Vec::new(), replies.iter());
        for byte in screen.bytes() {
            printed.push(byte.expect("the terminal can be read"));
            if PROMPTS.iter().any(|prompt| printed.ends_with(prompt.as_bytes())) {
                let reply = replies.next().map_or("", String::as_str);
                writeln!(keyboard, "{reply}").expect("the terminal can be written");
            }
        }
        let code = script.wait().expect("`script` can be waited for").code().unwrap_or(-1);
        let printed = self.documented(&String::from_utf8_lossy(&printed));
        let remaining = printed.lines().map(|line| line.rsplit(ERASE_LINE).next().unwrap_or(line).to_owned() + "\n");
        (remaining.collect(), code)
    }

    /// Returns whether the command is one of those that the testbed performs itself.
    fn emulate(&mut self, machine: &str, command: &str) -> bool {
        std::fs::create_dir_all(self.path(machine, "/srv")).expect("a machine's directory can be made");
        match command.split_once(' ') {
            Some(("systemctl", arguments)) => self.service(machine, arguments),
            Some(("mount", arguments)) => self.move_disk(machine, arguments),
            _ => return false,
        }
        true
    }

    /// Like [`Self::run`] for each command, but concurrently. The commands cannot be `systemctl` or `mount`.
    pub fn run_at_once(&mut self, machine: &str, commands: &[String]) -> Vec<(String, i32)> {
        let shells: Vec<_> = commands.iter().map(|command| self.start_shell(machine, command)).collect();
        shells.into_iter().map(|shell| self.finish_shell(shell)).collect()
    }

    fn real_command(&self, machine: &str, command: &str) -> String {
        let config = if self.has_package(machine) { PACKAGE_CONFIG } else { NODE_CONFIG };
        self.real(machine, &command.replace(&format!("--config {PACKAGE_CONFIG}"), &format!("--config {config}")))
    }

    /// A program with the directory and the variables of a machine.
    fn command(&self, machine: &str, program: &str) -> Command {
        let state = self.path(machine, if self.has_package(machine) { "/var/lib/cairn" } else { "/etc/cairn" });
        let programs = self.program.parent().expect("the program has a parent directory");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
        let mut command = Command::new(program);
        command.env("PATH", path).env("CAIRN_DIR", state).current_dir(self.home.join(machine));
        command.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY").envs(self.env.clone());
        command
    }

    fn start_shell(&self, machine: &str, command: &str) -> Child {
        let mut shell = self.command(machine, "sh");
        shell.arg("-c").arg(format!("exec 2>&1; {}", self.real_command(machine, command)));
        shell.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("a shell starts")
    }

    fn finish_shell(&self, shell: Child) -> (String, i32) {
        let output = shell.wait_with_output().expect("a shell can be waited for");
        (self.documented(&String::from_utf8_lossy(&output.stdout)), output.status.code().unwrap_or(-1))
    }

    pub fn run_ok(&mut self, machine: &str, command: &str) -> String {
        let (text, code) = self.run(machine, command);
        assert_eq!(code, 0, "{machine}$ {command}\n{text}");
        text
    }

    /// Repeats a command until it succeeds, for commands that need a node that is still starting.
    pub fn run_until_ok(&mut self, machine: &str, command: &str) {
        let started = Instant::now();
        while let (text, code) = self.run(machine, command)
            && code != 0
        {
            assert!(started.elapsed() < TIMEOUT, "{machine}$ {command}\n{text}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Runs a command that must fail with a one-line error containing all of `words`.
    pub fn assert_fails(&mut self, machine: &str, command: &str, words: &[&str]) {
        let (printed, code) = self.run(machine, command);
        // Ignore warnings from the node's log. A command that opens a stopped node may print some, depending on how it stopped.
        let is_log = |line: &&str| line.starts_with(|first: char| first.is_ascii_digit()) && line.contains("Z  WARN ");
        let lines = printed.trim_end().lines().filter(|line| !is_log(line));
        assert!(code == 1 && lines.count() == 1, "{machine}$ {command}\n{printed}");
        for word in words {
            assert!(printed.contains(word), "{word:?} is missing in: {printed}");
        }
    }

    /// Writes a machine's configuration from these flags of `cairn server`, which must include `--peer-listen`. With a token, its node
    /// will join that cluster. Without one, it will create a cluster alone.
    pub fn configure(&mut self, machine: &str, flags: &str, token: Option<&str>) {
        let mut config = self.resolve(machine, flags);
        let mut peers = BTreeSet::from([config.advertised().expect("the flags have --peer-listen")]);
        peers.extend(config.peer_addresses());
        if let Some(token) = token {
            peers.extend(JoinToken::decode(token).expect("the token is valid").seeds.into_iter().map(Address::from));
        }
        config.peers = peers.into_iter().collect();
        self.write_config(machine, &config);
        let secret = token.map_or_else(|| format!("{machine}-{}", "5ec2e7f0".repeat(8)), str::to_owned);
        self.first_secrets.insert(machine.to_owned(), secret);
    }

    /// Writes the configuration of a standalone server from these flags of `cairn server`.
    pub fn configure_standalone(&self, machine: &str, flags: &str) {
        self.write_config(machine, &self.resolve(machine, flags));
    }

    fn resolve(&self, machine: &str, flags: &str) -> NodeConfig {
        let line = self.real(machine, &format!("server {flags}"));
        let matches = <Settings>::augment_args(clap::Command::new("server")).get_matches_from(line.split_whitespace());
        let settings = <Settings>::from_arg_matches(&matches).expect("the flags are valid");
        let mut config = settings.resolve().expect("the settings are valid");
        config.state = ".".into();
        config
    }

    fn write_config(&self, machine: &str, config: &NodeConfig) {
        std::fs::create_dir_all(self.path(machine, "/etc/cairn")).expect("/etc is writable");
        let text = config.to_toml().expect("the configuration serializes");
        std::fs::write(self.path(machine, NODE_CONFIG), text).expect("node.toml is writable");
    }

    /// Forms and starts a cluster one node at a time, and returns its join token. The first machine must be `one`. `flags` go to
    /// [`Self::configure`], and `more` to this start of `cairn server`.
    pub fn form(&mut self, machines: &[&str], flags: &str, more: &[&str]) -> String {
        let mut token = String::new();
        for (machine, number) in machines.iter().zip(1..) {
            let flags = format!("{flags} --peer-listen 10.0.0.{number}:7000 --peers 10.0.0.{{1..{number}}}");
            self.configure(machine, &flags, if number == 1 { None } else { Some(&token) });
            self.start_with(machine, more);
            token = self.run_ok("one", "cairn node token").trim().to_owned();
        }
        // Wait for three voters. They are promoted one at a time, and with only two the cluster would tolerate no failure.
        let started = Instant::now();
        while machines.len() >= 3 && self.voters() < Some(3) {
            assert!(started.elapsed() < TIMEOUT, "the cluster did not reach three voters");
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
        match verb.expect("systemctl needs a verb") {
            "enable" | "start" if arguments.contains("--no-block") => self.start_without_waiting(machine),
            "enable" | "start" => self.start(machine),
            "disable" | "stop" => self.stop(machine),
            "kill" => self.kill(machine),
            "restart" => {
                self.stop(machine);
                self.start(machine);
            }
            other => panic!("systemctl {other} is not emulated"),
        }
    }

    fn move_disk(&self, machine: &str, arguments: &str) {
        let (place, disk) = arguments.split_once('#').expect("a comment names the disk");
        let place = place.split_whitespace().nth(1).expect("mount needs a mount point");
        let (disk, owner) = disk.trim().split_once(" of ").expect("the comment has the form DISK of MACHINE");
        let from = self.path(owner, &format!("/srv/{disk}"));
        std::fs::rename(from, self.path(machine, place)).expect("the disk is there, and its new place is free");
    }

    fn spawn(&self, machine: &str, more: &[&str], errors: Stdio) -> Child {
        let config = self.path(machine, if self.has_package(machine) { PACKAGE_CONFIG } else { NODE_CONFIG });
        let text = std::fs::read_to_string(&config).expect("node.toml exists");
        let line = |line: &str| {
            let grace = [("grace_seconds", self.grace_seconds)];
            let shortened = SHORTENED_SETTINGS.iter().chain(&grace).find(|(name, _)| line.starts_with(name));
            shortened.map_or_else(|| line.to_owned(), |(name, seconds)| format!("{name} = {seconds}"))
        };
        std::fs::write(&config, text.lines().map(|text| line(text) + "\n").collect::<String>())
            .expect("node.toml is writable");
        let mut command = Command::new(&self.program);
        command
            .arg("server")
            .arg("--config")
            .arg(config)
            .args(more)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors);
        command.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY");
        if let Some(secret) = self.first_secrets.get(machine) {
            command.env("CAIRN_CLUSTER_SECRET", secret);
        }
        // The tests expect the same status in a container as outside of one.
        command.env("CAIRN_PERSISTENT_ROOT", "true");
        command.envs([RARE_BACKUPS]).envs(self.env.clone()).spawn().expect("the program starts")
    }

    /// Starts the node of a machine and waits until it serves.
    pub fn start(&mut self, machine: &str) {
        self.start_with(machine, &[]);
    }

    pub fn start_with(&mut self, machine: &str, more: &[&str]) {
        let mut child = self.spawn(machine, more, Stdio::inherit());
        let lines = BufReader::new(child.stdout.take().expect("its output is piped")).lines();
        let (sender, printed) = mpsc::channel();
        // Drain the pipe so that the node never blocks on it.
        std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| drop(sender.send(line))));
        let first = printed.recv_timeout(TIMEOUT);
        if first.is_err() {
            drop(child.kill());
            panic!("{machine} does not serve: {first:?}, {:?}", child.wait());
        }
        self.first_secrets.remove(machine);
        assert!(self.running.insert(machine.to_owned(), child).is_none(), "{machine} runs already");
    }

    /// Starts a node that cannot serve before other nodes are started.
    pub fn start_without_waiting(&mut self, machine: &str) {
        self.launch(machine, Stdio::inherit());
    }

    /// Starts the node of a machine without waiting until it serves. Its log goes to `errors`.
    pub fn launch(&mut self, machine: &str, errors: Stdio) {
        self.launch_with(machine, &[], errors);
    }

    pub fn launch_with(&mut self, machine: &str, more: &[&str], errors: Stdio) {
        let child = self.spawn(machine, more, errors);
        assert!(self.running.insert(machine.to_owned(), child).is_none(), "{machine} runs already");
    }

    /// Runs a node that is expected to keep waiting for its peers. Kills it once it has printed `words`, and returns that line.
    pub fn start_expecting_notice(&mut self, machine: &str, words: &str) -> String {
        self.start_expecting_notice_with(machine, &[], words)
    }

    pub fn start_expecting_notice_with(&mut self, machine: &str, more: &[&str], words: &str) -> String {
        let mut child = self.spawn(machine, more, Stdio::piped());
        let lines = BufReader::new(child.stderr.take().expect("its errors are piped")).lines();
        let (sender, printed) = mpsc::channel();
        std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| drop(sender.send(line))));
        assert!(self.running.insert(machine.to_owned(), child).is_none(), "{machine} runs already");
        let (deadline, mut earlier) = (Instant::now() + TIMEOUT, Vec::new());
        while let Ok(line) = printed.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            let line = self.documented(&line);
            if line.contains(words) {
                self.kill(machine);
                return line;
            }
            earlier.push(line);
        }
        panic!("{machine} did not print {words:?}: {earlier:#?}");
    }

    /// Runs a node that is expected to exit with an error. Returns its stderr.
    pub fn start_expecting_failure(&mut self, machine: &str) -> String {
        self.start_expecting_failure_with(machine, &[])
    }

    pub fn start_expecting_failure_with(&mut self, machine: &str, more: &[&str]) -> String {
        let output = self.spawn(machine, more, Stdio::piped()).wait_with_output().expect("a child can be waited for");
        assert!(!output.status.success(), "the node exited successfully");
        self.documented(&String::from_utf8_lossy(&output.stderr))
    }

    pub fn signal(&self, machine: &str, signal: Signal) {
        let pid = self.running[machine].id();
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a valid pid");
        kill_process(pid, signal).expect("an unreaped child keeps its pid");
    }

    /// Sends SIGTERM and waits for the node to exit.
    pub fn stop(&mut self, machine: &str) {
        self.signal(machine, Signal::TERM);
        let (mut child, started) = (self.running.remove(machine).expect("the node is running"), Instant::now());
        while child.try_wait().expect("a child can be waited for").is_none() {
            assert!(started.elapsed() < TIMEOUT, "{machine} did not exit");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn wait_for_exit(&mut self, machine: &str) -> ExitStatus {
        let (mut child, started) = (self.running.remove(machine).expect("the node is running"), Instant::now());
        loop {
            if let Some(status) = child.try_wait().expect("a child can be waited for") {
                return status;
            }
            if started.elapsed() > TIMEOUT {
                self.running.insert(machine.to_owned(), child);
                panic!("{machine} did not exit on its own");
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends SIGKILL and waits for the node to exit.
    pub fn kill(&mut self, machine: &str) {
        self.signal(machine, Signal::KILL);
        self.running.remove(machine).expect("the node is running").wait().expect("a killed child ends");
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        for child in self.running.values_mut() {
            // SIGKILL also ends paused processes.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

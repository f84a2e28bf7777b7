//! Starts, controls and stops a server process.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cairn_core::lock::Mutex;
use cairn_node::config::credentials::Credentials;
use rustix::process::{Pid, Signal, kill_process};

use crate::s3::S3;

/// Generous, because the test machine may be heavily loaded.
const START_TIMEOUT: Duration = Duration::from_secs(180);

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// An environment setting that postpones the metadata backup to the drives, whose stripes would upset exact counts. A test that
/// needs the backup overrides it with `--backup-interval-seconds`.
pub const RARE_BACKUPS: (&str, &str) = ("CAIRN_BACKUP_INTERVAL_SECONDS", "86400");

#[derive(Debug, Clone)]
pub struct Launch {
    /// The program: `env!("CARGO_BIN_EXE_cairn")`.
    pub program: PathBuf,
    /// The data directory of `cairn dev`, or the state directory of `cairn server`.
    pub dir: PathBuf,
    /// The drives of `cairn server`; none for `cairn dev`.
    pub drives: Option<Vec<PathBuf>>,
    /// If false, `cairn server` gets no `--state`, and is expected to choose `dir`.
    pub names_state: bool,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
}

impl Launch {
    pub fn dev(program: &str, dir: &Path) -> Self {
        let (program, dir, args, env) = (program.into(), dir.to_owned(), Vec::new(), Vec::new());
        Self { program, dir, drives: None, names_state: true, args, env }
    }

    pub fn server(program: &str, state: &Path, drives: &[PathBuf]) -> Self {
        Self { drives: Some(drives.to_vec()), ..Self::dev(program, state) }
    }

    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|&arg| arg.to_owned()));
        self
    }

    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        match &self.drives {
            None => command.arg("dev").arg("--dir").arg(&self.dir),
            Some(drives) if !self.names_state => command.arg("server").args(drives),
            Some(drives) => command.arg("server").args(drives).arg("--state").arg(&self.dir),
        };
        command.args(["--listen", "127.0.0.1:0"]).args(&self.args);
        command.env_remove("CAIRN_ROOT_ACCESS_KEY").env_remove("CAIRN_ROOT_SECRET_KEY");
        // The tests expect the same status in a container as outside of one.
        command.env("CAIRN_PERSISTENT_ROOT", "true");
        // Fix the memory budget, so that the sizes of the server's buffers do not depend on the machine.
        command.env("CAIRN_MEMORY", "8GiB").envs([RARE_BACKUPS]);
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the server and waits until it serves.
    pub fn start(&self) -> Server {
        let mut child = self
            .command()
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .expect("the program starts");
        let lines = BufReader::new(child.stdout.take().expect("its output is piped")).lines();
        let (sender, receiver) = mpsc::channel();
        // Drain the pipe so that the server never blocks on it.
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                // The receiver may already be gone.
                drop(sender.send(line));
            }
        });
        let mut server = Server {
            child,
            endpoint: String::new(),
            lines: Mutex::new(receiver),
            launch: self.clone(),
            started: Instant::now(),
            startup_time: Duration::ZERO,
        };
        let first = server.next_address(START_TIMEOUT);
        match first {
            Ok(endpoint) => server.endpoint = endpoint,
            Err(error) => panic!("the server did not come up: {error}; it ended with {:?}", server.child.try_wait()),
        }
        server.startup_time = server.started.elapsed();
        server
    }

    /// Starts the server and waits for it to exit on its own.
    pub fn run_until_exit(&self, time_limit: Duration) -> ExitStatus {
        let child = self.command().stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::inherit()).spawn();
        let mut child = child.expect("the program starts");
        wait_timeout(&mut child, time_limit).unwrap_or_else(|| {
            child.kill().expect("the child has not been waited for");
            panic!("the server did not exit within {time_limit:?}")
        })
    }

    /// Runs a server that is expected to fail at startup. Returns its exit status and stderr.
    pub fn start_expecting_failure(&self) -> (ExitStatus, String) {
        let stderr = tempfile::NamedTempFile::new().expect("a temporary file can be created");
        let mut command = self.command();
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr.reopen().expect("the file exists"));
        let mut child = command.spawn().expect("the program starts");
        let status = wait_timeout(&mut child, START_TIMEOUT);
        let printed = std::fs::read_to_string(stderr.path()).expect("the messages are text");
        let Some(status) = status else {
            child.kill().expect("the child has not been waited for");
            panic!("the start was expected to fail, but the server still runs after {START_TIMEOUT:?}: {printed}");
        };
        // Drop the notice that `CAIRN_PORTABLE` causes, because tests count the lines of an error.
        (status, printed.split_inclusive('\n').filter(|line| !line.contains("portable mode")).collect())
    }
}

fn stdout_and_code(output: &Output) -> (String, i32) {
    if !output.status.success() {
        // The test runner shows this only if the test fails.
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
    }
    (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.code().unwrap_or(-1))
}

/// Waits for a child to exit. `None` on timeout.
fn wait_timeout(child: &mut Child, time_limit: Duration) -> Option<ExitStatus> {
    let started = Instant::now();
    loop {
        let status = child.try_wait().expect("a child can be waited for");
        if status.is_some() || started.elapsed() >= time_limit {
            return status;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// A running server. Dropping it kills the process.
#[derive(Debug)]
pub struct Server {
    child: Child,
    endpoint: String,
    /// The lines that the server has printed, and that have not been read yet.
    lines: Mutex<mpsc::Receiver<String>>,
    launch: Launch,
    started: Instant,
    startup_time: Duration,
}

impl Server {
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    fn next_address(&self, time_limit: Duration) -> Result<String, mpsc::RecvTimeoutError> {
        let deadline = Instant::now() + time_limit;
        loop {
            let line = self.lines.lock().recv_timeout(deadline.saturating_duration_since(Instant::now()))?;
            if let Some(at) = line.find("http://").or_else(|| line.find("https://")) {
                return Ok(line[at..].split_whitespace().next().unwrap_or_default().to_owned());
            }
        }
    }

    /// What the server prints after its endpoint, up to the first line that contains `text`.
    pub fn printed_until(&self, text: &str) -> String {
        let mut printed = String::new();
        while !printed.contains(text) {
            printed += &self.lines.lock().recv_timeout(START_TIMEOUT).expect("the server prints more");
            printed.push('\n');
        }
        printed
    }

    /// The metrics URL. Requires `--metrics`, and can be called only once.
    pub fn metrics(&self) -> String {
        self.next_address(STOP_TIMEOUT).expect("the metrics URL is printed after the endpoint")
    }

    pub fn dir(&self) -> &Path {
        &self.launch.dir
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn wait_until_closed(&self, disk: &Path, time_limit: Duration) {
        let started = Instant::now();
        while self.open_below(disk) > 0 {
            assert!(started.elapsed() < time_limit, "{} is still open", disk.display());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn open_below(&self, directory: &Path) -> usize {
        let open = std::fs::read_dir(format!("/proc/{}/fd", self.pid())).expect("the server is running");
        let links = open.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
        links.filter(|link| link.starts_with(directory)).count()
    }

    /// The time from process start until the endpoint was printed.
    pub fn startup_time(&self) -> Duration {
        self.startup_time
    }

    pub fn credentials(&self) -> Credentials {
        Credentials::read(self.dir()).expect("credentials.json is valid").expect("a server writes its credentials")
    }

    pub fn s3(&self) -> S3 {
        S3::new(&self.endpoint, self.credentials())
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id() as i32).expect("a child has a pid");
        kill_process(pid, signal).expect("the child has not been waited for, so its pid is still its own");
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(mut self) -> Launch {
        self.signal(Signal::KILL);
        self.child.wait().expect("a killed child ends");
        self.launch.clone()
    }

    pub fn program(&self) -> &Path {
        &self.launch.program
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub fn stop(mut self) -> (Launch, ExitStatus) {
        let status = self.terminate();
        (self.launch.clone(), status)
    }

    /// Like [`Self::stop`], without consuming the server.
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        wait_timeout(&mut self.child, STOP_TIMEOUT).expect("the server exits on SIGTERM")
    }

    pub fn wait_for_exit(mut self, time_limit: Duration) -> ExitStatus {
        wait_timeout(&mut self.child, time_limit)
            .unwrap_or_else(|| panic!("the server did not exit within {time_limit:?}"))
    }

    /// Runs a `cairn` command against this server. Returns stdout and the exit code.
    pub fn cli(&self, args: &[&str]) -> (String, i32) {
        stdout_and_code(&self.cli_command(args).output().expect("the program starts"))
    }

    /// Runs a `cairn` command that must fail. Returns stdout followed by stderr.
    #[track_caller]
    pub fn cli_refused(&self, args: &[&str]) -> String {
        let output = self.cli_command(args).output().expect("the program starts");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(1), "{args:?}: {text}");
        text
    }

    /// Like [`Self::cli`], but does not block, so that other futures of the same task keep running.
    pub async fn cli_async(&self, args: &[&str]) -> (String, i32) {
        let mut command = tokio::process::Command::from(self.cli_command(args));
        command.stdin(Stdio::null()).kill_on_drop(true);
        stdout_and_code(&command.output().await.expect("the program starts"))
    }

    fn cli_command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.launch.program);
        // With `CAIRN_DIR` set, the commands that the output suggests do not repeat `--dir`.
        command.args(args).arg("--dir").arg(self.dir()).env("CAIRN_DIR", self.dir());
        command
    }

    /// Polls `cairn status` until it reports full redundancy. Returns the elapsed time.
    pub fn wait_until_redundant(&self, time_limit: Duration) -> Duration {
        let started = Instant::now();
        loop {
            let (text, _) = self.cli(&["status", "--json"]);
            let status: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
            if status["fully_redundant"] == serde_json::Value::Bool(true) {
                return started.elapsed();
            }
            assert!(started.elapsed() < time_limit, "not fully redundant within {time_limit:?}: {text}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.signal(Signal::KILL);
            // The test is over, so a failed wait can be ignored.
            drop(self.child.wait());
        }
    }
}

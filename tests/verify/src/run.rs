//! Runs the tests of one executable, and reads their results from its output.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use crate::cargo::Executable;
use crate::suite::{self, Size};
use crate::summary::Outcome;

/// Many tests mostly wait for other processes, so this many more run at once than there are cores.
const EXTRA_THREADS: usize = 4;

/// How long to wait for the end of the output after the executable has exited. A server that a test has leaked keeps the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub enum Mode<'a> {
    Foreground,
    /// Uses one thread for each core, and holds its output back while other executables print theirs.
    Background(&'a HeldOutput),
}

/// The output of the executable in the background. `None` once it is released.
#[derive(Debug)]
pub struct HeldOutput(Mutex<Option<String>>);

impl HeldOutput {
    pub fn new() -> Self {
        Self(Mutex::new(Some(String::new())))
    }

    /// Prints what was held. Later lines are printed at once, so that a test that hangs can be identified.
    pub fn release(&self) {
        let mut held = self.0.lock().expect("printing does not panic");
        print!("{}", held.take().unwrap_or_default());
    }

    fn write(&self, line: &str) -> io::Result<()> {
        let mut held = self.0.lock().expect("printing does not panic");
        let Some(held) = held.as_mut() else { return writeln!(io::stdout(), "{line}") };
        held.push_str(line);
        held.push('\n');
        Ok(())
    }
}

enum Line {
    Stdout(String),
    Stderr(String),
}

pub fn run(executable: &Executable, size: Size, mode: Mode) -> Outcome {
    let mut outcome = Outcome::new(&executable.name);
    if let Err(error) = try_run(executable, size, mode, &mut outcome) {
        outcome.fail(format!("{error} ({})", executable.path));
    }
    outcome
}

fn try_run(executable: &Executable, size: Size, mode: Mode, outcome: &mut Outcome) -> io::Result<()> {
    let mut command = executable.bare_command();
    command.args(executable.arguments());
    // A user who names tests wants them to run, whatever the size.
    if !executable.has_filter() {
        let (included, left_out) = divide(executable, size)?;
        outcome.left_out = left_out.len();
        if included.is_empty() {
            return Ok(());
        }
        leave_out(&mut command, executable, &included, &left_out);
    }
    configure(&mut command, size, mode);
    let heading = format!("     Running {} ({})", executable.name, executable.path);
    show(Line::Stdout(heading), mode, outcome)?;
    follow(command, mode, outcome)
}

/// Returns the tests that this size includes, and the others.
fn divide(executable: &Executable, size: Size) -> io::Result<(Vec<String>, Vec<String>)> {
    let output = executable.bare_command().args(["--list", "--format=terse"]).stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("cannot list the tests: {}", output.status)));
    }
    let printed = String::from_utf8_lossy(&output.stdout);
    let tests: Vec<_> = printed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect();
    if let Some(test) = suite::missing_from_selection(&executable.name, &tests) {
        return Err(io::Error::other(format!("there is no test {test}; update tests/verify/src/suite.rs")));
    }
    let (mut included, mut left_out) = (Vec::new(), Vec::new());
    for (position, test) in tests.into_iter().enumerate() {
        if size.includes(&executable.name, &test, position) {
            included.push(test);
        } else {
            left_out.push(test);
        }
    }
    Ok((included, left_out))
}

/// Skips tests instead of naming the others, because some tests run their long variant when they are named.
fn leave_out(command: &mut Command, executable: &Executable, included: &[String], left_out: &[String]) {
    // `--exact` would change the meaning of the user's own `--skip`. It is needed only if one name contains another.
    let is_ambiguous = left_out.iter().any(|skipped| included.iter().any(|test| test.contains(skipped)));
    if is_ambiguous && !executable.arguments().iter().any(|argument| argument == "--exact") {
        command.arg("--exact");
    }
    for test in left_out {
        command.args(["--skip", test]);
    }
}

fn configure(command: &mut Command, size: Size, mode: Mode) {
    // Some tests only check whether the variable exists, so an empty value must not reach them.
    command.env_remove("CAIRN_LONG").envs(size.variables());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let defaults = match mode {
        Mode::Foreground => vec![("RUST_TEST_THREADS", cores + EXTRA_THREADS)],
        Mode::Background(_) => vec![("RUST_TEST_THREADS", cores), ("CAIRN_THREADS", 1)],
    };
    for (name, value) in defaults {
        if std::env::var_os(name).is_none() {
            command.env(name, value.to_string());
        }
    }
    if size != Size::Short {
        // A stable toolchain has this option, but accepts it only with the variable. Nothing is compiled with it.
        command.env("RUSTC_BOOTSTRAP", "1").args(["-Zunstable-options", "--report-time"]);
    }
}

/// Starts the command, and passes each line of its output to the outcome until it ends.
fn follow(mut command: Command, mode: Mode, outcome: &mut Outcome) -> io::Result<()> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let (sender, lines) = mpsc::sync_channel(1024);
    forward(child.stdout.take().expect("the output is piped"), Line::Stdout, sender.clone());
    forward(child.stderr.take().expect("the output is piped"), Line::Stderr, sender);
    let mut exited_at = None;
    while exited_at.is_none_or(|at: Instant| at.elapsed() < OUTPUT_TIMEOUT) {
        match lines.recv_timeout(Duration::from_secs(1)) {
            Ok(line) => show(line, mode, outcome)?,
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        if exited_at.is_none() && child.try_wait()?.is_some() {
            exited_at = Some(Instant::now());
        }
    }
    // Lines are still queued if the reader of this program's output was slow.
    for line in lines.try_iter().collect::<Vec<_>>() {
        show(line, mode, outcome)?;
    }
    let status = child.wait()?;
    if !status.success() {
        outcome.fail(status.to_string());
    }
    Ok(())
}

fn forward(pipe: impl Read + Send + 'static, line: fn(String) -> Line, sender: SyncSender<Line>) {
    std::thread::spawn(move || {
        for bytes in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
            if sender.send(line(String::from_utf8_lossy(&bytes).into_owned())).is_err() {
                return;
            }
        }
    });
}

fn show(line: Line, mode: Mode, outcome: &mut Outcome) -> io::Result<()> {
    match &line {
        Line::Stdout(text) => outcome.read_stdout(text),
        Line::Stderr(text) => outcome.read_stderr(text),
    }
    match (mode, line) {
        (Mode::Foreground, Line::Stdout(text)) => writeln!(io::stdout(), "{text}"),
        (Mode::Foreground, Line::Stderr(text)) => writeln!(io::stderr(), "{text}"),
        (Mode::Background(held), Line::Stdout(text) | Line::Stderr(text)) => held.write(&text),
    }
}

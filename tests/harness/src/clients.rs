//! Installs aws-cli and boto3 once, in a virtual environment below the target directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

#[derive(Debug, Clone)]
pub struct Clients {
    bin: PathBuf,
}

const REQUIREMENTS: &str = include_str!("../../s3/requirements.txt");

impl Clients {
    /// Returns `None`, and reports the calling test as skipped, if `CAIRN_NO_CLIENTS=1` or the installation fails.
    pub fn get(target: &Path) -> Option<&'static Self> {
        static CLIENTS: OnceLock<Result<Clients, String>> = OnceLock::new();
        let clients = CLIENTS.get_or_init(|| {
            if std::env::var_os("CAIRN_NO_CLIENTS").is_some_and(|value| value == "1") {
                return Err("CAIRN_NO_CLIENTS=1 excludes the tests with aws-cli and boto3".to_owned());
            }
            Self::install(&target.join("clients"), REQUIREMENTS).map_err(|cause| {
                format!(
                    "aws-cli and boto3 cannot be installed; that needs python3 with venv, and access to PyPI ({cause})"
                )
            })
        });
        clients.as_ref().inspect_err(|reason| crate::skip(reason)).ok()
    }

    /// Creates a virtual environment in `dir`, unless it already has these requirements.
    pub fn install(dir: &Path, requirements: &str) -> Result<Self, String> {
        let stringify = |error: std::io::Error| error.to_string();
        fs::create_dir_all(dir).map_err(stringify)?;
        // The lock serializes installations by concurrent test binaries.
        let lock = fs::File::create(dir.join("lock")).map_err(stringify)?;
        lock.lock().map_err(stringify)?;
        let clients = Self { bin: dir.join("venv/bin") };
        let receipt = dir.join("installed.txt");
        if fs::read_to_string(&receipt).is_ok_and(|installed| installed == requirements) {
            return Ok(clients);
        }
        let wanted = dir.join("requirements.txt");
        fs::write(&wanted, requirements).map_err(stringify)?;
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(dir.join("venv")))?;
        run(Command::new(clients.bin.join("python")).args(["-m", "pip", "install", "--quiet", "-r"]).arg(&wanted))?;
        fs::write(&receipt, requirements).map_err(stringify)?;
        Ok(clients)
    }

    /// A Python interpreter with boto3.
    pub fn python(&self) -> Command {
        Command::new(self.bin.join("python"))
    }

    /// The directory with the commands `aws` and `python`.
    pub fn bin(&self) -> &Path {
        &self.bin
    }

    pub fn aws(&self) -> Command {
        let mut command = self.python();
        command.arg(self.bin.join("aws"));
        command
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("cannot run {:?}: {error}", command.get_program()))?;
    if output.status.success() {
        return Ok(());
    }
    // Debian's Python reports a missing `venv` on standard output. It and pip may print further lines after the reason.
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let is_advice = |line: &&str| line.contains("apt install");
    let is_reason = |line: &&str| !line.trim().is_empty() && !line.starts_with("[notice]");
    let last = printed.lines().find(is_advice).or_else(|| printed.lines().rev().find(is_reason));
    let last = last.unwrap_or("no reason given").trim();
    Err(format!("{:?} failed: {last}", command.get_program()))
}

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
    /// Returns `None` and prints a notice if `CAIRN_NO_CLIENTS=1`. Panics if the installation fails.
    pub fn get(target: &Path) -> Option<&'static Self> {
        static CLIENTS: OnceLock<Option<Clients>> = OnceLock::new();
        CLIENTS
            .get_or_init(|| {
                if std::env::var_os("CAIRN_NO_CLIENTS").is_some_and(|value| value == "1") {
                    crate::skip("CAIRN_NO_CLIENTS=1 excludes the tests with aws-cli and boto3");
                    return None;
                }
                Some(Self::install(&target.join("clients"), REQUIREMENTS).unwrap_or_else(|what| {
                    panic!("real clients cannot be installed (CAIRN_NO_CLIENTS=1 skips them): {what}")
                }))
            })
            .as_ref()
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

    pub fn aws(&self) -> Command {
        let mut command = self.python();
        command.arg(self.bin.join("aws"));
        command
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = stderr.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no reason given");
    Err(format!("{:?} failed: {last}", command.get_program()))
}

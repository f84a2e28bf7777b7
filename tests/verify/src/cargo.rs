//! Builds the test executables, and finds out how Cargo would start them.
//!
//! This program is Cargo's test runner, but in that role it only prints the command that it was given. Cargo therefore interprets
//! all arguments itself, and each executable gets the directory and the variables that it gets from `cargo test`.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

/// The first argument of this program when Cargo calls it as the runner.
pub const DESCRIBE: &str = "--describe-test-command";

/// The compiler needs up to this much memory for the largest crates.
const JOB_BYTES: u64 = 2300 << 20;

#[derive(Debug, Default)]
pub struct Executable {
    /// The package and the target, such as `cairn/chaos`.
    pub name: String,
    pub path: String,
    dir: String,
    arguments: Vec<String>,
    variables: Vec<(String, String)>,
}

impl Executable {
    /// The command without its arguments.
    pub fn bare_command(&self) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.dir).envs(self.variables.iter().cloned());
        command
    }

    pub fn arguments(&self) -> &[String] {
        &self.arguments
    }

    /// Whether the user has selected tests by name.
    pub fn has_filter(&self) -> bool {
        const OPTIONS_WITH_VALUE: [&str; 5] = ["--color", "--format", "--skip", "--test-threads", "-Z"];
        let mut previous = "";
        for argument in &self.arguments {
            if !argument.starts_with('-') && !OPTIONS_WITH_VALUE.contains(&previous) {
                return true;
            }
            previous = argument;
        }
        false
    }
}

/// Returns `None` if Cargo failed; it has then printed why.
pub fn build(arguments: &[String]) -> io::Result<Option<Vec<Executable>>> {
    let runner = format!("target.'cfg(all())'.runner = [{:?}, {DESCRIBE:?}]", std::env::current_exe()?);
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.args(["test", "--locked", "--no-default-features", "--config", &runner]);
    // `cargo run` has set these for this program. Some build scripts watch them, and would recompile what `cargo dev` has built.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if let Some(jobs) = memory_bytes().and_then(|bytes| job_limit(bytes, cores))
        && std::env::var_os("CARGO_BUILD_JOBS").is_none()
    {
        eprintln!(
            "cargo verify: the memory allows only {jobs} of {cores} cores to compile; CARGO_BUILD_JOBS overrides this"
        );
        command.env("CARGO_BUILD_JOBS", jobs.to_string());
    }
    let output = command.args(arguments).stdin(Stdio::inherit()).stderr(Stdio::inherit()).output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let mut fields = printed.split('\0');
    // The text before the first field is Cargo's own.
    io::stdout().write_all(fields.next().unwrap_or_default().as_bytes())?;
    Ok(output.status.success().then(|| parse(fields)))
}

/// The memory of the machine, or of the container if that has less. `None` if the system does not say.
fn memory_bytes() -> Option<u64> {
    let read = |path| std::fs::read_to_string(path).ok();
    let machine_kib: u64 = read("/proc/meminfo")?.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse().ok()?;
    let container = read("/sys/fs/cgroup/memory.max").and_then(|text| text.trim().parse().ok());
    Some(container.unwrap_or(u64::MAX).min(machine_kib * 1024))
}

/// How many compilers fit into the memory, if that is fewer than one for each core.
fn job_limit(memory_bytes: u64, cores: usize) -> Option<usize> {
    let jobs = usize::try_from(memory_bytes / JOB_BYTES).unwrap_or(usize::MAX).max(1);
    (jobs < cores).then_some(jobs)
}

/// Prints a test command as fields of the form `\0KIND VALUE`.
pub fn describe(command: &[String]) -> io::Result<()> {
    let (path, arguments) = command.split_first().ok_or_else(|| io::Error::other("no command to describe"))?;
    let file_name = Path::new(path).file_name().unwrap_or_default().to_string_lossy();
    let target = file_name.rsplit_once('-').map_or(&*file_name, |(target, _hash)| target);
    let package = std::env::var("CARGO_PKG_NAME").map_err(io::Error::other)?;
    let mut out = io::stdout().lock();
    write!(out, "\0name {package}/{target}\0path {path}\0dir {}", std::env::current_dir()?.display())?;
    for argument in arguments {
        write!(out, "\0argument {argument}")?;
    }
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO") || name.ends_with("LIBRARY_PATH") {
            write!(out, "\0variable {name}={}", value.display())?;
        }
    }
    out.flush()
}

fn parse<'a>(fields: impl Iterator<Item = &'a str>) -> Vec<Executable> {
    let mut executables = Vec::new();
    for field in fields {
        let (kind, value) = field.split_once(' ').expect("each field starts with its kind");
        if kind == "name" {
            executables.push(Executable::default());
        }
        let executable = executables.last_mut().expect("the name comes first");
        match kind {
            "name" => executable.name = value.to_owned(),
            "path" => executable.path = value.to_owned(),
            "dir" => executable.dir = value.to_owned(),
            "argument" => executable.arguments.push(value.to_owned()),
            "variable" => {
                let (name, value) = value.split_once('=').expect("a variable has a value");
                executable.variables.push((name.to_owned(), value.to_owned()));
            }
            _ => panic!("unknown field {kind}"),
        }
    }
    executables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_memory_limits_the_jobs() {
        assert_eq!(job_limit(1 << 30, 2), Some(1));
        assert_eq!(job_limit(4 << 30, 2), Some(1));
        assert_eq!(job_limit(8 << 30, 2), None);
        assert_eq!(job_limit(8 << 30, 8), Some(3));
    }

    #[test]
    fn value_of_an_option_is_not_a_filter() {
        let has_filter = |line: &str| {
            let arguments = line.split_whitespace().map(str::to_owned).collect();
            Executable { arguments, ..Executable::default() }.has_filter()
        };
        assert!(!has_filter(""));
        assert!(!has_filter("--nocapture --skip kill --test-threads 1"));
        assert!(has_filter("kill"));
        assert!(has_filter("--test-threads 1 --nocapture kill"));
    }
}

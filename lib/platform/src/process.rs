//! The resources of this process, and the state of others.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, setrlimit, test_kill_process};

/// The soft limit on open files that the fallback requests: `OPEN_MAX` of macOS. There the hard limit is "unlimited", but a
/// higher soft limit may be refused or ignored.
const PORTABLE_OPEN_FILES: u64 = 10_240;

/// Raises the soft limit on open files, which is often 1,024 on Linux and 256 on macOS.
pub fn raise_file_limit() -> io::Result<()> {
    let Rlimit { current: Some(current), maximum } = getrlimit(Resource::Nofile) else { return Ok(()) };
    let raised = match crate::is_portable() {
        true => Some(PORTABLE_OPEN_FILES.max(current).min(maximum.unwrap_or(u64::MAX))),
        false => maximum,
    };
    Ok(setrlimit(Resource::Nofile, Rlimit { current: raised, maximum })?)
}

/// Whether a process has exited and released its resources, including its sockets. A zombie counts as exited.
pub fn has_exited(pid: u32) -> bool {
    if crate::is_portable() {
        let valid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        return valid.is_none_or(|pid| test_kill_process(pid) == Err(Errno::SRCH))
            || ps(pid, "stat=").is_some_and(|state| state.starts_with('Z'));
    }
    // The state follows the program name, which is in parentheses and may contain any bytes.
    let state = fs::read(format!("/proc/{pid}/stat")).ok().and_then(|stat| {
        let name_end = stat.iter().rposition(|&byte| byte == b')')?;
        stat.get(name_end + 2).copied()
    });
    state.is_none_or(|state| matches!(state, b'Z' | b'X'))
}

/// Whether a process is known to run with this absolute path as an argument. False for a zombie, which has no arguments.
pub fn has_path_argument(pid: u32, path: &Path) -> bool {
    if crate::is_portable() {
        // Search the line instead of splitting it: `ps` joins the arguments with spaces, which the path may also contain.
        return ps(pid, "args=").is_some_and(|line| format!("{line} ").contains(&format!(" {} ", path.display())));
    }
    let names_path = |argument| std::path::absolute(OsStr::from_bytes(argument)).is_ok_and(|named| named == path);
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|&byte| byte == 0).any(names_path)
}

/// Another process. It may have its own mounts and root directory.
#[expect(missing_debug_implementations, reason = "its environment may hold secrets")]
pub struct Process {
    pub pid: u32,
    pub arguments: Vec<String>,
    /// The environment variables at the start of the process, as `NAME=VALUE`.
    pub environment: Vec<String>,
}

impl Process {
    /// A path to its executable file.
    pub fn program(&self) -> PathBuf {
        format!("/proc/{}/exe", self.pid).into()
    }

    /// Translates `path`, as the other process sees it, into a path that the calling process can use.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        let (base, relative) = path.strip_prefix("/").map_or(("cwd", path), |relative| ("root", relative));
        Path::new(&format!("/proc/{}/{base}", self.pid)).join(relative)
    }
}

/// The processes that this process may inspect and whose program name contains `text`. The portable fallback finds none.
pub fn with_name_containing(text: &str) -> Vec<Process> {
    if crate::is_portable() {
        return Vec::new();
    }
    let inspect = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let read = |name| Some(String::from_utf8_lossy(&fs::read(entry.path().join(name)).ok()?).into_owned());
        let list = |name| Some(read(name)?.split_terminator('\0').map(str::to_owned).collect());
        read("comm").filter(|name| name.contains(text))?;
        Some(Process { pid, arguments: list("cmdline")?, environment: list("environ")? })
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(inspect).collect()
}

/// One column that `ps` prints for a process. It is empty if the process does not exist.
fn ps(pid: u32, column: &str) -> Option<String> {
    let output = Command::new("/bin/ps").args(["-ww", "-o", column, "-p", &pid.to_string()]).output().ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[derive(Debug)]
pub struct Usage {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub threads: u64,
    pub open_files: Option<u64>,
}

/// The resources that this process uses. The portable fallback returns `None`.
pub fn usage() -> Option<Usage> {
    let stat = Stat::read()?;
    Some(Usage {
        cpu_seconds: stat.cpu_seconds(),
        resident_bytes: stat.resident_pages * rustix::param::page_size() as u64,
        threads: stat.threads,
        open_files: fs::read_dir("/proc/self/fd").ok().map(|open| open.count() as u64),
    })
}

/// Like [`Usage::cpu_seconds`], without the cost of counting the open files.
pub fn cpu_seconds() -> Option<f64> {
    Stat::read().map(|stat| stat.cpu_seconds())
}

/// For how long the threads of this process have been ready to run, but without a core. Threads that have ended are not included.
pub fn time_without_core() -> Option<Duration> {
    if crate::is_portable() {
        return None;
    }
    let nanoseconds = |thread: io::Result<fs::DirEntry>| -> Option<u64> {
        fs::read_to_string(thread.ok()?.path().join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()
    };
    Some(Duration::from_nanos(fs::read_dir("/proc/self/task").ok()?.filter_map(nanoseconds).sum()))
}

/// Selected fields of `/proc/self/stat`.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    cpu_ticks: u64,
    threads: u64,
    resident_pages: u64,
}

impl Stat {
    fn read() -> Option<Self> {
        if crate::is_portable() {
            return None;
        }
        Self::parse(&fs::read_to_string("/proc/self/stat").ok()?)
    }

    fn cpu_seconds(&self) -> f64 {
        self.cpu_ticks as f64 / rustix::param::clock_ticks_per_second() as f64
    }

    /// The program name is in parentheses and may contain any character, so fields are counted from the last
    /// parenthesis.
    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.rsplit_once(')')?.1.split_whitespace().collect();
        let field = |number: usize| fields.get(number)?.parse::<u64>().ok();
        Some(Self { cpu_ticks: field(11)? + field(12)?, threads: field(17)?, resident_pages: field(21)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_counted_after_the_program_name() {
        let line =
            "42 (a) b) S 1 42 42 0 -1 4194560 900 0 0 0 150 25 0 0 20 0 7 0 1000 1073741824 2500 18446744073709551615";
        assert_eq!(Stat::parse(line), Some(Stat { cpu_ticks: 175, threads: 7, resident_pages: 2500 }));
        assert_eq!(Stat::parse("42 (a) S 1"), None);
    }
}

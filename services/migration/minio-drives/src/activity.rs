//! Detects that MinIO is using the drives, or has used them since an earlier time.

use std::fs::{File, TryLockError};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use cairn_platform::file_identity::identity_at;
use cairn_platform::process::{self, Process};
use twox_hash::XxHash64;

use crate::drive::Lookup;
use crate::error::Result;
use crate::layout::{FORMAT_FILE, SET_DRIVES_MAX};
use crate::{Drives, Kind, SYSTEM_DIRECTORY};

/// The most paths into which one of MinIO's `{1...4}` arguments is expanded.
const PATHS_MAX: usize = 4096;

/// Attempts to lock `format.json`. One failure does not prove that MinIO runs, because another Cairn may be trying the lock too.
const LOCK_ATTEMPTS: usize = 5;
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// The variables that replace the paths on MinIO's command line.
const PATH_VARIABLES: [&str; 3] = ["MINIO_VOLUMES=", "MINIO_ARGS=", "MINIO_ENDPOINTS="];

impl Drives {
    /// Describes a MinIO that is running on these drives. In erasure mode MinIO holds no lock and no open file, so it is found
    /// only if Cairn can inspect its process. A MinIO in another container is therefore missed.
    pub fn running_server(&self) -> Option<String> {
        let mut processes = process::with_name_containing("minio").into_iter();
        processes.find_map(|process| self.describe_server(&process)).or_else(|| self.describe_lock())
    }

    fn describe_server(&self, process: &Process) -> Option<String> {
        let command = process.arguments.iter().position(|it| it == "server" || it == "gateway")?;
        // Require a Go program, because Cairn accepts the same command line and may be installed under MinIO's name.
        is_go_program(&process.program()).filter(|is_go| *is_go)?;
        let pairs = process.arguments[command..].windows(2);
        let arguments =
            pairs.filter(|pair| !["--certs-dir", "-S", "--config-dir", "-C", "--log-dir"].contains(&&*pair[0]));
        let mut patterns = Vec::from_iter(arguments.map(|pair| pair[1].as_str()));
        let variable =
            |name| process.environment.iter().find_map(|it| it.strip_prefix(name)).filter(|it| !it.is_empty());
        if let Some(value) = PATH_VARIABLES.into_iter().find_map(variable) {
            patterns = value.split_whitespace().collect();
        }
        let paths = patterns.into_iter().flat_map(|pattern| expand(without_host(pattern)));
        let used =
            Vec::from_iter(paths.filter_map(|it| identity_at(rustix::fs::CWD, &process.resolve(it.as_ref())).ok()));
        let drive = self.sets.iter().flat_map(|set| &set.drives).find(|drive| {
            let identity = drive.root.as_ref().and_then(|root| identity_at(root.as_file(), Path::new("")).ok());
            identity.is_some_and(|identity| used.contains(&identity))
        })?;
        Some(format!("MinIO (process {}) is running on {}", process.pid, drive.name))
    }

    /// In filesystem mode, MinIO holds a shared lock on `format.json`.
    fn describe_lock(&self) -> Option<String> {
        if self.layout.kind != Kind::Filesystem {
            return None;
        }
        let drive = &self.sets[0].drives[0];
        let file = drive.require(SYSTEM_DIRECTORY, "", |system| system.file(FORMAT_FILE)).ok()??;
        for _ in 0..LOCK_ATTEMPTS {
            let Err(TryLockError::WouldBlock) = file.try_lock() else { return None };
            std::thread::sleep(LOCK_INTERVAL);
        }
        Some(format!("MinIO is running on {}: its {SYSTEM_DIRECTORY}/{FORMAT_FILE} is locked", drive.name))
    }

    /// The usage digests of the first 16 drives, sorted, omitting any drive that is missing. They change when MinIO starts or
    /// writes, because it recreates `.minio.sys/tmp` and stages its writes there. They also change when a pool is added.
    pub fn usage_digests(&self) -> Result<Vec<u64>> {
        let mut digests = Vec::new();
        for drive in self.sets.iter().flat_map(|set| &set.drives).take(SET_DRIVES_MAX) {
            let id = drive.id.as_deref().unwrap_or_default();
            // Check the trash too, because a deletion in MinIO only moves files there.
            let times = drive.look_up(SYSTEM_DIRECTORY, "", |system| {
                let stats = [system.stat("tmp")?, system.stat("tmp/.trash")?];
                let times = stats.iter().flatten().map(|stat| format!(" {}.{}", stat.st_mtime, stat.st_mtime_nsec));
                Ok(system.has_file(FORMAT_FILE)?.then(|| String::from_iter(times)))
            })?;
            if let Lookup::Found(times) = times {
                digests.push(XxHash64::oneshot(0, format!("{} {id}{times}", self.layout.drives).as_bytes()));
            }
        }
        digests.sort_unstable();
        Ok(digests)
    }
}

/// Whether a 64-bit, little-endian ELF file has the section `.go.buildinfo`, which every Go program has.
fn is_go_program(path: &Path) -> Option<bool> {
    let file = File::open(path).ok()?;
    let number = |offset: u64, width: usize| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes[..width], offset).ok().map(|()| u64::from_le_bytes(bytes))
    };
    // The header of the section with the section names is at `e_shoff` + `e_shentsize` * `e_shstrndx`. Its `sh_size` and
    // `sh_offset` locate the names.
    let header = number(0x28, 4)? + number(0x3a, 2)? * number(0x3e, 2)?;
    let mut names = vec![0; number(header + 0x20, 2)? as usize];
    file.read_exact_at(&mut names, number(header + 0x18, 4)?).ok()?;
    Some(names.split(|&byte| byte == 0).any(|name| name == b".go.buildinfo"))
}

fn without_host(argument: &str) -> &str {
    argument.split_once("://").and_then(|(_, rest)| rest.get(rest.find('/')?..)).unwrap_or(argument)
}

/// Expands each `{1...4}`.
fn expand(pattern: &str) -> Vec<String> {
    let mut pieces = pattern.split('{');
    let mut paths = Vec::from_iter(pieces.next().map(str::to_owned));
    for piece in pieces {
        let expanded = piece.split_once('}').and_then(|(range, rest)| {
            let (first, last) = range.split_once("...")?;
            let width = first.len().min(10);
            let numbers = first.parse::<u32>().ok()?..=last.parse().ok()?;
            Some(numbers.take(PATHS_MAX).map(|number| format!("{number:0width$}{rest}")).collect())
        });
        let ends: Vec<_> = expanded.unwrap_or_else(|| vec![format!("{{{piece}")]);
        let longer = paths.iter().flat_map(|path| ends.iter().map(move |end| format!("{path}{end}")));
        paths = longer.take(PATHS_MAX).collect();
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_expand_to_a_bounded_list_of_paths() {
        assert_eq!(
            expand(without_host("http://n{1...4}:9000/{1...2}/{09...10}")),
            ["/1/09", "/1/10", "/2/09", "/2/10"]
        );
        assert_eq!(expand("a{b}"), ["a{b}"]);
        assert_eq!(expand("{1...999999999}{1...999999999}").len(), PATHS_MAX);
    }
}

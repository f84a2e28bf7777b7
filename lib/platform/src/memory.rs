//! The size of the machine's memory, and huge pages.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Asks the kernel to back a range of a mapping with huge pages.
pub fn prefer_huge_pages(memory: &memmap2::MmapMut, offset: usize, length: usize) {
    #[cfg(target_os = "linux")]
    if !crate::is_portable() {
        // Ignore a failure: small pages are slower, but work.
        memory.advise_range(memmap2::Advice::HugePage, offset, length).unwrap_or_default();
    }
}

/// How much memory this process may use, if known: the machine's RAM, or the lowest limit of its control groups.
pub fn limit_bytes() -> Option<u64> {
    if crate::is_portable() {
        // Only macOS has `hw.memsize`. Elsewhere the result is `None`.
        let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
        return str::from_utf8(&output.stdout).ok()?.trim().parse().ok();
    }
    // Most of the cgroup files that may hold a limit do not exist. A missing file means no limit.
    lowest_limit(|path| std::fs::read_to_string(path).ok())
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let ram = read(Path::new("/proc/meminfo")).and_then(|text| {
        let kib = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?.split_whitespace().next()?;
        kib.parse::<u64>().ok()?.checked_mul(1024)
    });
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // A cgroup without a limit has `max` in cgroup v2, and a huge number in v1.
    let limits = groups.lines().flat_map(limit_files).filter_map(|file| read(&file)?.trim().parse::<u64>().ok());
    limits.chain(ram).min()
}

/// The files that may hold a memory limit for the cgroup in one line of `/proc/self/cgroup`. The limits of the cgroup's ancestors
/// apply too, and a container may see its own cgroup as the root.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let (root, names, group): (_, &[&str], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
        [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"], group),
        [_, controllers, group] if controllers.split(',').any(|name| name == "memory") => {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group)
        }
        _ => return Vec::new(),
    };
    let directories = Path::new(group.trim_start_matches('/')).ancestors();
    directories.flat_map(|directory| names.iter().map(move |name| Path::new(root).join(directory).join(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let proc = [("/proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n"), ("/proc/self/cgroup", groups)];
        lowest_limit(|path| {
            proc.iter().chain(files).find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_of_ram_and_the_limits_of_all_ancestors_applies() {
        let own = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(limit("0::/a/b\n", &[own]), Some(8192));
        assert_eq!(limit("0::/a/b\n", &[own, ("/sys/fs/cgroup/a/memory.max", "5000\n")]), Some(5000));
        assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.high", "4000\n")]), Some(4000));
        let version_1 = "5:cpu,cpuacct:/docker/x\n4:memory:/docker/x\n";
        let file = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(limit(version_1, &[(file, "3000\n")]), Some(3000));
        assert_eq!(limit(version_1, &[(file, "9223372036854771712\n")]), Some(8192));
        assert_eq!(lowest_limit(|_| None), None);
    }
}

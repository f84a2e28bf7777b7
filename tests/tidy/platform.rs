//! Keeps the program portable, although it is tested only on Linux (`docs/reference/platforms.md`).

use std::fs;

use crate::{files, relative};

/// Paths and calls that macOS lacks, or that give weaker guarantees there.
const NOT_PORTABLE: &str = r#""/proc "/sys/ "/dev/shm target_os target_vendor os::linux os::macos libc::
    fsync( fdatasync( syncfs fallocate fadvise statx preadv2 pwritev2 renameat_with inotify eventfd memfd pidfd death_signal
    OFlags::DIRECT OFlags::PATH OFlags::TMPFILE OFlags::NOATIME EMPTY_PATH SeekFrom::Data SeekFrom::Hole
    HugePage notsent_lowat tcp_user_timeout setrlimit rustix::thread rustix::mount"#;

#[test]
fn only_the_platform_crate_depends_on_the_operating_system() {
    let mut wrong = Vec::new();
    for path in files(".rs") {
        let name = relative(&path);
        let is_benchmark = name.contains("benches/") && !name.starts_with("benches/loadgen/src/");
        if is_benchmark || ["lib/platform/", "tests/", "tests.rs"].iter().any(|part| name.contains(part)) {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap().replace("OFlags::DIRECTORY", "");
        // Exempt the choice of the global allocator, which only the program itself can make.
        let text = text.replace("#[cfg(all(target_os = \"linux\", feature = \"jemalloc\"))]\n#[global_allocator]", "");
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code: String = code.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let found = NOT_PORTABLE.split_whitespace().filter(|pattern| code.contains(pattern));
        wrong.extend(found.map(|pattern| format!("{name}: {pattern}")));
    }
    assert!(wrong.is_empty(), "move these to lib/platform, and give them a fallback: {wrong:#?}");
}

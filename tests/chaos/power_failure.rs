//! Power failures and deletes on real filesystems. The scenarios are in `tests/durability`.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use cairn_harness::clients::Clients;

use crate::CAIRN;

fn run_script(script: &str, kind: &str) {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let filesystem = kind.split('-').next().unwrap();
    let probe = format!(
        "command -v cc && command -v mkfs.{filesystem} && unshare --mount --pid --fork true && \
         (command -v mount.{filesystem}-fuse || grep -w {filesystem} /proc/filesystems || modprobe --dry-run {filesystem})"
    );
    let is_supported = Command::new("sh").args(["-c", &probe]).output().unwrap().status.success();
    if !is_supported || File::open("/dev/loop-control").is_err() {
        return cairn_harness::skip(&format!("it needs root, loop devices, cc, {filesystem} and mkfs.{filesystem}"));
    }
    let Some(clients) = Clients::get(Path::new(env!("CARGO_TARGET_TMPDIR"))) else { return };
    let script = format!("{}/tests/durability/{script}.py", env!("CARGO_MANIFEST_DIR"));
    let output = clients.python().args(["-B", &script, CAIRN, kind]).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(printed.ends_with("all checks passed\n"), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn acknowledged_writes_survive_on_ext4() {
    run_script("power_failure", "ext4");
}

#[test]
fn acknowledged_writes_survive_on_xfs() {
    run_script("power_failure", "xfs");
}

#[test]
fn acknowledged_writes_survive_on_btrfs() {
    run_script("power_failure", "btrfs");
}

#[test]
fn acknowledged_writes_survive_with_large_blocks() {
    run_script("power_failure", "ext4-bigalloc");
}

#[test]
fn deleted_space_comes_back_on_each_filesystem() {
    for kind in ["ext4", "xfs", "btrfs", "ext4-bigalloc", "exfat"] {
        run_script("deleted_space", kind);
    }
}

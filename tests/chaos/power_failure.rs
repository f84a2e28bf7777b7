//! Power failures of real filesystems. The scenarios are in `tests/durability/power_failure.py`.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use cairn_harness::clients::Clients;

use crate::CAIRN;

fn run_scenarios(filesystem: &str) {
    if !cairn_harness::long_or_selected() {
        return;
    }
    let probe = format!(
        "command -v cc && command -v mkfs.{filesystem} && unshare --mount --pid --fork true && \
         (grep -w {filesystem} /proc/filesystems || modprobe --dry-run {filesystem})"
    );
    let is_supported = Command::new("sh").args(["-c", &probe]).output().unwrap().status.success();
    if !is_supported || File::open("/dev/loop-control").is_err() {
        return cairn_harness::skip(&format!("it needs root, loop devices, cc, {filesystem} and mkfs.{filesystem}"));
    }
    let Some(clients) = Clients::get(Path::new(env!("CARGO_TARGET_TMPDIR"))) else { return };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/durability/power_failure.py");
    let output = clients.python().args(["-B", script, CAIRN, filesystem]).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{printed}");
    assert!(printed.ends_with("all checks passed\n"), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn acknowledged_writes_survive_on_ext4() {
    run_scenarios("ext4");
}

#[test]
fn acknowledged_writes_survive_on_xfs() {
    run_scenarios("xfs");
}

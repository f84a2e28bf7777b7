//! Tests of which directories a start opens.

use std::fs;

use cairn_core::{ClusterId, DriveId, WallTime};
use cairn_journal::files::real::RealFs;

use super::*;

/// A machine on which node 1 was started with the drive directory `first`, and later got the directory `second`.
struct Machine {
    home: tempfile::TempDir,
    config: NodeConfig,
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let machine = Self { config: NodeConfig { state: home.path().to_owned(), ..NodeConfig::default() }, home };
        machine.format("first", 1, 1);
        machine.format("second", 1, 2);
        machine.change("first", Change::Add(machine.path("second")));
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn format(&self, name: &str, node: u64, drive: u64) {
        let identity = DriveIdentity {
            cluster: ClusterId(1),
            node: NodeId(node),
            drive: DriveId(drive),
            state: Formation::Formed,
            created: WallTime(0),
            slot: None,
            class: DriveClass::Data,
        };
        DriveDir::format(RealFs::shared(), &self.path(name), identity).unwrap();
    }

    fn unmount(&self, name: &str) {
        fs::remove_dir_all(self.path(name)).unwrap();
        fs::create_dir(self.path(name)).unwrap();
    }

    fn change(&self, open: &str, change: Change) {
        write(&self.config.state, NodeId(1), &[self.path(open)], change).unwrap();
    }

    fn opens(&self, listed: &[&str]) -> Vec<String> {
        let listed: Vec<PathBuf> = listed.iter().map(|name| self.path(name)).collect();
        let dirs = resolve(&RealFs, &self.config, &listed).unwrap();
        dirs.iter().map(|dir| dir.file_name().unwrap().to_str().unwrap().to_owned()).collect()
    }
}

#[test]
fn added_drive_is_opened_once_whether_listed_or_not() {
    let machine = Machine::new();
    std::os::unix::fs::symlink(machine.path("second"), machine.path("link")).unwrap();
    assert_eq!(machine.opens(&["first"]), ["first", "second"]);
    assert_eq!(machine.opens(&["second", "first"]), ["second", "first"]);
    assert_eq!(machine.opens(&["first", "link"]), ["first", "link"]);
}

#[test]
fn retired_path_is_skipped_once_its_drive_is_gone() {
    let machine = Machine::new();
    machine.change("second", Change::Retire(machine.path("first")));
    assert_eq!(machine.opens(&["first"]), ["first", "second"]);
    machine.unmount("first");
    fs::write(machine.path("first/holiday.jpg"), "mine").unwrap();
    assert_eq!(machine.opens(&["first"]), ["second"]);
}

#[test]
fn unmounted_added_path_is_withheld_from_a_start_that_may_format() {
    let machine = Machine::new();
    machine.unmount("second");
    assert_eq!(machine.opens(&["first"]), ["first", "second"]);
    machine.unmount("first");
    assert_eq!(machine.opens(&["first"]), ["first"]);
}

#[test]
fn cluster_node_does_not_start_over_on_a_retired_path() {
    let mut machine = Machine::new();
    machine.config.peers = vec!["127.0.0.1:7000".parse().unwrap()];
    machine.change("second", Change::Retire(machine.path("first")));
    machine.unmount("first");
    machine.unmount("second");
    let resolved = resolve(&RealFs, &machine.config, &[machine.path("first")]);
    assert!(matches!(resolved, Err(RememberedError::NoDrives { .. })), "{resolved:?}");
}

#[test]
fn copy_and_original_never_open_each_others_drives() {
    let machine = Machine::new();
    machine.format("copy", 1, 1);
    assert_eq!(machine.opens(&["copy"]), ["copy"]);
    machine.format("third", 1, 3);
    machine.change("copy", Change::Add(machine.path("third")));
    assert_eq!(machine.opens(&["copy"]), ["copy", "third"]);
    assert_eq!(machine.opens(&["first"]), ["first", "second"]);
}

#[test]
fn path_that_another_node_has_taken_is_not_opened() {
    for taken in ["first", "second"] {
        let machine = Machine::new();
        machine.unmount(taken);
        machine.format(taken, 2, 3);
        assert_eq!(machine.opens(&["first"]), ["first"], "{taken}");
    }
}

#[test]
fn addition_that_crashed_before_formatting_is_retired_by_the_next_start() {
    let machine = Machine::new();
    machine.unmount("second");
    machine.change("first", Change::InUse([machine.path("first")].into()));
    assert_eq!(machine.opens(&["first"]), ["first"]);
}

#[test]
fn damaged_or_newer_file_is_refused() {
    let machine = Machine::new();
    for text in ["", r#"{"version": 2, "nodes": []}"#] {
        fs::write(machine.path(FILE), text).unwrap();
        let resolved = resolve(&RealFs, &machine.config, &[machine.path("first")]);
        assert!(matches!(resolved, Err(RememberedError::Unreadable { .. })), "{resolved:?}");
    }
}

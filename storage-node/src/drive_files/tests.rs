//! What other programs can do to the directory of an open drive, on the real filesystem.

use std::fs;
use std::process::Command;

use cairn_core::{ClusterId, NodeId, WallTime};
use cairn_journal::files::is_detached;
use cairn_journal::files::real::RealFs;

use super::*;
use crate::identity::{DriveClass, DriveIdentity, Formation};

/// The drive `disk`, opened through the symbolic link `link`, with an open segment and a closed one.
struct Fixture {
    home: tempfile::TempDir,
    dir: DriveDir,
    segment: Arc<dyn File>,
}

fn segment(number: usize) -> String {
    format!("chunks/{number:010}.segment")
}

impl Fixture {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("link");
        fs::create_dir(home.path().join("disk")).unwrap();
        std::os::unix::fs::symlink("disk", &path).unwrap();
        let identity = DriveIdentity {
            cluster: ClusterId(1),
            node: NodeId(2),
            drive: DriveId(3),
            state: Formation::Formed,
            created: WallTime(4),
            slot: None,
            class: DriveClass::Data,
        };
        let dir = DriveDir::format(RealFs::shared(), &path, identity).unwrap();
        for closed in [&segment(0), "runs/1.run"] {
            dir.files().create(&path.join(closed)).unwrap();
        }
        let segment = dir.files().create(&path.join(segment(1))).unwrap();
        segment.write_all_vectored_at(&["data".into()], 0).unwrap();
        segment.sync_data().unwrap();
        Self { home, dir, segment }
    }

    fn shell(&self, script: &str) {
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg(format!("replace() {{ mv $1 old; cp -a old $1; }}; {script}"));
        shell.env("CLOSED", segment(0)).env("OPEN", segment(1)).current_dir(self.home.path());
        assert!(shell.status().unwrap().success(), "{script}");
    }

    fn is_marked(&self) -> bool {
        self.dir.path().join(REPLACED_MARKER).exists()
    }
}

#[test]
fn first_sync_after_a_change_of_the_path_fails_and_reads_continue() {
    for (script, is_copy) in [
        ("replace disk", true),
        ("replace disk/chunks", true),
        ("replace disk/$OPEN", true),
        ("cp -a disk copy; ln -sfn copy link", true),
        ("mv disk old; mkdir disk", false),
        ("mv disk old; touch disk", false),
        ("rm -r disk", false),
        ("ln disk/$OPEN kept; rm disk/$OPEN", false),
    ] {
        let fixture = Fixture::new();
        fixture.shell(script);
        assert!(fixture.segment.sync_data().is_err_and(|error| is_detached(&error)), "{script}");
        assert_eq!(fixture.is_marked(), is_copy, "{script}");
        let mut data = [0; 4];
        fixture.segment.read_exact_at(&mut data, 0).unwrap();
        assert_eq!(&data, b"data");
    }
}

#[test]
fn check_detaches_an_idle_drive() {
    for script in [
        "replace disk/log",
        "replace disk/$OPEN",
        "replace disk/lock",
        "rm disk/$CLOSED",
        "rm disk/drive.json",
        "rm disk/lock",
        "mv disk old; cp -al old disk",
    ] {
        let fixture = Fixture::new();
        fixture.shell(script);
        fixture.dir.check();
        assert!(fixture.dir.detached().is_some() && fixture.segment.sync_data().is_err(), "{script}");
    }
}

#[test]
fn older_copy_that_is_written_over_the_files_detaches_the_drive() {
    for is_idle in [false, true] {
        let fixture = Fixture::new();
        fixture.dir.check();
        fixture.shell("cp -a disk copy");
        fixture.dir.check();
        fixture.shell("cmp disk/lock copy/lock");
        fixture.segment.sync_data().unwrap();
        fixture.dir.check();
        fixture.shell("cp -a copy/. disk");
        if is_idle {
            fixture.dir.check();
        } else {
            assert!(fixture.segment.sync_data().is_err_and(|error| is_detached(&error)));
        }
        assert!(fixture.dir.detached().is_some() && fixture.is_marked());
    }
}

#[test]
fn harmless_changes_do_not_detach() {
    let fixture = Fixture::new();
    fixture.shell(
        "rm -r disk/index disk/runs/1.run; touch disk/notes disk/lock disk/$OPEN; mv disk new; ln -sfn new link",
    );
    let (files, path) = (fixture.dir.files(), fixture.dir.path());
    // Below, a closed segment is replaced by a copy, as when overlayfs copies it up. That must not detach the drive.
    fixture.dir.check();
    fixture.shell("replace new/$CLOSED");
    files.open(&path.join(segment(0))).unwrap().sync_data().unwrap();
    files.rename(&path.join(segment(1)), &path.join(segment(0))).unwrap();
    fixture.dir.use_generation(1).unwrap();
    fixture.dir.generations().delete(|generation| generation == 1).unwrap();
    fixture.dir.check();
    fixture.segment.sync_data().unwrap();
}

#[test]
fn names_change_in_the_original_before_a_swap_is_noticed() {
    let fixture = Fixture::new();
    fixture.shell("replace disk");
    let (files, path) = (fixture.dir.files(), fixture.dir.path());
    files.remove(&path.join(segment(0))).unwrap();
    files.create(&path.join("log/new")).unwrap();
    fs::write(files.system_path(&path.join("index/new")), "").unwrap();
    fixture.shell("test -e disk/$CLOSED; test ! -e old/$CLOSED; test -e old/log/new");
    // In the portable fallback, `system_path` does not follow a directory that was moved while it was open.
    fixture.shell(if cairn_platform::is_portable() { "test -e disk/index/new" } else { "test -e old/index/new" });
    assert!(is_detached(&files.sync_dir(&fixture.dir.log()).unwrap_err()));
}

#[test]
fn copy_is_marked_when_it_appears_later_and_the_original_is_not() {
    for (script, is_copy) in [("cp -a old disk", true), ("mv old disk", false)] {
        let fixture = Fixture::new();
        for script in ["mv disk old", script] {
            fixture.shell(script);
            fixture.dir.check();
        }
        assert!(fixture.dir.detached().is_some());
        assert_eq!(fixture.is_marked(), is_copy, "{script}");
    }
}

#[test]
fn log_of_a_replaced_directory_does_not_count_as_deleted() {
    let fixture = Fixture::new();
    fixture.shell("replace disk/log; rm -r old");
    assert!(fixture.dir.delete_log().is_err());
}

#[test]
fn checks_reach_every_file_in_turn() {
    let fixture = Fixture::new();
    let path = |number| fixture.dir.path().join(segment(number));
    for number in 2..2 * FILES_PER_CHECK {
        fixture.dir.files().create(&path(number)).unwrap();
    }
    fs::remove_file(path(FILES_PER_CHECK + 9)).unwrap();
    assert_eq!((1..=3).find(|_| fixture.dir.reserve().verify(&fixture.dir.chunks()).is_err()), Some(2));
}

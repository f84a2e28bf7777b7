//! Tests of classifying, formatting and locking drive directories, including crashes.

use std::os::unix::fs::PermissionsExt as _;

use cairn_core::{NodeId, WallTime};
use cairn_journal::files::real::RealFs;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs, FileOperation};
use tempfile::TempDir;

use super::*;

fn identity(cluster: u128, drive: u64) -> DriveIdentity {
    DriveIdentity {
        cluster: ClusterId(cluster),
        node: NodeId(2),
        drive: DriveId(drive),
        state: Formation::Forming,
        created: WallTime(5),
        slot: None,
        class: DriveClass::Data,
    }
}

/// Runs a test on both the real and the simulated filesystem.
fn over_both(test: impl Fn(Arc<dyn FileSystem>, &Path)) {
    let dir = TempDir::new().unwrap();
    test(RealFs::shared(), dir.path());
    let simulated = FaultyFs::new(1, FaultPlan::default()).shared();
    simulated.create_dir_all(Path::new("/base")).unwrap();
    test(simulated, Path::new("/base"));
}

fn put_file(files: &dyn FileSystem, path: &Path, content: &[u8]) {
    match files.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => panic!("{error}"),
        _ => {}
    }
    let file = files.create(path).unwrap();
    file.write_all_vectored_at(&[Bytes::copy_from_slice(content)], 0).unwrap();
}

fn names(files: &dyn FileSystem, path: &Path) -> Vec<String> {
    files.list(path).unwrap().into_iter().map(|entry| entry.name).collect()
}

#[test]
fn formatted_drive_can_be_marked_formed_and_reopened() {
    over_both(|files, base| {
        let path = base.join("some/drive");
        assert_eq!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Missing);
        let dir = DriveDir::format(files.clone(), &path, identity(1, 7)).unwrap();
        assert_eq!(dir.identity(), identity(1, 7));
        dir.mark_formed().unwrap();
        dir.mark_formed().unwrap();
        drop(dir);
        let formed = DriveIdentity { state: Formation::Formed, ..identity(1, 7) };
        let found = DriveDir::inspect(&*files, &path).unwrap();
        assert_eq!(found, DirState::Drive { identity: formed, unknown: vec![] });
        let dir = DriveDir::open(files.clone(), &path).unwrap();
        assert_eq!(dir.identity(), formed);
        for subdir in [dir.chunks(), dir.log(), dir.runs(), dir.index()] {
            assert!(names(&*files, &subdir).is_empty());
        }
    });
}

#[test]
fn only_missing_and_empty_directories_are_formatted() {
    over_both(|files, base| {
        let path = base.join("empty");
        let housekeeping = ["#recycle", "@eaDir", "lost+found"];
        housekeeping.iter().for_each(|name| files.create_dir_all(&path.join(name)).unwrap());
        assert_eq!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Empty);
        assert!(matches!(DriveDir::open(files.clone(), &path), Err(DirError::NotADrive(_))));
        assert_eq!(names(&*files, &path), housekeeping, "no lock file is created");
        drop(DriveDir::format(files.clone(), &path, identity(1, 1)).unwrap());
        let again = DriveDir::format(files.clone(), &path, identity(1, 2));
        assert!(matches!(again, Err(DirError::AlreadyADrive { drive: DriveId(1), .. })), "{again:?}");

        let path = base.join("foreign");
        files.create_dir_all(&path).unwrap();
        put_file(&*files, &path.join("thesis.txt"), b"the only copy");
        assert_eq!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Foreign(vec!["thesis.txt".to_owned()]));
        for result in [DriveDir::format(files.clone(), &path, identity(1, 3)), DriveDir::open(files.clone(), &path)] {
            let error = result.unwrap_err();
            assert!(matches!(error, DirError::Foreign { .. }), "{error}");
            assert!(error.to_string().contains("thesis.txt"), "{error}");
        }
        assert_eq!(names(&*files, &path), ["thesis.txt"]);

        let path = base.join("missing");
        assert!(matches!(DriveDir::open(files.clone(), &path), Err(DirError::Missing(_))));
        assert_eq!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Missing);
    });
}

#[test]
fn data_without_identity_is_not_formatted() {
    over_both(|files, base| {
        let path = base.join("drive");
        drop(DriveDir::format(files.clone(), &path, identity(1, 1)).unwrap());
        put_file(&*files, &path.join("chunks").join("0000000001.segment"), b"precious");
        files.remove(&path.join("drive.json")).unwrap();
        assert!(matches!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Corrupt(_)));
        let result = DriveDir::format(files.clone(), &path, identity(1, 2));
        assert!(matches!(result, Err(DirError::Corrupt { .. })));
    });
}

#[test]
fn corrupt_and_newer_identities_are_rejected() {
    over_both(|files, base| {
        let path = base.join("drive");
        drop(DriveDir::format(files.clone(), &path, identity(1, 1)).unwrap());
        let json = path.join("drive.json");
        for damaged in [&b""[..], b"{\"format\":1", &identity(1, 1).encode()[..100], &[b' '; 5000]] {
            put_file(&*files, &json, damaged);
            assert!(matches!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Corrupt(_)));
            let error = DriveDir::open(files.clone(), &path).unwrap_err();
            assert!(matches!(error, DirError::Corrupt { .. }), "{error}");
            let error = DriveDir::format(files.clone(), &path, identity(1, 2)).unwrap_err();
            assert!(matches!(error, DirError::Corrupt { .. }), "{error}");
        }
        put_file(&*files, &json, b"{\"format\": 6, \"shape\": \"unknown\"}");
        assert_eq!(DriveDir::inspect(&*files, &path).unwrap(), DirState::Newer(6));
        let error = DriveDir::open(files.clone(), &path).unwrap_err();
        assert!(error.to_string().contains("format 6, but this release supports up to 5"), "{error}");
    });
}

#[test]
fn lock_excludes_second_open() {
    over_both(|files, base| {
        let path = base.join("drive");
        let first = DriveDir::format(files.clone(), &path, identity(1, 1)).unwrap();
        let error = DriveDir::open(files.clone(), &path).unwrap_err();
        assert!(matches!(&error, DirError::Locked(locked) if *locked == path), "{error}");
        assert!(error.to_string().contains(&path.display().to_string()), "the message names the path: {error}");
        drop(first);
        drop(DriveDir::open(files.clone(), &path).unwrap());
    });
}

#[test]
fn wrong_cluster_is_rejected() {
    over_both(|files, base| {
        let dir = DriveDir::format(files.clone(), &base.join("drive"), identity(1, 1)).unwrap();
        dir.require(ClusterId(1)).unwrap();
        assert!(matches!(
            dir.require(ClusterId(2)),
            Err(DirError::OtherCluster { found: ClusterId(1), expected: ClusterId(2), .. })
        ));
    });
}

#[test]
fn unknown_files_are_reported_and_preserved() {
    over_both(|files, base| {
        let path = base.join("drive");
        drop(DriveDir::format(files.clone(), &path, identity(1, 1)).unwrap());
        put_file(&*files, &path.join("notes"), b"mine");
        put_file(&*files, &path.join("drive.json.new"), b"left by a crash");
        let dir = DriveDir::open(files.clone(), &path).unwrap();
        let state = DriveDir::inspect(&*files, &path).unwrap();
        assert!(matches!(state, DirState::Drive { unknown, .. } if unknown == ["notes"]));
        dir.mark_formed().unwrap();
        assert!(names(&*files, &path).contains(&"notes".to_owned()));
    });
}

#[test]
fn identity_is_readable_by_its_owner_only() {
    let base = TempDir::new().unwrap();
    let path = base.path().join("drive");
    drop(DriveDir::format(RealFs::shared(), &path, identity(1, 1)).unwrap());
    let mode = std::fs::metadata(path.join("drive.json")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "mode {mode:o}");
}

/// Repeats `act` with a power failure after each operation in turn. Returns the number of operations.
fn with_power_cuts(prepare: impl Fn(&FaultyFs), act: impl Fn(&FaultyFs), check: impl Fn(&FaultyFs)) -> u64 {
    for seed in 0..5 {
        for operations in 0.. {
            let files = FaultyFs::new(seed, FaultPlan::default());
            prepare(&files);
            let before = files.changes();
            files.power_off_after(operations);
            act(&files);
            let done = files.changes() - before;
            files.crash();
            check(&files);
            if done < operations {
                return done;
            }
        }
    }
    unreachable!("the action has a finite number of operations")
}

#[test]
fn format_is_atomic_across_power_failure() {
    let path = Path::new("/drive");
    let steps = with_power_cuts(
        |_| {},
        |files| drop(DriveDir::format(files.shared(), path, identity(1, 1))),
        |files| match DriveDir::inspect(files, path).unwrap() {
            DirState::Missing | DirState::Empty => {
                drop(DriveDir::format(files.shared(), path, identity(1, 2)).unwrap());
            }
            DirState::Drive { identity: found, unknown } => {
                assert_eq!((found, unknown), (identity(1, 1), vec![]));
                drop(DriveDir::open(files.shared(), path).unwrap());
            }
            other => panic!("{other:?}"),
        },
    );
    assert!(steps > 4, "{steps} steps");
}

#[test]
fn mark_formed_is_atomic_across_power_failure() {
    let path = Path::new("/drive");
    let steps = with_power_cuts(
        |files| drop(DriveDir::format(files.shared(), path, identity(1, 1)).unwrap()),
        |files| {
            if let Ok(dir) = DriveDir::open(files.shared(), path) {
                drop(dir.mark_formed());
            }
        },
        |files| {
            let found = DriveDir::open(files.shared(), path).unwrap().identity();
            assert_eq!(DriveIdentity { state: Formation::Forming, ..found }, identity(1, 1));
        },
    );
    assert!(steps >= 4, "{steps} steps");
}

#[test]
fn created_directories_are_synced_in_their_parents() {
    for above in ["/base", "/base/some", "/base/some/more"] {
        let files = FaultyFs::new(1, FaultPlan::default());
        files.create_dir_all(Path::new("/base")).unwrap();
        files.fail_next(FileOperation::SyncDir, above);
        let path = Path::new("/base/some/more/drive");
        let result = DriveDir::format(files.shared(), path, identity(1, 1));
        assert!(matches!(result, Err(DirError::Io { path, .. }) if path == Path::new(above)), "{above}");
        DriveDir::format(files.shared(), path, identity(1, 1)).unwrap();
    }
}

#[test]
fn correction_of_a_flipped_bit_names_its_line() {
    let identity = DriveIdentity {
        cluster: ClusterId(1),
        node: NodeId(2),
        drive: DriveId(3),
        state: Formation::Formed,
        created: cairn_core::WallTime(4),
        slot: None,
        class: DriveClass::Data,
    };
    let flipped = String::from_utf8(identity.encode()).unwrap().replace(": 4,", ": 5,");
    assert!(correction(flipped.as_bytes()).unwrap().ends_with(r#"line 7 must be `"created_ms": 4,`"#));
}

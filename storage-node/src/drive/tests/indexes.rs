//! Tests that opening a drive reconciles any damaged or stale index with the journal.

use std::fs;

use cairn_journal::files::real::RealFs;
use tempfile::TempDir;

use super::*;
use crate::index::SledIndex;
use cairn_test_support::chunk_conformance::{assert_holds, name, record};

const SLED: IndexKind = IndexKind::Sled { cache_bytes: 1 << 20 };

/// Writes and deletes chunks, closes the drive, applies `damage` to the index, and checks the reopened drive.
fn recover_after(damage: impl FnOnce(&Path)) -> OpenReport {
    let base = TempDir::new().unwrap();
    let path = base.path().join("drive");
    one_thread().block_on(async {
        let drive = open(format(RealFs::shared(), &path), &options(WriterMode::Thread, SLED), 1).unwrap();
        for counter in 0..40 {
            drive.put(record(name(counter, 0), 5000)).await.unwrap();
        }
        for counter in 0..10 {
            assert!(drive.delete(name(counter, 0)).await.unwrap());
        }
        drive.close().await.unwrap();
    });
    let index = path.join("index");
    wait_until_unlocked(&index);
    damage(&index);
    wait_until_unlocked(&index);
    let report = one_thread().block_on(async {
        let dir = Arc::new(DriveDir::open(RealFs::shared(), &path).unwrap());
        let drive = open(dir, &options(WriterMode::Thread, SLED), 2).unwrap();
        for counter in 10..40 {
            assert_holds(&*drive, &record(name(counter, 0), 5000)).await;
        }
        assert_eq!(listed(&*drive).await.len(), 30);
        assert_consistent(&drive).await;
        drive.put(record(name(100, 0), 5000)).await.unwrap();
        drive.report().clone()
    });
    wait_until_unlocked(&index);
    // The repaired index is accepted at the next open.
    one_thread().block_on(async {
        let dir = Arc::new(DriveDir::open(RealFs::shared(), &path).unwrap());
        let drive = open(dir, &options(WriterMode::Thread, SLED), 3).unwrap();
        assert_eq!(drive.report().index_rebuilt, None);
        assert_eq!(listed(&*drive).await.len(), 31);
    });
    report
}

fn database(index: &Path) -> PathBuf {
    let current = fs::read_to_string(index.join("current")).unwrap();
    index.join(format!("gen-{}", current.trim_end()))
}

/// sled's background threads hold the lock of a database for a moment after it is dropped.
fn wait_until_unlocked(index: &Path) {
    for generation in fs::read_dir(index).into_iter().flatten() {
        if let Ok(file) = fs::File::open(generation.unwrap().path().join("db")) {
            file.lock().unwrap();
        }
    }
}

fn with_database(index: &Path, change: impl FnOnce(&SledIndex)) {
    change(&SledIndex::open(&database(index), 1 << 20).unwrap());
}

fn chunk_location() -> RecordLocation {
    RecordLocation { segment: 0, offset: 4096, length: 5000 }
}

#[test]
fn consistent_index_is_kept() {
    assert_eq!(recover_after(|_| {}).index_rebuilt, None);
}

#[test]
fn missing_index_is_rebuilt() {
    recover_after(|index| fs::remove_dir_all(index).unwrap());
}

#[test]
fn missing_entries_are_restored() {
    let report = recover_after(|index| {
        with_database(index, |index| {
            for counter in 15..25 {
                index.remove(&name(counter, 0)).unwrap().unwrap();
            }
        });
    });
    assert_eq!(report.index_rebuilt, None, "missing entries do not require a rebuild");
}

#[test]
fn index_with_extra_entries_is_rebuilt() {
    let report = recover_after(|index| {
        with_database(index, |index| assert_eq!(index.insert(&name(3, 0), chunk_location()).unwrap(), None));
    });
    assert!(report.index_rebuilt.unwrap().contains("31 chunks where the journal has 30"));
}

#[test]
fn index_with_wrong_locations_is_rebuilt() {
    let report = recover_after(|index| {
        with_database(index, |index| assert!(index.insert(&name(20, 0), chunk_location()).unwrap().is_some()));
    });
    assert!(report.index_rebuilt.is_some());
}

#[test]
fn index_with_invalid_keys_is_rebuilt() {
    let report = recover_after(|index| {
        let db = sled::Config::new().path(database(index)).open().unwrap();
        db.insert(b"not a chunk", b"not a place").unwrap();
    });
    assert!(report.index_rebuilt.is_some());
}

/// sled may fail, panic or skip unreadable data. All three cases must be handled.
#[test]
fn corrupt_database_is_quarantined_or_refilled() {
    recover_after(|index| fs::write(database(index).join("conf"), "rubbish").unwrap());
    recover_after(|index| fs::write(database(index).join("db"), vec![0xA5; 1 << 20]).unwrap());
    recover_after(|index| fs::write(database(index).join("db"), "").unwrap());
    recover_after(|index| {
        let db = database(index).join("db");
        let mut content = fs::read(&db).unwrap();
        (0..content.len()).step_by(97).for_each(|at| content[at] ^= 0x10);
        fs::write(db, content).unwrap();
    });
    recover_after(|index| {
        let database = database(index);
        fs::remove_dir_all(&database).unwrap();
        fs::write(&database, "a file").unwrap();
    });
}

/// Samples a few offsets, since testing every byte would be slow.
#[test]
fn bit_flips_in_database_lose_no_chunks() {
    for part in 0..12 {
        recover_after(|index| {
            let db = database(index).join("db");
            let mut content = fs::read(&db).unwrap();
            let used = content.iter().rposition(|&byte| byte != 0).unwrap_or(0);
            let at = used * part / 12;
            content[at] ^= 1 << (part % 8);
            fs::write(db, content).unwrap();
        });
    }
}

#[test]
fn unusable_index_directory_falls_back_to_memory() {
    let base = TempDir::new().unwrap();
    let path = base.path().join("drive");
    one_thread().block_on(async {
        let dir = format(RealFs::shared(), &path);
        fs::remove_dir_all(dir.index()).unwrap();
        fs::write(dir.index(), "a file").unwrap();
        let drive = open(dir, &options(WriterMode::Thread, SLED), 1).unwrap();
        assert!(drive.report().index_rebuilt.is_some());
        drive.put(record(name(1, 0), 5000)).await.unwrap();
        assert_holds(&*drive, &record(name(1, 0), 5000)).await;
    });
}

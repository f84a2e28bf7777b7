//! The conformance suite for [`FileSystem`] and [`File`] implementations, without faults.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::real::RealFs;
use super::timeout::TimeoutFs;
use super::{File, FileSystem};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

#[test]
fn real_fs_conforms() {
    let dir = tempfile::tempdir().unwrap();
    conforms(&RealFs, dir.path());
}

/// Runs the suite in a child process, because the fallbacks are selected once per process.
#[test]
fn portable_fallbacks_conform() {
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["conformance::real_", "acknowledged_records_survive_reopen_on_real_disk"]);
    let output = command.env("CAIRN_PORTABLE", "1").output().unwrap();
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(" 3 passed"), "{output:?}");
}

#[test]
fn faulty_fs_conforms() {
    conforms(&FaultyFs::new(1, FaultPlan::default()), Path::new("/somewhere"));
}

#[test]
fn timeout_fs_conforms() {
    let dir = tempfile::tempdir().unwrap();
    conforms(&*TimeoutFs::shared(RealFs::shared(), Duration::from_secs(60)), dir.path());
}

#[test]
fn real_directory_conforms() {
    let home = tempfile::tempdir().unwrap();
    let copy = |from: &Path, to: &Path| {
        assert!(std::process::Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
    };
    directory_conforms(&RealFs, home.path(), |from, to| std::fs::rename(from, to).unwrap(), copy);
}

#[test]
fn faulty_directory_conforms() {
    let files = FaultyFs::new(1, FaultPlan::default());
    directory_conforms(
        &files,
        Path::new("/somewhere"),
        |from, to| files.move_tree(from, to),
        |from, to| files.copy_tree(from, to),
    );
}

/// A directory is replaced by its copy, and then the two are swapped.
fn directory_conforms(
    files: &dyn FileSystem,
    home: &Path,
    move_tree: impl Fn(&Path, &Path),
    copy_tree: impl Fn(&Path, &Path),
) {
    let [path, aside, temporary, name] = ["drive", "aside", "temporary", "drive/file"].map(|name| home.join(name));
    assert_eq!(files.open_dir(&path).unwrap_err().kind(), ErrorKind::NotFound);
    files.create_dir_all(&path).unwrap();
    let opened = files.open_dir(&path).unwrap();
    assert_eq!(opened.create(&aside).unwrap_err().kind(), ErrorKind::InvalidInput);
    let file = opened.create(&name).unwrap();
    let original = [(&path, opened.identity(&path).unwrap()), (&name, file.identity().unwrap())];
    let found_in = |files: &dyn FileSystem| original.map(|(path, identity)| files.identity(path).unwrap() == identity);
    assert_eq!(found_in(files), [true; 2]);

    move_tree(&path, &aside);
    assert_eq!(files.identity(&name).unwrap_err().kind(), ErrorKind::NotFound);
    copy_tree(&aside, &path);
    assert_eq!((found_in(files), found_in(&*opened)), ([false; 2], [true; 2]));
    conforms(&*opened, &path);
    assert_eq!([&path, &aside].map(|dir| files.list(dir).unwrap().len()), [1, 2], "only the original has changed");

    [(&path, &temporary), (&aside, &path), (&temporary, &aside)].into_iter().for_each(|(from, to)| move_tree(from, to));
    assert_eq!(found_in(files), [true; 2]);
}

fn conforms(files: &dyn FileSystem, dir: &Path) {
    let dir = dir.join("a/b");
    assert_eq!(files.list(&dir).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(files.create(&dir.join("x")).unwrap_err().kind(), ErrorKind::NotFound);
    files.create_dir_all(&dir).unwrap();
    files.create_dir_all(&dir).unwrap();
    assert_eq!(files.list(&dir).unwrap(), vec![]);
    names(files, &dir);
    bytes(files, &dir);
    lengths(files, &dir);
    holes(files, &dir);
    locks(files, &dir);
    let space = files.space(&dir).unwrap();
    assert!(space.available_bytes > 0 && space.available_bytes <= space.total_bytes);
}

/// Aligned writes bypass the page cache, which must not be visible to buffered reads and writes.
#[test]
fn direct_and_buffered_io_are_coherent() {
    const BLOCK: usize = 4096;
    const MIB: usize = 1024 * 1024;
    let dir = tempfile::tempdir().unwrap();
    let file = RealFs.create(&dir.path().join("long")).unwrap();
    file.allocate(16 << 20).unwrap();
    let mut expected = vec![0; 6 * MIB];
    let mut write = |parts: &[Bytes], offset: usize| {
        file.write_all_vectored_at_direct(parts, offset as u64).unwrap();
        let whole = parts.concat();
        expected[offset..offset + whole.len()].copy_from_slice(&whole);
        let mut back = vec![0; expected.len()];
        file.read_exact_at(&mut back, 0).unwrap();
        assert!(back == expected, "{} bytes at {offset}", whole.len());
    };
    let bytes =
        |seed: u64, length: usize| -> Bytes { (0..length as u64).map(|at| (seed + at / 509 + at) as u8).collect() };
    // Unaligned parts with an aligned total, long enough for several steps.
    write(&[bytes(1, 1), bytes(2, MIB - 1), bytes(3, 0), bytes(4, 2 * MIB + 7), bytes(5, BLOCK - 7)], BLOCK);
    // Unsynced buffered writes next to and inside a later direct write.
    write(&[bytes(6, 100)], 10);
    write(&[bytes(7, 5000)], 2 * MIB);
    write(&[bytes(8, MIB)], 2 * MIB - BLOCK);
    write(&[bytes(9, 3)], 2 * MIB + 17);
    // A direct write over a dirty page.
    write(&[bytes(13, BLOCK)], 2 * MIB);
    // Long but unaligned.
    write(&[bytes(10, MIB), bytes(11, 5)], 4 * MIB);
    write(&[bytes(12, MIB)], 4 * MIB + 1);
    file.sync_data().unwrap();
    let mut device = vec![0; expected.len()];
    match file.read_exact_at_direct(&mut device, 0) {
        Ok(()) => assert!(device == expected, "the device has what was synced"),
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
    }
}

fn names(files: &dyn FileSystem, dir: &Path) {
    let (x, y) = (dir.join("x"), dir.join("y"));
    assert_eq!(files.open(&x).unwrap_err().kind(), ErrorKind::NotFound);
    files.create(&x).unwrap();
    assert_eq!(files.create(&x).unwrap_err().kind(), ErrorKind::AlreadyExists);
    let file = files.create(&y).unwrap();
    file.write_all_vectored_at(&[Bytes::from_static(b"why")], 0).unwrap();
    files.create_dir_all(&dir.join("sub")).unwrap();
    let listed = files.list(dir).unwrap();
    let listed: Vec<(&str, bool)> = listed.iter().map(|entry| (entry.name.as_str(), entry.is_dir)).collect();
    assert_eq!(listed, [("sub", true), ("x", false), ("y", false)]);
    files.rename(&y, &x).unwrap();
    files.sync_dir(dir).unwrap();
    assert_eq!(files.rename(&y, &x).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(contents(&*files.open(&x).unwrap()), b"why");
    files.remove(&x).unwrap();
    assert_eq!(files.remove(&x).unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(files.sync_dir(&dir.join("nowhere")).unwrap_err().kind(), ErrorKind::NotFound);
    // An open file remains readable after it is removed.
    assert_eq!(contents(&*file), b"why");
}

fn bytes(files: &dyn FileSystem, dir: &Path) {
    let file = files.create(&dir.join("bytes")).unwrap();
    assert!(file.is_empty().unwrap());
    // More parts than IOV_MAX, some of them empty.
    let parts: Vec<Bytes> = (0..3000u32).map(|n| Bytes::from(vec![n as u8; (n % 7) as usize])).collect();
    let whole: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
    file.write_all_vectored_at(&parts, 5000).unwrap();
    file.write_all_vectored_at(&[], 1 << 20).unwrap();
    assert_eq!(file.len().unwrap(), 5000 + whole.len() as u64);
    file.sync_data().unwrap();
    let data = contents(&*file);
    assert!(data[..5000].iter().all(|&byte| byte == 0));
    assert_eq!(data[5000..], whole);
    for (offset, length) in [(0, 1), (4095, 2), (4096, 4096), (5003, 8191), (0, data.len())] {
        let mut buffer = vec![1; length];
        match file.read_exact_at_direct(&mut buffer, offset as u64) {
            Ok(()) => assert_eq!(buffer, data[offset..offset + length]),
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
        }
        let mut buffer = vec![1; length];
        if file.read_exact_at_cached(&mut buffer, offset as u64).unwrap() {
            assert_eq!(buffer, data[offset..offset + length]);
        }
    }
    let mut beyond = [0; 2];
    let last = data.len() as u64 - 1;
    assert_eq!(file.read_exact_at(&mut beyond, last).unwrap_err().kind(), ErrorKind::UnexpectedEof);
    match file.read_exact_at_direct(&mut beyond, last).unwrap_err().kind() {
        ErrorKind::UnexpectedEof | ErrorKind::Unsupported => {}
        other => panic!("{other:?}"),
    }
}

/// Uses a file larger than one direct read.
fn lengths(files: &dyn FileSystem, dir: &Path) {
    let file = files.create(&dir.join("lengths")).unwrap();
    let long: Vec<u8> = (0..3_000_000u32).map(|n| (n / 251) as u8).collect();
    file.write_all_vectored_at(&[Bytes::from(long.clone())], 0).unwrap();
    file.sync_data().unwrap();
    let mut buffer = vec![0; long.len() - 77];
    match file.read_exact_at_direct(&mut buffer, 77) {
        Ok(()) => assert_eq!(buffer, long[77..]),
        Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
    }
    // Most of these ranges begin or end in the middle of a block. The file also ends in the middle of one.
    for range in [77..long.len(), 4096..(1 << 20) + 4096, 5000..300_000, 9..9, 9..long.len() + 1] {
        match (file.read_direct(range.start as u64, range.len()), long.get(range)) {
            (Err(error), _) if error.kind() == ErrorKind::Unsupported => {}
            (Err(error), None) => assert_eq!(error.kind(), ErrorKind::UnexpectedEof),
            (read, expected) => assert!(read.ok().as_deref() == expected),
        }
    }
    file.truncate(10).unwrap();
    assert_eq!(contents(&*file), long[..10]);
    file.truncate(20).unwrap();
    assert_eq!(contents(&*file)[10..], [0; 10], "truncated data does not reappear");
    file.allocate(1 << 20).unwrap();
    assert_eq!(file.len().unwrap(), 1 << 20);
    assert!(file.allocated_bytes().unwrap() >= 1 << 20 || cairn_platform::is_portable());
    file.allocate(4096).unwrap();
    assert_eq!(file.len().unwrap(), 1 << 20, "allocating never shortens");
    assert_eq!(contents(&*file)[..10], long[..10]);
}

fn holes(files: &dyn FileSystem, dir: &Path) {
    let file = files.create(&dir.join("holes")).unwrap();
    let block = 65536; // At least the block size of any filesystem.
    file.write_all_vectored_at(&[Bytes::from(vec![7; 4 * block])], 0).unwrap();
    file.allocate(8 * block as u64).unwrap();
    file.sync_data().unwrap();
    let before = file.allocated_bytes().unwrap();
    match file.punch(block as u64, 2 * block as u64) {
        Ok(()) => {}
        Err(error) => return assert_eq!(error.kind(), ErrorKind::Unsupported),
    }
    assert_eq!(file.len().unwrap(), 8 * block as u64, "a punched file is as long as before");
    assert!(file.allocated_bytes().unwrap() <= before - block as u64);
    let visible = contents(&*file);
    assert!(visible[..block].iter().chain(&visible[3 * block..4 * block]).all(|&byte| byte == 7));
    assert!(visible[block..3 * block].iter().chain(&visible[4 * block..]).all(|&byte| byte == 0));
    let next = |offset: usize| match file.next_data(offset as u64) {
        Ok(data) => data,
        Err(error) => panic!("a filesystem that punches holes must support SEEK_DATA: {error}"),
    };
    assert_eq!(next(5), Some(5));
    assert_eq!(next(block), Some(3 * block as u64));
    // A preallocated, unwritten range may count as data after it was read.
    assert!(next(4 * block).is_none_or(|data| data >= 4 * block as u64));
    file.punch(block as u64 - 10, 20).unwrap();
    assert_eq!(
        contents(&*file)[block - 11..block + 1],
        [7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        "holes need not be aligned"
    );
}

fn locks(files: &dyn FileSystem, dir: &Path) {
    let path = dir.join("lock");
    let first = files.create(&path).unwrap();
    assert!(first.try_lock().unwrap());
    let second = files.open(&path).unwrap();
    assert!(!second.try_lock().unwrap());
    drop(first);
    assert!(second.try_lock().unwrap());
}

fn contents(file: &dyn File) -> Vec<u8> {
    let mut buffer = vec![1; file.len().unwrap() as usize];
    file.read_exact_at(&mut buffer, 0).unwrap();
    buffer
}

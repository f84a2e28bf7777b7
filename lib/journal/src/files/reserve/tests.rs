//! The reserve on a simulated disk from which another program takes every free block.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::Entropy;
use cairn_core::entropy::SeededEntropy;

use super::table::{Entry, SLOT_BYTES, Table};
use super::*;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

const ROOT: &str = "/drive";
const SIZE: u64 = LOG_SHARE_BYTES + 4 * MIB;

fn path(name: &str) -> PathBuf {
    Path::new(ROOT).join(name)
}

fn load(disk: &FaultyFs) -> Arc<Reserve> {
    Reserve::load(disk.shared(), Path::new(ROOT)).unwrap()
}

fn drive(seed: u64) -> (FaultyFs, Arc<Reserve>) {
    let disk = FaultyFs::new(seed, FaultPlan::default());
    for directory in ["log", "runs"] {
        disk.create_dir_all(&path(directory)).unwrap();
    }
    let reserve = load(&disk);
    reserve.resize(SIZE, SIZE).unwrap();
    (disk, reserve)
}

fn fill(disk: &FaultyFs, filled: bool) {
    disk.set_plan(FaultPlan { filled, ..FaultPlan::default() });
}

fn read(reserve: &Reserve, name: &str) -> io::Result<Vec<u8>> {
    let file = reserve.open(&path(name))?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

fn write(reserve: &Reserve, name: &str, bytes: &[u8]) -> io::Result<()> {
    let file = reserve.create(&path(name))?;
    file.write_all_vectored_at(&[Bytes::copy_from_slice(bytes)], 0)?;
    file.sync_data()?;
    reserve.sync_dir(path(name).parent().unwrap())
}

#[test]
fn space_of_removed_files_is_reused_and_reads_as_zeros() {
    let (disk, reserve) = drive(1);
    fill(&disk, true);
    for _ in 0..2 * SIZE / (4 * MIB) {
        let file = reserve.create(&path("log/1")).unwrap();
        file.allocate(4 * MIB).unwrap();
        let mut block = [1; 4096];
        file.read_exact_at(&mut block, MIB).unwrap();
        assert_eq!(block, [0; 4096]);
        file.write_all_vectored_at(&[Bytes::from(vec![7; 4096])], MIB).unwrap();
        reserve.remove(&path("log/1")).unwrap();
    }
    assert_eq!(reserve.usage(), ReserveUsage { size_bytes: SIZE, used_bytes: 0, log_bytes: 0 });
}

#[test]
fn runs_cannot_take_the_share_of_the_log() {
    let (disk, reserve) = drive(1);
    fill(&disk, true);
    write(&reserve, "runs/1", &vec![1; 3 << 20]).unwrap();
    assert!(is_full(&write(&reserve, "runs/2", &vec![2; 1 << 20]).unwrap_err()));
    write(&reserve, "log/1", &vec![3; 2 << 20]).unwrap();
}

#[test]
fn removed_file_stays_readable_while_it_is_open() {
    let (disk, reserve) = drive(1);
    fill(&disk, true);
    write(&reserve, "runs/1", b"old").unwrap();
    let open = reserve.open(&path("runs/1")).unwrap();
    reserve.remove(&path("runs/1")).unwrap();
    write(&reserve, "runs/2", b"new").unwrap();
    reserve.resize(0, 0).unwrap();
    let mut bytes = [0; 3];
    open.read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!((&bytes, read(&reserve, "runs/2").unwrap()), (b"old", b"new".to_vec()));
}

#[test]
fn one_damaged_table_copy_loses_nothing_and_two_are_an_error() {
    for slot in [0, 1] {
        let (disk, reserve) = drive(1);
        fill(&disk, true);
        write(&reserve, "log/1", b"kept").unwrap();
        disk.flip_bit(&path(RESERVE_FILE), slot * SLOT_BYTES + 40, 0).unwrap();
        assert_eq!(read(&load(&disk), "log/1").unwrap(), b"kept");
        disk.flip_bit(&path(RESERVE_FILE), (1 - slot) * SLOT_BYTES + 40, 0).unwrap();
        assert_eq!(Reserve::load(disk.shared(), Path::new(ROOT)).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn one_unreadable_table_copy_loses_nothing_and_two_are_an_error() {
    for slot in [0, 1] {
        let (disk, reserve) = drive(1);
        fill(&disk, true);
        write(&reserve, "log/1", b"kept").unwrap();
        disk.crash();
        disk.set_unreadable(&path(RESERVE_FILE), slot * SLOT_BYTES..slot * SLOT_BYTES + 1).unwrap();
        assert_eq!(read(&load(&disk), "log/1").unwrap(), b"kept");
        disk.set_unreadable(&path(RESERVE_FILE), 0..2 * SLOT_BYTES).unwrap();
        assert!(Reserve::load(disk.shared(), Path::new(ROOT)).is_err());
    }
}

#[test]
fn table_has_the_documented_layout() {
    let entry = Entry { name: "a".into(), prefix_bytes: 2, stored_bytes: 3, extents: vec![4..5, 6..7] };
    let bytes = Table { sequence: 9, entries: vec![entry] }.encode();
    let numbers = [1u64, 9, 65, 1, 2, 3, 2, 4, 5, 6, 7].map(u64::to_be_bytes).concat();
    let covered = [b"CAIRNRSV", &numbers[..], b"a"].concat();
    assert_eq!(bytes, [&covered[..], blake3::hash(&covered).as_bytes()].concat());
}

/// For each file name, the contents that it may have after a crash. `None` allows anything, because the file was being written or
/// removed.
type Expected = BTreeMap<String, Option<Vec<Vec<u8>>>>;

/// One random change. The disk fills and empties at random moments, also in the middle of a file.
fn step(disk: &FaultyFs, reserve: &Reserve, entropy: &dyn Entropy, expected: &mut Expected) -> io::Result<()> {
    let below = |bound: u64| entropy.next_u64() % bound;
    let mut bytes = vec![0; 1 + below(150_000) as usize];
    bytes.chunks_mut(1000).for_each(|chunk| chunk.fill(entropy.next_u64() as u8));
    fill(disk, below(3) > 0);
    let name = ["log/1", "log/2", "runs/1", "runs/2", "member"][below(5) as usize];
    let replaces = name == "member";
    let written = if replaces { "member.new" } else { name };
    if expected.insert(written.to_owned(), None).is_some() {
        match reserve.remove(&path(written)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    let file = reserve.create(&path(written))?;
    let (front, back) = bytes.split_at(if replaces { bytes.len() } else { bytes.len() / 3 });
    let preallocated = name.starts_with("log");
    if preallocated {
        file.allocate(200_000)?;
    }
    file.write_all_vectored_at(&[Bytes::copy_from_slice(front)], 0)?;
    fill(disk, below(2) > 0);
    file.write_all_vectored_at(&[Bytes::copy_from_slice(back)], front.len() as u64)?;
    if preallocated {
        file.truncate(bytes.len() as u64)?;
    }
    file.sync_data()?;
    if replaces {
        if let Some(Some(contents)) = expected.get_mut(name) {
            contents.push(bytes.clone());
        }
        reserve.rename(&path(written), &path(name))?;
    }
    reserve.sync_dir(path(name).parent().unwrap())?;
    expected.insert(name.to_owned(), Some(vec![bytes]));
    Ok(())
}

#[test]
fn synced_files_survive_a_power_cut_at_any_point() {
    let mut stored = 0;
    for seed in 0..40 {
        let (disk, mut reserve) = drive(seed);
        let (entropy, mut expected) = (SeededEntropy::new(seed), Expected::new());
        for _ in 0..6 {
            disk.power_off_after(entropy.next_u64() % 80);
            let error =
                std::iter::repeat_with(|| step(&disk, &reserve, &*entropy, &mut expected)).find_map(Result::err);
            assert!(!is_full(&error.unwrap()), "seed {seed}");
            disk.crash();
            reserve = load(&disk);
            stored += reserve.usage().used_bytes;
            for (name, contents) in &expected {
                let Some(contents) = contents else { continue };
                assert!(contents.contains(&read(&reserve, name).unwrap()), "seed {seed}: {name}");
                let listed = reserve.list(path(name).parent().unwrap()).unwrap();
                assert_eq!(listed.iter().filter(|entry| path(name).ends_with(&entry.name)).count(), 1, "seed {seed}");
            }
        }
    }
    assert!(stored > 0, "the reserve was never used");
}

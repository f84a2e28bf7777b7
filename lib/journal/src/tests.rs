//! Helpers for journal tests on the simulated filesystem.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::WallTime;
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;

use crate::{
    Append, BodyReader, Damage, Journal, JournalError, Options, OwnerKind, RecordHeader, RecordInfo, RecordLocation,
    RecordName, RecoveryHandler, RecoveryReport,
};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

mod crash;
mod damage;
mod index_file;
mod lifecycle;
mod punch_batches;
mod shared_blocks;
mod threads;
mod versions;

pub(crate) const OWNER: OwnerKind = OwnerKind(*b"test\0\0\0\0");

pub(crate) fn dir() -> PathBuf {
    PathBuf::from("/drive/journal")
}

pub(crate) fn disk(seed: u64) -> FaultyFs {
    FaultyFs::new(seed, FaultPlan::default())
}

pub(crate) fn options(seed: u64, segment_bytes: u64) -> Options {
    cairn_core::checks::enable_expensive();
    let clock = ManualClock::at(WallTime(1_000));
    Options { segment_bytes, open_files_max: 3, ..Options::new(OWNER, clock, SeededEntropy::new(seed)) }
}

pub(crate) fn name(number: u64) -> RecordName {
    RecordName::new(&number.to_be_bytes())
}

pub(crate) fn body(number: u64, length: usize) -> Vec<u8> {
    (0..length as u64).map(|at| (number.wrapping_mul(31).wrapping_add(at * 7 + at / 251)) as u8).collect()
}

/// A record whose header is the hash of its body.
pub(crate) fn append(number: u64, length: usize) -> Append {
    let body = Bytes::from(body(number, length));
    let header = Bytes::copy_from_slice(blake3::hash(&body).as_bytes());
    let middle = length / 2;
    Append::new(name(number), header, vec![body.slice(..middle), body.slice(middle..)])
}

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    pub found: BTreeMap<RecordName, RecordInfo>,
    pub duplicates: Vec<RecordInfo>,
    pub damage: Vec<Damage>,
    pub verified: usize,
}

impl RecoveryHandler for Recorder {
    fn verify(&mut self, record: &RecordHeader, body: &BodyReader<'_>) -> bool {
        self.verified += 1;
        let mut hasher = blake3::Hasher::new();
        let mut at = 0;
        while at < body.body_bytes() {
            let end = (at + 5000).min(body.body_bytes());
            let Ok(bytes) = body.read(at..end) else { return false };
            hasher.update(&bytes);
            at = end;
        }
        hasher.finalize().as_bytes()[..] == record.header[..]
    }

    fn found(&mut self, record: &RecordInfo) {
        if self.found.insert(record.name, *record).is_some() {
            self.duplicates.push(*record);
        }
    }

    fn damaged(&mut self, damage: &Damage) {
        self.damage.push(*damage);
    }
}

pub(crate) fn try_open(
    files: &FaultyFs,
    options: Options,
) -> Result<(Journal, RecoveryReport, Recorder), JournalError> {
    let mut recorder = Recorder::default();
    let (journal, recovery) = Journal::open(files.shared(), &dir(), options, &mut recorder)?;
    // Check that the power is still on: `open` succeeds even if the power fails while it writes the index file.
    crate::FileSystem::list(files, &dir()).map_err(|source| JournalError::io("list", &dir(), source))?;
    let usage = journal.usage();
    assert_eq!(recorder.duplicates, []);
    assert_eq!(recovery.records, recorder.found.len() as u64);
    assert_eq!(usage.live_records, recovery.records);
    let live: u64 = recorder.found.values().map(|info| info.location.stored_bytes()).sum();
    assert_eq!(usage.live_bytes, live);
    check_usage(&journal, files);
    Ok((journal, recovery, recorder))
}

pub(crate) fn open(files: &FaultyFs) -> (Journal, RecoveryReport, Recorder) {
    try_open(files, options(1, 1 << 20)).unwrap()
}

/// Checks that the usage figures add up and match the filesystem.
pub(crate) fn check_usage(journal: &Journal, files: &FaultyFs) {
    let usage = journal.usage();
    let parts = usage.live_bytes + usage.punched_bytes + usage.damaged_bytes + usage.overhead_bytes;
    assert_eq!(usage.length_bytes, parts + usage.unused_bytes);
    let length = |ordinal: &u32| segment_file(files, *ordinal).len().unwrap();
    assert_eq!(usage.length_bytes, journal.reader().segments().iter().map(length).sum::<u64>());
}

pub(crate) fn segment_path(ordinal: u32) -> PathBuf {
    dir().join(crate::format::segment_file_name(ordinal))
}

pub(crate) fn segment_file(files: &FaultyFs, ordinal: u32) -> Arc<dyn crate::File> {
    crate::FileSystem::open(files, &segment_path(ordinal)).unwrap()
}

/// Checks a record through every read method.
pub(crate) fn check_record(journal: &Journal, location: RecordLocation, number: u64, length: usize) {
    let reader = journal.reader();
    let expected = body(number, length);
    let record = reader.read_record(location, &name(number)).unwrap();
    assert_eq!(record.body, expected, "record {number}");
    assert_eq!(record.header, reader.read_header(location, &name(number)).unwrap());
    assert_eq!(record.header.info.location, location);
    assert_eq!(reader.read_record_direct(location, &name(number)).unwrap(), record);
    assert_eq!(reader.read_record_cached(location, &name(number)).unwrap().unwrap(), record);
    assert_eq!(reader.read_header_cached(location, &name(number)).unwrap().unwrap(), record.header);
    let start = record.header.info.body_start;
    let middle = start + length as u64 / 3;
    assert_eq!(reader.read(location, middle..location.length).unwrap(), expected[length / 3..]);
    assert_eq!(reader.read_cached(location, start..middle).unwrap(), expected[..length / 3]);
}

pub(crate) fn overwrite(files: &FaultyFs, path: &Path, offset: u64, bytes: &[u8]) {
    let file = crate::FileSystem::open(files, path).unwrap();
    file.write_all_vectored_at(&[Bytes::copy_from_slice(bytes)], offset).unwrap();
    file.sync_data().unwrap();
}

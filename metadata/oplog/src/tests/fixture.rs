//! A test fixture: a set of drives, each with its own simulated filesystem.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ClusterId, DriveId, Entropy, NodeId, WallTime};
use cairn_journal::{FileSystem, WriterMode};
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};

use crate::{LogDrive, LogIdentity, LogRecord, OpLog, OpLogError, Options, Recovered, VoterId};

pub(super) fn identity() -> LogIdentity {
    LogIdentity { cluster: ClusterId(1), node: NodeId(2), voter: VoterId(3) }
}

fn options(clock: Arc<ManualClock>) -> Options {
    let mut options = Options::new(clock);
    options.copies_wanted = 3;
    options.segment_bytes = 128 << 10;
    options
}

pub(super) struct Fixture {
    pub disks: Vec<(DriveId, FaultyFs)>,
    /// A drive that contains another node's log.
    pub foreign: Option<ForeignDrive>,
    pub entropy: Arc<SeededEntropy>,
    pub options: Options,
    pub clock: Arc<ManualClock>,
    seed: u64,
    drives_created: u64,
}

pub(super) struct ForeignDrive {
    pub id: DriveId,
    disk: FaultyFs,
    log: Vec<(String, Vec<u8>)>,
}

impl ForeignDrive {
    fn drive(&self) -> LogDrive {
        LogDrive { id: self.id, dir: "/drive".into(), files: self.disk.shared() }
    }

    /// Whether the foreign log is byte-for-byte unchanged.
    pub fn is_untouched(&self) -> bool {
        bytes_of(&self.disk) == self.log
    }
}

impl Fixture {
    pub fn new(seed: u64, count: u64) -> Self {
        cairn_core::checks::enable_expensive();
        let (clock, entropy) = (ManualClock::at(WallTime(1)), SeededEntropy::new(seed));
        let options = options(clock.clone());
        let mut fixture = Self { disks: Vec::new(), foreign: None, entropy, options, clock, seed, drives_created: 0 };
        (0..count).for_each(|_| fixture.add());
        fixture
    }

    pub fn add(&mut self) {
        self.drives_created += 1;
        let id = DriveId(self.drives_created);
        self.disks.push((id, FaultyFs::new(self.seed ^ (id.0 << 32), FaultPlan::default())));
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.entropy.next_u64() % bound
    }

    /// Adds a drive that contains another node's log.
    pub async fn add_foreign_drive(&mut self) {
        let id = DriveId(900);
        let disk = FaultyFs::new(self.seed ^ id.0, FaultPlan::default());
        let mut foreign = ForeignDrive { id, disk, log: Vec::new() };
        let other_identity = LogIdentity { node: NodeId(20), voter: VoterId(30), ..identity() };
        let options = Options { initialized: false, copies_wanted: 1, ..self.options.clone() };
        let drives = vec![foreign.drive()];
        let (log, _) =
            OpLog::open(drives, other_identity, options, self.entropy.clone(), WriterMode::Task).await.unwrap();
        log.append(vec![entries(0, &["of another node"])]).unwrap().await.unwrap();
        log.close().await.unwrap();
        foreign.log = bytes_of(&foreign.disk);
        self.foreign = Some(foreign);
    }

    pub async fn open(&self) -> Result<(OpLog, Recovered), OpLogError> {
        self.open_with(|_| true).await
    }

    pub async fn open_with(&self, is_available: impl Fn(DriveId) -> bool) -> Result<(OpLog, Recovered), OpLogError> {
        let own = self.log_drives().into_iter().filter(|drive| is_available(drive.id));
        let drives = own.chain(self.foreign.as_ref().map(ForeignDrive::drive)).collect();
        OpLog::open(drives, identity(), self.options.clone(), self.entropy.clone(), WriterMode::Task).await
    }

    pub fn log_drives(&self) -> Vec<LogDrive> {
        let drive = |(id, disk): &(DriveId, FaultyFs)| LogDrive { id: *id, dir: "/drive".into(), files: disk.shared() };
        self.disks.iter().map(drive).collect()
    }

    pub fn disk(&self, id: u64) -> &FaultyFs {
        &self.disks.iter().find(|(drive, _)| drive.0 == id).unwrap().1
    }

    pub fn crash(&self) {
        for (_, disk) in &self.disks {
            disk.crash();
            disk.stop_faults();
            disk.set_plan(FaultPlan::default());
        }
    }
}

/// The names and contents of all files in a drive's log directory.
pub(super) fn bytes_of(disk: &FaultyFs) -> Vec<(String, Vec<u8>)> {
    let dir = Path::new("/drive/log");
    let names = disk.list(dir).unwrap();
    let read = names.into_iter().map(|entry| {
        let file = disk.open(&dir.join(&entry.name)).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        (entry.name, bytes)
    });
    read.collect()
}

pub(super) fn entries(first_index: u64, texts: &[&str]) -> LogRecord {
    let entries = texts.iter().map(|text| Bytes::copy_from_slice(text.as_bytes())).collect();
    LogRecord::Append { first_index, entries }
}

pub(super) fn vote(text: &str) -> LogRecord {
    LogRecord::Vote { payload: Bytes::copy_from_slice(text.as_bytes()) }
}

pub(super) async fn read_all(recovered: &mut Recovered) -> Vec<LogRecord> {
    let mut records = Vec::new();
    while let Some(record) = recovered.next().await.unwrap() {
        records.push(record);
    }
    records
}

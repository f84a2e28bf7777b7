//! Helpers for tests of a drive on real and simulated disks.

mod crashes;
mod faults;
mod indexes;
mod long_reads;
mod model;
mod races;
mod rewrites;
mod stalls;
mod suite;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_core::chunk_store::ChunkStat;
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{ClusterId, NodeId, WallTime};
use cairn_journal::files::FileSystem;
use cairn_test_support::faulty_fs::{FaultPlan, FaultyFs};
use tokio::runtime::Runtime;

use super::*;
use crate::identity::{DriveClass, DriveIdentity, Formation};
use crate::options::IndexKind;

const DRIVE: DriveId = DriveId(0xD);

/// Uses small segments, so that a few chunks fill one.
fn options(writer_mode: WriterMode, index: IndexKind) -> DriveOptions {
    DriveOptions {
        writer_mode,
        index,
        segment_bytes: Some(128 * 1024),
        reserve_bytes: Some(0),
        head_cache_bytes: 64 * 1024,
        ..DriveOptions::default()
    }
}

fn simulated() -> DriveOptions {
    options(WriterMode::Task, IndexKind::Memory)
}

fn format(files: Arc<dyn FileSystem>, path: &Path) -> Arc<DriveDir> {
    let identity = DriveIdentity {
        cluster: ClusterId(1),
        node: NodeId(2),
        drive: DRIVE,
        state: Formation::Formed,
        created: WallTime(3),
        slot: None,
        class: DriveClass::Data,
    };
    Arc::new(DriveDir::format(files, path, identity).unwrap())
}

fn open(dir: Arc<DriveDir>, options: &DriveOptions, seed: u64) -> Result<Arc<Drive>, OpenError> {
    Drive::open(dir, options, ManualClock::at(WallTime(5)), SeededEntropy::new(seed))
}

fn one_thread() -> Runtime {
    tokio::runtime::Builder::new_current_thread().build().unwrap()
}

/// A drive on a simulated disk that can be reopened.
struct Simulated {
    files: FaultyFs,
    path: PathBuf,
}

impl Simulated {
    fn new(seed: u64, plan: FaultPlan) -> Self {
        let files = FaultyFs::new(seed, plan);
        let path = PathBuf::from("/drive");
        drop(format(files.shared(), &path));
        Self { files, path }
    }

    fn dir(&self) -> Arc<DriveDir> {
        Arc::new(DriveDir::open(self.files.shared(), &self.path).unwrap())
    }

    fn open(&self, seed: u64) -> Arc<Drive> {
        self.try_open(seed).unwrap()
    }

    fn try_open(&self, seed: u64) -> Result<Arc<Drive>, Box<dyn std::error::Error>> {
        let dir = Arc::new(DriveDir::open(self.files.shared(), &self.path)?);
        Ok(open(dir, &simulated(), seed)?)
    }

    /// The segment files, in order.
    fn segments(&self) -> Vec<PathBuf> {
        let chunks = self.path.join("chunks");
        let names = self.files.list(&chunks).unwrap().into_iter().map(|entry| entry.name);
        names.filter(|name| name.ends_with(".segment")).map(|name| chunks.join(name)).collect()
    }

    /// Flips a bit in the journal's index file, if there is one.
    fn damage_index_file(&self, salt: u64) {
        let path = self.path.join("chunks/segments.index");
        if let Ok(length @ 1..) = self.files.open(&path).and_then(|file| file.len()) {
            self.files.flip_bit(&path, salt % length, salt as u8).unwrap();
        }
    }

    /// Asserts that the durable state gives the same chunk index whether or not the index file is damaged.
    async fn assert_index_file_is_disposable(&self, salt: u64) {
        let mut indexes = Vec::new();
        for is_damaged in [false, true] {
            let files = FaultyFs::from_snapshot(salt, FaultPlan::default(), self.files.snapshot());
            let copy = Self { files, path: self.path.clone() };
            if is_damaged {
                copy.damage_index_file(salt.wrapping_mul(0x9E37_79B9_7F4A_7C15));
            }
            let drive = copy.open(salt);
            assert_consistent(&drive).await;
            indexes.push(drive.inner.index.page(None, usize::MAX).unwrap());
        }
        assert_eq!(indexes[0], indexes[1]);
    }

    /// Returns the file and offset at which `bytes` are stored.
    fn find(&self, bytes: &[u8]) -> (PathBuf, u64) {
        for path in self.segments() {
            let file = self.files.open(&path).unwrap();
            let mut content = vec![0; file.len().unwrap() as usize];
            file.read_exact_at(&mut content, 0).unwrap();
            if let Some(at) = content.windows(bytes.len()).position(|window| window == bytes) {
                return (path, at as u64);
            }
        }
        panic!("the bytes were not found in any segment");
    }
}

async fn listed(store: &dyn ChunkStore) -> Vec<ChunkStat> {
    store.list(None, usize::MAX).await.unwrap()
}

/// Asserts that the index, the totals and the journal agree.
async fn assert_consistent(drive: &Drive) {
    let (stats, health) = (listed(drive).await, drive.health());
    assert_eq!(health.chunks, stats.len() as u64);
    assert_eq!(health.live_bytes, stats.iter().map(|stat| stat.stored_bytes).sum::<u64>());
    let usage = drive.inner.journal.usage();
    assert_eq!((usage.live_records, usage.live_bytes), (health.chunks, health.live_bytes));
}

fn bytes_of(name: &ChunkName, length: usize) -> Bytes {
    cairn_test_support::chunk_conformance::bytes(name, length)
}

//! In-memory drives with fault injection.
//!
//! [`MemoryDrive`] implements [`ChunkStore`](cairn_core::ChunkStore) without durability. [`MemoryDrives`] is a set of
//! them with a placement ring. [`FaultLog`] records the faults that readers report.

mod memory_drive;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::{
    ChunkError, ChunkStore, DriveId, Drives, FaultReporter, NodeId, Ring, RingDrive, SessionId, StripeId, WriteId,
};

pub use memory_drive::{DriveFault, MemoryDrive};

#[derive(Debug)]
pub struct MemoryDrives {
    pub drives: Arc<Drives>,
    /// The concrete drives, for injecting faults.
    pub each: Vec<Arc<MemoryDrive>>,
    pub ring: Ring,
    next_write: AtomicU64,
}

impl MemoryDrives {
    /// Creates drives with ids starting at 1.
    pub fn new(count: usize) -> Self {
        let each: Vec<_> = (1..=count as u64).map(|id| MemoryDrive::new(DriveId(id))).collect();
        let ring = Ring::new(each.iter().map(|drive| RingDrive {
            drive: drive.drive(),
            node: NodeId(1),
            zone: String::new(),
            weight: 1,
        }));
        let drives = Drives::new(each.iter().map(|drive| drive.clone() as Arc<dyn ChunkStore>));
        Self { drives, each, ring, next_write: AtomicU64::new(1) }
    }

    pub fn drive(&self, id: DriveId) -> &Arc<MemoryDrive> {
        self.each.iter().find(|drive| drive.drive() == id).expect("the drive exists")
    }

    pub fn next_write_id(&self) -> WriteId {
        WriteId { session: SessionId(1), counter: self.next_write.fetch_add(1, Ordering::Relaxed) }
    }
}

#[derive(Debug, Default)]
pub struct FaultLog {
    reports: Mutex<Vec<(StripeId, u8, DriveId, ChunkError)>>,
}

impl FaultLog {
    /// Returns and clears the reports.
    pub fn take(&self) -> Vec<(StripeId, u8, DriveId, ChunkError)> {
        std::mem::take(&mut *self.reports.lock())
    }
}

impl FaultReporter for FaultLog {
    fn report(&self, stripe: StripeId, position: u8, drive: DriveId, error: &ChunkError) {
        let mut reports = self.reports.lock();
        reports.push((stripe, position, drive, error.clone()));
    }
}

pub fn seeded_bytes(seed: u64, length: usize) -> Bytes {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_be_bytes()).finalize_xof().fill(&mut bytes);
    Bytes::from(bytes)
}

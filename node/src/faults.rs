//! A node's evidence of faults: the error counts of its drives, and the damaged chunks that it knows of (`docs/design/repair.md#the-condition-of-a-drive`).
//!
//! A drive that fails cannot record that itself, so every data drive has a copy of the whole record, and the newest copy is used.
//! The record in memory survives an in-process restart, so errors are kept even if a start fails before it can store them.

pub(crate) mod condition;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::drive::DriveCondition;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::{ChunkName, ChunkStore as _, DriveId, NodeId, StripeId, WriteId};
use cairn_repair::scan::blocks::BadBlocks;
use cairn_repair::scan::damage::DamageSet;
use cairn_storage_node::{Drive, DriveClass, DriveDir, ErrorCounter, ErrorCounts};
use minicbor::{Decode, Encode};
use tokio::sync::Notify;

use self::condition::Evidence;

const VERSION: u8 = 1;

/// Room for 15,000 or more damaged chunks of typical size. A scrub finds any others again.
const DAMAGE_BYTES_MAX: usize = 1 << 20;
const FILE_BYTES_MAX: u64 = 2 << 20;

/// With more drives than this in the fault record, the error counts of absent drives are dropped.
const DRIVES_MAX: usize = 1024;

/// How long a caller waits for a drive that may hang. The write continues afterwards.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// After this many consecutive failures, a drive's copy of the record is no longer written. Otherwise the writes would never end,
/// because each failure changes the error counts.
const STORE_FAILURES_MAX: u32 = 5;

/// The errors of a drive since an operator last cleared them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct DriveErrors {
    #[n(0)]
    pub read: u64,
    #[n(1)]
    pub write: u64,
    /// Chunks that failed verification.
    #[n(2)]
    pub checksum: u64,
    /// The number of times that the drive was opened and then had at least one write error. This counts incidents, whereas one
    /// incident usually adds several errors to `write`.
    #[n(3)]
    pub write_failures: u32,
    /// Copies of log groups and of runs that failed verification.
    #[n(4)]
    pub metadata_checksum: u64,
}

/// The file, which `docs/formats/drive.md` describes.
#[derive(Debug, PartialEq, Eq, Encode, Decode)]
struct Contents {
    #[n(0)]
    node: NodeId,
    #[n(1)]
    sequence: u64,
    #[n(2)]
    drives: BTreeMap<DriveId, DriveErrors>,
    #[n(3)]
    damaged: Vec<(StripeId, u8, WriteId, Option<BadBlocks>)>,
    #[n(4)]
    is_truncated: bool,
}

impl Contents {
    fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        minicbor::encode(self, &mut bytes).expect("writing to memory cannot fail");
        bytes.extend(blake3::hash(&bytes).as_bytes());
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (body, _) = bytes.split_last_chunk::<32>().filter(|(body, checksum)| blake3::hash(body) == **checksum)?;
        minicbor::decode(body.strip_prefix(&[VERSION])?).ok()
    }
}

#[derive(Debug, Default)]
pub struct FaultRecord {
    pub(crate) damage: Arc<DamageSet>,
    state: Mutex<State>,
    reopen: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The version of the record, which rises with each change. It is zero until there is something to store.
    sequence: u64,
    damage_version: u64,
    drives: BTreeMap<DriveId, DriveErrors>,
    open: BTreeMap<DriveId, OpenDir>,
    has_new_write_failure: bool,
    /// There were copies of the record, but none was intact.
    is_lost: bool,
}

#[derive(Debug)]
struct OpenDir {
    counter: Arc<ErrorCounter>,
    has_write_failure: bool,
    /// Locked while the drive's copy of the fault record is written.
    copy: Arc<tokio::sync::Mutex<StoredCopy>>,
}

#[derive(Debug, Default)]
struct StoredCopy {
    sequence: u64,
    consecutive_failures: u32,
}

impl FaultRecord {
    /// Reads the record from data drives that have just been locked, and stops watching the directories of the previous start.
    pub(crate) fn load(&self, dirs: &[Arc<DriveDir>]) {
        let mut copies = Vec::new();
        let mut has_damaged_copy = false;
        for dir in dirs {
            match dir.read_fault_record(FILE_BYTES_MAX).map(|file| file.map(|bytes| Contents::from_bytes(&bytes))) {
                Ok(None) => {}
                Ok(Some(Some(copy))) => copies.extend((copy.node == dir.identity().node).then_some(copy)),
                failed => {
                    tracing::warn!(path = %dir.path().display(), error = ?failed.err(), "ignoring a damaged copy of the fault record");
                    has_damaged_copy = true;
                }
            }
        }
        let mut state = self.current();
        state.open.clear();
        state.is_lost = has_damaged_copy && copies.is_empty();
        state.sequence += u64::from(state.is_lost);
        if let Some(newest) =
            copies.into_iter().filter(|copy| copy.sequence > state.sequence).max_by_key(|copy| copy.sequence)
        {
            state.sequence = newest.sequence;
            state.drives = newest.drives;
            let damaged = newest.damaged.into_iter();
            let damaged = damaged
                .map(|(stripe, position, write, blocks)| (ChunkName { stripe, position, write }, blocks.map(Arc::new)));
            self.damage.restore(damaged.collect(), newest.is_truncated);
        }
        if state.drives.len() > DRIVES_MAX {
            state.drives.retain(|drive, _| dirs.iter().any(|dir| dir.identity().drive == *drive));
        }
    }

    /// Starts counting the errors of a directory that has just been opened.
    pub(crate) fn watch(&self, dir: &DriveDir) {
        let drive = dir.identity().drive;
        let mut state = self.current();
        state.drives.entry(drive).or_default();
        state
            .open
            .insert(drive, OpenDir { counter: dir.errors().clone(), has_write_failure: false, copy: Arc::default() });
    }

    /// Removes repeatedly failing drives from the log and from placement. Data drives are removed only if at least half of them
    /// remain. A metadata drive is always removed, because the data drives can take its place.
    pub(crate) fn drop_failing_drives(&self, dirs: &[Arc<DriveDir>], data_drives: usize) {
        let errors = self.errors();
        let is_failed = |dir: &DriveDir, can_be_dropped: bool| {
            let errors = errors.get(&dir.identity().drive).copied().unwrap_or_default();
            condition::decide(Evidence { errors, can_be_dropped, ..Evidence::default() }) == DriveCondition::Failed
        };
        let remains = |dir: &DriveDir| dir.unwritable().is_none() && !is_failed(dir, true);
        let remaining = dirs.iter().filter(|dir| dir.identity().class == DriveClass::Data && remains(dir)).count();
        for dir in dirs {
            let identity = dir.identity();
            if is_failed(dir, identity.class == DriveClass::Metadata || 2 * remaining >= data_drives) {
                let reason = format!(
                    "writes to it have failed repeatedly, so it waits for `cairn drive clear {}`",
                    identity.drive
                );
                tracing::error!(path = %dir.path().display(), reason, "a drive is no longer written to");
                dir.set_dropped(Fault::new(FaultKind::Failed, reason));
            }
        }
    }

    /// Locks the state, and adds to it the drive errors that have occurred since the last call.
    fn current(&self) -> MutexGuard<'_, State> {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        for (drive, open) in &mut state.open {
            let new = open.counter.take();
            let is_new_failure = new.write > 0 && !std::mem::replace(&mut open.has_write_failure, true);
            let errors = state.drives.entry(*drive).or_default();
            errors.read += new.read;
            errors.write += new.write;
            errors.checksum += new.checksum;
            errors.write_failures += u32::from(is_new_failure);
            state.has_new_write_failure |= is_new_failure;
            state.sequence += u64::from(new != ErrorCounts::default());
        }
        let version = self.damage.version();
        state.sequence += u64::from(std::mem::replace(&mut state.damage_version, version) != version);
        guard
    }

    pub(crate) fn errors(&self) -> BTreeMap<DriveId, DriveErrors> {
        self.current().drives.clone()
    }

    /// Whether all stored copies of the record were damaged. Only a scrub can then find the damaged chunks that it listed.
    pub(crate) fn is_lost(&self) -> bool {
        self.current().is_lost
    }

    /// Whether any drive has begun to fail writes since the last call. A drive counts once each time it is opened.
    pub(crate) fn take_write_failure(&self) -> bool {
        std::mem::take(&mut self.current().has_new_write_failure)
    }

    /// Whether a write to the drive has failed since it was opened.
    pub(crate) fn has_write_failure(&self, drive: DriveId) -> bool {
        self.current().open.get(&drive).is_some_and(|open| open.has_write_failure)
    }

    pub(crate) fn count_damaged_metadata(&self, drive: DriveId, copies: u64) {
        let mut state = self.current();
        state.drives.entry(drive).or_default().metadata_checksum += copies;
        state.sequence += 1;
    }

    pub(crate) fn clear(&self, drive: DriveId) {
        let mut state = self.current();
        state.drives.insert(drive, DriveErrors::default());
        state.sequence += 1;
    }

    pub(crate) fn request_reopen(&self) {
        self.reopen.notify_one();
    }

    /// Completes when the node must reopen its drives, to use a drive again whose errors an operator has cleared.
    pub async fn reopen_requested(&self) {
        self.reopen.notified().await;
    }

    /// Updates one drive's copy of the fault record. The other drives have copies too, so a failure is only logged.
    pub(crate) async fn store_on(&self, drive: Arc<Drive>) {
        let id = drive.drive();
        let copy = self.current().open.get(&id).map(|open| open.copy.clone());
        let can_store = !drive.is_detached() && !drive.is_hung() && drive.dir().unwritable().is_none();
        let Some(copy) = copy.filter(|_| can_store) else { return };
        let storing = async {
            let mut copy = copy.lock_owned().await;
            if copy.sequence == self.current().sequence || copy.consecutive_failures >= STORE_FAILURES_MAX {
                return Ok(());
            }
            let contents = self.contents(drive.dir().identity().node);
            let writing = async move {
                match drive.store_fault_record(contents.to_bytes()).await {
                    Ok(()) => *copy = StoredCopy { sequence: contents.sequence, consecutive_failures: 0 },
                    Err(error) => {
                        tracing::warn!(%error, "cannot write a copy of the fault record");
                        copy.consecutive_failures += 1;
                    }
                }
            };
            tokio::spawn(writing).await
        };
        if !matches!(tokio::time::timeout(STORE_TIMEOUT, storing).await, Ok(Ok(()))) {
            tracing::debug!(drive = %id, "a copy of the fault record was not written in time");
        }
    }

    fn contents(&self, node: NodeId) -> Contents {
        let state = self.current();
        let drives = state.drives.clone();
        let mut contents = Contents {
            node,
            sequence: state.sequence,
            drives,
            damaged: Vec::new(),
            is_truncated: self.damage.is_truncated(),
        };
        drop(state);
        let mut bytes = 0;
        for (ChunkName { stripe, position, write }, blocks) in self.damage.snapshot() {
            let entry = (stripe, position, write, blocks.as_deref().cloned());
            bytes += minicbor::to_vec(&entry).expect("writing to memory cannot fail").len();
            if bytes > DAMAGE_BYTES_MAX {
                contents.is_truncated = true;
                break;
            }
            contents.damaged.push(entry);
        }
        contents
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::SessionId;

    use super::*;

    fn with_damage(chunks: u64, blocks: BadBlocks) -> Contents {
        let record = FaultRecord::default();
        let blocks = Arc::new(blocks);
        let writes = (0..chunks).map(|counter| WriteId { session: SessionId(7), counter });
        let names = writes.map(|write| ChunkName { stripe: StripeId(write), position: 1, write });
        record.damage.restore(names.map(|name| (name, Some(blocks.clone()))).collect(), false);
        record.clear(DriveId(3));
        record.contents(NodeId(2))
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let contents = with_damage(2, [3, 70].into_iter().collect());
        let bytes = contents.to_bytes();
        assert_eq!(Contents::from_bytes(&bytes), Some(contents));
        for bit in 0..8 * bytes.len() {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Contents::from_bytes(&damaged), None, "bit {bit}");
        }
    }

    #[test]
    fn file_is_bounded_if_nearly_every_block_is_bad() {
        let contents = with_damage(10_000, (1..4096).collect());
        assert!(contents.is_truncated && contents.to_bytes().len() as u64 <= FILE_BYTES_MAX);
    }
}

//! Copies of object data at the location of the external backup (`docs/design/backup.md#objects`).
//!
//! A **pack** is a file there that holds many extents. New extents wait in an upload queue. A **cut** is a log index.
//! The extents queued at that index are kept until they are uploaded, even if deleted. The cut is then a restore point.

use cairn_core::{ExtentId, LogIndex, WallTime, WriteId};
use minicbor::{Decode, Encode};

use crate::arithmetic::{Arithmetic, OutOfRange};
use crate::row::{Row, Table, cbor_row};
use crate::rows::backup::{BackupRow, BackupTarget, LogPoint};
use crate::source::{RowError, RowSource};

/// Everything that is needed to find and authenticate a pack, besides the backup key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct PackFile {
    #[n(0)]
    pub id: WriteId,
    /// Derived from the backup key and the pack's contents, and so identifies both.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub salt: [u8; 16],
    /// The size of the file.
    #[n(2)]
    pub bytes: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PackPosition {
    #[n(0)]
    pub pack: WriteId,
    /// In the decrypted contents.
    #[n(1)]
    pub offset: u32,
}

impl PackPosition {
    pub fn row(&self, rows: &(impl RowSource + ?Sized)) -> Result<PackRow, RowError> {
        PackRow::require(rows, &self.pack)
    }

    /// Whether the copy can be read, as far as the rows know.
    pub fn is_usable(&self, rows: &(impl RowSource + ?Sized)) -> Result<bool, RowError> {
        Ok(!self.row(rows)?.is_lost && BackupRow::of(rows, BackupTarget::External)?.enabled)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum ExtentCopy {
    /// The extent awaits its upload, and has a [`CopyQueueRow`] at this index.
    #[n(0)]
    Queued(#[n(0)] LogIndex),
    #[n(1)]
    Packed(#[n(0)] PackPosition),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct PackRow {
    #[n(0)]
    pub file: PackFile,
    /// The entry that added the row.
    #[n(1)]
    pub created: LogPoint,
    /// The timeline (history of the cluster) that wrote the pack. `None` if the pack was discovered at the backup location.
    #[n(2)]
    pub timeline: Option<LogIndex>,
    /// The size of the extents that refer to it.
    #[n(3)]
    pub live_bytes: u64,
    /// The part of `live_bytes` that has no local copy, because it is in a remote storage class.
    #[n(4)]
    pub remote_bytes: u64,
    /// Whether the file was last found missing or damaged.
    #[n(5)]
    pub is_lost: bool,
    /// No extent refers to it at this or any later index.
    #[n(6)]
    pub dead_since: Option<LogIndex>,
}

impl Row for PackRow {
    const TABLE: Table = Table::Pack;
    type Key = WriteId;

    fn weight(&self) -> usize {
        128
    }

    cbor_row!();
}

/// An extent that awaits its upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct CopyQueueRow {
    /// Whether the extent was deleted after a cut. This row then holds its last reference.
    #[n(0)]
    pub is_kept: bool,
}

impl Row for CopyQueueRow {
    const TABLE: Table = Table::CopyQueue;
    type Key = (LogIndex, ExtentId);

    cbor_row!();
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Cut {
    #[n(0)]
    pub point: LogPoint,
    /// The size of the extents that are queued up to the cut's index. The cut is finished when this reaches zero.
    #[n(1)]
    pub pending_bytes: u64,
    /// The limit on deleted data that is kept only for this cut. If it is exceeded, the cut is abandoned.
    #[n(2)]
    pub kept_bytes_max: u64,
    /// Whether every extent that existed at the cut's index is inline, copied or still pending.
    #[n(3)]
    pub is_complete: bool,
    /// The lowest and the highest id of the packs that have received this cut's extents.
    #[n(4)]
    pub packs: Option<(WriteId, WriteId)>,
}

/// Sums over the [`PackRow`]s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct PackTotals {
    #[n(0)]
    pub packs: u64,
    #[n(1)]
    pub dead_packs: u64,
    /// The size of the files that are not lost.
    #[n(2)]
    pub file_bytes: u64,
    #[n(3)]
    pub live_bytes: u64,
    #[n(4)]
    pub remote_bytes: u64,
    /// The live bytes of lost packs.
    #[n(5)]
    pub lost_bytes: u64,
    #[n(6)]
    pub lost_remote_bytes: u64,
}

impl PackTotals {
    pub(crate) fn of(pack: &PackRow) -> Self {
        let if_lost = |bytes| if pack.is_lost { bytes } else { 0 };
        Self {
            packs: 1,
            dead_packs: pack.dead_since.is_some().into(),
            file_bytes: if pack.is_lost { 0 } else { pack.file.bytes.into() },
            live_bytes: pack.live_bytes,
            remote_bytes: pack.remote_bytes,
            lost_bytes: if_lost(pack.live_bytes),
            lost_remote_bytes: if_lost(pack.remote_bytes),
        }
    }

    fn combine(self, other: Self, apply: fn(u64, u64) -> Result<u64, OutOfRange>) -> Result<Self, OutOfRange> {
        Ok(Self {
            packs: apply(self.packs, other.packs)?,
            dead_packs: apply(self.dead_packs, other.dead_packs)?,
            file_bytes: apply(self.file_bytes, other.file_bytes)?,
            live_bytes: apply(self.live_bytes, other.live_bytes)?,
            remote_bytes: apply(self.remote_bytes, other.remote_bytes)?,
            lost_bytes: apply(self.lost_bytes, other.lost_bytes)?,
            lost_remote_bytes: apply(self.lost_remote_bytes, other.lost_remote_bytes)?,
        })
    }
}

impl Arithmetic for PackTotals {
    fn plus(self, other: Self) -> Result<Self, OutOfRange> {
        self.combine(other, Arithmetic::plus)
    }

    fn minus(self, other: Self) -> Result<Self, OutOfRange> {
        self.combine(other, Arithmetic::minus)
    }

    fn accumulate(&mut self, other: Self) {
        *self = self.combine(other, |one, other| Ok(one.saturating_add(other))).unwrap_or(*self);
    }
}

/// The state of all backup copies of extents. Absent until object data is first sent to the external backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct CopyLedgerRow {
    /// Whether new extents are queued for upload. This duplicates a setting in the backup's row, which is too large for every
    /// write to read.
    #[n(0)]
    pub is_enabled: bool,
    #[n(1)]
    pub totals: PackTotals,
    #[n(2)]
    pub queued_bytes: u64,
    /// The part of `queued_bytes` that is deleted, and kept for a cut.
    #[n(3)]
    pub kept_bytes: u64,
    /// The newest cut, unless it was abandoned.
    #[n(4)]
    pub cut: Option<Cut>,
    /// Set while some extents may be neither copied nor queued, so that a sweep of all extents is needed. The value is the index
    /// of the latest event that made a sweep necessary.
    #[n(5)]
    pub sweep: Option<LogIndex>,
    /// The index at which a pack file was last found lost. Earlier restore points may need that file, so they no longer count as
    /// complete.
    #[n(6)]
    pub last_loss: Option<LogIndex>,
    /// When the work on the next complete restore point began.
    #[n(7)]
    pub behind_since: Option<WallTime>,
    /// Every needed backup file is under Object Lock until this time, by the clock of the server that stores the backup.
    #[n(8)]
    pub locked_until: Option<WallTime>,
    /// When a pack last became the only copy of an extent.
    #[n(9)]
    pub last_offload: Option<LogIndex>,
    /// The index at which uploads to this location began. Cleared if any of those uploads is lost. From version 12.
    #[n(10)]
    pub intact_since: Option<LogIndex>,
}

impl CopyLedgerRow {
    pub fn read(rows: &(impl RowSource + ?Sized)) -> Result<Self, RowError> {
        Ok(Self::get(rows, &())?.unwrap_or_default())
    }

    /// The newest restore point whose data is all in the external backup, as far as is known.
    pub fn complete_point(&self, backup: &BackupRow) -> Option<LogPoint> {
        backup.progress.points?.newest_complete.filter(|point| Some(point.index) > self.last_loss)
    }

    /// The current cut, if its restore point file may still be written.
    pub fn unpublished_cut(&self, backup: &BackupRow) -> Option<Cut> {
        self.cut.filter(|cut| backup.progress.points.is_none_or(|points| points.published < cut.point.index))
    }
}

impl Row for CopyLedgerRow {
    const TABLE: Table = Table::CopyLedger;
    type Key = ();

    fn weight(&self) -> usize {
        240
    }

    cbor_row!();
}

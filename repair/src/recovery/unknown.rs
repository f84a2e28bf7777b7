//! Stripes that the drives hold and the rows do not know.

use cairn_core::{Drives, StripeId};
use cairn_erasure::{FoundStripe, StripePlacement, StripeReader, TocEntry};
use cairn_state_machine::rows::backup::BACKUP_BUCKET;
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::quarantine::quarantine_reason;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};

use crate::error::RepairError;

/// What an extent of an unknown stripe is, the least valuable first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ExtentKind {
    Backup,
    /// A copy of an extent that was written before the recovered index. The extent may have been deleted since.
    Copy,
    New,
}

pub(super) fn classify(rows: &impl RowSource, entry: &TocEntry) -> Result<ExtentKind, RowError> {
    if entry.bucket == BACKUP_BUCKET {
        return Ok(ExtentKind::Backup);
    }
    let is_new =
        quarantine_reason(rows, entry.extent.write)?.is_some() && ExtentRow::get(rows, &entry.extent)?.is_none();
    Ok(if is_new { ExtentKind::New } else { ExtentKind::Copy })
}

/// Whether a stripe may have been created after the recovered index. `rows` must have been read after the stripe was listed.
pub(super) fn is_unknown(rows: &impl RowSource, stripe: StripeId) -> Result<bool, RowError> {
    Ok(quarantine_reason(rows, stripe.0)?.is_some() && StripeRow::get(rows, &stripe)?.is_none())
}

#[derive(Debug)]
pub(super) struct UnknownStripe {
    pub placement: StripePlacement,
    /// The table of contents. `open` has checked that every entry lies within the stripe's data.
    pub entries: Vec<TocEntry>,
}

impl UnknownStripe {
    pub async fn open(drives: &Drives, reader: &StripeReader, found: &FoundStripe) -> Result<Self, RepairError> {
        let undecodable = |reason: String| RepairError::Undecodable { stripe: found.id, reason };
        let placement = found.placement(drives).await;
        let placement = placement.ok_or_else(|| undecodable("too few of its chunks were found".to_owned()))?;
        let entries = reader.read_toc(&placement).await.map_err(|error| undecodable(error.to_string()))?;
        if entries.iter().any(|entry| entry.offset + entry.length > placement.shape.data_bytes()) {
            return Err(undecodable("its table of contents places an extent outside the stripe".to_owned()));
        }
        Ok(Self { placement, entries })
    }

    /// Reads a range of the stripe's data into one buffer.
    pub async fn read(&self, reader: &StripeReader, range: std::ops::Range<u64>) -> Result<bytes::Bytes, RepairError> {
        match reader.read(&self.placement, range).await {
            Ok(parts) => Ok(parts.concat().into()),
            Err(error) => Err(RepairError::Undecodable { stripe: self.placement.id, reason: error.to_string() }),
        }
    }
}

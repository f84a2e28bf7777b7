//! Maintains the index and the totals of inline extents.

use cairn_core::{BucketId, ExtentId, ObjectKey, VersionId};

use crate::apply::transaction::{Stop, Transaction};
use crate::arithmetic::Arithmetic;
use crate::rows::inline::{InlineExtentRow, InlineLedgerRow};

/// The object that creates an extent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Owner<'k> {
    pub(crate) bucket: BucketId,
    pub(crate) key: &'k ObjectKey,
    /// `None` for a part of a multipart upload.
    pub(crate) version: Option<VersionId>,
    pub(crate) part: Option<u16>,
    pub(crate) is_encrypted: bool,
}

pub(crate) fn add(rows: &mut Transaction<'_>, extent: ExtentId, length: u32, owner: Owner<'_>) -> Result<(), Stop> {
    let Owner { bucket, key, version, part, is_encrypted } = owner;
    let encrypted = is_encrypted.then_some(true);
    rows.put(&extent, InlineExtentRow { bucket, key: key.clone(), version, part, encrypted })?;
    let ledger = rows.get::<InlineLedgerRow>(&())?.map_or_else(InlineLedgerRow::default, |ledger| *ledger);
    rows.put(&(), InlineLedgerRow { extents: ledger.extents.plus(1)?, bytes: ledger.bytes.plus(length.into())? })
}

/// Removes an inline extent that was freed or moved into a stripe.
pub(crate) fn remove(rows: &mut Transaction<'_>, extent: ExtentId, length: u32) -> Result<(), Stop> {
    let ledger = *rows.require::<InlineLedgerRow>(&())?;
    let extents = ledger.extents.minus(1)?;
    let bytes = ledger.bytes.minus(u64::from(length))?;
    rows.remove::<InlineExtentRow>(&extent)?;
    if extents == 0 {
        assert_eq!(bytes, 0, "invariant 11: the ledger counts every inline extent");
        rows.remove::<InlineLedgerRow>(&())
    } else {
        rows.put(&(), InlineLedgerRow { extents, bytes })
    }
}

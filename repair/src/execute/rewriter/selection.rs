//! Turns the extents that a job has selected into the sources of a worker's task.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_core::{BucketId, ExtentId, ObjectKey, StripeId};
use cairn_erasure::{Origin, StripeReader, TocEntry};
use cairn_metadata::View;
use cairn_placement::placement_of;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::inline::InlineExtentRow;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::{Row, RowError};
use tokio::time::timeout;

use crate::error::RepairError;
use crate::execute::worker::STEP_TIMEOUT;
use crate::execute::worker::rewrite::Source;
use crate::scan::broken::Rescue;
use crate::scan::damaged;

#[derive(Debug, Clone)]
pub(crate) enum Selection {
    /// All live extents of a stripe.
    Stripe(StripeId),
    /// Some extents of a stripe. If every extent has its `TocEntry` here, the stripe's table of contents is not read.
    Extents(StripeId, BTreeMap<ExtentId, Option<TocEntry>>),
    /// The readable extents of a stripe that cannot be rebuilt.
    Readable(Rescue),
    Inline(ExtentId),
}

impl Selection {
    /// `None` if the data has been deleted or moved since it was selected.
    pub(super) async fn locate(&self, reader: &StripeReader, rows: &View) -> Result<Option<Source>, RepairError> {
        let (stripe, wanted) = match self {
            Self::Stripe(stripe) | Self::Readable(Rescue { stripe, .. }) => (*stripe, None),
            Self::Extents(stripe, wanted) => (*stripe, Some(wanted)),
            Self::Inline(extent) => return Ok(inline_source(rows, *extent)?),
        };
        let Some(row) = StripeRow::get(rows, &stripe)? else { return Ok(None) };
        let provided = wanted.and_then(|wanted| wanted.values().cloned().collect::<Option<Vec<_>>>());
        let mut entries = match (self, provided) {
            (Self::Readable(rescue), _) => rescued_entries(rescue, read_toc(reader, stripe, &row).await),
            (_, Some(entries)) => entries,
            (_, None) => live_entries(rows, stripe, read_toc(reader, stripe, &row).await?)?,
        };
        entries.retain(|entry| wanted.is_none_or(|wanted| wanted.contains_key(&entry.extent)));
        entries.sort_by_key(|entry| entry.offset);
        if entries.is_empty() {
            return Ok(None);
        }
        let source = Source::Stripe(stripe, row, entries);
        if !source.is_valid() {
            return Err(RepairError::Undecodable {
                stripe,
                reason: "its extents overlap or lie outside it".to_owned(),
            });
        }
        Ok(Some(source))
    }
}

pub(crate) async fn read_toc(
    reader: &StripeReader,
    stripe: StripeId,
    row: &StripeRow,
) -> Result<Vec<TocEntry>, RepairError> {
    let reason = match timeout(STEP_TIMEOUT, Box::pin(reader.read_toc(&placement_of(stripe, row)))).await {
        Ok(Ok(toc)) => return Ok(toc),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("its drives did not respond within {STEP_TIMEOUT:?}"),
    };
    Err(RepairError::Undecodable { stripe, reason })
}

/// If the old table of contents is lost, the new entries get a placeholder bucket and key. Only a salvage, which works without
/// metadata, needs the real ones.
fn rescued_entries(rescue: &Rescue, toc: Result<Vec<TocEntry>, RepairError>) -> Vec<TocEntry> {
    let toc = toc.inspect_err(|error| tracing::warn!(%error, "rescuing extents without their table of contents"));
    let mut listed: BTreeMap<_, _> = toc.into_iter().flatten().map(|entry| (entry.extent, entry)).collect();
    let unnamed = |extent, range: &Range<u64>| TocEntry {
        extent,
        bucket: BucketId(u64::MAX),
        key: ObjectKey::new("unknown").expect("the key is valid"),
        version: None,
        part: None,
        object_offset: 0,
        offset: range.start,
        length: range.end - range.start,
        origin: None,
    };
    rescue.extents.iter().map(|(id, range)| listed.remove(id).unwrap_or_else(|| unnamed(*id, range))).collect()
}

/// The entries of `toc` whose extents are still in this stripe, according to the rows.
fn live_entries(rows: &View, stripe: StripeId, toc: Vec<TocEntry>) -> Result<Vec<TocEntry>, RepairError> {
    let mut live = Vec::new();
    for entry in toc {
        let Some(extent) = ExtentRow::get(rows, &entry.extent)? else { continue };
        let ExtentPlace::Stripe { stripe: now, offset } = extent.place else { continue };
        if now != stripe {
            continue;
        }
        if offset != entry.offset || u64::from(extent.length) != entry.length {
            let key = ExtentRow::key(&entry.extent);
            return Err(damaged(&key, "extent location: it differs from the stripe's table of contents").into());
        }
        live.push(entry);
    }
    let counted = StripeLiveRow::get(rows, &stripe)?.map_or(0, |live| live.extents as usize);
    if counted != live.len() {
        return Err(RepairError::IncompleteToc { stripe, counted, listed: live.len() });
    }
    Ok(live)
}

/// No block checksum covers an inline extent, so its hash is verified here (invariant 2); otherwise corrupt data would get valid
/// checksums in the new stripe.
fn inline_source(rows: &View, extent: ExtentId) -> Result<Option<Source>, RowError> {
    let Some(owner) = InlineExtentRow::get(rows, &extent)? else { return Ok(None) };
    let key = ExtentRow::key(&extent);
    let row = ExtentRow::get(rows, &extent)?.ok_or_else(|| RowError::missing::<ExtentRow>(&key))?;
    let ExtentPlace::Inline { bytes, hash } = row.place else {
        return Err(damaged(&key, "inline index entry: its extent is in a stripe"));
    };
    if bytes.len() != row.length as usize || *blake3::hash(&bytes).as_bytes() != hash {
        return Err(damaged(&key, "inline extent: its bytes do not match their hash"));
    }
    let InlineExtentRow { bucket, key, part, encrypted, .. } = owner;
    let logical_length = row.frames.map(|frames| frames.logical_length);
    // An inline extent is always a whole object or part.
    let origin = Some(Origin { logical_length, ..Origin::whole(encrypted == Some(true)) });
    let length = u64::from(row.length);
    let entry = TocEntry { extent, bucket, key, version: None, part, object_offset: 0, offset: 0, length, origin };
    Ok(Some(Source::Inline(entry, bytes)))
}

//! Finishes a disaster recovery, and serves the salvage of the objects that it has lost. The report is part of the status.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_admin_api::Empty;
use cairn_admin_api::api::recovery::{
    AdoptionState, FinishRecoveryRequest, ListSalvageRequest, ReadSalvageRequest, Recovery, SalvageData, SalvageExtent,
    SalvagePage, SalvageStripe,
};
use cairn_admin_api::format::timestamp;
use cairn_core::geometry::POSITIONS_MAX;
use cairn_core::{LogIndex, StripeId};
use cairn_erasure::{ChunkLocation, TocEntry};
use cairn_metadata::{Client, View};
use cairn_repair::RepairError;
use cairn_repair::recovery::salvage::{Cursor, ListedStripe, Salvager};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::{Operation, Row, RowError};

use crate::api_error::{Result, commit, conflict, invalid, not_found, refuse_in_drill};
use crate::drives::names::Names;
use crate::status::StatusService;
use crate::status::recovery::purged_writes;

/// A salvage cursor lists the drives that have failed. This limit keeps it short enough for a query string.
const CURSOR_DRIVES_MAX: usize = 64;

pub(super) async fn get(status: Arc<StatusService>, _: Empty) -> Result<Recovery> {
    status.cluster().await?.recovery.ok_or_else(|| not_found("this cluster has never been recovered"))
}

/// Purges the quarantine and ends the recovery in one proposal, so an interrupted request does both or neither.
pub(super) async fn finish(status: Arc<StatusService>, request: FinishRecoveryRequest) -> Result<Recovery> {
    let recovery = get(status.clone(), Empty {}).await?;
    if recovery.finished.is_some() {
        return Ok(recovery);
    }
    refuse_in_drill(&status.client.read().await?)?;
    if recovery.adoption.state != AdoptionState::Complete || !(request.force || recovery.blockers.is_empty()) {
        return Err(conflict(format_args!("the recovery cannot be finished yet: {}", recovery.blockers.join("; "))));
    }
    let writes = purged_writes(&request.token).filter(|_| request.token == recovery.token);
    let writes = writes.ok_or_else(|| conflict("the report has changed since it was shown; nothing was changed"))?;
    let finish = Operation::FinishRecovery(LogIndex(recovery.generation));
    commit(&status.client, writes.into_iter().map(Operation::PurgeQuarantine).chain([finish]).collect()).await?;
    get(status, Empty {}).await
}

pub(super) async fn list_salvage(
    (salvager, client): (Arc<Salvager>, Client),
    request: ListSalvageRequest,
) -> Result<SalvagePage> {
    let cursor = request.after.map(|after| parse_cursor(&after).ok_or_else(|| invalid("after: invalid cursor")));
    let listing = Box::pin(salvager.list(cursor.transpose()?)).await?;
    let view = client.read().await?;
    let names = Names::read(&view)?;
    Ok(SalvagePage {
        stripes_examined: listing.examined,
        stripes: listing.stripes.iter().map(|stripe| describe(&view, stripe)).collect::<Result<_, RowError>>()?,
        unreadable: listing.unreadable.iter().map(|error| names.replace_ids(&error.to_string())).collect(),
        unlisted_drives: listing.unlisted.iter().map(|drive| names.drive(*drive)).collect(),
        next: listing.next.as_ref().map(format_cursor),
    })
}

pub(super) async fn read_salvage(salvager: Arc<Salvager>, request: ReadSalvageRequest) -> Result<Vec<SalvageData>> {
    let location = parse_location(&request.location);
    let (stripe, positions) = location.ok_or_else(|| invalid("location: expected one from the salvage listing"))?;
    match Box::pin(salvager.read(stripe, &positions, request.offset)).await {
        Ok(pieces) => {
            Ok(pieces.into_iter().map(|(offset, data)| SalvageData { offset, data: BASE64.encode(data) }).collect())
        }
        Err(error @ RepairError::Undecodable { .. }) => Err(conflict(error)),
        Err(error) => Err(error.into()),
    }
}

fn describe(view: &View, stripe: &ListedStripe) -> Result<SalvageStripe, RowError> {
    let extent = |entry: &TocEntry| {
        Ok(SalvageExtent {
            write: entry.write_id().to_string(),
            bucket_id: entry.bucket.to_string(),
            bucket: BucketRow::get(view, &entry.bucket)?.map(|row| row.name.to_string()),
            key: entry.key.as_str().to_owned(),
            part: entry.part,
            object_offset: entry.object_offset,
            offset: entry.offset,
            length: entry.length,
            logical_length: entry.logical_length().map(u64::from),
            last: entry.is_last(),
            encrypted: entry.is_encrypted(),
        })
    };
    Ok(SalvageStripe {
        location: format_location(stripe.id, &stripe.positions),
        written: timestamp(stripe.written),
        extents: stripe.entries.iter().map(extent).collect::<Result<_, RowError>>()?,
    })
}

/// `STRIPE.DRIVE.DRIVE`
fn format_cursor(cursor: &Cursor) -> String {
    let failed = cursor.failed.iter().take(CURSOR_DRIVES_MAX);
    failed.fold(cursor.after.to_string(), |text, drive| format!("{text}.{drive}"))
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let mut fields = text.split('.');
    let after = StripeId(fields.next()?.parse().ok()?);
    Some(Cursor { after, failed: fields.map(|drive| drive.parse().ok()).collect::<Option<_>>()? })
}

/// `STRIPE.DRIVE_WRITE.DRIVE_WRITE`, in the order of the positions.
fn format_location(stripe: StripeId, positions: &[ChunkLocation]) -> String {
    positions.iter().fold(stripe.to_string(), |text, chunk| format!("{text}.{}_{}", chunk.drive, chunk.write))
}

fn parse_location(text: &str) -> Option<(StripeId, Vec<ChunkLocation>)> {
    let position = |text: &str| {
        let (drive, write) = text.split_once('_')?;
        Some(ChunkLocation { drive: drive.parse().ok()?, write: write.parse().ok()? })
    };
    let mut fields = text.split('.');
    let stripe = StripeId(fields.next()?.parse().ok()?);
    let positions: Vec<_> = fields.map(position).collect::<Option<_>>()?;
    (positions.len() <= POSITIONS_MAX).then_some((stripe, positions))
}

#[cfg(test)]
mod tests {
    use cairn_core::{DriveId, SessionId, WriteId};

    use super::*;

    #[test]
    fn cursors_and_locations_round_trip() {
        let write = WriteId { session: SessionId(7), counter: 300 };
        let cursor = Cursor { after: StripeId(write), failed: [DriveId(1), DriveId(u64::MAX)].into() };
        assert_eq!(parse_cursor(&format_cursor(&cursor)), Some(cursor));
        let positions = vec![ChunkLocation { drive: DriveId(2), write }; POSITIONS_MAX + 1];
        let round_trip = |positions| parse_location(&format_location(StripeId(write), positions));
        assert_eq!(round_trip(&positions[..3]), Some((StripeId(write), positions[..3].to_vec())));
        assert_eq!(round_trip(&positions), None);
        for malformed in ["", "x", "0000000000000007-1.x"] {
            assert!(parse_cursor(malformed).is_none() && parse_location(malformed).is_none());
        }
    }
}

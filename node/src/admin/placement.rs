//! Locates the chunks of an object or extent, checks whether each is present, and compares the drives with the placement ring.
//!
//! ```text
//! one view of the metadata: version -> extents -> stripes -> drives; then a HEAD request for each chunk
//! ```

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::drive::DriveState;
use cairn_admin_api::api::placement::{Chunk, Extent, PlacedObject, Placement, PlacementRequest, Presence, Stripe};
use cairn_core::{
    BucketName, ChunkError, ChunkName, DriveId, Drives, ExtentId, Geometry, LogIndex, NodeId, ObjectKey, StripeId,
    WriteId,
};
use cairn_metadata::Client;
use cairn_metadata::query::{self, LocatedPlace};
use cairn_placement::{Layout, Topology};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::profile::ProfileRow;
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveRow, NodeRow};
use cairn_state_machine::{Row, RowError, RowSource};
use futures::future::join_all;

use crate::api_error::{Result, invalid, not_found};
use crate::drives::names::Names;
use crate::status::drive_state;

/// The most extents on a page. Each needs one request to a drive for every chunk of its stripe.
const EXTENTS_MAX: usize = 16;

const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The chunks of each extent, with their drives.
type ChunkLocations = Vec<Vec<(DriveId, ChunkName)>>;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject {
    Object(BucketName, ObjectKey),
    Extent(ExtentId),
}

pub(super) async fn get((client, drives): (Client, Arc<Drives>), request: PlacementRequest) -> Result<Placement> {
    let view = client.read().await?;
    let layout = Topology::new(client, drives.clone()).layout()?;
    let (mut placement, chunks) = locate(&view, &layout, &request, view.index())?;
    check_presence(&mut placement, chunks, &drives).await;
    Ok(placement)
}

/// Parses `BUCKET/KEY`, or an extent id, which contains no slash.
fn subject(text: &str) -> Result<Subject> {
    if let Some((bucket, key)) = text.split_once('/') {
        let bucket = BucketName::new(bucket).map_err(invalid)?;
        let key = ObjectKey::new(key).map_err(invalid)?;
        return Ok(Subject::Object(bucket, key));
    }
    let extent = || {
        let (write, ordinal) = text.rsplit_once('.')?;
        Some(ExtentId { write: write.parse::<WriteId>().ok()?, ordinal: ordinal.parse().ok()? })
    };
    let malformed = || invalid(format!("{text:?} is neither BUCKET/KEY nor an extent id"));
    extent().map(Subject::Extent).ok_or_else(malformed)
}

/// The placement according to the metadata, and the chunks to check.
fn locate(
    rows: &impl RowSource,
    layout: &Layout,
    request: &PlacementRequest,
    index: LogIndex,
) -> Result<(Placement, ChunkLocations)> {
    let subject = subject(&request.subject)?;
    let locator = Locator { rows, layout, names: Names::read(rows)? };
    let (mut extents, mut chunks, mut object, mut next) = (Vec::new(), Vec::new(), None, None);
    match subject {
        Subject::Extent(id) => {
            let row = ExtentRow::get(rows, &id)?;
            let row = row.ok_or_else(|| not_found(format!("there is no extent {id}")))?;
            let stripe = match row.place {
                ExtentPlace::Inline { .. } | ExtentPlace::Remote => None,
                ExtentPlace::Stripe { stripe, offset } => Some((stripe, offset)),
            };
            let (extent, locations) = locator.extent(id, 0, row.length, stripe)?;
            extents.push(extent);
            chunks.push(locations);
        }
        Subject::Object(bucket, key) => {
            let version =
                version(rows, &bucket, &key, request.version.as_deref().filter(|version| !version.is_empty()))?;
            let Some((attributes, content)) = version.object() else {
                return Err(not_found(format!("{bucket}/{} is a delete marker", key.as_str())));
            };
            let found = query::locate(rows, content, request.from..attributes.size, EXTENTS_MAX)?;
            for place in found {
                let stripe = match &place.place {
                    LocatedPlace::Inline(_) | LocatedPlace::Remote => None,
                    LocatedPlace::Stripe { id, offset, .. } => Some((*id, *offset)),
                };
                let (extent, locations) = locator.extent(place.extent, place.object_offset, place.length, stripe)?;
                let end = place.object_offset + u64::from(place.length);
                next = Some(end).filter(|&end| end < attributes.size);
                extents.push(extent);
                chunks.push(locations);
            }
            let profile = ProfileRow::require(rows, &attributes.profile)?;
            object = Some(PlacedObject {
                bucket: bucket.to_string(),
                key: key.as_str().to_owned(),
                version: version.id(),
                bytes: attributes.size,
                profile: if profile.is_remote() { "remote".to_owned() } else { profile.geometry.to_string() },
                class: profile.class,
            });
        }
    }
    Ok((Placement { index: index.0, object, extents, next }, chunks))
}

fn version(rows: &impl RowSource, bucket: &BucketName, key: &ObjectKey, version: Option<&str>) -> Result<ObjectRow> {
    let found = query::bucket_by_name(rows, bucket)?;
    let (id, row) = found.ok_or_else(|| not_found(format!("there is no bucket {bucket}")))?;
    let choice = query::resolve_version(rows, (id, row.id_prefix), key, version)?;
    let choice = choice.ok_or_else(|| invalid(format!("{} is not a version id", version.unwrap_or_default())))?;
    let found = query::version(rows, id, key, choice)?;
    let note = row.migration.map_or("", |_| " on the drives, but the bucket's migration may not have copied it yet");
    found.ok_or_else(|| not_found(format!("there is no {bucket}/{}{note}", key.as_str())))
}

struct Locator<'a, R> {
    rows: &'a R,
    layout: &'a Layout,
    names: Names,
}

impl<R: RowSource> Locator<'_, R> {
    fn extent(
        &self,
        id: ExtentId,
        offset: u64,
        length: u32,
        stripe: Option<(StripeId, u64)>,
    ) -> Result<(Extent, Vec<(DriveId, ChunkName)>), RowError> {
        let row = ExtentRow::get(self.rows, &id)?;
        let compressed_length = row.as_ref().filter(|row| row.frames.is_some()).map(|row| u64::from(row.length));
        let pack = row.as_ref().and_then(ExtentRow::packed).map(|position| position.row(self.rows)).transpose()?;
        let pack = pack.map(|pack| cairn_backup::pack_name(&pack.file));
        let references = row.map_or(0, |row| row.references);
        let (stripe, locations) = match stripe {
            None => (None, Vec::new()),
            Some((stripe, within)) => {
                let row = StripeRow::require(self.rows, &stripe)?;
                let positions = (0u8..).zip(&row.positions);
                let locations = positions
                    .map(|(position, placed)| (placed.drive, ChunkName { stripe, position, write: placed.write }));
                (Some(self.stripe(stripe, &row, within)?), locations.collect())
            }
        };
        Ok((
            Extent {
                id: id.to_string(),
                offset,
                length: u64::from(length),
                compressed_length,
                references,
                stripe,
                pack,
            },
            locations,
        ))
    }

    fn stripe(&self, id: StripeId, row: &StripeRow, offset: u64) -> Result<Stripe, RowError> {
        let live = StripeLiveRow::get(self.rows, &id)?.unwrap_or(StripeLiveRow { extents: 0, bytes: 0, copied: None });
        let geometry = row.shape.geometry;
        // Only the set of drives matters, not which position is on which drive.
        let ring_drives = self.layout.ring_of(row.profile()).and_then(|ring| ring.place(id, geometry, &|_| true).ok());
        let ring_drives = ring_drives.unwrap_or_default();
        let has = |drive: &DriveId| row.positions.iter().any(|placed| placed.drive == *drive);
        let mut substitutes = ring_drives.iter().filter(|drive| !has(drive));
        let mut chunks = Vec::new();
        for (position, placed) in (0u8..).zip(&row.positions) {
            let other = if ring_drives.contains(&placed.drive) { None } else { substitutes.next() };
            let (label, state, node) = self.drive(placed.drive)?;
            let zone = NodeRow::get(self.rows, &node)?.map_or_else(String::new, |row| row.zone);
            let kind = if usize::from(position) < geometry.k() { "data" } else { "parity" };
            chunks.push(Chunk {
                position,
                kind: kind.to_owned(),
                drive: placed.drive.to_string(),
                label,
                node: self.names.node(node),
                zone,
                state,
                presence: Presence::Unknown,
                problem: None,
                ring_drive: other.map(|drive| Ok::<_, RowError>(self.drive(*drive)?.0)).transpose()?,
            });
        }
        Ok(Stripe {
            id: id.to_string(),
            geometry: geometry.to_string(),
            offset,
            chunk_bytes: u64::from(row.shape.chunk_bytes),
            live_extents: live.extents,
            live_bytes: live.bytes,
            survives: None,
            chunks,
        })
    }

    fn drive(&self, drive: DriveId) -> Result<(String, DriveState, NodeId), RowError> {
        let row = DriveRow::require(self.rows, &drive)?;
        Ok((self.names.drive(drive), drive_state(row.state), row.node))
    }
}

/// Sends a HEAD request for every chunk, concurrently.
async fn check_presence(placement: &mut Placement, locations: ChunkLocations, drives: &Drives) {
    let heads = locations.iter().flatten().map(|&(drive, chunk)| async move {
        let head = async { drives.get(drive)?.header(chunk).await };
        let timed_out = |_| Err(ChunkError::Unavailable(drive, "the request timed out".into()));
        tokio::time::timeout(HEAD_TIMEOUT, head).await.unwrap_or_else(timed_out)
    });
    let mut responses = join_all(heads).await.into_iter();
    for stripe in placement.extents.iter_mut().filter_map(|extent| extent.stripe.as_mut()) {
        for (chunk, response) in stripe.chunks.iter_mut().zip(&mut responses) {
            chunk.presence = match &response {
                Ok(_) => Presence::Present,
                Err(ChunkError::NotFound(..)) => Presence::Missing,
                Err(ChunkError::Damaged { .. }) => Presence::Damaged,
                Err(_) => Presence::Unknown,
            };
            chunk.problem = response.err().map(|error| error.to_string());
        }
        let absent = stripe.chunks.iter().filter(|chunk| chunk.presence != Presence::Present);
        let geometry: Geometry = stripe.geometry.parse().expect("it was formatted from a geometry");
        stripe.survives = geometry.margin(absent.map(|chunk| chunk.position)).try_into().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_with_a_slash_is_an_object() {
        let object = subject("photos/2026/a.jpg").unwrap();
        assert_eq!(object, Subject::Object(BucketName::new("photos").unwrap(), ObjectKey::new("2026/a.jpg").unwrap()));
        let write: WriteId = "00000000000000ab-1f".parse().unwrap();
        assert_eq!(subject("00000000000000ab-1f.7").unwrap(), Subject::Extent(ExtentId { write, ordinal: 7 }));
        for malformed in ["", "photos", "00000000000000ab-1f", "00000000000000ab-1f.x", "/key"] {
            assert!(
                matches!(subject(malformed), Err(error) if error.0.code == cairn_admin_api::ErrorCode::InvalidRequest),
                "{malformed}"
            );
        }
    }
}

//! Moves the extents of versions to a profile, in batches. Profile changes and lifecycle transitions both use this.
//!
//! An extent keeps its id and its ciphertext, so nothing that references it changes, no key is needed, and concurrent readers find
//! it in either location. The move of an extent that was overwritten, deleted or moved in the meantime is rejected individually.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{BucketId, ExtentId, Geometry, ObjectKey, StripeId};
use cairn_erasure::Origin;
use cairn_jobs::Context;
use cairn_metadata::{View, query};
use cairn_placement::{Packing, PendingExtent, placement_of};
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::inline::InlineExtentRow;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{Content, ObjectRow};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};

use crate::error::RepairError;
use crate::execute::failpoints::Failpoint;
use crate::execute::pack::read_inline;
use crate::execute::reshape::read_back;
use crate::execute::rewrite::RewriteContext;
use crate::recovery::{RECOVERING, is_recovering};
use crate::status::jobs::Amount;

/// Maximum bytes per batch, unless a single extent is larger.
const BATCH_BYTES_MAX: u64 = 8 * MIB;

/// A larger extent gets its own stripe.
const PACKED_BYTES_MAX: u32 = MIB as u32;

/// Maximum lookups per batch, after which the task checks for more urgent work.
const LOOKUPS_MAX: usize = 4096;

/// Number of extents of a large object located at a time.
const LOCATE_BATCH_MAX: usize = 64;

const INTERRUPTED: &str = "the job was interrupted; see `cairn jobs`";
const WAITING_FOR_REPAIR: &str = "waiting for degraded data to be repaired first";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    pub bucket: BucketId,
    pub profile: ProfileId,
    pub geometry: Geometry,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutdatedExtent {
    extent: ExtentId,
    length: u32,
    /// Its stripe and offset, or `None` if it is inline.
    place: Option<(StripeId, u64)>,
    pub key: ObjectKey,
    /// Its offset within the object.
    offset: u64,
    /// Present if the extent is the whole object. Otherwise only its stripe's table of contents has it.
    origin: Option<Origin>,
}

#[derive(Debug, Default)]
pub struct Batch {
    /// The extents of these profiles stay.
    spared: BTreeSet<ProfileId>,
    pub due: Vec<OutdatedExtent>,
    seen: BTreeSet<ExtentId>,
    bytes: u64,
    lookups: usize,
    pub examined: Amount,
    /// How many ranges were found in outdated extents, including the shared ones that cannot move.
    pub outdated: u64,
}

impl Batch {
    pub fn sparing(spared: BTreeSet<ProfileId>) -> Self {
        Self { spared, ..Self::default() }
    }

    fn accepts(&self, length: u32) -> bool {
        let small = length <= PACKED_BYTES_MAX && self.bytes + u64::from(length) <= BATCH_BYTES_MAX;
        self.due.is_empty() || small && self.due.len() < STRIPE_EXTENTS_MAX && self.due[0].length <= PACKED_BYTES_MAX
    }

    /// Adds a version's outdated extents, starting at byte `at`. Returns the offset at which the batch became full, or
    /// `None` if the version is finished.
    pub fn add_version(
        &mut self,
        rows: &impl RowSource,
        target: Target,
        key: &ObjectKey,
        version: &ObjectRow,
        mut at: u64,
    ) -> Result<Option<u64>, RowError> {
        self.lookups += 1;
        let Some((attributes, content)) = version.object() else { return Ok(None) };
        // Copies of a large object share its manifest, and its extents have only one reference.
        let is_copied = match content {
            Content::Manifest(id) => require::<ManifestRow>(rows, id)?.state != ManifestState::Referenced(1),
            Content::Ranges(_) => false,
        };
        while at < attributes.size {
            if self.lookups >= LOOKUPS_MAX {
                return Ok(Some(at));
            }
            let places = query::locate(rows, content, at..attributes.size, LOCATE_BATCH_MAX)?;
            self.lookups += places.len().max(1);
            for place in places {
                let row: ExtentRow = require(rows, &place.extent)?;
                let geometry = match row.place {
                    ExtentPlace::Inline { .. } => None,
                    ExtentPlace::Stripe { stripe, .. } => Some(require::<StripeRow>(rows, &stripe)?.shape.geometry),
                };
                let differs = row.profile != target.profile || geometry.is_some_and(|now| now != target.geometry);
                let is_outdated = differs && !self.spared.contains(&row.profile);
                self.outdated += u64::from(is_outdated);
                // A shared extent never loses redundancy, because another object may require it.
                let is_pinned = || -> Result<bool, RowError> {
                    let now =
                        || geometry.map_or_else(|| require::<ProfileRow>(rows, &row.profile).map(|it| it.geometry), Ok);
                    Ok((is_copied || row.references > 1) && target.geometry.tolerance() < now()?.tolerance())
                };
                if is_outdated && !self.seen.contains(&place.extent) && !is_pinned()? {
                    if !self.accepts(row.length) {
                        return Ok(Some(at));
                    }
                    let place_now = match row.place {
                        ExtentPlace::Inline { .. } => None,
                        ExtentPlace::Stripe { stripe, offset } => Some((stripe, offset)),
                    };
                    let extent = place.extent;
                    let length = row.length;
                    let offset = place.object_offset;
                    let is_whole = place.length == row.logical_length() && u64::from(place.length) == attributes.size;
                    let logical_length = row.frames.as_ref().map(|frames| frames.logical_length);
                    let key = key.clone();
                    let origin =
                        is_whole.then(|| Origin { logical_length, ..Origin::whole(attributes.encryption.is_some()) });
                    self.due.push(OutdatedExtent { extent, length, place: place_now, key, offset, origin });
                    self.seen.insert(extent);
                    self.bytes += u64::from(length);
                }
                at = place.object_offset + u64::from(place.length);
                self.examined.bytes += u64::from(place.length);
            }
        }
        Ok(None)
    }
}

fn require<R: Row>(rows: &impl RowSource, key: &R::Key) -> Result<R, RowError> {
    R::get(rows, key)?.ok_or_else(|| RowError::missing::<R>(&R::key(key)))
}

impl RewriteContext {
    /// Why no extent may move now, if that is so.
    pub fn wait_reason(&self, cx: &Context) -> Result<Option<&'static str>, RepairError> {
        if !cx.may_continue() {
            return Ok(Some(INTERRUPTED));
        }
        if self.is_idle_leader()? {
            return Ok(None);
        }
        Ok(Some(if is_recovering(&self.stripes.client)? { RECOVERING } else { WAITING_FOR_REPAIR }))
    }

    /// The target with the geometry that new stripes get, or `None` if there are too few drives.
    pub fn target(&self, bucket: BucketId, profile: ProfileId) -> Result<Option<Target>, RowError> {
        let layout = self.stripes.topology.layout()?;
        let (_, usable) = layout.select(profile, self.stripes.topology.usable(&layout), 0);
        Ok(layout.geometry(profile).fit(usable.count()).map(|geometry| Target { bucket, profile, geometry }))
    }

    /// Moves a batch that was collected in `view`, which keeps its data until that is read. Returns the amount moved, or `None` if
    /// repair is paused or stopping.
    pub async fn move_extents(&self, view: View, target: Target, batch: &Batch) -> Result<Option<Amount>, RepairError> {
        if batch.due.is_empty() {
            return Ok(Some(Amount::default()));
        }
        let k = target.geometry.k() as u64;
        let positions = target.geometry.positions() as u64;
        if !self.admit(batch.bytes.div_ceil(k) * positions).await {
            return Ok(None);
        }
        let pending = self.read(&view, target.bucket, &batch.due).await?;
        drop(view);
        Failpoint::ExtentsRead.hit();
        self.write(target.profile, &batch.due, &pending).await.map(Some)
    }

    async fn read(
        &self,
        rows: &(impl RowSource + Sync),
        bucket: BucketId,
        due: &[OutdatedExtent],
    ) -> Result<Vec<PendingExtent>, RepairError> {
        let mut pending = Vec::with_capacity(due.len());
        for OutdatedExtent { extent, length, place, key, offset, origin } in due {
            let Some((stripe, at)) = *place else {
                let row: InlineExtentRow = require(rows, extent)?;
                pending.push(read_inline(rows, *extent, row)?.0);
                continue;
            };
            let row: StripeRow = require(rows, &stripe)?;
            let reader = &self.stripes.reader;
            let places = placement_of(stripe, &row);
            let undecodable = |reason: String| RepairError::Undecodable { stripe, reason };
            let read = reader.read(&places, at..at + u64::from(*length)).await;
            let data = Bytes::from(read.map_err(|error| undecodable(error.to_string()))?.concat());
            if origin.is_some() {
                let id = Some(*extent);
                let key = key.clone();
                let offset = *offset;
                let origin = *origin;
                pending.push(PendingExtent {
                    id,
                    bucket,
                    key,
                    part: None,
                    offset,
                    data,
                    cipher: None,
                    origin,
                    frames: None,
                });
                continue;
            }
            let toc = reader.read_toc(&places).await.map_err(|error| undecodable(error.to_string()))?;
            let entry = toc.into_iter().find(|entry| entry.extent == *extent);
            let entry = entry.ok_or_else(|| undecodable(format!("its table of contents lacks extent {extent}")))?;
            pending.push(PendingExtent::moved(entry, data));
        }
        Ok(pending)
    }

    /// Writes extents as one stripe and returns the amount moved.
    async fn write(
        &self,
        profile: ProfileId,
        due: &[OutdatedExtent],
        pending: &[PendingExtent],
    ) -> Result<Amount, RepairError> {
        let packing = match due {
            [only] if only.length > PACKED_BYTES_MAX => Packing::Large,
            _ => Packing::Packed,
        };
        let placed = self.stripes.place(profile, packing, pending).await?;
        read_back(&self.stripes, &placed).await?;
        let stripe = placed.stripe();
        let moves = due.iter().zip(placed.offsets()).flat_map(|(due, (extent, offset))| {
            let from = due.place.map(|(stripe, _)| stripe);
            let change = ProfileChange::SetForExtent { extent, stripe, profile };
            [Operation::MoveExtent { extent, from, stripe, offset }, Operation::Profile(change)]
        });
        let moves = moves.collect();
        let outcomes = self.stripes.commit(&mut [placed], moves).await?;
        Failpoint::ExtentsMoved.hit();
        let moved = due.iter().zip(outcomes.chunks(2)).filter(|(_, outcomes)| outcomes[0] == Outcome::Done);
        let (extents, bytes) = moved.fold((0, 0), |(n, bytes), (due, _)| (n + 1, bytes + u64::from(due.length)));
        self.status.update(|progress| {
            progress.extents_recoded += extents;
            progress.bytes_recoded += bytes;
        });
        Ok(Amount { chunks: extents, bytes })
    }
}

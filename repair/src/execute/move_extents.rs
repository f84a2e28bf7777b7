//! Moves the extents of versions to a profile, in batches. Profile changes and lifecycle transitions both use this.

mod skipped;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_core::units::{MIB, STRIPE_EXTENTS_MAX};
use cairn_core::{BucketId, ExtentId, Geometry, ObjectKey, StripeId};
use cairn_erasure::{Origin, TocEntry};
use cairn_metadata::query;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{Content, ObjectRow};
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError, RowSource};

pub use self::skipped::SkippedExtents;
use crate::error::RepairError;
use crate::execute::pipeline::Pipeline;
use crate::execute::rewrite::RewriteContext;
use crate::execute::rewriter::selection::Selection;
use crate::execute::rewriter::{Destination, Rewrite};
use crate::execute::worker::rewrite::is_large;
use crate::status::health::{Health, Unavailable};
use crate::status::jobs::{Amount, PAUSED};
use crate::throttle::Urgency;
use crate::throttle::headroom::Headroom;

/// Maximum bytes per batch, unless a single extent is larger.
const BATCH_BYTES_MAX: u64 = 8 * MIB;

/// Maximum lookups per batch, after which the task checks for more urgent work.
const LOOKUPS_MAX: usize = 4096;

/// Number of extents of a large object located at a time.
const LOCATE_BATCH_MAX: usize = 64;

/// The wait reason of a job that has no [`Target`].
pub const NO_TARGET: &str =
    "too few drives, nodes or zones are available for the full redundancy of the new profile; see `cairn status`";

const FAILED: &str = "a stripe could not be rewritten";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    pub bucket: BucketId,
    pub profile: ProfileId,
    pub geometry: Geometry,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutdatedExtent {
    /// `None` if it is inline.
    stripe: Option<StripeId>,
    /// The extent's entry for the new stripe's table of contents. If the extent is not the whole object, `origin` is `None`, and
    /// the entry must be read from the old stripe's table of contents instead.
    pub entry: TocEntry,
    is_large: bool,
}

#[derive(Debug, Default)]
pub struct Batch {
    /// Extents that already have one of these profiles are not moved.
    pub(super) spared: BTreeSet<ProfileId>,
    /// Moving the extents of these profiles relieves a drive class that is nearly full.
    urgent: BTreeSet<ProfileId>,
    unavailable: Arc<Unavailable>,
    is_urgent: bool,
    pub due: Vec<OutdatedExtent>,
    seen: BTreeSet<ExtentId>,
    bytes: u64,
    lookups: usize,
    pub examined: Amount,
    /// The number of ranges in extents with an outdated profile or geometry, including shared extents that cannot move.
    pub outdated: u64,
    /// How many of the `outdated` ranges must wait because their stripe is degraded.
    pub skipped: u64,
    /// The extents that are only in the external backup. They are neither counted nor moved.
    pub remote: Vec<ExtentId>,
}

impl Batch {
    fn accepts(&self, length: u64, is_large: bool) -> bool {
        let fits = self.bytes + length <= BATCH_BYTES_MAX && self.due.len() < STRIPE_EXTENTS_MAX;
        self.due.first().is_none_or(|first| fits && !is_large && !first.is_large)
    }

    /// Degraded stripes are expensive to decode, so they are read only to relieve a drive class that is nearly full.
    fn may_read(&self, stripe: StripeId, row: &StripeRow, profile: ProfileId) -> bool {
        let health = self.unavailable.health(stripe, row);
        health == Health::Intact || (self.urgent.contains(&profile) && health.is_readable())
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
        // Copies of a large object share its manifest, while each extent still has only one reference. Only the manifest's
        // reference count therefore shows whether the extents are shared.
        let is_copied = match content {
            Content::Manifest(id) => ManifestRow::require(rows, id)?.state != ManifestState::Referenced(1),
            Content::Ranges(_) => false,
        };
        while at < attributes.size {
            if self.lookups >= LOOKUPS_MAX {
                return Ok(Some(at));
            }
            let places = query::locate(rows, content, at..attributes.size, LOCATE_BATCH_MAX)?;
            self.lookups += places.len().max(1);
            for place in places {
                let row = ExtentRow::require(rows, &place.extent)?;
                let (stripe, offset) = match row.place {
                    ExtentPlace::Inline { .. } => (None, 0),
                    ExtentPlace::Stripe { stripe, offset } => (Some(stripe), offset),
                    ExtentPlace::Remote => {
                        self.remote.push(place.extent);
                        at = place.object_offset + u64::from(place.length);
                        continue;
                    }
                };
                let source = stripe.map(|stripe| StripeRow::require(rows, &stripe)).transpose()?;
                let geometry = source.as_ref().map(|source| source.shape.geometry);
                let differs = row.profile != target.profile || geometry.is_some_and(|now| now != target.geometry);
                let is_outdated = differs && !self.spared.contains(&row.profile);
                self.outdated += u64::from(is_outdated);
                let is_due = is_outdated
                    && !self.seen.contains(&place.extent)
                    && !is_pinned(rows, &row, geometry, is_copied, target)?;
                let placed = stripe.zip(source.as_ref());
                let may_read = placed.is_none_or(|(id, source)| self.may_read(id, source, row.profile));
                let length = u64::from(row.length);
                // A lost extent does not count as skipped, because the job would wait for it forever.
                let is_lost =
                    |(id, row)| self.unavailable.range_health(id, row, offset..offset + length) == Health::Lost;
                self.skipped += u64::from(is_due && !may_read && !placed.is_some_and(is_lost));
                if is_due && may_read {
                    let is_large = is_large(length, source.as_ref());
                    if !self.accepts(length, is_large) {
                        return Ok(Some(at));
                    }
                    let is_whole = place.length == row.logical_length() && u64::from(place.length) == attributes.size;
                    let logical_length = row.frames.as_ref().map(|frames| frames.logical_length);
                    let origin =
                        is_whole.then(|| Origin { logical_length, ..Origin::whole(attributes.encryption.is_some()) });
                    let entry = TocEntry {
                        extent: place.extent,
                        bucket: target.bucket,
                        key: key.clone(),
                        version: None,
                        part: None,
                        object_offset: place.object_offset,
                        offset,
                        length,
                        origin,
                    };
                    self.due.push(OutdatedExtent { stripe, entry, is_large });
                    self.seen.insert(place.extent);
                    self.bytes += length;
                    self.is_urgent |= self.urgent.contains(&row.profile);
                }
                at = place.object_offset + u64::from(place.length);
                self.examined.bytes += u64::from(place.length);
            }
        }
        Ok(None)
    }
}

/// Whether moving an extent would put shared data in a weaker geometry or a smaller failure domain. That is never done, because
/// another object may require its current redundancy. `geometry` is that of the extent's stripe, or `None` if it is inline.
fn is_pinned(
    rows: &impl RowSource,
    extent: &ExtentRow,
    geometry: Option<Geometry>,
    is_copied: bool,
    target: Target,
) -> Result<bool, RowError> {
    let is_shared = is_copied || extent.references > 1;
    if !is_shared {
        return Ok(false);
    }
    let from = ProfileRow::require(rows, &extent.profile)?;
    let to = ProfileRow::require(rows, &target.profile)?;
    Ok(target.geometry.tolerance() < geometry.unwrap_or(from.geometry).tolerance() || to.has_smaller_domain_than(&from))
}

impl RewriteContext {
    /// The target for moving a bucket's extents to `profile`, or `None` if the profile has too few drives for new stripes.
    pub fn target(&self, bucket: BucketId, profile: ProfileId) -> Result<Option<Target>, RowError> {
        Ok(self.rewriter.geometry(profile)?.map(|geometry| Target { bucket, profile, geometry }))
    }

    /// An empty batch for the present state of the drives.
    pub fn new_batch(&self, target: Target) -> Result<Batch, RowError> {
        let layout = self.stripes.topology.layout()?;
        let mut urgent = BTreeSet::new();
        for (profile, row) in query::profiles(&self.stripes.client.read_stale())? {
            let is_other_class =
                row.drive_class.is_some_and(|class| Some(&*class) != layout.drive_class(target.profile));
            if is_other_class && Headroom::of_profile(&self.stripes, profile, 0)?.is_nearly_full() {
                urgent.insert(profile);
            }
        }
        Ok(Batch { urgent, unavailable: self.status.unavailable(), ..Batch::default() })
    }
}

impl Pipeline<'_> {
    /// Starts moving a batch, or returns why the walk over the bucket must pause. This waits, so hold no metadata view open.
    pub async fn start_batch(&mut self, target: Target, batch: Batch) -> Result<Option<&'static str>, RepairError> {
        if !self.failures.is_empty() {
            return Ok(Some(FAILED));
        }
        if batch.due.is_empty() {
            return Ok(None);
        }
        let Target { bucket, profile, geometry } = target;
        let precedence = &self.context.precedence;
        if let Some(reason) = precedence.wait_reason(Some(bucket))
            && !batch.is_urgent
        {
            return Ok(Some(reason));
        }
        let mut selections = Vec::new();
        let mut by_stripe = BTreeMap::<StripeId, BTreeMap<_, _>>::new();
        for OutdatedExtent { stripe, entry, .. } in batch.due {
            if let Some(stripe) = stripe {
                by_stripe.entry(stripe).or_default().insert(entry.extent, entry.origin.is_some().then_some(entry));
            } else {
                selections.push(Selection::Inline(entry.extent));
            }
        }
        selections.extend(by_stripe.into_iter().map(|(stripe, extents)| Selection::Extents(stripe, extents)));
        let rewrite = Rewrite { selections, profile, destination: Destination::NewProfile(geometry) };
        let bytes = batch.bytes.div_ceil(geometry.k() as u64) * geometry.positions() as u64;
        self.urgent_bucket = batch.is_urgent.then_some(bucket);
        let has_started = self.start(rewrite, bytes, Urgency::Normal).await?;
        if has_started { Ok(None) } else { Ok(Some(PAUSED)) }
    }
}

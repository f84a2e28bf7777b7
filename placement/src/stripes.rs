//! The write protocol: turns extents in memory into stripes that are recorded in the log.
//!
//! This order makes an acknowledged write durable (invariant 4) and must not change:
//!
//! ```text
//! ticket -> encrypt, encode -> every chunk synced on its drive -> [CreateStripe .. FinalizeStripe] committed -> ticket dropped -> 200
//! ```
//!
//! The ticket holds the session's write watermark below the write's ids until the outcome is known, so that garbage
//! collection cannot condemn chunks that may still be committed (invariant 7). The reconciliation scan finds the
//! orphans of failed attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::frames::Frames;
use cairn_core::lock::Mutex;
use cairn_core::stripe::{LARGE_BLOCK_BYTES, SMALL_BLOCK_BYTES};
use cairn_core::{
    BucketId, ChunkError, ChunkName, Clock, DataKey, DriveId, Drives, ExtentId, Geometry, ObjectKey, Ring, Scheme,
    StripeId, WallTime, WriteId,
};
use cairn_erasure::{
    ChunkLocation, ChunkSource, CodingPool, ExtentSpan, Origin, StripeBuilder, StripeExtent, StripePlacement,
    StripeReader, StripeWriter, Targets, TocEntry, WriteStripeError,
};
use cairn_metadata::{Client, WriteTicket};
use cairn_state_machine::operation::{Guard, NewExtent, NewPlace, Operation, ProfileChange};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::REPAIR_SESSION_MIN;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::rows::topology::DriveLedgerRow;
use cairn_state_machine::{Outcome, Rejection, Row as _, RowError};

use crate::PlaceError;
use crate::encrypt;
use crate::full_drives::{FullDrives, GarbageWaits, is_full_of_garbage, was_full};
use crate::topology::{ImpairedDrives, Layout, Shortage, Topology, UsableDrives, WriteTargets};

/// Limits the retries after drive failures. Each retry excludes at least one more drive and uses a geometry that fits the
/// remaining drives, so a few retries suffice.
const ATTEMPTS_MAX: usize = 4;

#[derive(Debug, Clone)]
pub struct PendingExtent {
    /// The id of an existing extent that is being moved, or `None` for new data.
    pub id: Option<ExtentId>,
    pub bucket: BucketId,
    pub key: ObjectKey,
    /// The part number, in a multipart upload.
    pub part: Option<u16>,
    /// The extent's offset in the object or part.
    pub offset: u64,
    /// Between one byte and the maximum extent size.
    pub data: Bytes,
    /// The encryption key. Without one the data is written as is: either plaintext, or ciphertext that is being moved.
    pub cipher: Option<DataKey>,
    pub origin: Option<Origin>,
    /// Set if `data` is compressed. Not needed for an extent that is moved with its table-of-contents entry.
    pub frames: Option<Frames>,
}

impl PendingExtent {
    /// An extent that is being moved to a new stripe. `entry` is from its old stripe's table of contents.
    pub fn moved(entry: TocEntry, data: Bytes) -> Self {
        let TocEntry { extent, bucket, key, part, object_offset, origin, .. } = entry;
        Self { id: Some(extent), bucket, key, part, offset: object_offset, data, cipher: None, origin, frames: None }
    }
}

/// The size of a stripe's checksum blocks: small if it holds many small extents, and large if it holds one large extent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlockSize {
    Small,
    Large,
}

/// A stripe whose chunks are durable but which is not yet committed to the log.
#[derive(Debug)]
pub struct UncommittedStripe {
    ticket: WriteTicket,
    places: StripePlacement,
    extents: Vec<(ExtentSpan, Option<Frames>)>,
    profile: ProfileId,
}

#[derive(Debug)]
pub struct StripePlacer {
    pub client: Client,
    pub topology: Topology,
    pub clock: Arc<dyn Clock>,
    pub pool: CodingPool,
    pub drives: Arc<Drives>,
    pub writer: StripeWriter,
    /// Reads back a chunk whose drive became inactive before the commit, so that it can be written to another drive.
    pub reader: StripeReader,
    last_geometry: Mutex<BTreeMap<ProfileId, Geometry>>,
    full_drives: FullDrives,
    garbage_waits: GarbageWaits,
}

impl StripePlacer {
    pub fn new(
        client: Client,
        drives: Arc<Drives>,
        pool: CodingPool,
        reader: StripeReader,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let topology = Topology::new(client.clone(), Arc::clone(&drives));
        let writer = StripeWriter::new(Arc::clone(&drives), pool.clone());
        Self {
            client,
            topology,
            clock,
            pool,
            drives,
            writer,
            reader,
            last_geometry: Mutex::default(),
            full_drives: FullDrives::default(),
            garbage_waits: GarbageWaits::default(),
        }
    }

    /// Estimates the memory that a write needs for data and parity. It uses the geometry of the profile's previous
    /// stripe, because drives rarely change and checking them all costs more than a small write.
    ///
    /// Too few drives is not an error here. [`Self::place`] decides that, and inline extents need no drives.
    pub fn memory_footprint(&self, profile: ProfileId, bytes: u64) -> Result<u64, RowError> {
        let known = || self.last_geometry.lock();
        let last = known().get(&profile).copied();
        let geometry = match last {
            Some(geometry) => geometry,
            None => {
                let layout = self.topology.layout()?;
                let (_, usable) = layout.select(profile, self.topology.usable(&layout), 0);
                let wanted = layout.scheme(profile);
                let fitted = layout.shape(usable.iter()).fit_or_lower(wanted).unwrap_or(wanted).geometry;
                // Cache the geometry here too, because a workload of only inline extents never writes a stripe.
                *known().entry(profile).or_insert(fitted)
            }
        };
        Ok(bytes.div_ceil(geometry.k() as u64) * geometry.positions() as u64)
    }

    /// Encodes the extents as one stripe of the profile, and returns when all chunks are durable.
    pub async fn place(
        &self,
        profile: ProfileId,
        block_size: BlockSize,
        pending: &[PendingExtent],
    ) -> Result<UncommittedStripe, PlaceError> {
        let mut failed = BTreeSet::new();
        let mut last = None;
        let mut full = BTreeSet::new();
        let stripe_bytes = pending.iter().map(|extent| extent.data.len()).sum();
        let refusing = self.full_drives.refusing(stripe_bytes, &self.drives);
        for _ in 0..ATTEMPTS_MAX {
            let layout = self.topology.layout()?;
            let impaired = ImpairedDrives {
                failed: &failed | &self.writer.stragglers().pending(),
                full: full.clone(),
                probably_full: refusing.clone(),
                slow: self.writer.stragglers().pending_or_cooling_down(),
            };
            let targets = match self.targets(&layout, profile, impaired, stripe_bytes) {
                Ok(targets) => targets,
                Err(Shortage::Drives) => return Err(PlaceError::TooFewDrives(None)),
                Err(Shortage::Space) => return Err(self.refusal(&full, stripe_bytes)?),
            };
            self.last_geometry.lock().insert(profile, targets.scheme.geometry);
            match self.write_stripe(profile, block_size, pending, &targets).await {
                Ok(placed) => {
                    let is_allowed = |it| layout.is_active(it) && !failed.contains(&it) && !full.contains(&it);
                    let are_allowed = placed.chunks().map(|(drive, _)| drive).all(is_allowed);
                    assert!(are_allowed, "a stripe uses only active drives that have not refused it");
                    return Ok(placed);
                }
                Err(error) => {
                    let WriteStripeError::TooFewDrives { faults, .. } = &error;
                    if !error.is_full() {
                        tracing::warn!(%error, "stripe write failed; retrying without the failed drives");
                    }
                    for fault in faults {
                        if matches!(fault.error, ChunkError::Full(_)) {
                            self.full_drives.record(fault.drive, stripe_bytes);
                            full.insert(fault.drive);
                        } else {
                            failed.insert(fault.drive);
                        }
                    }
                    last = Some(error);
                }
            }
        }
        Err(if full.is_empty() { PlaceError::TooFewDrives(last) } else { self.refusal(&full, stripe_bytes)? })
    }

    /// The geometry and the drives for a new stripe of about `stripe_bytes`.
    pub fn targets(
        &self,
        layout: &Layout,
        profile: ProfileId,
        impaired: ImpairedDrives,
        stripe_bytes: usize,
    ) -> Result<WriteTargets, Shortage> {
        let wanted = layout.wanted_scheme(&self.client, &self.drives, profile);
        let chunk_bytes = stripe_bytes.div_ceil(wanted.geometry.k()) as u64;
        let was_full = |drive| was_full(&self.drives, drive, chunk_bytes);
        let targets = layout.targets(profile, wanted, self.topology.usable(layout), impaired, &was_full)?;
        let tolerance = targets.scheme.geometry.tolerance();
        assert!(tolerance >= wanted.geometry.tolerance(), "a narrower stripe survives as many losses");
        Ok(targets)
    }

    /// The error for a stripe that the `full` drives have refused.
    fn refusal(&self, full: &BTreeSet<DriveId>, stripe_bytes: usize) -> Result<PlaceError, RowError> {
        let rows = self.client.read_stale();
        // No garbage is collected until an operator finishes the recovery.
        if RecoveryRow::unfinished(&rows)?.is_some() {
            return Ok(PlaceError::Full);
        }
        for drive in full {
            let ledger = DriveLedgerRow::get(&rows, drive)?.unwrap_or_default();
            if is_full_of_garbage(&ledger, stripe_bytes)
                && self.garbage_waits.is_worth_waiting(*drive, ledger.garbage_bytes)
            {
                return Ok(PlaceError::FullOfGarbage);
            }
        }
        Ok(PlaceError::Full)
    }

    /// The writable drives that have no timed-out put in flight.
    fn usable(&self, layout: &Layout) -> UsableDrives {
        self.topology.usable(layout).without(&self.writer.stragglers().pending())
    }

    /// The time for chunk headers. Repair sessions use the log's time, because a scan of the drives compares their stripes
    /// with the end of the metadata backup. A wrong local clock would make a current backup look outdated, or the reverse.
    fn chunk_time(&self) -> WallTime {
        if self.client.session() >= REPAIR_SESSION_MIN { self.client.applied_time() } else { self.clock.wall() }
    }

    async fn write_stripe(
        &self,
        profile: ProfileId,
        block_size: BlockSize,
        pending: &[PendingExtent],
        targets: &WriteTargets,
    ) -> Result<UncommittedStripe, WriteStripeError> {
        let Scheme { geometry, domain } = targets.scheme;
        let ticket = self.client.begin_write();
        let block_bytes = match block_size {
            BlockSize::Small => SMALL_BLOCK_BYTES,
            BlockSize::Large => LARGE_BLOCK_BYTES,
        };
        let named =
            |(extent, ordinal): (&PendingExtent, u16)| extent.id.unwrap_or(ExtentId { write: ticket.id(), ordinal });
        let ids: Vec<ExtentId> = pending.iter().zip(0..).map(named).collect();
        let written = encrypt::encrypt_extents(&self.pool, pending, &ids).await;
        let mut builder = StripeBuilder::new(StripeId(ticket.id()), geometry, block_bytes, self.chunk_time());
        for ((extent, id), data) in pending.iter().zip(ids).zip(written) {
            let logical_length = extent.frames.as_ref().map(|frames| frames.logical_length);
            builder.push(StripeExtent {
                id,
                bucket: extent.bucket,
                key: extent.key.clone(),
                version: None,
                part: extent.part,
                object_offset: extent.offset,
                origin: extent.origin.map(|it| Origin { logical_length: logical_length.or(it.logical_length), ..it }),
                data: vec![data],
            });
        }
        let encoded = builder.build_on(&self.pool).await;
        let is_usable = |drive: DriveId| targets.drives.contains(drive);
        let targets = Targets { ring: &targets.ring, domain, usable: &is_usable };
        let written = self.writer.write(&encoded, targets, &mut || ticket.next_id()).await?;
        assert_eq!(encoded.extents.len(), pending.len(), "a stripe holds every extent that it was written for");
        let extents = encoded.extents.into_iter().zip(pending.iter().map(|extent| extent.frames.clone())).collect();
        Ok(UncommittedStripe { ticket, places: written.places, extents, profile })
    }

    /// Commits stripes and the operations that use them in one proposal. Returns the outcomes of those operations.
    ///
    /// A drive can become inactive between the write and the commit. Its chunks are moved before proposing, and again
    /// if the state machine requests it. The state machine validates all stripes before it creates any, so a rejected
    /// proposal has no effect and can be retried.
    pub async fn commit(
        &self,
        stripes: &mut [UncommittedStripe],
        operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, PlaceError> {
        self.commit_if(None, stripes, operations).await
    }

    /// Like [`Self::commit`], but creates no stripe unless the guard holds. If the guard is rejected, the same stripes can be
    /// passed to another commit.
    pub async fn commit_if(
        &self,
        guard: Option<&Guard>,
        stripes: &mut [UncommittedStripe],
        operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, PlaceError> {
        let operation_count = operations.len();
        let mut proposal: Vec<Operation> = stripes.iter().map(UncommittedStripe::make_operation).collect();
        proposal.extend(stripes.iter().filter_map(UncommittedStripe::profile_operation));
        let prefix_count = proposal.len();
        proposal.extend(operations);
        proposal.extend(stripes.iter().map(UncommittedStripe::settle_operation));
        for _ in 0..ATTEMPTS_MAX {
            for (stripe, make_operation) in stripes.iter_mut().zip(&mut proposal) {
                self.move_off_inactive_drives(stripe).await?;
                stripe.assert_committable();
                // Rebuild the `CreateStripe` operation, because chunks of the stripe may have moved to other drives.
                *make_operation = stripe.make_operation();
            }
            if let Some((guard, first)) = guard.zip(stripes.first()) {
                proposal[0] = guard.clone().protect(first.make_operation());
            }
            let mut outcomes = self.client.propose_slice(&proposal).await?;
            assert_eq!(
                outcomes.len(),
                prefix_count + operation_count + stripes.len(),
                "each operation has one outcome"
            );
            let mut retry = false;
            for (stripe, outcome) in stripes.iter_mut().zip(&outcomes) {
                match outcome {
                    Outcome::Rejected(Rejection::DriveNotActive { positions }) => {
                        self.relocate(stripe, positions).await?;
                        retry = true;
                    }
                    // Rejected only because of another stripe.
                    Outcome::Rejected(Rejection::DependencyRejected) => retry = true,
                    Outcome::Rejected(rejection) => return Err(PlaceError::Rejected(rejection.clone())),
                    _ => {}
                }
            }
            if !retry {
                return Ok(outcomes.drain(prefix_count..prefix_count + operation_count).collect());
            }
        }
        Err(PlaceError::Busy)
    }

    async fn move_off_inactive_drives(&self, stripe: &mut UncommittedStripe) -> Result<(), PlaceError> {
        let layout = self.topology.layout()?;
        let places = stripe.places.positions.iter().zip(0u8..);
        let left: Vec<u8> =
            places.filter(|(place, _)| !layout.is_active(place.drive)).map(|(_, position)| position).collect();
        if left.is_empty() { Ok(()) } else { self.relocate(stripe, &left).await }
    }

    /// Copies the chunks at `positions` to other drives. They are read back from the drives, because the stripe's buffers were
    /// released once it was durable. If no drive within the stripe's limit is left, the limit is exceeded, as in a rebuild.
    async fn relocate(&self, stripe: &mut UncommittedStripe, positions: &[u8]) -> Result<(), PlaceError> {
        for &position in positions {
            let layout = self.topology.layout()?;
            let usable = self.usable(&layout);
            let taken: Vec<(u8, DriveId)> =
                (0..).zip(stripe.places.positions.iter().map(|place| place.drive)).collect();
            let StripePlacement { id, shape, .. } = stripe.places;
            let next = |ring: &Ring| ring.next(id, shape.geometry, position, &taken, &|drive| usable.contains(drive));
            let drive = layout.ring_of(stripe.profile).and_then(next).or_else(|| next(layout.ring()));
            let drive = drive.ok_or(PlaceError::TooFewDrives(None))?;
            let write = stripe.ticket.next_id();
            let chunk = self
                .reader
                .rebuild_chunk(&stripe.places, position, ChunkSource::CopyOrDecode, write, self.chunk_time())
                .await?;
            let name: ChunkName = *chunk.header.name();
            self.writer.write_one(drive, chunk).await.map_err(|error| {
                tracing::warn!(%error, %name, "failed to move an uncommitted chunk off an inactive drive");
                PlaceError::Busy
            })?;
            stripe.places.positions[position as usize] = ChunkLocation { drive, write };
        }
        Ok(())
    }
}

impl UncommittedStripe {
    /// The stripe's write id. Only its session can commit the stripe.
    pub fn write(&self) -> WriteId {
        self.ticket.id()
    }

    pub fn stripe(&self) -> StripeId {
        self.places.id
    }

    pub fn chunks(&self) -> impl Iterator<Item = (DriveId, ChunkName)> + '_ {
        let positions = self.places.positions.iter().zip(0u8..);
        positions
            .map(|(place, position)| (place.drive, ChunkName { stripe: self.places.id, position, write: place.write }))
    }

    pub fn offsets(&self) -> impl Iterator<Item = (ExtentId, u64)> + '_ {
        self.extents.iter().map(|(extent, _)| (extent.id, extent.offset))
    }

    pub fn extents(&self) -> impl Iterator<Item = NewExtent> + '_ {
        let stripe = self.places.id;
        self.extents.iter().map(move |(extent, frames)| NewExtent {
            id: extent.id,
            length: u32::try_from(extent.length).expect("an extent has at most 16 MiB"),
            place: NewPlace::Stripe { stripe, offset: extent.offset },
            frames: frames.clone(),
        })
    }

    fn assert_committable(&self) {
        let StripePlacement { shape, positions, .. } = &self.places;
        let drives: BTreeSet<DriveId> = positions.iter().map(|place| place.drive).collect();
        assert_eq!(drives.len(), shape.geometry.positions(), "every position of a stripe is on a drive of its own");
        let first = self.ticket.id();
        let is_protected = |write: WriteId| write.session == first.session && write.counter >= first.counter;
        assert!(positions.iter().all(|it| is_protected(it.write)), "a stripe's ticket protects all its chunks");
    }

    fn make_operation(&self) -> Operation {
        let positions = self.places.positions.iter();
        Operation::CreateStripe {
            id: self.places.id,
            shape: self.places.shape,
            positions: positions.map(|place| PlacedChunk { drive: place.drive, write: place.write }).collect(),
        }
    }

    /// The operation that records the stripe's profile, unless it is STANDARD.
    fn profile_operation(&self) -> Option<Operation> {
        let (stripe, profile) = (self.places.id, self.profile);
        let change = ProfileChange::SetForStripe { stripe, profile };
        (profile != ProfileId::STANDARD).then_some(Operation::Profile(change))
    }

    fn settle_operation(&self) -> Operation {
        Operation::FinalizeStripe { id: self.places.id }
    }
}

/// Where the chunks of a committed stripe are, in the form that the stripe reader takes.
pub fn placement_of(id: StripeId, row: &StripeRow) -> StripePlacement {
    let positions = row.positions.iter().map(|placed| ChunkLocation { drive: placed.drive, write: placed.write });
    StripePlacement { id, shape: row.shape, positions: positions.collect() }
}

//! From extents in memory to stripes that the log names.
//!
//! The order is what makes an acknowledged write safe (invariant 4), and nothing here may change it:
//!
//! ```text
//! ticket -> encrypt, seal -> every chunk synced on its drive -> [MakeStripe .. SettleStripe] committed -> ticket dropped -> 200
//! ```
//!
//! The ticket keeps the session's mark below the write's names until the outcome is known, so that nobody condemns chunks
//! that may still be committed (invariant 7). What a failed attempt leaves on a drive is nobody's; the census finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use cairn_core::stripe::{LARGE_BLOCK_BYTES, PACKED_BLOCK_BYTES};
use cairn_core::{
    BucketId, ChunkName, Clock, DataKey, DriveId, Drives, ExtentId, Geometry, ObjectKey, StripeId, WriteId,
};
use cairn_erasure::{
    ChunkPlace, ChunkSource, CodingPool, SealedExtent, StripeBuilder, StripeExtent, StripePlaces, StripeReader,
    StripeWriter, Targets, WriteStripeError,
};
use cairn_metadata::{Client, WriteTicket};
use cairn_state_machine::operation::{Guard, NewExtent, NewPlace, Operation, ProfileChange};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::stripe::PlacedChunk;
use cairn_state_machine::{Outcome, Refusal, RowError};

use crate::PlaceError;
use crate::encrypted;
use crate::topology::{Layout, Topology, Usable};

/// How often a stripe is built again because drives failed under it, each time with the geometry that the rest allows.
/// Every failure takes a drive out of the next attempt, so a few are enough to get past any that the safety allows.
const ATTEMPTS_MAX: usize = 4;

/// Bytes on their way into a stripe.
#[derive(Debug, Clone)]
pub struct PendingExtent {
    /// Its name, where it has one already and only its place changes; none for new bytes.
    pub id: Option<ExtentId>,
    /// The bucket of the object.
    pub bucket: BucketId,
    /// Its key.
    pub key: ObjectKey,
    /// The number of the part, for a part of an upload.
    pub part: Option<u16>,
    /// Which byte of the object, or of the part, is the first of these.
    pub offset: u64,
    /// The bytes; at least one, at most an extent's.
    pub data: Bytes,
    /// What they are encrypted with on their way. None are written as they are: in plain, or encrypted already where only their place
    /// changes.
    pub cipher: Option<DataKey>,
}

/// How the extents of a stripe came together, which decides how it is laid out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packing {
    /// Many small ones.
    Packed,
    /// One large one.
    Large,
}

/// A stripe whose chunks are durable, and that the log does not know yet.
#[derive(Debug)]
pub struct Placed {
    ticket: WriteTicket,
    places: StripePlaces,
    extents: Vec<SealedExtent>,
    profile: ProfileId,
}

/// Makes stripes. Cheap to share.
#[derive(Debug)]
pub struct Stripes {
    /// Where they are committed.
    pub client: Client,
    /// Where they may go.
    pub topology: Topology,
    /// The clock that dates chunks.
    pub clock: Arc<dyn Clock>,
    /// Where coding runs.
    pub pool: CodingPool,
    /// The drives.
    pub drives: Arc<Drives>,
    /// Puts chunks on drives.
    pub writer: StripeWriter,
    /// Reads them, for positions that have to be placed anew.
    pub reader: StripeReader,
    last_geometry: Mutex<BTreeMap<ProfileId, Geometry>>,
}

impl Stripes {
    /// Stripes on these drives, committed by this client.
    pub fn new(
        client: Client,
        drives: Arc<Drives>,
        pool: CodingPool,
        reader: StripeReader,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let topology = Topology::new(client.clone(), Arc::clone(&drives));
        let writer = StripeWriter::new(Arc::clone(&drives), pool.clone());
        Self { client, topology, clock, pool, drives, writer, reader, last_geometry: Mutex::default() }
    }

    /// What a write of so many bytes takes in memory: the bytes and their parity, by the geometry of the profile's stripe before.
    /// Drives come and go seldom, and asking all of them costs more than a small object.
    ///
    /// Where too few drives take data this is a guess like any other, and no refusal: that is [`Self::place`]'s to say, and
    /// some writes need no drive at all, since their bytes stand in the metadata for now.
    pub fn footprint(&self, profile: ProfileId, bytes: u64) -> Result<u64, RowError> {
        let known = || self.last_geometry.lock().unwrap_or_else(PoisonError::into_inner);
        let last = known().get(&profile).copied();
        let geometry = match last {
            Some(geometry) => geometry,
            None => {
                let layout = self.topology.layout()?;
                let usable = self.topology.usable(&layout).count();
                let asked = layout.geometry(profile);
                let fitting = asked.fit(usable).unwrap_or(asked);
                // Who only writes small objects, one by one, never makes a stripe that would say it.
                *known().entry(profile).or_insert(fitting)
            }
        };
        Ok(bytes.div_ceil(geometry.k() as u64) * geometry.positions() as u64)
    }

    /// Codes extents together as one stripe of a profile and returns when every chunk of it is durable.
    pub async fn place(
        &self,
        profile: ProfileId,
        packing: Packing,
        pending: &[PendingExtent],
    ) -> Result<Placed, PlaceError> {
        self.place_without(&BTreeSet::new(), profile, packing, pending).await
    }

    /// The same on other drives than these, in the geometry that the others allow: for whoever knows of drives that keep nothing.
    pub async fn place_without(
        &self,
        drives: &BTreeSet<DriveId>,
        profile: ProfileId,
        packing: Packing,
        pending: &[PendingExtent],
    ) -> Result<Placed, PlaceError> {
        let mut failed = drives.clone();
        let (mut last, mut full) = (None, false);
        for _ in 0..ATTEMPTS_MAX {
            let layout = self.topology.layout()?;
            let (asked, usable) = (layout.geometry(profile), self.usable(&layout).without(&failed));
            let usable = layout.sparing(usable, &self.writer.stragglers().owing_or_resting(), asked);
            let geometry = fitting(asked, usable.count()).map_err(|few| if full { PlaceError::Full } else { few })?;
            self.last_geometry.lock().unwrap_or_else(PoisonError::into_inner).insert(profile, geometry);
            match self.place_as(&self.writer, (profile, geometry), packing, pending, &layout, &usable).await {
                Ok(placed) => return Ok(placed),
                Err(error) => {
                    let WriteStripeError::TooFewDrives { faults, .. } = &error;
                    full |= error.is_full();
                    if !error.is_full() {
                        tracing::warn!(%error, "a stripe is built again");
                    }
                    failed.extend(faults.iter().map(|fault| fault.drive));
                    last = Some(error);
                }
            }
        }
        Err(if full { PlaceError::Full } else { PlaceError::TooFewDrives(last) })
    }

    /// Codes extents together as one stripe of this geometry, and of no other: what a re-encoding wants, which gains nothing
    /// from what happens to fit. Returns when every chunk of it is durable.
    pub async fn place_in(
        &self,
        profile: ProfileId,
        geometry: Geometry,
        packing: Packing,
        pending: &[PendingExtent],
    ) -> Result<Placed, PlaceError> {
        let layout = self.topology.layout()?;
        let usable = self.usable(&layout);
        let placed =
            self.place_as(&self.writer.insisting(), (profile, geometry), packing, pending, &layout, &usable).await;
        placed.map_err(|error| if error.is_full() { PlaceError::Full } else { PlaceError::TooFewDrives(Some(error)) })
    }

    /// The drives that take data, and owe no answer for a write that has left them behind.
    fn usable(&self, layout: &Layout) -> Usable {
        self.topology.usable(layout).without(&self.writer.stragglers().owing())
    }

    async fn place_as(
        &self,
        writer: &StripeWriter,
        (profile, geometry): (ProfileId, Geometry),
        packing: Packing,
        pending: &[PendingExtent],
        layout: &Layout,
        usable: &Usable,
    ) -> Result<Placed, WriteStripeError> {
        let ticket = self.client.begin_write();
        let block_bytes = match packing {
            Packing::Packed => PACKED_BLOCK_BYTES,
            Packing::Large => LARGE_BLOCK_BYTES,
        };
        let named =
            |(extent, ordinal): (&PendingExtent, u16)| extent.id.unwrap_or(ExtentId { write: ticket.id(), ordinal });
        let ids: Vec<ExtentId> = pending.iter().zip(0..).map(named).collect();
        let written = encrypted::as_written(&self.pool, pending, &ids).await;
        let mut builder = StripeBuilder::new(StripeId(ticket.id()), geometry, block_bytes, self.clock.wall());
        for ((extent, id), data) in pending.iter().zip(ids).zip(written) {
            builder.push(StripeExtent {
                id,
                bucket: extent.bucket,
                key: extent.key.clone(),
                version: None,
                part: extent.part,
                object_offset: extent.offset,
                data: vec![data],
            });
        }
        let sealed = builder.seal_on(&self.pool).await;
        let takes = |drive: DriveId| usable.contains(drive);
        let targets = Targets { ring: &layout.ring, usable: &takes };
        let written = writer.write(&sealed, targets, &mut || ticket.another()).await?;
        Ok(Placed { ticket, places: written.places, extents: sealed.extents, profile })
    }

    /// Commits stripes with the operations that use them, in one proposal. The outcomes are those of these operations.
    ///
    /// A drive may leave the active ones between a write and its commit. Positions on such drives are placed anew before
    /// the log is asked, and again when it says so: all stripes of a proposal are judged before the first is made, so that
    /// none was made in vain and the same proposal can come again.
    pub async fn commit(&self, stripes: &mut [Placed], operations: Vec<Operation>) -> Result<Vec<Outcome>, PlaceError> {
        self.commit_if(None, stripes, operations).await
    }

    /// Like [`Self::commit`], but makes no stripe unless the guard holds. After that refusal the same stripes can be committed again.
    pub async fn commit_if(
        &self,
        guard: Option<&Guard>,
        stripes: &mut [Placed],
        operations: Vec<Operation>,
    ) -> Result<Vec<Outcome>, PlaceError> {
        let asked = operations.len();
        let mut proposal: Vec<Operation> = stripes.iter().map(Placed::make).collect();
        proposal.extend(stripes.iter().filter_map(Placed::of_profile));
        let made = proposal.len();
        proposal.extend(operations);
        proposal.extend(stripes.iter().map(Placed::settle));
        for _ in 0..ATTEMPTS_MAX {
            for (stripe, make) in stripes.iter_mut().zip(&mut proposal) {
                self.leave_inactive(stripe).await?;
                // Where its chunks are is all that may have changed.
                *make = stripe.make();
            }
            if let Some((guard, first)) = guard.zip(stripes.first()) {
                proposal[0] = guard.clone().protect(first.make());
            }
            let mut outcomes = self.client.propose_kept(&proposal).await?;
            assert_eq!(outcomes.len(), made + asked + stripes.len(), "each operation has one outcome");
            let mut again = false;
            for (stripe, outcome) in stripes.iter_mut().zip(&outcomes) {
                match outcome {
                    Outcome::Refused(Refusal::PlaceAnew { positions }) => {
                        self.place_anew(stripe, positions).await?;
                        again = true;
                    }
                    // Another stripe is why; by itself it stands.
                    Outcome::Refused(Refusal::Depends) => again = true,
                    Outcome::Refused(refusal) => return Err(PlaceError::Refused(refusal.clone())),
                    _ => {}
                }
            }
            if !again {
                return Ok(outcomes.drain(made..made + asked).collect());
            }
        }
        Err(PlaceError::Busy)
    }

    async fn leave_inactive(&self, stripe: &mut Placed) -> Result<(), PlaceError> {
        let layout = self.topology.layout()?;
        let places = stripe.places.positions.iter().zip(0u8..);
        let left: Vec<u8> =
            places.filter(|(place, _)| !layout.is_active(place.drive)).map(|(_, position)| position).collect();
        if left.is_empty() { Ok(()) } else { self.place_anew(stripe, &left).await }
    }

    /// Puts positions on other drives, from what lies on the drives already: the stripe's memory was given back when it
    /// was durable.
    async fn place_anew(&self, stripe: &mut Placed, positions: &[u8]) -> Result<(), PlaceError> {
        for &position in positions {
            let layout = self.topology.layout()?;
            let usable = self.usable(&layout);
            let taken: Vec<DriveId> = stripe.places.positions.iter().map(|place| place.drive).collect();
            let drive = layout
                .ring
                .next(stripe.places.id, &taken, &|drive| usable.contains(drive))
                .ok_or(PlaceError::TooFewDrives(None))?;
            let write = stripe.ticket.another();
            let chunk = self
                .reader
                .chunk_anew(&stripe.places, position, ChunkSource::ItselfFirst, write, self.clock.wall())
                .await?;
            let name: ChunkName = *chunk.head.name();
            self.writer.write_one(drive, chunk).await.map_err(|error| {
                tracing::warn!(%error, %name, "a chunk could not be placed anew");
                PlaceError::Busy
            })?;
            stripe.places.positions[position as usize] = ChunkPlace { drive, write };
        }
        Ok(())
    }
}

/// The geometry that the drives allow, or the refusal of a write that would be less safe than promised (invariant 9).
fn fitting(asked: Geometry, drives: usize) -> Result<Geometry, PlaceError> {
    asked.fit(drives).ok_or(PlaceError::TooFewDrives(None))
}

impl Placed {
    /// The write that the stripe is named by; its session is the one that can commit it.
    pub fn write(&self) -> WriteId {
        self.ticket.id()
    }

    /// The stripe's name.
    pub fn stripe(&self) -> StripeId {
        self.places.id
    }

    /// Where each chunk lies, and under which name.
    pub fn chunks(&self) -> impl Iterator<Item = (DriveId, ChunkName)> + '_ {
        let positions = self.places.positions.iter().zip(0u8..);
        positions
            .map(|(place, position)| (place.drive, ChunkName { stripe: self.places.id, position, write: place.write }))
    }

    /// Each extent with its offset in the stripe's data.
    pub fn offsets(&self) -> impl Iterator<Item = (ExtentId, u64)> + '_ {
        self.extents.iter().map(|extent| (extent.id, extent.offset))
    }

    /// The extents, as an operation brings them.
    pub fn extents(&self) -> impl Iterator<Item = NewExtent> + '_ {
        let stripe = self.places.id;
        self.extents.iter().map(move |extent| NewExtent {
            id: extent.id,
            length: u32::try_from(extent.length).expect("an extent has at most 16 MiB"),
            place: NewPlace::Stripe { stripe, offset: extent.offset },
        })
    }

    fn make(&self) -> Operation {
        let positions = self.places.positions.iter();
        Operation::MakeStripe {
            id: self.places.id,
            shape: self.places.shape,
            positions: positions.map(|place| PlacedChunk { drive: place.drive, write: place.write }).collect(),
        }
    }

    /// What the log is told beside it, where the profile is not STANDARD.
    fn of_profile(&self) -> Option<Operation> {
        let (stripe, profile) = (self.places.id, self.profile);
        let change = ProfileChange::OfStripe { stripe, profile };
        (profile != ProfileId::STANDARD).then_some(Operation::Profile(change))
    }

    fn settle(&self) -> Operation {
        Operation::SettleStripe { id: self.places.id }
    }
}

//! [`ObjectStore`], the entry point for reading and writing object data.

use core::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::FaultReporter;
use cairn_core::units::EXTENT_BYTES_MAX;
use cairn_core::{Clock, Drives, Entropy, ExtentId};
use cairn_erasure::{CodingPool, StripeReader};
use cairn_metadata::{Client, View};
use cairn_placement::StripePlacer;
use cairn_state_machine::rows::config::BucketCompression;
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, Etag};
use cairn_state_machine::{Operation, Outcome, RowError};
use futures::TryStreamExt;
use futures::future::BoxFuture;

use crate::batcher::{self, Batcher, VerifiedObject};
use crate::budget::MemoryBudget;
use crate::checksum::ChecksumHasher;
use crate::checksum::lane_scheduler::LaneScheduler;
use crate::compression::{COMPRESSED_BYTES_MIN, ExtentData};
use crate::destination::{Destination, EntryBuilder, NewEntry, Reauthorize};
use crate::encryption::KeyManager;
use crate::encryption::keys::MasterKeys;
use crate::error::ObjectError;
use crate::in_flight::InFlight;
use crate::large::pace::EXTENT_BYTES_MIN;
use crate::read::{ObjectBody, ObjectReader, PackReader, ReadSource};
use crate::upload::UploadBody;
use crate::write::{self, Stored};

#[derive(Debug)]
pub struct StoreConfig {
    pub read_budget: MemoryBudget,
    /// For objects and parts that are batched.
    pub write_budget: MemoryBudget,
    /// For objects and parts that are too large to be batched.
    pub stream_budget: MemoryBudget,
    /// The largest extent of an object that is not batched.
    pub extent_bytes_max: u64,
    /// The keys that wrap data keys for server-managed encryption.
    pub master_keys: MasterKeys,
}

/// Reads and writes object data. The caller authorizes each request.
#[derive(Debug)]
pub struct ObjectStore {
    pub(crate) stripes: Arc<StripePlacer>,
    pub(crate) batcher: Batcher,
    pub(crate) write_budget: MemoryBudget,
    pub(crate) stream_budget: MemoryBudget,
    pub(crate) hashing: LaneScheduler,
    pub(crate) extent_bytes_max: u64,
    pub(crate) data_keys: KeyManager,
    pub(crate) in_flight: InFlight,
    reader: ObjectReader,
}

impl ObjectStore {
    /// Chunks that a read finds missing or damaged are reported to `faults`.
    pub fn start(
        config: StoreConfig,
        client: Client,
        drives: Arc<Drives>,
        pool: CodingPool,
        faults: Arc<dyn FaultReporter>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        let reader = StripeReader::new(Arc::clone(&drives), pool.clone(), faults);
        let stripes = Arc::new(StripePlacer::new(client.clone(), drives, pool.clone(), reader.clone(), clock));
        Self {
            batcher: Batcher::new(Arc::clone(&stripes)),
            stripes,
            write_budget: config.write_budget,
            stream_budget: config.stream_budget,
            hashing: LaneScheduler::new(pool.clone()),
            extent_bytes_max: config.extent_bytes_max.clamp(EXTENT_BYTES_MIN, EXTENT_BYTES_MAX),
            data_keys: KeyManager::new(config.master_keys, entropy),
            in_flight: InFlight::default(),
            reader: ObjectReader { client, stripes: reader, pool, budget: config.read_budget, packs: Arc::default() },
        }
    }

    /// Lets reads use the external backup. Only the first call has an effect.
    pub fn set_pack_reader(&self, reader: Box<dyn PackReader>) {
        self.reader.packs.reader.get_or_init(|| reader);
    }

    /// Stores and commits a body. `entry` builds the object or part from the body's size, ETag and checksum.
    pub fn put<'a>(
        &'a self,
        authorization: &'a mut dyn Reauthorize,
        body: UploadBody,
        to: Destination,
        entry: impl FnOnce(u64, Etag, Option<Checksum>) -> NewEntry + Clone + Send + Sync + 'static,
    ) -> BoxFuture<'a, Result<Stored, ObjectError>> {
        self.put_boxed(
            authorization,
            body,
            to,
            Arc::new(move |size, etag, checksum| entry.clone()(size, etag, checksum)),
        )
    }

    /// Not generic, so that the write path is compiled once, in this crate.
    fn put_boxed<'a>(
        &'a self,
        authorization: &'a mut dyn Reauthorize,
        body: UploadBody,
        to: Destination,
        entry: EntryBuilder,
    ) -> BoxFuture<'a, Result<Stored, ObjectError>> {
        Box::pin(write::store(self, authorization, body, crate::WritePlan { to, entry }))
    }

    /// Proposes `operations`, followed by one operation for each of `objects`, and returns all their outcomes. The objects have
    /// one profile, and are not empty. Together they must fit in a stripe of small objects, for which the caller has reserved memory.
    pub async fn commit_together(
        &self,
        operations: Vec<Operation>,
        objects: Vec<(Destination, NewEntry, Bytes)>,
    ) -> Result<Vec<Outcome>, ObjectError> {
        if objects.is_empty() {
            return Ok(self.stripes.client.propose(operations).await?);
        }
        if self.stripes.client.is_full() {
            return Err(ObjectError::Full);
        }
        let mut verified = Vec::with_capacity(objects.len());
        for (to, entry, data) in objects {
            let compresses = self.compresses(&to, data.len() as u64)?;
            let mut data = ExtentData::new(self.pool(), data, compresses).await;
            if data.frames.is_some() {
                // Copy the compressed bytes into a buffer of their exact size. The compressor's buffer is almost as large as the
                // input, and the caller has not reserved memory for that.
                data.bytes = Bytes::copy_from_slice(&data.bytes);
            }
            verified.push(VerifiedObject { to, entry, data, memory: None });
        }
        batcher::store(&self.stripes, operations, verified).await
    }

    /// Whether a body of up to this length should be compressed. Reading the local rows is enough, because they are at least as
    /// recent as the view that authorized the write.
    pub(crate) fn compresses(&self, to: &Destination, length: u64) -> Result<bool, RowError> {
        if length < COMPRESSED_BYTES_MIN {
            return Ok(false);
        }
        let compression = BucketCompression::read(&self.stripes.client.read_stale(), to.bucket)?;
        Ok(compression.is_some_and(|compression| to.cipher.is_none() || compression.includes_encrypted))
    }

    /// Reads a range that lies within the object. The first bytes are read before this returns.
    pub fn read(&self, source: ReadSource, range: Range<u64>) -> impl Future<Output = Result<ObjectBody, ObjectError>> {
        self.reader.read(source, range)
    }

    /// Reads whole extents as they are stored. The caller has reserved twice their size.
    pub async fn read_extents(
        &self,
        view: &View,
        extents: &[(ExtentId, ExtentRow)],
    ) -> Result<Vec<Vec<Bytes>>, ObjectError> {
        self.reader.read_extents(view, extents).await
    }

    pub fn placer(&self) -> &StripePlacer {
        &self.stripes
    }

    pub async fn compute_checksum(
        &self,
        source: ReadSource,
        range: Range<u64>,
        kind: ChecksumKind,
    ) -> Result<Checksum, ObjectError> {
        let mut body = self.read(source, range).await?;
        let mut hasher = ChecksumHasher::new(kind);
        // The reader has already logged the cause of an error.
        while let Some(bytes) = body.try_next().await.map_err(|error| ObjectError::Unavailable(error.to_string()))? {
            let length = bytes.len();
            let hash = move || {
                hasher.update(&bytes);
                hasher
            };
            hasher = self.pool().run(length, hash).await;
        }
        Ok(Checksum { kind, digest: hasher.finish(), parts: None })
    }

    pub fn keys(&self) -> &KeyManager {
        &self.data_keys
    }

    pub fn read_budget(&self) -> &MemoryBudget {
        &self.reader.budget
    }

    /// The thread pool for CPU-intensive work on object data.
    pub fn pool(&self) -> &CodingPool {
        &self.stripes.pool
    }
}

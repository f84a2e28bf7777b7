//! The operations on a warehouse. Each reads the objects that it depends on, and then sends one atomic commit that fails if they
//! have changed.

mod commit;
mod entries;
mod listing;
mod namespaces;
mod purge;

use std::time::Duration;

use cairn_core::task::run_long;
use cairn_core::{Clock, Entropy};
use futures::future::BoxFuture;

pub use self::listing::{Contents, Page, PageRequest};
pub use self::purge::{DroppedDirectory, Purged};
use crate::batch::Expected;
use crate::error::{Error, Result};
use crate::metadata::{self, Environment, METADATA_BYTES_MAX, Metadata};
use crate::names::{Directory, Identifier, Kind};
use crate::records::{Entry, Slot};
use crate::store::Store;
use crate::transport::{Memory, Transport};

/// The most attempts of an operation that fails because concurrent operations change what it has read.
const ATTEMPTS_MAX: u64 = 16;

/// The limit on the random pause between attempts grows by this much with each attempt.
const BACKOFF_STEP_MILLIS: u64 = 20;

/// The longest warehouse name. It exceeds the limit for bucket names, because a warehouse can be an alias.
const WAREHOUSE_BYTES_MAX: usize = 160;

/// The catalog of one warehouse, accessed with one user's permissions. It caches nothing.
#[derive(Clone, Copy)]
pub struct Catalog<'a> {
    pub(crate) store: Store<'a>,
    clock: &'a dyn Clock,
    entropy: &'a dyn Entropy,
}

impl core::fmt::Debug for Catalog<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Catalog({})", self.store.bucket)
    }
}

/// The current metadata of a table or view.
#[derive(Debug)]
pub struct Loaded {
    pub directory: Directory,
    /// `None` for a staged table, which has no metadata file yet.
    pub metadata_url: Option<String>,
    pub metadata: Metadata,
    pub(crate) memory: Memory,
}

/// A valid catalog entry, with the preconditions by which a commit checks that the entry is unchanged.
#[derive(Debug)]
struct Found {
    key: String,
    entry: Entry,
    expected: Expected,
    owner: Expected,
}

impl<'a> Catalog<'a> {
    /// `warehouse` is the name of a bucket or an alias.
    pub fn new(
        transport: &'a dyn Transport,
        warehouse: &'a str,
        clock: &'a dyn Clock,
        entropy: &'a dyn Entropy,
    ) -> Result<Self> {
        // Validate the name, because an invalid one could address another API on the S3 port.
        let is_valid = (3..=WAREHOUSE_BYTES_MAX).contains(&warehouse.len())
            && !warehouse.starts_with('.')
            && warehouse.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'));
        if !is_valid {
            return Err(Error::invalid("The warehouse must be the name of a bucket, or of one of its aliases"));
        }
        Ok(Self { store: Store { transport, bucket: warehouse }, clock, entropy })
    }

    pub fn warehouse(&self) -> &'a str {
        self.store.bucket
    }

    pub async fn load(&self, kind: Kind, id: &Identifier) -> Result<Loaded> {
        self.retry(&|| Box::pin(async { self.load_found(kind, &self.find(kind, id).await?, 0).await })).await
    }

    async fn find(&self, kind: Kind, id: &Identifier) -> Result<Found> {
        let Slot { entry: stored, owner } = self.store.slot(kind, id).await?;
        let entry = stored.content.ok_or_else(|| Error::NoSuchEntry(kind, id.to_string()))??;
        Ok(Found { key: id.key(kind), entry, expected: stored.expected, owner })
    }

    async fn load_found(&self, kind: Kind, found: &Found, request_bytes: u64) -> Result<Loaded> {
        let loaded = self.read_metadata(kind, &found.entry, request_bytes).await;
        if matches!(loaded, Err(Error::Damaged { .. })) {
            // The metadata file may be missing only because a concurrent commit or purge deleted it. Report damage only if the
            // catalog entry is unchanged.
            self.store.require_unchanged(&found.key, &found.expected).await?;
        }
        loaded
    }

    /// Reads an entry's metadata file, and reserves the memory for applying a request of `request_bytes` to it.
    pub(crate) async fn read_metadata(&self, kind: Kind, entry: &Entry, request_bytes: u64) -> Result<Loaded> {
        let key = entry.metadata_key();
        let missing = || Error::damaged(&key, "it does not exist");
        let bytes = self.store.size(&key).await?.ok_or_else(missing)?;
        if bytes > METADATA_BYTES_MAX {
            return Err(Error::damaged(&key, format!("it has more than {METADATA_BYTES_MAX} bytes")));
        }
        let memory = self.reserve_for(bytes + request_bytes).await?;
        let file = self.store.get(&key, bytes).await?.content.ok_or_else(missing)??;
        let mut metadata =
            self.compute(|| Metadata::parse(kind, &file)).await.map_err(|error| Error::damaged(&key, error))?;
        metadata.relocate(&self.location(&entry.directory)).map_err(|error| Error::damaged(&key, error))?;
        Ok(Loaded { directory: entry.directory.clone(), metadata_url: Some(self.url(&key)), metadata, memory })
    }

    /// Reserves the memory for working on JSON documents of this total length.
    pub(crate) async fn reserve_for(&self, document_bytes: u64) -> Result<Memory> {
        self.store.transport.reserve(metadata::memory_for(document_bytes)).await
    }

    /// Runs CPU-heavy work, such as parsing JSON, without blocking the runtime's other tasks. The number of such threads is
    /// bounded.
    pub(crate) async fn compute<T>(&self, work: impl FnOnce() -> T) -> T {
        let _thread = self.store.transport.reserve_thread().await;
        run_long(work)
    }

    pub(crate) async fn retry<'f, T>(&self, attempt: &(dyn Fn() -> BoxFuture<'f, Result<T>> + Sync)) -> Result<T> {
        for number in 1..ATTEMPTS_MAX {
            match attempt().await {
                Err(Error::Stale) => {}
                result => return result,
            }
            tokio::time::sleep(Duration::from_millis(self.entropy.next_u64() % (number * BACKOFF_STEP_MILLIS))).await;
        }
        attempt().await
    }

    fn location(&self, directory: &Directory) -> String {
        directory.location(self.store.bucket)
    }

    fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.store.bucket)
    }

    /// The key of a URL that is in the warehouse.
    fn key_of<'u>(&self, url: &'u str) -> Option<&'u str> {
        url.strip_prefix(&self.url(""))
    }

    fn random(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.entropy.fill(&mut bytes);
        bytes
    }

    fn environment<'l>(&self, location: &'l str) -> Environment<'l> {
        Environment { now_ms: self.clock.wall().as_millis(), random: self.random(), location }
    }
}

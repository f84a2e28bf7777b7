//! The registry of running requests. Registering a request only increments reference counts, and copies no data.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use cairn_core::lock::Mutex;
use cairn_core::{BucketName, MonotonicTime};
use cairn_objects::transfer::Transfer;

use crate::http::host::Hosts;
use crate::http::request_id::RequestId;
use crate::http::request_notes::Notes;
use crate::protocol::error_document::RequestSummary;
use crate::recording::record::{KEY_BYTES_MAX, RecordedCaller, bounded};

/// Enough shards that concurrent requests rarely need the same lock.
const SHARDS: usize = 32;

type Shard = Arc<Mutex<BTreeMap<u64, Entry>>>;

#[derive(Debug)]
pub struct RunningRequests {
    shards: [Shard; SHARDS],
    hosts: Hosts,
}

#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub id: RequestId,
    pub started: MonotonicTime,
    pub source: Option<IpAddr>,
    pub summary: RequestSummary,
    pub notes: Arc<Mutex<Notes>>,
    pub transfer: Arc<Transfer>,
}

/// Keeps a request in the list.
#[derive(Debug)]
pub(super) struct Registration(Shard, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        // The entry is dropped after the lock is released.
        let _entry = self.0.lock().remove(&self.1);
    }
}

#[derive(Debug)]
pub struct RunningRecord {
    pub id: RequestId,
    pub started: MonotonicTime,
    pub source: Option<IpAddr>,
    pub caller: Option<RecordedCaller>,
    pub method: String,
    pub bucket: Option<String>,
    /// The bucket and key, or else the path.
    pub target: String,
    /// In both directions.
    pub bytes: u64,
}

impl RunningRequests {
    pub(crate) fn new(hosts: Hosts) -> Arc<Self> {
        Arc::new(Self { shards: Default::default(), hosts })
    }

    pub(super) fn register(&self, entry: Entry) -> Registration {
        let number = entry.id.number;
        let shard = &self.shards[number as usize % SHARDS];
        shard.lock().insert(number, entry);
        Registration(Arc::clone(shard), number)
    }

    pub fn list(&self) -> impl Iterator<Item = RunningRecord> {
        let entries = self.shards.iter().flat_map(|shard| Vec::from_iter(shard.lock().values().cloned()));
        entries.map(|Entry { id, started, source, summary, notes, transfer }| {
            let (bucket, key) = summary.target(&self.hosts);
            let bucket = bucket.filter(|bucket| BucketName::new(bucket.as_str()).is_ok());
            let target = bucket.as_ref().map(|bucket| format!("{bucket}/{}", key.unwrap_or_default()));
            let target = bounded(target.as_deref().unwrap_or(summary.uri.path()), KEY_BYTES_MAX);
            let caller = notes.lock().principal.as_ref().map(Into::into);
            let method = bounded(summary.method.as_str(), 16);
            RunningRecord { id, started, source, caller, method, bucket, target, bytes: transfer.bytes() }
        })
    }
}

//! [`RemoteDrive`]: a [`ChunkStore`] for a drive on another node.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_core::bulk::SizeClass;
use cairn_core::chunk_store::{ChunkStat, DriveHealth, RangeDigest};
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::lock::Mutex;
use cairn_core::waits::{self, Queue};
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkSlice, ChunkStore, DriveId, NodeId, watch};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::health::HealthCache;
use super::wire::{self, Malformed};
use crate::call::{Call, CallError, CallResponse};
use crate::class::{CALLS_PER_DRIVE, Channel, Class};
use crate::client::pool::Pool;
use crate::message::Payload;
use crate::service::{Declined, Method, ServiceId};

/// The timeout of one call, long enough for a disk to retry a bad sector. A caller with a shorter deadline drops the future.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A drive on another node. It is registered in [`cairn_core::Drives`] like a local drive.
#[derive(Debug)]
pub struct RemoteDrive {
    pool: Arc<Pool>,
    node: NodeId,
    drive: DriveId,
    health_cache: Mutex<HealthCache>,
    is_in_other_zone: AtomicBool,
    /// Limits the concurrent calls to this drive in each channel, so that a slow drive cannot take all of its node's.
    calls: [Semaphore; Channel::ALL.len()],
    /// Why the node is considered down, or `None` while it is considered alive.
    down_reason: watch::Sender<Option<Arc<str>>>,
}

/// Fetches the health of drives with one call to each of their nodes. [`ChunkStore::health`] returns the results, and
/// reports a drive as not writable if the call failed.
pub async fn refresh_health(drives: &[Arc<RemoteDrive>]) {
    let mut by_node = BTreeMap::<NodeId, Vec<&RemoteDrive>>::new();
    for drive in drives {
        by_node.entry(drive.node).or_default().push(drive);
    }
    join_all(by_node.values().map(|drives| refresh_node(drives))).await;
}

async fn refresh_node(drives: &[&RemoteDrive]) {
    let RemoteDrive { pool, node, .. } = drives[0];
    let call = Call::new(ServiceId::CHUNKS, wire::NODE_HEALTH, Bytes::new());
    let reports = match pool.call(*node, Class::Control, call, CALL_TIMEOUT).await {
        Ok(response) => {
            wire::decode_node_health(&response.head).map_err(|malformed| format!("node {node} returned a {malformed}"))
        }
        // The node or the connections to it are only busy, which says nothing about its drives. Keep their cached health.
        Err(CallError::Declined(_, Declined::Busy) | CallError::PoolExhausted(_)) => return,
        Err(error) => Err(error.to_string()),
    };
    for drive in drives {
        let mut cache = drive.health_cache.lock();
        match reports.as_ref().map(|reports| reports.get(&drive.drive)) {
            Ok(Some(Some(report))) => cache.record_report(report.clone()),
            Ok(Some(None)) => {
                cache.record_failure(Fault::new(FaultKind::Hung, "it does not report its health; check the disk"))
            }
            // The node does not list the drive, which means that the drive failed to open at startup.
            Ok(None) => cache.record_failure(Fault::new(FaultKind::Unreachable, "not connected")),
            Err(reason) => cache.record_failure(Fault::new(FaultKind::Unreachable, reason.as_str())),
        }
    }
}

impl RemoteDrive {
    /// The pool need not know the node's address yet. The drive is reported as not writable until [`refresh_health`] or
    /// another call returns a health report.
    pub fn new(pool: Arc<Pool>, node: NodeId, drive: DriveId) -> Arc<Self> {
        let calls = Channel::ALL.map(|channel| match channel.class() {
            Class::Bulk => Semaphore::new(CALLS_PER_DRIVE),
            class => Semaphore::new(class.calls_max() / 2),
        });
        Arc::new(Self {
            pool,
            node,
            drive,
            calls,
            health_cache: Mutex::default(),
            is_in_other_zone: AtomicBool::new(false),
            down_reason: watch::Sender::new(None),
        })
    }

    pub fn set_in_other_zone(&self, is_in_other_zone: bool) {
        self.is_in_other_zone.store(is_in_other_zone, Ordering::Relaxed);
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Marks the node as down. Calls in progress fail immediately with an unknown outcome, and new calls fail until
    /// [`Self::mark_up`]. This is not meant for a drive that is merely slow.
    pub fn mark_down(&self, reason: Arc<str>) {
        self.health_cache.lock().record_failure(Fault::new(FaultKind::Unreachable, reason.clone()));
        self.down_reason.replace(Some(reason));
    }

    /// Allows calls again. The drive becomes writable after its next response.
    pub fn mark_up(&self) {
        self.down_reason.send_if_modified(|reason| reason.take().is_some());
    }

    fn unavailable(&self, reason: impl Into<Arc<str>>) -> ChunkError {
        ChunkError::Unavailable(self.drive, reason.into())
    }

    fn malformed(&self, malformed: Malformed) -> ChunkError {
        self.unavailable(format!("node {} returned a {malformed}", self.node))
    }

    fn request(&self, method: Method, arguments: &[&[u8]]) -> Call {
        Call::new(ServiceId::CHUNKS, method, wire::encode_request(self.drive, arguments))
    }

    /// Calls the node and caches any health report in the response.
    async fn call(&self, class: Class, call: Call) -> Result<(Bytes, Payload), ChunkError> {
        let method = call.method;
        let mut down_reason = self.down_reason.subscribe();
        let result = tokio::select! {
            biased;
            // `self` owns the sender, so the channel cannot close.
            reason = down_reason.wait_for(Option::is_some) => {
                let reason = reason.ok().and_then(|reason| reason.clone());
                return Err(self.unavailable(reason.unwrap_or_else(|| Arc::from("its node is down"))));
            }
            result = self.call_in_turn(class, call) => result,
        };
        let response = match result {
            Ok(response) => response,
            Err(CallError::Declined(_, Declined::NoMethod)) => {
                return Err(self.unavailable(format!("node {} does not support method {}", self.node, method.0)));
            }
            Err(CallError::Declined(_, Declined::Busy) | CallError::PoolExhausted(_)) => {
                return Err(ChunkError::Busy(self.drive));
            }
            Err(error) => {
                let reason: Arc<str> = Arc::from(error.to_string());
                self.health_cache.lock().record_failure(Fault::new(FaultKind::Unreachable, reason.clone()));
                return Err(self.unavailable(reason));
            }
        };
        let head = wire::decode_response(self.drive, &response.head).map_err(|malformed| self.malformed(malformed))?;
        match (head.health, &head.result) {
            (Some(report), _) => self.health_cache.lock().record_report(report),
            (None, Err(ChunkError::Unavailable(..))) => {}
            (None, _) => self.health_cache.lock().record_response(),
        }
        Ok((head.result?, response.body))
    }

    async fn call_in_turn(&self, class: Class, call: Call) -> Result<CallResponse, CallError> {
        // Wait for at most half of the timeout, so that time spent in this queue is not mistaken for a drive failure.
        let started = Instant::now();
        let permits = &self.calls[Channel::of(class, call.size) as usize];
        let Ok(_permit) = timeout(CALL_TIMEOUT / 2, waits::timed(Queue::Connection, permits.acquire())).await else {
            return Err(CallError::PoolExhausted(self.node.into()));
        };
        self.pool.call(self.node, class, call, CALL_TIMEOUT.saturating_sub(started.elapsed())).await
    }

    async fn fetch_head(&self, class: Class, method: Method, name: ChunkName) -> Result<Arc<ChunkHeader>, ChunkError> {
        let (head, _) = self.call(class, self.request(method, &[&name.to_bytes()])).await?;
        self.decode_chunk_head(&head)
    }

    fn decode_chunk_head(&self, bytes: &Bytes) -> Result<Arc<ChunkHeader>, ChunkError> {
        let head = ChunkHeader::decode(bytes).map_err(|error| self.unavailable(error.to_string()))?;
        Ok(Arc::new(head))
    }

    async fn fetch_slice(&self, method: Method, name: ChunkName, range: Range<u32>) -> Result<ChunkSlice, ChunkError> {
        let arguments = wire::encode_range(&name, &range);
        let call = Call { size: SizeClass::of(range.len() as u64), ..self.request(method, &[&arguments]) };
        let (head, body) = self.call(Class::Bulk, call).await?;
        let head = self.decode_chunk_head(&head)?;
        let Payload::Unverified(parts) = body else { return Err(self.malformed(Malformed("chunk"))) };
        let length: usize = parts.iter().map(Bytes::len).sum();
        // Check what `ChunkSlice::from_parts` asserts, since these values come from another process.
        if range.start > range.end || range.end > head.length() || head.aligned(range.clone()).len() != length {
            return Err(self.malformed(Malformed("chunk")));
        }
        // The message's MAC covers the header and its checksums but not the blocks, so bypass the verified-block cache.
        Ok(ChunkSlice::from_parts(head, range, parts).without_cache())
    }

    /// Fetches the listing in pages that fit in one message.
    async fn fetch_listing(&self, after: Option<ChunkName>, limit: usize) -> Result<Vec<ChunkStat>, ChunkError> {
        let (mut stats, mut after) = (Vec::new(), after);
        loop {
            let wanted = (limit - stats.len()).min(wire::PAGE_MAX);
            let arguments = wire::encode_page(after, wanted);
            let (_, body) = self.call(Class::Control, self.request(wire::LIST, &[&arguments])).await?;
            let Payload::Authenticated(bytes) = body else { return Err(self.malformed(Malformed("listing"))) };
            let page = wire::decode_stats(&bytes).map_err(|malformed| self.malformed(malformed))?;
            if page.len() > wanted {
                return Err(self.malformed(Malformed("listing")));
            }
            let complete = page.len() < wanted;
            after = page.last().map(|last| last.name).or(after);
            stats.extend(page);
            if complete || stats.len() == limit {
                return Ok(stats);
            }
        }
    }
}

impl ChunkStore for RemoteDrive {
    fn drive(&self) -> DriveId {
        self.drive
    }

    fn is_in_other_zone(&self) -> bool {
        self.is_in_other_zone.load(Ordering::Relaxed)
    }

    fn put(&self, chunk: ChunkRecord) -> BoxFuture<'_, Result<(), ChunkError>> {
        async move {
            let head = chunk.header.encode();
            let call = Call { size: SizeClass::of(chunk.header.length().into()), ..self.request(wire::PUT, &[&head]) };
            self.call(Class::Bulk, call.with_body(Payload::Unverified(chunk.body))).await?;
            Ok(())
        }
        .boxed()
    }

    fn get(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.fetch_slice(wire::GET, name, range).boxed()
    }

    fn get_uncached(&self, name: ChunkName, range: Range<u32>) -> BoxFuture<'_, Result<ChunkSlice, ChunkError>> {
        self.fetch_slice(wire::GET_UNCACHED, name, range).boxed()
    }

    fn header(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        self.fetch_head(Class::Control, wire::HEAD, name).boxed()
    }

    fn read_back(&self, name: ChunkName) -> BoxFuture<'_, Result<Arc<ChunkHeader>, ChunkError>> {
        // This reads the whole chunk from the device, so keep it off the control connections.
        self.fetch_head(Class::Bulk, wire::READ_BACK, name).boxed()
    }

    fn delete(&self, name: ChunkName) -> BoxFuture<'_, Result<bool, ChunkError>> {
        async move {
            let (existed, _) = self.call(Class::Control, self.request(wire::DELETE, &[&name.to_bytes()])).await?;
            match existed[..] {
                [existed @ 0..=1] => Ok(existed == 1),
                _ => Err(self.malformed(Malformed("answer"))),
            }
        }
        .boxed()
    }

    fn delete_with_neighbors(
        &self,
        name: ChunkName,
        candidates: Vec<ChunkName>,
    ) -> BoxFuture<'_, Result<Vec<ChunkName>, ChunkError>> {
        async move {
            let arguments = [&name.to_bytes()[..], &wire::encode_names(&candidates)];
            let (others, _) = self.call(Class::Control, self.request(wire::DELETE_AROUND, &arguments)).await?;
            wire::decode_names(&others).map_err(|malformed| self.malformed(malformed))
        }
        .boxed()
    }

    fn list(&self, after: Option<ChunkName>, limit: usize) -> BoxFuture<'_, Result<Vec<ChunkStat>, ChunkError>> {
        self.fetch_listing(after, limit).boxed()
    }

    fn digest(
        &self,
        after: Option<ChunkName>,
        until: Option<ChunkName>,
    ) -> BoxFuture<'_, Result<RangeDigest, ChunkError>> {
        async move {
            let bounds = wire::encode_bounds(after, until);
            let (digest, _) = self.call(Class::Control, self.request(wire::DIGEST, &[&bounds])).await?;
            wire::decode_digest(&digest).map_err(|malformed| self.malformed(malformed))
        }
        .boxed()
    }

    fn health(&self) -> DriveHealth {
        self.health_cache.lock().health()
    }
}

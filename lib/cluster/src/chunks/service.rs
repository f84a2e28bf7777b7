//! [`ChunkService`]: serves the local drives to other nodes.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::{ChunkError, ChunkHeader, ChunkName, ChunkRecord, ChunkStore, Drives, Entropy};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};

use super::health::{HealthReads, Reporter};
use super::wire::{self, Malformed};
use crate::message::Payload;
use crate::service::{Declined, Reply, Request, Service, ServiceError};

#[derive(Debug)]
pub struct ChunkService {
    drives: Arc<Drives>,
    reporter: Reporter,
}

impl From<Malformed> for ServiceError {
    fn from(_: Malformed) -> Self {
        Declined::InvalidArguments.into()
    }
}

impl ChunkService {
    /// `drives` must contain only local drives. Requests are never forwarded.
    pub fn new(drives: Arc<Drives>, entropy: &dyn Entropy, health_reads: HealthReads) -> Arc<Self> {
        Arc::new(Self { drives, reporter: Reporter::new(entropy.next_u64(), health_reads) })
    }

    async fn serve(&self, request: Request) -> Result<Reply, ServiceError> {
        if request.method == wire::NODE_HEALTH {
            let stores = self.drives.ids().into_iter().filter_map(|drive| self.drives.get(drive).ok());
            let polls = stores.map(|store| async move { (store.drive(), self.reporter.poll(store).await) });
            return Ok(Reply::head(wire::encode_node_health(join_all(polls).await.into_iter().collect())));
        }
        let (drive, rest) = wire::split_drive(request.head)?;
        let store = match self.drives.get(drive) {
            Ok(store) => store,
            Err(error) => return Ok(Reply::head(wire::encode_response(Err(&error), None))),
        };
        let store = &*store;
        match request.method {
            wire::PUT => {
                let chunk = verify_chunk(rest, request.body)?;
                Ok(self.reply_with_health(store, store.put(chunk).await.map(|()| Bytes::new())))
            }
            wire::GET | wire::GET_UNCACHED => {
                let (name, range) = wire::decode_range(&rest)?;
                let read =
                    if request.method == wire::GET { store.get(name, range) } else { store.get_uncached(name, range) };
                Ok(match read.await {
                    Ok(slice) => {
                        let head = wire::encode_response(Ok(&slice.header().encode()), None);
                        Reply { head, body: Payload::Unverified(vec![slice.into_blocks()]) }
                    }
                    Err(error) => Reply::head(wire::encode_response(Err(&error), None)),
                })
            }
            wire::HEAD => Ok(reply_with_head(store.header(wire::decode_name(&rest)?).await)),
            wire::READ_BACK => Ok(reply_with_head(store.read_back(wire::decode_name(&rest)?).await)),
            wire::DELETE => {
                let deleted = store.delete(wire::decode_name(&rest)?).await;
                Ok(self.reply_with_health(store, deleted.map(|existed| Bytes::copy_from_slice(&[u8::from(existed)]))))
            }
            wire::DELETE_AROUND => {
                let (name, candidates) = rest.split_at(rest.len().min(ChunkName::BYTES));
                let others =
                    store.delete_with_neighbors(wire::decode_name(name)?, wire::decode_names(candidates)?).await;
                Ok(self.reply_with_health(store, others.map(|others| wire::encode_names(&others))))
            }
            wire::LIST => {
                let (after, limit) = wire::decode_page(&rest)?;
                Ok(match store.list(after, limit).await {
                    Ok(stats) => Reply {
                        head: wire::encode_response(Ok(&[]), Some(self.reporter.report(store))),
                        body: Payload::Authenticated(wire::encode_stats(&stats)),
                    },
                    Err(error) => self.reply_with_health(store, Err(error)),
                })
            }
            wire::DIGEST => {
                let (after, until) = wire::decode_bounds(&rest)?;
                let digest = store.digest(after, until).await;
                Ok(self.reply_with_health(store, digest.map(|digest| wire::encode_digest(&digest))))
            }
            _ => Err(Declined::NoMethod.into()),
        }
    }

    fn reply_with_health(&self, store: &dyn ChunkStore, result: Result<Bytes, ChunkError>) -> Reply {
        let result = result.as_ref().map(|value| &value[..]);
        Reply::head(wire::encode_response(result, Some(self.reporter.report(store))))
    }
}

/// Verifies every block of a received chunk, because the drive stores its input without checking it. Hashing 4 MiB
/// blocks this thread for about 0.5 ms, which is cheaper than moving the work to another thread.
fn verify_chunk(head: Bytes, body: Payload) -> Result<ChunkRecord, ServiceError> {
    let Payload::Unverified(body) = body else { return Err(Declined::InvalidArguments.into()) };
    let head = ChunkHeader::decode(&head).map_err(|_| Declined::InvalidArguments)?;
    let length: usize = body.iter().map(Bytes::len).sum();
    if length != head.length() as usize {
        return Err(ServiceError::Corrupt("chunk length does not match its header"));
    }
    let found = ChunkHeader::compute(*head.name(), head.geometry(), head.block_bytes(), head.written_at(), &body);
    if found != head {
        return Err(ServiceError::Corrupt("chunk data does not match the hashes in its header"));
    }
    Ok(ChunkRecord { header: Arc::new(head), body })
}

fn reply_with_head(head: Result<Arc<ChunkHeader>, ChunkError>) -> Reply {
    let encoded = head.as_ref().map(|head| head.encode());
    Reply::head(wire::encode_response(encoded.as_ref().map(|head| &head[..]).map_err(|error| *error), None))
}

impl Service for ChunkService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        self.serve(request).boxed()
    }
}

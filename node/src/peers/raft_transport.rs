//! The Raft transport between nodes.
//!
//! Appends use a dedicated connection to each peer, because they must arrive in order. Heartbeats and votes use other
//! connections, so that a large batch does not delay them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, CallError, Class, Lane, Method, Payload, Pool, Service, ServiceId};
use cairn_core::NodeId;
use cairn_core::lock::{Mutex, RwLock};
use cairn_metadata::{MetadataNode, PeerCall, PeerError, Peers, SnapshotProgress};
use futures::FutureExt as _;
use futures::future::BoxFuture;

/// The only method. The request header holds the name of the Raft call.
const CALL: Method = Method(1);

/// The first byte of a response header. `REJECTED` is followed by the reason.
const DONE: u8 = 0;
const REJECTED: u8 = 1;

const REASON_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub struct RaftClient {
    pool: Arc<Pool>,
    lanes: Mutex<BTreeMap<NodeId, Arc<Lane>>>,
}

impl RaftClient {
    pub fn new(pool: Arc<Pool>) -> Arc<Self> {
        Arc::new(Self { pool, lanes: Mutex::default() })
    }

    fn lane(&self, to: NodeId) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        lanes.entry(to).or_insert_with(|| Arc::new(self.pool.lane(to, Class::Raft))).clone()
    }
}

/// Small Raft messages share a traffic class. Snapshot transfers use the bulk class, so that they delay nothing else.
fn class(call: PeerCall) -> Class {
    match call {
        PeerCall::Append | PeerCall::Heartbeat | PeerCall::Vote | PeerCall::PreVote | PeerCall::Transfer => Class::Raft,
        // `Compare` is urgent too, because the handling of a vote or a heartbeat may wait for its result.
        PeerCall::Compare => Class::Raft,
        PeerCall::Install | PeerCall::Run => Class::Bulk,
        _ => Class::Control,
    }
}

impl Peers for RaftClient {
    fn call(
        &self,
        to: NodeId,
        call: PeerCall,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let request = Call::new(ServiceId::RAFT, CALL, call.name()).with_body(Payload::Authenticated(body));
        let pool = self.pool.clone();
        let lane = (call == PeerCall::Append).then(|| self.lane(to));
        async move {
            let response = match lane {
                Some(lane) => lane.call(request, deadline).await,
                None => pool.call(to, class(call), request, deadline).await,
            };
            let response = response.map_err(|error| match error {
                CallError::Declined(..) | CallError::Rejected(..) => PeerError::Rejected(error.to_string()),
                _ => PeerError::Unreachable(error.to_string()),
            })?;
            let Payload::Authenticated(body) = response.body else {
                return Err(PeerError::Unreachable(format!("node {to} sent an unexpected payload type")));
            };
            match response.head.split_first() {
                Some((&DONE, [])) => Ok(body),
                Some((&REJECTED, reason)) => Err(PeerError::Rejected(String::from_utf8_lossy(reason).into_owned())),
                _ => Err(PeerError::Unreachable(format!("node {to} sent an invalid response header"))),
            }
        }
        .boxed()
    }
}

/// The server side. It exists before the Raft member starts, and outlives it when the node rejoins under a new id.
#[derive(Debug, Default)]
pub struct RaftServer(RwLock<Option<MetadataNode>>);

impl RaftServer {
    /// Directs requests to this Raft member.
    pub fn serve(&self, node: MetadataNode) {
        *self.0.write() = Some(node);
    }

    /// Declines requests until the next call of `serve`.
    pub fn close(&self) {
        *self.0.write() = None;
    }

    /// The progress of the snapshot that the member is receiving, if any.
    pub fn incoming_snapshot(&self) -> Option<SnapshotProgress> {
        self.node().ok()?.incoming_snapshot()
    }

    pub(crate) fn node(&self) -> Result<MetadataNode, Declined> {
        self.0.read().clone().ok_or(Declined::NotReady)
    }

    async fn respond(&self, request: Request) -> Result<Reply, ServiceError> {
        let node = self.node()?;
        if request.method != CALL {
            return Err(Declined::NoMethod.into());
        }
        let call = std::str::from_utf8(&request.head).ok().and_then(PeerCall::from_name).ok_or(Declined::NoMethod)?;
        let Payload::Authenticated(body) = request.body else { return Err(Declined::InvalidArguments.into()) };
        match node.handle_rpc(call, body).await {
            Ok(body) => Ok(Reply { head: Bytes::from_static(&[DONE]), body: Payload::Authenticated(body) }),
            Err(PeerError::Rejected(reason)) => {
                let mut head = vec![REJECTED];
                head.extend(reason.bytes().take(REASON_BYTES_MAX));
                Ok(Reply::head(head))
            }
            Err(PeerError::Unreachable(_)) => Err(Declined::NotReady.into()),
        }
    }
}

impl Service for RaftServer {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        self.respond(request).boxed()
    }
}

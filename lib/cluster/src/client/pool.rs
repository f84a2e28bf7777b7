//! The pool of connections from this process to its peers.
//!
//! Each peer has a limited number of calls per channel, and its connections are opened on demand. A call reuses an idle connection, opens a
//! new one or waits for one; its deadline covers all three cases.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::waits::{self, Queue};
use cairn_core::{Entropy, NodeId, WallTime};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use super::backoff::ReconnectBackoff;
use super::connection::{CallOutcome, Connection, Identity};
use super::lane::Lane;
use crate::call::{Call, CallError, CallResponse, ConnectError, Target};
use crate::class::{BULK_CALLS_MAX, CALLS_PER_DRIVE, Channel, Class};
use crate::handshake::{HandshakeRejection, Keyring};
use crate::link::Links;
use crate::message::Payload;
use crate::network::{Network, TransportSecurity};
use crate::outbound::check_lengths;

/// The most peers that are known only by address. At the limit, an unused entry is evicted.
const ADDRESSES_MAX: usize = 1024;

#[derive(Debug)]
pub struct Pool {
    identity: Identity,
    peers: Mutex<BTreeMap<Target, Arc<Peer>>>,
}

#[derive(Debug)]
struct Peer {
    address: SocketAddr,
    backoff: Mutex<ReconnectBackoff>,
    version_mismatch_logged: AtomicBool,
    /// The calls that may still begin, by [`Channel`].
    permits: [Arc<Semaphore>; Channel::ALL.len()],
    /// The number of permits of each bulk channel.
    bulk_calls_max: AtomicUsize,
    /// By [`Class`]. The most recently used connection is reused first, so that surplus connections stay idle and time out.
    idle: [Mutex<Vec<Connection>>; Class::ALL.len()],
}

impl Peer {
    fn new(address: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            address,
            backoff: Mutex::default(),
            version_mismatch_logged: AtomicBool::new(false),
            permits: Channel::ALL.map(|channel| Arc::new(Semaphore::new(channel.class().calls_max()))),
            bulk_calls_max: AtomicUsize::new(Class::Bulk.calls_max()),
            idle: Default::default(),
        })
    }
}

impl Pool {
    pub fn new(
        node: NodeId,
        keys: impl Into<Arc<Keyring>>,
        network: Arc<dyn Network>,
        entropy: Arc<dyn Entropy>,
    ) -> Arc<Self> {
        assert_ne!(node, NodeId(0), "node id 0 is reserved");
        let identity = Identity { node, keys: keys.into(), network, entropy, links: Links::default() };
        Arc::new(Self { identity, peers: Mutex::default() })
    }

    /// The value for [`ListenerOptions::links`](crate::ListenerOptions::links).
    pub fn links(&self) -> Links {
        self.identity.links.clone()
    }

    pub fn node(&self) -> NodeId {
        self.identity.node
    }

    pub fn transport_security(&self) -> TransportSecurity {
        self.identity.network.transport_security()
    }

    /// When this node's TLS certificate expires, if known.
    pub fn valid_until(&self) -> Option<WallTime> {
        self.identity.network.valid_until()
    }

    /// Sets a node's address. A new address discards the node's connections. An unchanged address only resets the
    /// backoff, since the caller has evidence that the node is alive.
    pub fn set_address(&self, node: NodeId, address: SocketAddr) {
        let mut peers = self.peers.lock();
        match peers.get(&Target::Node(node)) {
            Some(peer) if peer.address == address => peer.backoff.lock().reset(),
            _ => {
                peers.insert(Target::Node(node), Peer::new(address));
                self.identity.links.forget(node);
            }
        }
    }

    /// Allows as many bulk calls to a node as its drives can serve at once, so that hung drives cannot take those of the others. The
    /// limit never falls. Do not call this while the node may run release 0.3.0, which would reject the additional connections.
    pub fn set_drive_count(&self, node: NodeId, drives: usize) {
        let Some(peer) = self.peers.lock().get(&Target::Node(node)).cloned() else { return };
        let wanted = (drives * CALLS_PER_DRIVE).min(BULK_CALLS_MAX);
        let added = wanted.saturating_sub(peer.bulk_calls_max.fetch_max(wanted, Ordering::Relaxed));
        for channel in Channel::ALL.into_iter().filter(|channel| channel.class() == Class::Bulk) {
            peer.permits[channel as usize].add_permits(added);
        }
    }

    pub fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.peers.lock().get(&Target::Node(node)).map(|peer| peer.address)
    }

    /// Removes a node that has left the cluster. Calls in progress are not interrupted.
    pub fn forget(&self, node: NodeId) {
        self.peers.lock().remove(&Target::Node(node));
        self.identity.links.forget(node);
    }

    /// Creates a dedicated connection for calls that must arrive in order.
    pub fn lane(self: &Arc<Self>, target: impl Into<Target>, class: Class) -> Lane {
        Lane::new(self.clone(), target.into(), class)
    }

    /// Calls a node. The timeout covers waiting for a connection, connecting, the request and the response.
    pub fn call(
        &self,
        target: impl Into<Target>,
        class: Class,
        call: Call,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<CallResponse, CallError>> {
        self.call_to(target.into(), class, call, timeout)
    }

    fn call_to(
        &self,
        target: Target,
        class: Class,
        call: Call,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<CallResponse, CallError>> {
        Box::pin(self.call_once(target, class, call, timeout))
    }

    async fn call_once(
        &self,
        target: Target,
        class: Class,
        call: Call,
        timeout: Duration,
    ) -> Result<CallResponse, CallError> {
        check_lengths(&call.head, &call.body)?;
        let deadline = Instant::now() + timeout;
        let peer = self.peer(target)?;
        let idle_connections = &peer.idle[class.index()];
        let permits = peer.permits[Channel::of(class, call.size) as usize].clone();
        let permits = timeout_at(deadline, waits::timed(Queue::Connection, permits.acquire_owned())).await;
        let permits = permits.map_err(|_| CallError::PoolExhausted(target))?.expect("this semaphore is never closed");
        let mut call = call;
        loop {
            // A separate statement, so that the lock is released before the next await.
            let idle = idle_connections.lock().pop();
            let connection = match idle {
                Some(connection) if !connection.is_usable() => continue,
                Some(connection) => connection,
                None => self.open(&peer, target, class, deadline).await?,
            };
            let outcome = connection.call(call, deadline).await;
            if outcome.as_ref().is_err_and(CallError::may_have_happened) {
                // The connection failed, so the idle ones may be dead too. Discard them, or each would cost a later call a full
                // timeout.
                idle_connections.lock().clear();
            }
            match outcome? {
                CallOutcome::Completed(response, connection) => {
                    idle_connections.lock().extend(connection);
                    return Ok(match response.body {
                        // Hold the permit until the stream is dropped.
                        Payload::Frames(frames) => {
                            let frames = frames.inspect(move |_| _ = &permits).boxed();
                            CallResponse { body: Payload::Frames(frames), ..response }
                        }
                        body => CallResponse { body, ..response },
                    });
                }
                CallOutcome::Unsent(unsent) if Instant::now() < deadline => call = unsent,
                CallOutcome::Unsent(_) => {
                    return Err(CallError::Unreachable(
                        target,
                        ConnectError::Other("every connection closed before the request could be sent".into()),
                    ));
                }
            }
        }
    }

    /// Opens a new connection, unless the peer is in backoff.
    pub(super) async fn connect(
        &self,
        target: Target,
        class: Class,
        deadline: Instant,
    ) -> Result<Connection, CallError> {
        let peer = self.peer(target)?;
        self.open(&peer, target, class, deadline).await
    }

    async fn open(
        &self,
        peer: &Peer,
        target: Target,
        class: Class,
        deadline: Instant,
    ) -> Result<Connection, CallError> {
        if let Some(remaining) = peer.backoff.lock().remaining(Instant::now()) {
            return Err(CallError::BackingOff(target, remaining));
        }
        let opened = Connection::open(&self.identity, target, peer.address, class, deadline).await;
        let mut backoff = peer.backoff.lock();
        if let Err(CallError::Rejected(_, rejection @ HandshakeRejection::Version { .. })) = &opened
            && !peer.version_mismatch_logged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(%target, %rejection, "cannot connect to node: incompatible protocol version");
        }
        match &opened {
            Ok(_) => backoff.reset(),
            Err(_) => backoff.record_failure(Instant::now(), self.identity.entropy.next_u64()),
        }
        opened
    }

    fn peer(&self, target: Target) -> Result<Arc<Peer>, CallError> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(&target) {
            return Ok(peer.clone());
        }
        let Target::Address(address) = target else { return Err(CallError::UnknownAddress(target)) };
        let by_address = peers.keys().filter(|target| matches!(target, Target::Address(_))).count();
        if by_address >= ADDRESSES_MAX {
            let unused = peers
                .iter()
                .find(|(target, peer)| matches!(target, Target::Address(_)) && Arc::strong_count(peer) == 1);
            let unused = unused.map(|(target, _)| *target);
            unused.map(|unused| peers.remove(&unused)).ok_or(CallError::PoolExhausted(target))?;
        }
        let peer = Peer::new(address);
        peers.insert(target, peer.clone());
        Ok(peer)
    }
}

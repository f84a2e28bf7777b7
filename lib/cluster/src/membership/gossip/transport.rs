//! A chitchat transport that sends messages as RPCs.
//!
//! chitchat normally uses UDP, which does not authenticate the sender. The keys of an RPC connection are derived from
//! both nonces, both node ids and the cluster secret, so messages cannot be forged, modified or replayed. As with UDP,
//! sending never blocks: a message that cannot be sent immediately is dropped.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use async_trait::async_trait;
use bytes::Bytes;
use cairn_core::lock::Mutex;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable as _, Serializable as _};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::{Semaphore, mpsc};

use crate::call::{Call, Target};
use crate::class::Class;
use crate::client::pool::Pool;
use crate::message::Payload;
use crate::service::{Declined, Method, Reply, Request, Service, ServiceError, ServiceId};

/// The body is a chitchat message, and the header is the address of the sender's listener.
const GOSSIP: Method = Method(1);

/// The capacity of the receive queue. Further messages are dropped.
const RECEIVE_QUEUE_MAX: usize = 256;

/// The most sends in progress. Each waits for an empty response, or for a timeout if the peer is down.
const SENDS_IN_FLIGHT_MAX: usize = 64;

/// chitchat keeps its messages within the maximum UDP payload.
const MESSAGE_BYTES_MAX: usize = 65_507;

type Received = (SocketAddr, ChitchatMessage);

/// Receives gossip. Register it under [`ServiceId::MEMBERSHIP`].
pub struct GossipService(mpsc::Sender<Received>);

cairn_core::opaque_debug!(GossipService);

pub struct Inbox(mpsc::Receiver<Received>);

cairn_core::opaque_debug!(Inbox);

impl GossipService {
    /// Returns the service, to register with the listener, and the inbox that it feeds, to pass to `GossipMembership::start`.
    pub fn new() -> (Arc<Self>, Inbox) {
        let (sender, receiver) = mpsc::channel(RECEIVE_QUEUE_MAX);
        (Arc::new(Self(sender)), Inbox(receiver))
    }

    fn enqueue(&self, request: Request) -> Result<Reply, ServiceError> {
        let Payload::Authenticated(body) = request.body else { return Err(Declined::InvalidArguments.into()) };
        if request.method != GOSSIP {
            return Err(Declined::NoMethod.into());
        }
        if body.len() > MESSAGE_BYTES_MAX {
            return Err(Declined::InvalidArguments.into());
        }
        let from = std::str::from_utf8(&request.head).ok().and_then(|text| text.parse().ok());
        let from: SocketAddr = from.ok_or(Declined::InvalidArguments)?;
        let message = ChitchatMessage::deserialize(&mut &body[..]).map_err(|_| Declined::InvalidArguments)?;
        self.0.try_send((from, message)).map_err(|_| Declined::Busy)?;
        Ok(Reply::head(Bytes::new()))
    }
}

impl Service for GossipService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        std::future::ready(self.enqueue(request)).boxed()
    }
}

/// The transport that is passed to chitchat. It can be opened only once, because opening it takes the inbox.
pub(super) struct PoolTransport {
    pool: Arc<Pool>,
    address: SocketAddr,
    inbox: Mutex<Option<Inbox>>,
    timeout: Duration,
}

impl PoolTransport {
    /// `interval` is the gossip interval. A send times out after four intervals, because newer messages have superseded it by
    /// then.
    pub(super) fn new(pool: Arc<Pool>, address: SocketAddr, inbox: Inbox, interval: Duration) -> Self {
        Self { pool, address, inbox: Mutex::new(Some(inbox)), timeout: interval * 4 }
    }
}

#[async_trait]
impl Transport for PoolTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let inbox = self.inbox.lock().take();
        Ok(Box::new(PoolSocket {
            pool: self.pool.clone(),
            from: Bytes::from(self.address.to_string()),
            inbox: inbox.context("gossip is already running")?,
            sending: Arc::new(Semaphore::new(SENDS_IN_FLIGHT_MAX)),
            timeout: self.timeout,
        }))
    }
}

struct PoolSocket {
    pool: Arc<Pool>,
    from: Bytes,
    inbox: Inbox,
    sending: Arc<Semaphore>,
    timeout: Duration,
}

#[async_trait]
impl Socket for PoolSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let Ok(permit) = self.sending.clone().try_acquire_owned() else {
            tracing::debug!(%to, "gossip message dropped: too many sends in progress");
            return Ok(());
        };
        let body = Payload::Authenticated(Bytes::from(message.serialize_to_vec()));
        let call = Call::new(ServiceId::MEMBERSHIP, GOSSIP, self.from.clone()).with_body(body);
        let (pool, timeout) = (self.pool.clone(), self.timeout);
        tokio::spawn(async move {
            if let Err(error) = pool.call(Target::Address(to), Class::Control, call, timeout).await {
                tracing::debug!(%to, %error, "failed to send gossip");
            }
            drop(permit);
        });
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<Received> {
        self.inbox.0.recv().await.context("the gossip service has stopped")
    }
}

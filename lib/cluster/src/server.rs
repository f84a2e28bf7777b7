//! The RPC server: accepts connections, authenticates them and dispatches requests to services.
//!
//! It limits concurrent handshakes, connections per peer and class, and the memory of incoming messages. There are
//! timeouts for the handshake, idle connections, reading a request, handling it and writing the response. A connection
//! that exceeds a limit is closed.

mod slots;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::admission;
use cairn_core::task::essential;
use cairn_core::{Entropy, NodeId};
use futures::future::{AbortHandle, AbortRegistration, Abortable, BoxFuture};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::class::Class;
use crate::guarded_io::{GuardedIo, WriteGate};
use crate::handshake::{Authenticated, HandshakeError, Keyring, respond};
use crate::inbound::{Inbound, InboundBudget, InboundError};
use crate::link::{Links, NextMessage, Pacer};
use crate::mac::MessageMac;
use crate::message::{Malformed, Payload, PayloadKind};
use crate::network::{Acceptor, BoxStream, Network};
use crate::outbound::{Envelope, Outbound, TooLong, check_lengths};
use crate::service::{Method, Reply, Request, ServiceError, ServiceId, Services};
use slots::Slots;

pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The server closes a connection that is idle for this long. Clients stop using it after half of this time, so that a request
/// never races with the close.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout for reading a request, including the wait for memory.
const REQUEST_READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Caps the timeout requested by the caller.
const HANDLER_TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The most handshakes in progress. At the limit, a new connection aborts the oldest handshake of the source address that has the
/// most handshakes. A flood of unauthenticated connections therefore cannot keep a real node from connecting.
const HANDSHAKES_MAX: usize = 256;

/// The delay after `accept` fails, for example because no file descriptors are left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// The minimum interval between log messages about rejected nodes.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long shutdown waits for requests in progress.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct ListenerOptions {
    pub node: NodeId,
    /// A client must authenticate with one of these keys.
    pub keys: Arc<Keyring>,
    /// Port 0 selects a free port.
    pub address: SocketAddr,
    pub services: Services,
    /// The memory budget for incoming messages.
    pub memory_bytes: usize,
    /// The links of the node's [`Pool`](crate::Pool), which measures them. With the default, responses take no turns.
    pub links: Links,
}

impl ListenerOptions {
    /// The smallest allowed `memory_bytes`. It exceeds the largest message.
    pub const MEMORY_BYTES_MIN: usize = 32 << 20;

    /// The usual `memory_bytes`: enough for ten of the largest messages, or hundreds of typical chunks.
    pub const MEMORY_BYTES: usize = 256 << 20;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListenerCounts {
    /// Authenticated requests.
    pub requests: u64,
    /// Connections closed because the handshake failed authentication or timed out.
    pub failed_handshakes: u64,
    /// Connections closed because of an invalid or timed-out message.
    pub protocol_errors: u64,
}

/// A handle to a listener's counters. It may outlive the listener and does not keep it alive.
#[derive(Debug, Clone, Default)]
pub struct ListenerMetrics(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    requests: AtomicU64,
    failed_handshakes: AtomicU64,
    protocol_errors: AtomicU64,
}

impl ListenerMetrics {
    pub fn counts(&self) -> ListenerCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let Counters { requests, failed_handshakes, protocol_errors } = &*self.0;
        ListenerCounts {
            requests: read(requests),
            failed_handshakes: read(failed_handshakes),
            protocol_errors: read(protocol_errors),
        }
    }
}

/// A running server. Dropping it closes all connections immediately; [`Self::stop`] shuts down gracefully.
#[derive(Debug)]
pub struct Listener {
    address: SocketAddr,
    shared: Arc<Shared>,
    tasks: TaskTracker,
}

#[derive(Debug)]
struct Shared {
    node: NodeId,
    keys: Arc<Keyring>,
    services: Services,
    entropy: Arc<dyn Entropy>,
    slots: Slots,
    handshakes: admission::Slots<AbortHandle>,
    memory: InboundBudget,
    links: Links,
    stopping: CancellationToken,
    closed: CancellationToken,
    metrics: ListenerMetrics,
    last_rejection_logged: cairn_core::lock::Mutex<Option<Instant>>,
}

impl Shared {
    fn should_log_rejection(&self) -> bool {
        let (mut last_rejection_logged, now) = (self.last_rejection_logged.lock(), Instant::now());
        let allowed = last_rejection_logged
            .is_none_or(|last_rejection_logged| now - last_rejection_logged >= REJECTION_LOG_INTERVAL);
        if allowed {
            *last_rejection_logged = Some(now);
        }
        allowed
    }
}

impl Listener {
    pub fn start(
        options: ListenerOptions,
        network: &dyn Network,
        entropy: Arc<dyn Entropy>,
    ) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            assert_ne!(options.node, NodeId(0), "node id 0 is reserved");
            assert!(options.memory_bytes >= ListenerOptions::MEMORY_BYTES_MIN, "the largest message must fit");
            let acceptor = network.listen(options.address).await?;
            let address = acceptor.address();
            let shared = Arc::new(Shared {
                node: options.node,
                keys: options.keys,
                services: options.services,
                entropy,
                slots: Slots::default(),
                handshakes: admission::Slots::new(HANDSHAKES_MAX),
                memory: InboundBudget::new(options.memory_bytes),
                links: options.links,
                stopping: CancellationToken::new(),
                closed: CancellationToken::new(),
                metrics: ListenerMetrics::default(),
                last_rejection_logged: cairn_core::lock::Mutex::default(),
            });
            let tasks = TaskTracker::new();
            tasks.spawn(essential("peer listener", accept(acceptor, shared.clone(), tasks.clone())));
            Ok(Self { address, shared, tasks })
        })
    }

    /// The bound address, with the actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn counts(&self) -> ListenerCounts {
        self.shared.metrics.counts()
    }

    pub fn metrics(&self) -> ListenerMetrics {
        self.shared.metrics.clone()
    }

    /// Stops accepting, gives requests in progress a few seconds to finish, and closes all connections.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.shared.stopping.cancel();
            self.tasks.close();
            if timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await.is_err() {
                tracing::warn!(address = %self.address, "the listener stopped with requests still in progress");
            }
            self.shared.closed.cancel();
            self.tasks.wait().await;
        })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.shared.stopping.cancel();
        self.shared.closed.cancel();
    }
}

async fn accept(mut acceptor: Box<dyn Acceptor>, shared: Arc<Shared>, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = shared.stopping.cancelled() => return,
            accepted = acceptor.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => {
                let (handshake, eviction) = AbortHandle::new_pair();
                let Some(handshake_slot) = shared.handshakes.admit(from.ip().into(), handshake) else { continue };
                let shared = shared.clone();
                tasks.spawn(async move {
                    let closed = shared.closed.clone();
                    tokio::select! {
                        biased;
                        () = closed.cancelled() => {}
                        () = connection(stream, from, shared, (handshake_slot, eviction)) => {}
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

async fn connection(
    mut stream: BoxStream,
    from: SocketAddr,
    shared: Arc<Shared>,
    (handshake_slot, eviction): (admission::Slot<AbortHandle>, AbortRegistration),
) {
    let full = |peer, class| shared.slots.is_full(peer, class);
    let keys = shared.keys.current();
    let handshake = respond(&mut stream, &keys, shared.keys.local(shared.node), &*shared.entropy, full);
    let handshake_result = timeout(HANDSHAKE_TIMEOUT, Abortable::new(handshake, eviction)).await;
    let handshake_result = handshake_result.ok().and_then(Result::ok).unwrap_or(Err(HandshakeError::TimedOut));
    drop(handshake_slot);
    let Authenticated { peer, class, keys, handshake_key } = match handshake_result {
        Ok(handshake_result) => handshake_result,
        Err(error @ HandshakeError::Rejected { rejection, .. }) => {
            shared.keys.observe(rejection);
            // Rate-limit the warning: the peer retries several times per second until an operator fixes the cause.
            if shared.should_log_rejection() {
                tracing::warn!(%from, %error, "rejected a connection from a node of this cluster");
            }
            return;
        }
        Err(error) => {
            shared.metrics.0.failed_handshakes.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(%from, %error, "handshake failed");
            return;
        }
    };
    let Some(_slot) = shared.slots.acquire(peer, class) else { return };
    let write_gate = Arc::new(WriteGate::default());
    let next_message = NextMessage::default();
    let pacer = Pacer::new(shared.links.clone(), peer, class, next_message.clone());
    let state = Arc::new(Connection {
        peer,
        class,
        next_message,
        write_gate: write_gate.clone(),
        macs: cairn_core::lock::Mutex::new((MessageMac::first(keys.initiator), MessageMac::first(keys.responder))),
        shared: shared.clone(),
    });
    let handle = service_fn(move |request| state.clone().handle(request));
    let mut http = http1::Builder::new();
    // hyper starts this timer at the end of the previous response, so it covers both idle time and slow headers.
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_headers(8).auto_date_header(false);
    let serving = http.serve_connection(TokioIo::new(GuardedIo::new(stream, Some(write_gate), pacer)), handle);
    tokio::pin!(serving);
    let shutdown = async {
        tokio::select! {
            () = shared.stopping.cancelled() => {}
            () = shared.keys.wait_until_retired(&handshake_key) => {}
        }
    };
    let served = tokio::select! {
        biased;
        served = serving.as_mut() => served,
        () = shutdown => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%peer, %class, %error, "connection closed");
    }
}

struct Connection {
    peer: NodeId,
    class: Class,
    next_message: NextMessage,
    write_gate: Arc<WriteGate>,
    /// For requests and for responses.
    macs: cairn_core::lock::Mutex<(MessageMac, MessageMac)>,
    shared: Arc<Shared>,
}

/// Why a connection is closed without a response.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("not a Cairn RPC request")]
    NotRpc,
    #[error(transparent)]
    Inbound(#[from] InboundError),
    #[error("timed out reading the request")]
    ReadTimeout,
    #[error("timed out handling the request")]
    HandlerTimeout,
    #[error("corrupt request: {0}")]
    Corrupt(&'static str),
    #[error("the response is too long: {0}")]
    ResponseTooLong(#[from] TooLong),
}

impl Connection {
    async fn handle(
        self: Arc<Self>,
        request: hyper::Request<Incoming>,
    ) -> Result<hyper::Response<Outbound>, RequestError> {
        let result = self.try_handle(request).await;
        if let Err(request_error) = &result {
            self.shared.metrics.0.protocol_errors.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(peer = %self.peer, class = %self.class, error = %request_error, "closing a peer connection after an error");
        }
        result
    }

    async fn try_handle(&self, request: hyper::Request<Incoming>) -> Result<hyper::Response<Outbound>, RequestError> {
        if request.method() != hyper::Method::POST || request.uri() != "/" {
            return Err(RequestError::NotRpc);
        }
        let (request_mac, response_mac) = {
            let mut macs = self.macs.lock();
            (macs.0.advance(), macs.1.advance())
        };
        let class = self.class;
        let accept = |preamble: &crate::message::Preamble| match preamble.kind {
            PayloadKind::Unverified if class != Class::Bulk => Err(Malformed("chunk data outside the bulk class")),
            _ => Ok(()),
        };
        let taken = Inbound::read(request.into_body(), request_mac, Some((&self.shared.memory, class)), accept);
        let message = timeout(REQUEST_READ_TIMEOUT, taken).await.map_err(|_| RequestError::ReadTimeout)??;
        self.shared.metrics.0.requests.fetch_add(1, Ordering::Relaxed);
        let time_limit = Duration::from_millis(u64::from(message.preamble.timeout_ms)).min(HANDLER_TIMEOUT_MAX);
        let service_request = Request {
            from: self.peer,
            class,
            method: Method(message.preamble.method),
            timeout: time_limit,
            head: message.head,
            body: message.payload,
        };
        let streams = matches!(service_request.body, Payload::Frames(_));
        let handling = async {
            let service = self.shared.services.get(ServiceId(message.preamble.service))?;
            service.handle(service_request).await
        };
        let result = timeout(time_limit, handling).await.map_err(|_| RequestError::HandlerTimeout)?;
        drop(message.memory);
        let (status, reply) = match result {
            Ok(reply) => (0, reply),
            Err(ServiceError::Declined(declined)) => (declined as u8, Reply::head(&[][..])),
            Err(ServiceError::Corrupt(reason)) => return Err(RequestError::Corrupt(reason)),
        };
        check_lengths(&reply.head, &reply.body)?;
        self.next_message.announce(&reply.body);
        self.write_gate.begin_response();
        // Normally, input after the end of a response closes the write gate. The unread rest of a streamed request is such input,
        // so leave the gate open after one. Clients never reuse such a connection.
        let write_gate = (!streams).then(|| self.write_gate.clone());
        let envelope = Envelope { status, ..Envelope::default() };
        Ok(hyper::Response::new(Outbound::new(envelope, response_mac, reply.head, reply.body, write_gate)))
    }
}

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
use crate::greeting::{GreetError, Greeted, Keyring, respond};
use crate::guarded_io::{GuardedIo, Speech};
use crate::inbound::{Inbound, InboundError, Memory};
use crate::message::{Malformed, Payload, Shape};
use crate::network::{Acceptor, BoxStream, Network};
use crate::outbound::{Address, Outbound, TooLong, check_lengths};
use crate::seal::Seal;
use crate::service::{Failure, Method, Reply, Request, ServiceId, Services};
use slots::Slots;

pub const GREETING_PATIENCE: Duration = Duration::from_secs(5);

/// Clients discard a connection after half of this time, so that a request never races with the server closing it.
pub(crate) const IDLE_PATIENCE: Duration = Duration::from_secs(120);

/// The timeout for reading a request, including the wait for memory.
const REQUEST_PATIENCE: Duration = Duration::from_secs(30);

/// Caps the timeout requested by the caller.
const ANSWER_PATIENCE: Duration = Duration::from_secs(600);

/// The most handshakes in progress. One more displaces the oldest handshake of the source address that has the most, so
/// unauthenticated peers cannot keep a node from connecting.
const GREETINGS_MAX: usize = 256;

/// The memory budget for incoming messages: ten of the largest, or hundreds of typical chunks.
const MEMORY_BYTES: usize = 256 << 20;

/// The delay after `accept` fails, for example because no file descriptors are left.
const ACCEPT_REST: Duration = Duration::from_millis(50);

/// The minimum interval between log messages about rejected nodes.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// How long shutdown waits for requests in progress.
const STOP_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct ListenerOptions {
    pub node: NodeId,
    /// A client must authenticate with one of these keys.
    pub keys: Arc<Keyring>,
    /// Port 0 selects a free port.
    pub address: SocketAddr,
    pub services: Services,
}

/// A snapshot of a listener's counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ListenerCounts {
    /// Authenticated requests.
    pub requests: u64,
    /// Connections closed because the handshake failed authentication or timed out.
    pub strangers: u64,
    /// Connections closed because of an invalid or timed-out message.
    pub broken: u64,
}

/// A handle to a listener's counters. It may outlive the listener and does not keep it alive.
#[derive(Debug, Clone, Default)]
pub struct ListenerMeter(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    requests: AtomicU64,
    strangers: AtomicU64,
    broken: AtomicU64,
}

impl ListenerMeter {
    pub fn counts(&self) -> ListenerCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let Counters { requests, strangers, broken } = &*self.0;
        ListenerCounts { requests: read(requests), strangers: read(strangers), broken: read(broken) }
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
    greetings: admission::Slots<AbortHandle>,
    memory: Memory,
    stopping: CancellationToken,
    closed: CancellationToken,
    meter: ListenerMeter,
    told: std::sync::Mutex<Option<Instant>>,
}

impl Shared {
    fn may_tell(&self) -> bool {
        let (mut told, now) = (self.told.lock().unwrap_or_else(std::sync::PoisonError::into_inner), Instant::now());
        let may = told.is_none_or(|told| now - told >= TELL_EVERY);
        if may {
            *told = Some(now);
        }
        may
    }
}

impl Listener {
    /// Binds the address and starts serving.
    pub fn start(
        options: ListenerOptions,
        network: &dyn Network,
        entropy: Arc<dyn Entropy>,
    ) -> BoxFuture<'_, io::Result<Self>> {
        Box::pin(async move {
            assert_ne!(options.node, NodeId(0), "node id 0 is reserved");
            let acceptor = network.listen(options.address).await?;
            let address = acceptor.address();
            let shared = Arc::new(Shared {
                node: options.node,
                keys: options.keys,
                services: options.services,
                entropy,
                slots: Slots::default(),
                greetings: admission::Slots::new(GREETINGS_MAX),
                memory: Memory::new(MEMORY_BYTES),
                stopping: CancellationToken::new(),
                closed: CancellationToken::new(),
                meter: ListenerMeter::default(),
                told: std::sync::Mutex::default(),
            });
            let tasks = TaskTracker::new();
            tasks.spawn(accept(acceptor, shared.clone(), tasks.clone()));
            Ok(Self { address, shared, tasks })
        })
    }

    /// The bound address, with the actual port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn counts(&self) -> ListenerCounts {
        self.shared.meter.counts()
    }

    pub fn meter(&self) -> ListenerMeter {
        self.shared.meter.clone()
    }

    /// Stops accepting, gives requests in progress a few seconds to finish, and closes all connections.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.shared.stopping.cancel();
            self.tasks.close();
            if timeout(STOP_PATIENCE, self.tasks.wait()).await.is_err() {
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
                let Some(place) = shared.greetings.admit(from.ip().into(), handshake) else { continue };
                let shared = shared.clone();
                tasks.spawn(async move {
                    let closed = shared.closed.clone();
                    tokio::select! {
                        biased;
                        () = closed.cancelled() => {}
                        () = connection(stream, from, shared, (place, eviction)) => {}
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                sleep(ACCEPT_REST).await;
            }
        }
    }
}

/// Serves one connection until it closes.
async fn connection(
    mut stream: BoxStream,
    from: SocketAddr,
    shared: Arc<Shared>,
    (place, eviction): (admission::Slot<AbortHandle>, AbortRegistration),
) {
    let full = |peer, class| shared.slots.full(peer, class);
    let keys = shared.keys.current();
    let greeting = respond(&mut stream, &keys, shared.node, &*shared.entropy, full);
    let greeted = timeout(GREETING_PATIENCE, Abortable::new(greeting, eviction)).await;
    let greeted = greeted.ok().and_then(Result::ok).unwrap_or(Err(GreetError::Late));
    drop(place);
    let Greeted { peer, class, keys, under } = match greeted {
        Ok(greeted) => greeted,
        Err(error @ GreetError::Refused { .. }) => {
            // The peer retries several times per second until an operator fixes the cause.
            if shared.may_tell() {
                tracing::warn!(%from, %error, "rejected a connection from a node of this cluster");
            }
            return;
        }
        Err(error) => {
            shared.meter.0.strangers.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(%from, %error, "handshake failed");
            return;
        }
    };
    let Some(_slot) = shared.slots.take(peer, class) else { return };
    let speech = Arc::new(Speech::default());
    let talk = Arc::new(Talk {
        peer,
        class,
        speech: speech.clone(),
        seals: std::sync::Mutex::new((Seal::first(keys.caller), Seal::first(keys.answerer))),
        shared: shared.clone(),
    });
    let answer = service_fn(move |request| talk.clone().answer(request));
    let mut http = http1::Builder::new();
    // hyper starts this timer at the end of the previous response, so it covers both idle time and slow headers.
    http.timer(TokioTimer::new()).header_read_timeout(IDLE_PATIENCE).max_headers(8).auto_date_header(false);
    let serving = http.serve_connection(TokioIo::new(GuardedIo::new(stream, Some(speech))), answer);
    tokio::pin!(serving);
    let unwanted = async {
        tokio::select! {
            () = shared.stopping.cancelled() => {}
            () = shared.keys.given_up(&under) => {}
        }
    };
    let served = tokio::select! {
        biased;
        served = serving.as_mut() => served,
        () = unwanted => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%peer, %class, %error, "connection closed");
    }
}

/// The state of an authenticated connection.
struct Talk {
    peer: NodeId,
    class: Class,
    speech: Arc<Speech>,
    /// For requests and for responses.
    seals: std::sync::Mutex<(Seal, Seal)>,
    shared: Arc<Shared>,
}

/// Why a connection is closed without a response.
#[derive(Debug, thiserror::Error)]
enum Unfit {
    #[error("not a Cairn RPC request")]
    Foreign,
    #[error(transparent)]
    Inbound(#[from] InboundError),
    #[error("timed out reading the request")]
    Slow,
    #[error("timed out handling the request")]
    Late,
    #[error("corrupt request: {0}")]
    Garbled(&'static str),
    #[error("the response is too long: {0}")]
    Answer(#[from] TooLong),
}

impl Talk {
    async fn answer(self: Arc<Self>, request: hyper::Request<Incoming>) -> Result<hyper::Response<Outbound>, Unfit> {
        let answered = self.try_answer(request).await;
        if let Err(unfit) = &answered {
            self.shared.meter.0.broken.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(peer = %self.peer, class = %self.class, error = %unfit, "closing a peer connection after an error");
        }
        answered
    }

    async fn try_answer(&self, request: hyper::Request<Incoming>) -> Result<hyper::Response<Outbound>, Unfit> {
        if request.method() != hyper::Method::POST || request.uri() != "/" {
            return Err(Unfit::Foreign);
        }
        let (seal, answer_seal) = {
            let mut seals = self.seals.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            (seals.0.take(), seals.1.take())
        };
        let class = self.class;
        let accept = |preamble: &crate::message::Preamble| match preamble.shape {
            Shape::Unproven if class != Class::Bulk => Err(Malformed("chunk data outside the bulk class")),
            _ => Ok(()),
        };
        let taken = Inbound::take(request.into_body(), seal, Some(&self.shared.memory), accept);
        let message = timeout(REQUEST_PATIENCE, taken).await.map_err(|_| Unfit::Slow)??;
        self.shared.meter.0.requests.fetch_add(1, Ordering::Relaxed);
        let patience = Duration::from_millis(u64::from(message.preamble.patience_ms)).min(ANSWER_PATIENCE);
        let asked = Request {
            from: self.peer,
            class,
            method: Method(message.preamble.method),
            patience,
            head: message.head,
            body: message.payload,
        };
        let streams = matches!(asked.body, Payload::Frames(_));
        let answering = async {
            let service = self.shared.services.get(ServiceId(message.preamble.service))?;
            service.answer(asked).await
        };
        let answered = timeout(patience, answering).await.map_err(|_| Unfit::Late)?;
        drop(message.memory);
        let (status, reply) = match answered {
            Ok(reply) => (0, reply),
            Err(Failure::Declined(declined)) => (declined as u8, Reply::head(&[][..])),
            Err(Failure::Garbled(what)) => return Err(Unfit::Garbled(what)),
        };
        check_lengths(&reply.head, &reply.body)?;
        self.speech.answer();
        // If the service did not consume a request stream, more of it may arrive, and that must not close the write
        // gate. Clients never reuse such a connection.
        let speech = (!streams).then(|| self.speech.clone());
        let address = Address { status, ..Address::default() };
        Ok(hyper::Response::new(Outbound::new(address, answer_seal, reply.head, reply.body, speech)))
    }
}

//! Shares the link to a peer between small and bulk messages (ADR 0159).
//!
//! Every connection would otherwise put as much into the network as TCP allows. The queue of the slowest hop then overflows, and a
//! small message whose packet is dropped there waits 200 ms for its retransmission.
//!
//! A bulk message is therefore written only during its *turn*, through a small send buffer. The kernel accepts more of the
//! message only when the peer has acknowledged earlier bytes. Each turn thus has one buffer in the network, and the link's
//! [`BulkQueue`] gives out as many turns as fit in its window.
//!
//! A window that is sized for an empty queue would shrink to nothing if the delay has another cause, such as other programs' traffic or a
//! new route. [`Link::record_call`] detects that.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use cairn_core::NodeId;
use cairn_core::bulk::{BulkLimits, BulkPermit, BulkQueue, Place, QueueFull, SizeClass};
use cairn_core::lock::Mutex;
use cairn_core::units::KIB;
use cairn_core::waits::Queue;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::{Instant, Sleep, sleep};

use crate::class::Class;
use crate::message::Payload;
use crate::network::BoxStream;

/// The send buffer of a message grows with the link's window, because each refill costs CPU time. Linux allows at least 416 KiB.
const SEND_BUFFER_BYTES_MIN: u64 = 64 * KIB;
const SEND_BUFFER_BYTES_MAX: u64 = 256 * KIB;

/// A link with a longer round trip is left to TCP, because such small buffers could not fill it.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(2);

/// A link whose round trip has grown beyond this is left to TCP too. This node's own windows to many peers can cause less.
const GROWN_ROUND_TRIP_MAX: Duration = Duration::from_millis(20);

/// The send buffer of a connection that has taken turns, once its link is left to TCP. The kernel no longer sizes it, but may grant less.
const SEND_BUFFER_BYTES_LONG: usize = 4 << 20;

const WINDOW_BYTES_MIN: u64 = 2 * SEND_BUFFER_BYTES_MIN;

/// The round trip counts as having grown if all calls of this period were slow.
const ROUND_TRIP_PERIOD: Duration = Duration::from_secs(2);

/// How long a grown round trip is believed. The larger window hides the end of its cause, because it keeps a queue of its own.
const GROWN_ROUND_TRIP_LIFETIME: Duration = Duration::from_secs(60);

/// How long the messages that were begun under a larger window are assumed to stay in the network.
const DRAIN_TIME: Duration = Duration::from_secs(4);

/// How much this node's smallest window is assumed to add to the fastest call of a period.
const OWN_DELAY: Duration = Duration::from_millis(1);

/// A message that needs longer than this, and than a window's time, to write the smallest buffer gives up its turn. It asks for it again
/// when its stream has accepted more. A peer that does not read one message therefore delays no other.
const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(20);

/// The most peers whose links are remembered. Commands connect under a new random id each time.
const LINKS_MAX: usize = 4096;

/// The links of one node. Its requests and its responses to a peer share a link, so its pool and its listener share this.
#[derive(Debug, Clone, Default)]
pub struct Links(Arc<Mutex<BTreeMap<NodeId, Link>>>);

#[derive(Debug)]
struct Link {
    queue: BulkQueue,
    /// Whether a call has taken at most [`ROUND_TRIP_MAX`], and the round trip has not grown far beyond that since.
    is_short: bool,
    /// Since when the window has been at its minimum, and the fastest call since then.
    narrow_period: Option<(Instant, Duration)>,
    fastest_call: Duration,
    /// When the round trip of a short link was found to have grown.
    grown_at: Option<Instant>,
    /// When the grown round trip was last discarded.
    narrowed_at: Option<Instant>,
}

impl Links {
    /// Records the duration of a call to `peer`, which is at least the link's round trip.
    pub(crate) fn record_call(&self, peer: NodeId, duration: Duration) {
        let mut links = self.0.lock();
        if links.len() < LINKS_MAX || links.contains_key(&peer) {
            links.entry(peer).or_insert_with(Link::new).record_call(duration);
        }
    }

    /// Discards the measurements of a peer that has moved or left.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.0.lock().remove(&peer);
    }

    /// `None` unless the link is known to have a short round trip.
    fn short_link(&self, peer: NodeId) -> Option<BulkQueue> {
        self.0.lock().get(&peer).filter(|link| link.is_short).map(|link| link.queue.clone())
    }
}

impl Link {
    fn new() -> Self {
        let queue = BulkQueue::new(BulkLimits {
            queue: Queue::Link,
            window_bytes_min: WINDOW_BYTES_MIN,
            window_bytes_max: u64::MAX,
            undisturbed_factor: 1,
            // Each waiter is a connection, and those are bounded.
            waiting_max: usize::MAX,
        });
        Self {
            queue,
            is_short: false,
            narrow_period: None,
            fastest_call: Duration::MAX,
            grown_at: None,
            narrowed_at: None,
        }
    }

    /// A fast call lowers the estimate of the round trip at once. Slow calls raise it only while the window is at its minimum, because
    /// the delay may otherwise be this node's own queue, which a larger window would lengthen further.
    fn record_call(&mut self, duration: Duration) {
        self.is_short |= duration <= ROUND_TRIP_MAX;
        self.fastest_call = self.fastest_call.min(duration);
        self.queue.record_latency(duration);
        if self.grown_at.take_if(|at| at.elapsed() >= GROWN_ROUND_TRIP_LIFETIME).is_some() {
            self.queue.reset_latency(self.fastest_call);
            (self.is_short, self.narrowed_at) = (true, Some(Instant::now()));
        }
        let is_draining = self.narrowed_at.is_some_and(|at| at.elapsed() < DRAIN_TIME);
        if is_draining || self.queue.window_bytes() > WINDOW_BYTES_MIN {
            self.narrow_period = None;
            return;
        }
        let (since, fastest) = self.narrow_period.get_or_insert((Instant::now(), duration));
        *fastest = duration.min(*fastest);
        if since.elapsed() >= ROUND_TRIP_PERIOD {
            self.queue.reset_latency(fastest.saturating_sub(OWN_DELAY));
            if self.is_short && *fastest > ROUND_TRIP_MAX {
                self.grown_at = Some(Instant::now());
            }
            self.is_short &= *fastest <= GROWN_ROUND_TRIP_MAX;
            self.narrow_period = None;
        }
    }
}

/// Tells a connection's [`Pacer`] where each message begins, which the stream below hyper cannot see.
#[derive(Debug, Clone, Default)]
pub(crate) struct NextMessage(Arc<Mutex<Option<u64>>>);

impl NextMessage {
    pub(crate) fn announce(&self, payload: &Payload) {
        *self.0.lock() = Some(payload.known_bytes() as u64);
    }
}

/// Decides when one connection may write.
pub(crate) struct Pacer {
    links: Links,
    peer: NodeId,
    class: Class,
    next_message: NextMessage,
    is_buffer_limited: bool,
    /// The message that is being written, if it needs a turn.
    message: Option<BulkMessage>,
}

struct BulkMessage {
    link: BulkQueue,
    place: Place,
    bytes: u64,
    buffer_bytes: u64,
    written_bytes: u64,
    turn: Turn,
}

enum Turn {
    Waiting(BoxFuture<'static, Result<BulkPermit, QueueFull>>),
    /// The timer expires unless the message makes progress.
    Sending(BulkPermit, Pin<Box<Sleep>>),
    /// The message may write once, which shows that its stream is moving again.
    Stalled,
}

fn stall_timeout(link: &BulkQueue) -> Duration {
    link.window_time().max(STALL_TIMEOUT_MIN)
}

impl Pacer {
    pub(crate) fn new(links: Links, peer: NodeId, class: Class, next_message: NextMessage) -> Self {
        Self { links, peer, class, next_message, is_buffer_limited: false, message: None }
    }

    /// Call this before each write.
    pub(crate) fn poll_turn(&mut self, stream: &BoxStream, context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let announced = self.next_message.0.lock().take();
        if let Some(bytes) = announced {
            self.begin_message(stream, bytes)?;
        }
        // This also ends the turns of a message that has begun, which lets the next one in the queue do the same.
        if self.is_buffer_limited && self.links.short_link(self.peer).is_none() {
            (self.message, self.is_buffer_limited) = (None, false);
            stream.limit_send_buffer(SEND_BUFFER_BYTES_LONG)?;
        }
        if let Some(message) = &mut self.message
            && let Turn::Waiting(admission) = &mut message.turn
        {
            let permit = ready!(admission.poll_unpin(context)).expect("the queue of a link has no limit");
            message.turn = Turn::Sending(permit, Box::pin(sleep(stall_timeout(&message.link))));
        }
        Poll::Ready(Ok(()))
    }

    fn begin_message(&mut self, stream: &BoxStream, bytes: u64) -> std::io::Result<()> {
        self.message = None;
        let size = SizeClass::of(bytes);
        if self.class != Class::Bulk || size == SizeClass::Small {
            return Ok(());
        }
        let Some(link) = self.links.short_link(self.peer) else { return Ok(()) };
        // A buffer is only half of the window, because the end of the previous message is still in the network when a turn begins.
        let buffer_bytes = (link.window_bytes() / 2).min(SEND_BUFFER_BYTES_MAX);
        if !stream.limit_send_buffer(buffer_bytes as usize)? {
            return Ok(());
        }
        self.is_buffer_limited = true;
        let place = link.place(size, buffer_bytes + SEND_BUFFER_BYTES_MIN);
        let turn = Turn::Waiting(place.clone().admit().boxed());
        self.message = Some(BulkMessage { link, place, bytes, buffer_bytes, written_bytes: 0, turn });
        Ok(())
    }

    pub(crate) fn record_write(&mut self, bytes: usize) {
        let Some(message) = &mut self.message else { return };
        let (before, after) = (message.written_bytes, message.written_bytes + bytes as u64);
        message.written_bytes = after;
        match &mut message.turn {
            Turn::Sending(permit, stall) => {
                // The empty buffer accepts the first bytes at once, so they say nothing about the link's rate.
                permit.record_progress(after.saturating_sub(before.max(message.buffer_bytes)));
                if after / SEND_BUFFER_BYTES_MIN > before / SEND_BUFFER_BYTES_MIN {
                    stall.as_mut().reset(Instant::now() + stall_timeout(&message.link));
                }
            }
            Turn::Stalled => message.turn = Turn::Waiting(message.place.clone().admit().boxed()),
            Turn::Waiting(_) => unreachable!("a message is not written while it waits for its turn"),
        }
        if after >= message.bytes {
            self.message = None;
        }
    }

    /// Call this when the stream has not accepted a write or a flush.
    pub(crate) fn record_blocked(&mut self, context: &mut Context<'_>) {
        if let Some(message) = &mut self.message
            && let Turn::Sending(_, stall) = &mut message.turn
            && stall.poll_unpin(context).is_ready()
        {
            message.turn = Turn::Stalled;
        }
    }
}

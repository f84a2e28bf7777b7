//! The progress of one request's bodies, in both directions, and the means to cancel it.
//!
//! A request only sets a flag and counts bytes; it reads no clock and registers no timer. The watchdog of the listener samples
//! every transfer a few times per second, so a timeout also fires when nothing polls the body, as when the client has
//! stopped reading.
//!
//! The **lag** of a transfer grows with the time that the server waits for the client, and shrinks by the time that the
//! transferred bytes would take at a given rate. It never falls below zero, so a fast start earns no credit for a later stall.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use cairn_core::admission::Source;
use cairn_core::lock::Mutex;
use cairn_core::request::{Authors, RequestScope};
use cairn_core::share::{FairPermit, Share};
use cairn_core::units::KIB;
use futures::future::AbortHandle;
use futures::task::AtomicWaker;
use tokio::task::JoinHandle;

use crate::budget::Reservation;
use crate::throttle::SourceThrottle;

/// How much of a request body is received before memory is reserved for it. Like the connection's own buffers, this is bounded
/// by the number of requests and not by a budget.
pub const UNRESERVED_BYTES: u64 = 64 * KIB;

/// Bytes per second below which a transfer times out, even on an idle server.
const RATE_MIN: u64 = KIB;

/// Bytes per second below which a transfer is slow: it is evicted first when another client needs what it holds.
const RATE_SLOW: u64 = 64 * KIB;

/// The lag behind [`RATE_SLOW`] at which a transfer counts as slow. Longer than a few TCP retransmissions.
const SLOW_LAG_MIN: Duration = Duration::from_secs(2);

/// Bounds the lag behind [`RATE_SLOW`], so that a transfer that speeds up soon stops counting as slow.
const SLOW_LAG_MAX: Duration = Duration::from_secs(30);

/// A request counts as expensive once its policy evaluations have taken this many steps, a few times the usual number.
const EXPENSIVE_STEPS: u64 = 16_000;

/// A request that evaluates many policies goes through the throttle again after each this many steps.
const STEPS_PER_PASS: u64 = 100_000;

/// A new request scope with this transfer, and no principal yet.
pub fn scope(transfer: Arc<Transfer>) -> RequestScope {
    RequestScope { transfer: Some(transfer), authors: Authors::Request(Arc::default()), ..RequestScope::default() }
}

/// The transfer of the request that this task is handling.
pub fn current() -> Option<Arc<Transfer>> {
    RequestScope::with(|scope| scope.transfer.clone()?.downcast().ok())
}

fn with_current<T>(read: impl FnOnce(&Transfer) -> T) -> Option<T> {
    RequestScope::with(|scope| scope.transfer.as_deref()?.downcast_ref::<Transfer>().map(read))
}

/// The client (`Share`) that is charged for the current request. Outside a request, that is the server.
pub fn share() -> Share {
    with_current(Transfer::share).unwrap_or(Share::SERVER)
}

/// Charges the current request to its authenticated caller, `share`. Only the first call counts.
pub fn set_share(share: Share) {
    with_current(|transfer| _ = transfer.caller.get_or_init(|| share));
}

/// Spawns work on behalf of the current request, with its id, principal, traces and share. It does not keep the request alive.
pub fn spawn_for_request<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let share = share();
    // Give the work a parent that does not exist, so that its memory cannot be evicted. The work would continue after the request
    // was cancelled, so an eviction would free nothing.
    let parent = Some(Weak::new());
    let transfer = Arc::new(Transfer { source: share.source, caller: share.into(), parent, ..Transfer::default() });
    tokio::spawn(RequestScope { transfer: Some(transfer), ..RequestScope::detached() }.run(work))
}

/// Charges the current request, if there is one, for policy steps. An expensive request [throttles](crate::throttle) its source.
pub fn charge(steps: usize) {
    with_current(|transfer| {
        if transfer.steps.fetch_add(steps as u64, Relaxed) + steps as u64 >= EXPENSIVE_STEPS
            && let Some(throttle) = &transfer.throttle
        {
            throttle.engage();
        }
    });
}

/// Lets other work go first if the source of the current request is throttled. Called before a policy is evaluated.
pub async fn wait_if_throttled() {
    if let Some(Some(throttle)) = with_current(|transfer| transfer.throttle.clone()) {
        throttle.pass().await;
    }
}

/// Like [`wait_if_throttled`], between two evaluations of one request. The request holds memory and a metadata view, so this wait
/// is treated like a wait for a slow client. Returns false if the request has timed out or been evicted.
pub async fn throttle_between_evaluations() -> bool {
    let Some(transfer) = current().filter(|transfer| transfer.steps.load(Relaxed) >= STEPS_PER_PASS) else {
        return true;
    };
    transfer.steps.store(0, Relaxed);
    transfer.set_waiting(true);
    wait_if_throttled().await;
    transfer.set_waiting(false);
    !transfer.is_cancelled()
}

/// Lets the listings of other accounts, and all other work, go first. Call it right before a listing, with no `await` in between.
pub async fn take_turn() {
    if let Some(transfer) = current()
        && let Some(throttle) = &transfer.throttle
    {
        throttle.take_turn(transfer.share()).await;
    }
}

/// Waits until the current request may [run a long computation](cairn_core::task::run_long). The caller must not wait for
/// anything while it holds the permit.
pub async fn reserve_thread() -> Option<FairPermit> {
    let transfer = current()?;
    let throttle = transfer.throttle.as_ref()?;
    Some(throttle.reserve_thread(transfer.share()).await)
}

/// Runs `read`, and [takes a turn](take_turn) before each poll of it. `read` must not take turns itself. It must not write
/// either, because a delayed proposal would hold up the proposals of all other accounts.
pub async fn in_turns<F: Future + Unpin>(mut read: F) -> F::Output {
    loop {
        take_turn().await;
        if let Poll::Ready(output) = futures::poll!(&mut read) {
            return output;
        }
        futures::pending!();
    }
}

/// The progress of one request and its response. `Transfer::default()` has no connection, and therefore never times out.
#[derive(Debug, Default)]
pub struct Transfer {
    source: Option<Source>,
    caller: OnceLock<Share>,
    /// The request on whose behalf this internal one runs.
    parent: Option<Weak<Self>>,
    /// The connection's task. Aborting it closes the connection.
    task: Option<AbortHandle>,
    throttle: Option<Arc<SourceThrottle>>,
    steps: AtomicU64,
    waiting: AtomicBool,
    bytes: AtomicU64,
    cancelled: AtomicBool,
    reader: AtomicWaker,
    sampled: Mutex<Sampled>,
    memory: Mutex<Vec<Arc<Reservation>>>,
}

#[derive(Debug, Default)]
struct Sampled {
    responding: bool,
    bytes: u64,
    lag: Duration,
    slow_lag: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Continue,
    /// The request body timed out, and its reader gets an error.
    RequestTimedOut,
    /// The response timed out, and its connection was closed.
    ResponseTimedOut,
}

impl Transfer {
    pub fn new(source: Source, task: AbortHandle, throttle: Arc<SourceThrottle>) -> Self {
        Self { source: Some(source), task: Some(task), throttle: Some(throttle), ..Self::default() }
    }

    /// The transfer of an internal request on behalf of this one. It has no connection, but the same source, throttle
    /// and memory.
    pub fn subrequest(self: &Arc<Self>) -> Self {
        let memory = Mutex::new(self.memory.lock().clone());
        Self {
            source: self.source,
            throttle: self.throttle.clone(),
            memory,
            parent: Some(self.owner()),
            ..Self::default()
        }
    }

    /// The transfer that owns the connection. An eviction must cancel that transfer, because its client determines how long
    /// memory is held.
    pub(crate) fn owner(self: &Arc<Self>) -> Weak<Self> {
        self.parent.clone().unwrap_or_else(|| Arc::downgrade(self))
    }

    pub fn source(&self) -> Option<Source> {
        self.source
    }

    /// The client that is charged for the request. It is anonymous until the request is authenticated.
    pub fn share(&self) -> Share {
        self.caller.get().unwrap_or(&Share::ANONYMOUS).at(self.source)
    }

    /// Keeps a reservation until the response has been sent.
    pub fn hold(&self, memory: Reservation) {
        self.memory.lock().push(Arc::new(memory));
    }

    pub fn holds_memory(&self) -> bool {
        !self.memory.lock().is_empty()
    }

    pub fn set_waiting(&self, waiting: bool) {
        self.waiting.store(waiting, Relaxed);
    }

    pub fn is_waiting(&self) -> bool {
        self.waiting.load(Relaxed)
    }

    /// Records that the request is waiting for its body. Returns false if the transfer is cancelled. Otherwise a later
    /// cancellation wakes `waker`.
    pub fn wait_for_body(&self, waker: &Waker) -> bool {
        self.set_waiting(true);
        self.reader.register(waker);
        !self.is_cancelled()
    }

    pub fn advance(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// The bytes received and sent so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Resets the lag and the cancellation for the response, so that a request that timed out can still report that to the
    /// client.
    pub fn begin_response(&self) {
        let mut sampled = self.sampled.lock();
        *sampled = Sampled { responding: true, bytes: self.bytes(), ..Sampled::default() };
        self.cancelled.store(false, Relaxed);
        self.set_waiting(true);
    }

    /// Fails the request body, or ends the response if that has begun.
    pub fn cancel(&self) {
        self.cancel_locked(&self.sampled.lock());
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Relaxed)
    }

    /// The lag behind `RATE_SLOW`, or `None` if the transfer does not count as slow.
    pub fn slowness(&self) -> Option<Duration> {
        Some(self.sampled.lock().slow_lag).filter(|lag| *lag >= SLOW_LAG_MIN)
    }

    /// Accounts for the last `interval`, and cancels the transfer if its lag behind the minimum rate has reached `timeout`.
    pub fn sample(&self, interval: Duration, timeout: Duration) -> Verdict {
        let mut sampled = self.sampled.lock();
        let waited = if self.is_waiting() { interval } else { Duration::ZERO };
        let moved = self.bytes() - sampled.bytes;
        let lag = |lag: Duration, rate| (lag + waited).saturating_sub(Duration::from_micros(moved * 1_000_000 / rate));
        sampled.bytes += moved;
        sampled.lag = lag(sampled.lag, RATE_MIN);
        sampled.slow_lag = lag(sampled.slow_lag, RATE_SLOW).min(SLOW_LAG_MAX);
        if sampled.lag < timeout || self.is_cancelled() {
            return Verdict::Continue;
        }
        self.cancel_locked(&sampled);
        if sampled.responding { Verdict::ResponseTimedOut } else { Verdict::RequestTimedOut }
    }

    fn cancel_locked(&self, sampled: &Sampled) {
        self.cancelled.store(true, Relaxed);
        match &self.task {
            Some(task) if sampled.responding => task.abort(),
            _ => self.reader.wake(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn cancelled_request_stops_evaluating_policies() {
        let transfer = Arc::new(Transfer::default());
        let evaluate = async || {
            charge(STEPS_PER_PASS as usize);
            throttle_between_evaluations().await
        };
        assert!(scope(Arc::clone(&transfer)).run(evaluate()).await);
        transfer.cancel();
        assert!(!scope(transfer).run(evaluate()).await);
    }

    /// The number of seconds, at most 1,000, after which a client that sends at this rate times out.
    fn seconds_until_timeout(transfer: &Transfer, bytes_per_second: usize) -> Option<u32> {
        transfer.set_waiting(true);
        (1..=1000).find(|_| {
            transfer.advance(bytes_per_second);
            transfer.sample(SECOND, 60 * SECOND) == Verdict::RequestTimedOut
        })
    }

    #[test]
    fn only_transfer_below_minimum_rate_times_out() {
        assert_eq!(seconds_until_timeout(&Transfer::default(), 0), Some(60));
        assert_eq!(seconds_until_timeout(&Transfer::default(), 512), Some(120));
        assert_eq!(seconds_until_timeout(&Transfer::default(), 1024), None);
    }

    #[test]
    fn fast_start_earns_no_credit() {
        let transfer = Transfer::default();
        assert_eq!(seconds_until_timeout(&transfer, 1 << 30), None);
        assert_eq!(seconds_until_timeout(&transfer, 0), Some(60));
    }

    #[test]
    fn time_spent_in_the_server_does_not_count() {
        let transfer = Transfer::default();
        assert_eq!(transfer.sample(1000 * SECOND, SECOND), Verdict::Continue);
        assert_eq!(transfer.slowness(), None);
    }
}

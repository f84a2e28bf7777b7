//! Retry delays: exponential backoff with jitter, and a circuit breaker that all workers of a target share.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{Entropy, backoff};
use tokio::time::Instant;

const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The number of consecutive failures that opens a breaker.
const FAILURES_TO_OPEN: u32 = 3;

/// The delays between attempts to reach a target.
#[derive(Debug)]
pub struct Backoff {
    delays: backoff::Backoff,
    entropy: Arc<dyn Entropy>,
}

impl Backoff {
    pub fn new(entropy: Arc<dyn Entropy>) -> Self {
        Self { delays: backoff::Backoff::new(DELAY_MIN, DELAY_MAX), entropy }
    }

    pub fn next_delay(&mut self) -> Duration {
        self.delays.next_with_jitter(self.entropy.next_u64())
    }

    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    pub fn reset(&mut self) {
        self.delays.reset();
    }
}

/// A circuit breaker. While it is open, a target gets one request at a time, with backoff, however many workers wait.
#[derive(Debug)]
pub struct Breaker {
    consecutive_failures: AtomicU32,
    /// The backoff between probes, and the time of the next one.
    schedule: Mutex<(Backoff, Instant)>,
    /// A fair lock that makes the workers send probes in turn. A worker whose requests always fail thus cannot keep the breaker
    /// open for the others.
    probe: tokio::sync::Mutex<()>,
}

/// Permission to send one request. Dropping it records no result.
#[derive(Debug)]
#[must_use]
pub struct Attempt<'a> {
    breaker: &'a Breaker,
    probe: Option<tokio::sync::MutexGuard<'a, ()>>,
}

impl Breaker {
    pub fn new(entropy: Arc<dyn Entropy>) -> Self {
        let schedule = Mutex::new((Backoff::new(entropy), Instant::now()));
        Self { consecutive_failures: AtomicU32::new(0), schedule, probe: tokio::sync::Mutex::default() }
    }

    fn is_open(&self) -> bool {
        self.consecutive_failures.load(Relaxed) >= FAILURES_TO_OPEN
    }

    /// Waits until a request may be sent.
    pub async fn admit(&self) -> Attempt<'_> {
        if self.is_open() {
            let probe = self.probe.lock().await;
            if self.is_open() {
                let next_probe = self.schedule.lock().1;
                tokio::time::sleep_until(next_probe).await;
                return Attempt { breaker: self, probe: Some(probe) };
            }
        }
        Attempt { breaker: self, probe: None }
    }
}

impl Attempt<'_> {
    /// The target has responded properly, even if with a refusal.
    pub fn succeeded(self) {
        if self.breaker.consecutive_failures.swap(0, Relaxed) >= FAILURES_TO_OPEN {
            self.breaker.schedule.lock().0.reset();
        }
    }

    pub fn failed(self) {
        let failures = self.breaker.consecutive_failures.fetch_add(1, Relaxed) + 1;
        // Requests that were in flight when the breaker opened do not lengthen the delay.
        if failures == FAILURES_TO_OPEN || self.probe.is_some() {
            let (backoff, next_probe) = &mut *self.breaker.schedule.lock();
            *next_probe = Instant::now() + backoff.next_delay();
        }
    }
}

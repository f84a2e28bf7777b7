//! Limits the rate at which repair moves data. A job requests the bytes that it will write before it starts reading.
//!
//! A token bucket refills at the lower of two rates: the operator's limit, and an adaptive limit based on client
//! latency on all nodes ([`adaptive`], [`peers`]). A request is admitted whenever the bucket is not empty and may
//! overdraw it, so that a chunk need not fit; the next request waits until the debt is repaid.
//!
//! For stripes with no redundancy left, the adaptive limit has a higher floor. The operator's limit still applies.

pub mod adaptive;
mod deletion;
pub mod headroom;
pub mod memory;
pub mod peers;
pub(crate) mod precedence;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_core::latency::{ClientLatency, ClientLatencyReport};
use cairn_core::lock::Mutex;
use cairn_core::{Clock, MonotonicTime};
use cairn_jobs::repair::ThrottleStatus;
use cairn_state_machine::rows::repair::RepairSettingsRow;

use self::adaptive::{AdaptiveThrottle, CRITICAL_RATE_MIN, SAMPLE_REQUESTS_MIN, Sample};
use self::deletion::DeletionThrottle;

/// The bucket's capacity, as time at the current rate.
const BURST: Duration = Duration::from_millis(250);

/// How long a waiter sleeps before it checks the bucket again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Interval between samples of client latency.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// One more failure would lose data.
    Critical,
    /// Everything else.
    Normal,
}

/// The rate limiter shared by all jobs in this process.
#[derive(Debug)]
pub struct RateLimiter {
    clock: Arc<dyn Clock>,
    client_latency: OnceLock<Arc<ClientLatency>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    settings: RepairSettingsRow,
    controller: AdaptiveThrottle,
    deletions: DeletionThrottle,
    /// The bytes available now. Negative when overdrawn.
    tokens: i64,
    refilled_at: MonotonicTime,
    sampled_at: MonotonicTime,
    /// The local clients' read and write counts after the last sample.
    request_counts: [u64; 2],
    moved: u64,
    /// The local clients' latencies in the last sample, for the repair leader to fetch.
    local: ClientLatencyReport,
    /// The latencies reported by other nodes since the last sample.
    remote: ClientLatencyReport,
    stopped: bool,
}

/// Repair is paused or the daemon is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Halted;

impl RateLimiter {
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let now = clock.elapsed();
        let (settings, controller) = (RepairSettingsRow::default(), AdaptiveThrottle::default());
        let (local, remote) = (ClientLatencyReport::default(), ClientLatencyReport::default());
        let state = State {
            settings,
            controller,
            deletions: DeletionThrottle::default(),
            tokens: 0,
            refilled_at: now,
            sampled_at: now,
            request_counts: [0; 2],
            moved: 0,
            local,
            remote,
            stopped: false,
        };
        Arc::new(Self { clock, client_latency: OnceLock::new(), state: Mutex::new(state) })
    }

    /// Sets the source of client latencies. Must be called at most once.
    pub fn set_latency_source(&self, client_latency: Arc<ClientLatency>) {
        assert!(self.client_latency.set(client_latency).is_ok(), "the latency source can be set only once");
    }

    pub fn apply_settings(&self, settings: RepairSettingsRow) {
        self.state.lock().settings = settings;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.state.lock().settings.paused
    }

    /// Waits until `bytes` may be written. Fails if repair is paused or stopping; the work is then planned again.
    pub async fn admit(&self, bytes: u64, urgency: Urgency) -> Result<(), Halted> {
        loop {
            match self.try_admit(bytes, urgency)? {
                None => return Ok(()),
                Some(delay) => tokio::time::sleep(delay).await,
            }
        }
    }

    /// Waits until garbage collection may send its next request.
    pub(crate) async fn admit_deletion(&self) {
        loop {
            let delay = {
                let (now, mut state) = (self.clock.elapsed(), self.state.lock());
                self.sample(&mut state, now);
                if state.settings.ignore_client_load { Some(Duration::ZERO) } else { state.deletions.schedule(now) }
            };
            match delay {
                Some(Duration::ZERO) => return,
                Some(delay) => return tokio::time::sleep(delay).await,
                None => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Fails all current and future waiters, because the daemon is stopping.
    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
    }

    /// Takes the bytes, or returns how long to wait before trying again.
    pub fn try_admit(&self, bytes: u64, urgency: Urgency) -> Result<Option<Duration>, Halted> {
        let now = self.clock.elapsed();
        let mut state = self.state.lock();
        if state.stopped || state.settings.paused {
            return Err(Halted);
        }
        self.sample(&mut state, now);
        let Some(rate) = state.rate(urgency) else {
            (state.tokens, state.refilled_at) = (0, now);
            state.moved += bytes;
            return Ok(None);
        };
        let of = |time: Duration| i64::try_from(u128::from(rate) * time.as_millis() / 1000).unwrap_or(i64::MAX);
        let gained = of(now.since(state.refilled_at));
        if gained > 0 {
            state.tokens = state.tokens.saturating_add(gained).min(of(BURST).max(1));
            state.refilled_at = now;
        }
        if state.tokens <= 0 {
            return Ok(Some(POLL_INTERVAL));
        }
        state.tokens = state.tokens.saturating_sub_unsigned(bytes);
        state.moved += bytes;
        Ok(None)
    }

    /// Samples client latency if a sample is due. Call this periodically, even when no data is moving.
    pub fn poll(&self) {
        let now = self.clock.elapsed();
        self.sample(&mut self.state.lock(), now);
    }

    fn sample(&self, state: &mut State, now: MonotonicTime) {
        let Some(client_latency) = self.client_latency.get() else { return };
        let request_counts =
            || [&client_latency.reads, &client_latency.writes].map(|histogram| histogram.quantiles().count);
        // Sample early only once there are enough requests of one kind. The controller would discard a smaller sample.
        let enough =
            || request_counts().iter().zip(state.request_counts).any(|(&now, then)| now >= then + SAMPLE_REQUESTS_MIN);
        let clients_arrived = || state.controller.no_clients() && enough();
        if now.since(state.sampled_at) < SAMPLE_INTERVAL && !clients_arrived() {
            return;
        }
        (state.sampled_at, state.request_counts) = (now, request_counts());
        let (moved, mut latencies) = (std::mem::take(&mut state.moved), std::mem::take(&mut state.remote));
        let includes_remote = latencies != ClientLatencyReport::default();
        state.local = client_latency.take();
        latencies.add(&state.local);
        let (reads, writes) = (latencies.reads.quantiles(), latencies.writes.quantiles());
        let sample = Sample { reads, writes, moved, includes_remote };
        state.controller.update(sample);
        state.deletions.update(sample);
    }

    pub fn local_latencies(&self) -> ClientLatencyReport {
        let now = self.clock.elapsed();
        let mut state = self.state.lock();
        self.sample(&mut state, now);
        state.local.clone()
    }

    pub fn add_remote_latencies(&self, remote: &ClientLatencyReport) {
        self.state.lock().remote.add(remote);
    }

    pub fn status(&self) -> ThrottleStatus {
        let state = self.state.lock();
        let automatic = !state.settings.ignore_client_load;
        ThrottleStatus {
            bytes_per_second_max: state.settings.bytes_per_second,
            automatic,
            bytes_per_second_now: state.controller.bytes_per_second().filter(|_| automatic),
            client_latency_percent: state.controller.latency_percent(),
        }
    }
}

impl State {
    /// The effective limit in bytes per second, if any.
    fn rate(&self, urgency: Urgency) -> Option<u64> {
        let clients = self.controller.bytes_per_second().filter(|_| !self.settings.ignore_client_load);
        let clients = match urgency {
            Urgency::Critical => clients.map(|rate| rate.max(CRITICAL_RATE_MIN)),
            Urgency::Normal => clients,
        };
        [clients, self.settings.bytes_per_second].into_iter().flatten().min()
    }
}

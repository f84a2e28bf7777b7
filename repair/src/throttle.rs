//! Limits how much of the disks repair takes (ADR 0150).
//!
//! While clients are active, a job keeps only a fraction of its usual number of requests in flight, so that a client's request
//! waits behind fewer of them. A shorter queue makes no request slower, so the job still achieves at least that fraction of its
//! usual rate, on any kind of disk. No latency is measured.
//!
//! The operator's rate limit is a token bucket. Before a job starts reading, it requests tokens for the bytes that it will write.
//! It is admitted whenever any tokens remain and may overdraw them, so a chunk larger than the bucket's capacity is admitted too.

pub mod headroom;
pub mod memory;
pub mod peers;
pub(crate) mod precedence;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::{Clock, MonotonicTime};
use cairn_jobs::repair::ThrottleStatus;
use cairn_state_machine::rows::repair::RepairSettingsRow;

/// The token bucket holds at most the tokens that accumulate in this time.
const BURST: Duration = Duration::from_millis(250);

/// How long a waiter sleeps before it checks the bucket again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Clients count as present for this long after a request.
const CLIENT_MEMORY: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// One more failure would lose data.
    Critical,
    /// Redundancy is reduced, or a drive is being emptied.
    Degraded,
    /// Everything else.
    Normal,
}

/// The rate limiter shared by all jobs in this process.
#[derive(Debug)]
pub struct RateLimiter {
    clock: Arc<dyn Clock>,
    /// A flag that the gateway sets at each client request, and that `has_local_clients` clears.
    client_activity: OnceLock<Arc<AtomicBool>>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    settings: RepairSettingsRow,
    /// The bytes available now. Negative when overdrawn.
    tokens: i64,
    refilled_at: MonotonicTime,
    local_clients_at: Option<MonotonicTime>,
    remote_clients_at: Option<MonotonicTime>,
    stopped: bool,
}

/// Repair is paused or the daemon is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Halted;

impl RateLimiter {
    pub fn new(clock: Arc<dyn Clock>) -> Arc<Self> {
        let state = State {
            settings: RepairSettingsRow::default(),
            tokens: 0,
            refilled_at: clock.elapsed(),
            local_clients_at: None,
            remote_clients_at: None,
            stopped: false,
        };
        Arc::new(Self { clock, client_activity: OnceLock::new(), state: Mutex::new(state) })
    }

    /// Must be called at most once.
    pub fn watch_clients(&self, activity: Arc<AtomicBool>) {
        assert!(self.client_activity.set(activity).is_ok(), "a node has one gateway");
    }

    pub fn apply_settings(&self, settings: RepairSettingsRow) {
        self.state.lock().settings = settings;
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.state.lock().settings.paused
    }

    /// Waits until `bytes` may be written. Fails if repair is paused or stopping; the work is then planned again.
    pub async fn admit(&self, bytes: u64) -> Result<(), Halted> {
        loop {
            match self.try_admit(bytes)? {
                None => return Ok(()),
                Some(delay) => tokio::time::sleep(delay).await,
            }
        }
    }

    /// Fails all current and future waiters, because the daemon is stopping.
    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
    }

    /// Takes the bytes, or returns how long to wait before trying again.
    pub fn try_admit(&self, bytes: u64) -> Result<Option<Duration>, Halted> {
        let now = self.clock.elapsed();
        let mut state = self.state.lock();
        if state.stopped || state.settings.paused {
            return Err(Halted);
        }
        let Some(rate) = state.settings.bytes_per_second else {
            (state.tokens, state.refilled_at) = (0, now);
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
        Ok(None)
    }

    /// Whether this node has served a client recently. Call it periodically, even when no data is moving: a request counts as
    /// recent from the call that first notices it.
    pub fn has_local_clients(&self) -> bool {
        let mut state = self.state.lock();
        if self.client_activity.get().is_some_and(|activity| activity.swap(false, Ordering::Relaxed)) {
            state.local_clients_at = Some(self.clock.elapsed());
        }
        self.is_recent(state.local_clients_at)
    }

    pub fn record_remote_clients(&self, are_present: bool) {
        self.state.lock().remote_clients_at = are_present.then(|| self.clock.elapsed());
    }

    fn is_recent(&self, time: Option<MonotonicTime>) -> bool {
        time.is_some_and(|time| self.clock.elapsed().since(time) < CLIENT_MEMORY)
    }

    /// The factor by which work of this urgency is now reduced in favor of clients. 1 means no reduction.
    pub fn share_divisor(&self, urgency: Urgency) -> u32 {
        match (self.status().yielding, urgency) {
            (false, _) | (true, Urgency::Critical) => 1,
            (true, Urgency::Degraded) => 2,
            (true, Urgency::Normal) => 4,
        }
    }

    pub fn status(&self) -> ThrottleStatus {
        let has_local_clients = self.has_local_clients();
        let state = self.state.lock();
        let automatic = !state.settings.ignore_client_load;
        let yielding = automatic && (has_local_clients || self.is_recent(state.remote_clients_at));
        ThrottleStatus { bytes_per_second_max: state.settings.bytes_per_second, automatic, yielding }
    }
}

//! One client connection: the requests in progress on it, and its timeouts.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::admission::{Activity, Occupant, Source};
use cairn_core::lock::Mutex;
use cairn_core::share::{Share, ShareAccount};
use cairn_objects::throttle::{SourceThrottle, Throttle};
use cairn_objects::transfer::{Transfer, Verdict};
use futures::future::AbortHandle;

use crate::http::metrics::{LimitMetrics, Phase};
use crate::http::server::Limits;

/// A handle to a connection. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connection(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    source: Source,
    task: AbortHandle,
    throttle: Arc<SourceThrottle>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// A transfer lives until the last byte of its response has been written.
    transfers: Vec<Weak<Transfer>>,
    activity: Activity,
    /// The client that was charged for the last request that got a response.
    last_share: Share,
}

impl Connection {
    pub fn new(source: Source, task: AbortHandle, throttle: &Arc<Throttle>) -> Self {
        let state =
            State { transfers: Vec::new(), activity: Activity::Idle(Duration::ZERO), last_share: Share::ANONYMOUS };
        Self(Arc::new(Shared { source, task, throttle: Arc::new(throttle.of(source)), state: Mutex::new(state) }))
    }

    pub fn begin_request(&self) -> Arc<Transfer> {
        let transfer = Arc::new(Transfer::new(self.0.source, self.0.task.clone(), Arc::clone(&self.0.throttle)));
        let mut state = self.0.state.lock();
        state.transfers.retain(|transfer| transfer.strong_count() > 0);
        state.transfers.push(Arc::downgrade(&transfer));
        state.activity = Activity::Busy;
        transfer
    }

    pub fn set_last_share(&self, share: Share) {
        self.0.state.lock().last_share = share;
    }

    /// Accounts for the last `interval` and enforces the timeouts. The TLS handshake and the head of a request count as idle time.
    pub fn sample(&self, interval: Duration, limits: &Limits, metrics: &LimitMetrics) {
        if self.0.task.is_aborted() {
            return;
        }
        let mut state = self.0.state.lock();
        let mut slowness = Vec::new();
        for transfer in state.transfers.iter().filter_map(Weak::upgrade) {
            match transfer.sample(interval, limits.transfer_timeout) {
                Verdict::Continue => {}
                Verdict::RequestTimedOut => _ = metrics.timeouts(Phase::RequestBody).inc(),
                Verdict::ResponseTimedOut => _ = metrics.timeouts(Phase::Response).inc(),
            }
            slowness.push(transfer.slowness());
        }
        // Pipelined requests can overlap. The connection is then as slow as the fastest of them.
        state.activity = match (slowness.into_iter().min(), state.activity) {
            (Some(Some(lag)), _) => Activity::Slow(lag),
            (Some(None), _) => Activity::Busy,
            (None, Activity::Idle(time)) => Activity::Idle(time + interval),
            (None, _) => Activity::Idle(Duration::ZERO),
        };
        if matches!(state.activity, Activity::Idle(time) if time > limits.idle_timeout) {
            metrics.timeouts(Phase::Idle).inc();
            self.0.task.abort();
        }
    }
}

impl Occupant for Connection {
    fn activity(&self) -> Activity {
        self.0.state.lock().activity
    }

    fn share(&self) -> Share {
        let state = self.0.state.lock();
        let mut shares = state.transfers.iter().filter_map(Weak::upgrade).map(|transfer| transfer.share());
        shares.find(|share| share.account != ShareAccount::Anonymous).unwrap_or(state.last_share)
    }

    fn evict(&self) {
        self.0.task.abort();
    }
}

//! Token buckets for the request and byte rates of users, roles, accounts and buckets (`docs/design/gateway.md#admission`).
//!
//! ```text
//! request  takes one token from each of its scopes, or from none if one of them is exhausted
//! body     takes tokens slice by slice, may run into debt, and waits until that is repaid
//! ```
//! A limit applies to the whole cluster. The gateways report their demand to each other, and each one fills its token buckets at
//! its max-min fair share: the rate that it would get if it wanted the whole limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::{Mutex, MutexGuard};
use cairn_core::{Clock, MonotonicTime, NodeId};
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};

/// The most scopes (users, roles, accounts and buckets) that one gateway tracks, so that its report fits in one message. Requests
/// for further scopes are refused.
pub const SCOPES_MAX: usize = 25_000;

/// How long the token buckets of an unused scope are kept.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a peer's report of its demand stays valid. Reports must expire, because a peer without demand sends none.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// New requests are refused while the transfers in progress have to wait longer than this.
const BACKLOG_MAX: Duration = Duration::from_secs(1);

/// A rate-limited body is sent in slices, each with the bytes allowed for 1/`SLICES_PER_SECOND` of a second. This many bodies can
/// therefore share a limit without exceeding [`BACKLOG_MAX`].
const SLICES_PER_SECOND: f64 = 32.0;

const SLICE_BYTES_MIN: usize = 256;

/// The demand of a gateway that had to refuse or delay something, and therefore does not know how much its clients want.
const SATURATED: u64 = u64::MAX;

/// The requests and the bytes per second that a gateway has recently needed for a scope.
pub type Demand = (LimitScope, [u64; 2]);

/// A request that exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Throttled {
    pub scope: LimitScope,
    pub retry_after: Duration,
}

/// The token buckets of one gateway.
#[derive(Debug)]
pub struct ClientRateLimiter {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    scopes: BTreeMap<LimitScope, Scope>,
    peers: BTreeMap<NodeId, Report>,
    reported: MonotonicTime,
    swept: MonotonicTime,
}

#[derive(Debug)]
struct Report {
    received: MonotonicTime,
    /// `None` if the peer is unreachable. It then counts as saturated in every scope.
    demand: Option<BTreeMap<LimitScope, [u64; 2]>>,
}

#[derive(Debug)]
struct Scope {
    limit: RateLimit,
    /// The token buckets for requests and for bytes. `None` if that quantity has no limit.
    buckets: [Option<TokenBucket>; 2],
    refilled: MonotonicTime,
    used: MonotonicTime,
}

/// Its capacity is the tokens of one second, but at least one token.
#[derive(Debug, Default)]
struct TokenBucket {
    /// This gateway's share of the limit. Positive.
    rate: f64,
    tokens: f64,
    /// The tokens taken since the last report to the peers.
    taken: u64,
    saturated: bool,
}

impl TokenBucket {
    fn add(&mut self, tokens: f64) {
        self.tokens = (self.tokens + tokens).min(self.rate.max(1.0));
    }

    fn take(&mut self, tokens: u64) {
        self.tokens -= tokens as f64;
        self.taken += tokens;
    }

    /// The time until the bucket holds `tokens`. Marks the bucket as saturated if that time is not zero.
    fn wait_for(&mut self, tokens: f64) -> Duration {
        self.saturated |= self.tokens < tokens;
        Duration::from_secs_f64((tokens - self.tokens).max(0.0) / self.rate)
    }

    fn take_demand(&mut self, interval: Duration) -> u64 {
        let (taken, saturated) = (core::mem::take(&mut self.taken), core::mem::take(&mut self.saturated));
        if saturated || self.tokens < 0.0 { SATURATED } else { (taken as f64 / interval.as_secs_f64()).ceil() as u64 }
    }
}

/// This gateway's max-min fair share of `limit`, assuming that it wants all of it. Peers that demand less than an equal share get
/// their demand, and the rest is divided equally.
fn fair_share(limit: u64, mut demands: Vec<u64>) -> f64 {
    demands.sort_unstable();
    let (mut left, mut gateways) = (limit as f64, demands.len() as f64 + 1.0);
    for demand in demands.into_iter().map(|demand| demand as f64) {
        if demand >= left / gateways {
            break;
        }
        (left, gateways) = (left - demand, gateways - 1.0);
    }
    left / gateways
}

impl Scope {
    fn refill(&mut self, now: MonotonicTime) {
        let seconds = now.since(self.refilled).as_secs_f64();
        self.buckets.iter_mut().flatten().for_each(|bucket| bucket.add(bucket.rate * seconds));
        self.refilled = now;
    }

    /// Derives the rates from the limit and the peers' demand. A new token bucket starts full.
    fn update_rates(&mut self, id: LimitScope, peers: &BTreeMap<NodeId, Report>) {
        for (unit, limit) in [self.limit.requests, self.limit.bytes].into_iter().enumerate() {
            let demand = |report: &Report| match &report.demand {
                Some(demand) => demand.get(&id).map(|demand| demand[unit]),
                None => Some(SATURATED),
            };
            let old = self.buckets[unit].take();
            self.buckets[unit] = limit.map(|limit| {
                let rate = fair_share(limit.get(), peers.values().filter_map(demand).collect());
                let old = old.unwrap_or(TokenBucket { tokens: f64::MAX, ..TokenBucket::default() });
                TokenBucket { rate, tokens: old.tokens.min(rate.max(1.0)), ..old }
            });
        }
    }

    /// How long a new request would have to wait, if it cannot be admitted now.
    fn refusal(&mut self) -> Option<Duration> {
        let [requests, bytes] = &mut self.buckets;
        let requests = requests.as_mut().map(|bucket| bucket.wait_for(1.0)).filter(|wait| !wait.is_zero());
        requests.max(bytes.as_mut().map(|bucket| bucket.wait_for(0.0)).filter(|wait| *wait > BACKLOG_MAX))
    }
}

impl State {
    /// The refilled token buckets of a scope. `limit` is used only if the scope is new.
    fn scope(&mut self, id: LimitScope, limit: RateLimit, now: MonotonicTime) -> &mut Scope {
        let scope = self.scopes.entry(id).or_insert_with(|| {
            let mut scope = Scope { limit, buckets: [None, None], refilled: now, used: now };
            scope.update_rates(id, &self.peers);
            scope
        });
        scope.refill(now);
        scope.used = now;
        scope
    }

    fn sweep(&mut self, now: MonotonicTime) {
        if now.since(self.swept) < IDLE_TIMEOUT {
            return;
        }
        self.swept = now;
        self.scopes.retain(|_, scope| {
            scope.refill(now);
            now.since(scope.used) < IDLE_TIMEOUT || scope.buckets.iter().flatten().any(|bucket| bucket.tokens < 0.0)
        });
    }
}

impl ClientRateLimiter {
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        let state = State { reported: clock.elapsed(), ..State::default() };
        Self { clock, state: Mutex::new(state) }
    }

    /// The clock is read under the lock, so that the state never sees time go backward.
    fn lock(&self) -> (MutexGuard<'_, State>, MonotonicTime) {
        let state = self.state.lock();
        (state, self.clock.elapsed())
    }

    /// Counts a request against all of its limits. A refused request counts against none.
    pub fn admit(self: &Arc<Self>, limits: Vec<(LimitScope, RateLimit)>) -> Result<Pacer, Throttled> {
        let (mut state, now) = self.lock();
        state.sweep(now);
        for &(id, limit) in &limits {
            if state.scopes.len() >= SCOPES_MAX && !state.scopes.contains_key(&id) {
                return Err(Throttled { scope: id, retry_after: IDLE_TIMEOUT });
            }
            state.scope(id, limit, now);
            let State { scopes, peers, .. } = &mut *state;
            let scope = scopes.get_mut(&id).expect("the scope was just added");
            if scope.limit != limit {
                scope.limit = limit;
                scope.update_rates(id, peers);
            }
            if let Some(retry_after) = scope.refusal() {
                return Err(Throttled { scope: id, retry_after });
            }
        }
        for &(id, limit) in &limits {
            if let [Some(requests), _] = &mut state.scope(id, limit, now).buckets {
                requests.take(1);
            }
        }
        let limits = limits.into_iter().filter(|(_, limit)| limit.bytes.is_some()).collect();
        Ok(Pacer { limiter: Arc::clone(self), limits })
    }

    /// Adapts the shares to the peers' reports, and returns the demand since the previous call. Call it once a second.
    pub fn rebalance(&self) -> Vec<Demand> {
        let (mut state, now) = self.lock();
        state.sweep(now);
        let State { scopes, peers, reported, .. } = &mut *state;
        let interval = now.since(core::mem::replace(reported, now)).max(Duration::from_millis(1));
        peers.retain(|_, report| now.since(report.received) < REPORT_TIMEOUT);
        let demand = scopes.iter_mut().map(|(id, scope)| {
            scope.refill(now);
            scope.update_rates(*id, peers);
            (*id, scope.buckets.each_mut().map(|it| it.as_mut().map_or(0, |bucket| bucket.take_demand(interval))))
        });
        demand.filter(|(_, demand)| *demand != [0, 0]).take(SCOPES_MAX).collect()
    }

    /// Records the demand that [`Self::rebalance`] returned on another gateway. `None` records that the gateway is unreachable.
    pub fn record_peer(&self, peer: NodeId, demand: Option<Vec<Demand>>) {
        let demand = demand.map(|demand| demand.into_iter().take(SCOPES_MAX).collect());
        let (mut state, received) = self.lock();
        state.peers.insert(peer, Report { received, demand });
    }
}

/// The byte limits of an admitted request.
#[derive(Debug)]
pub struct Pacer {
    limiter: Arc<ClientRateLimiter>,
    limits: Vec<(LimitScope, RateLimit)>,
}

impl Pacer {
    pub fn limits_bytes(&self) -> bool {
        !self.limits.is_empty()
    }

    /// Takes the tokens for the next slice of `available` bytes. Returns its length, and how long it must be held back.
    pub fn take(&self, available: usize) -> (usize, Duration) {
        let (mut state, now) = self.limiter.lock();
        let (mut length, mut wait) = (available, Duration::ZERO);
        for &(id, limit) in &self.limits {
            if let [_, Some(bytes)] = &state.scope(id, limit, now).buckets {
                length = length.min(((bytes.rate / SLICES_PER_SECOND) as usize).max(SLICE_BYTES_MIN));
            }
        }
        for &(id, limit) in &self.limits {
            if let [_, Some(bytes)] = &mut state.scope(id, limit, now).buckets {
                bytes.take(length as u64);
                wait = wait.max(bytes.wait_for(0.0));
            }
        }
        (length, wait)
    }
}

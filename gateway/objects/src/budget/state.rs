//! The reservations of one budget and the queue of requests that wait for one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::admission::Source;
use cairn_core::share::{Share, ShareAccount};
use tokio::sync::oneshot;

use crate::budget::eviction::{self, Candidate, Demand};
use crate::budget::usage::Usage;
use crate::transfer::Transfer;

/// The most clients for which memory is reclaimed in one round. Bounds the time for which the budget is locked.
const DEMANDS_MAX: usize = 128;

/// A reservation, granted or requested.
#[derive(Debug)]
pub struct Claim {
    pub client: Share,
    pub bytes: u64,
    pub transfer: Weak<Transfer>,
}

#[derive(Debug)]
struct Entry {
    claim: Claim,
    /// When it was granted, or requested if it is still waiting.
    since: Duration,
    /// Present while it is waiting.
    granted: Option<oneshot::Sender<()>>,
    is_evictable: bool,
}

/// Whether other requests wait for the memory of a reservation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contention {
    None,
    Waiting,
    /// A request has waited for a quarter of the timeout.
    Urgent,
}

/// The waiting requests of one client.
#[derive(Debug)]
struct Queue {
    /// The position in the round robin among clients that hold the same amount.
    turn: u64,
    ids: BTreeSet<u64>,
}

/// The order of service: what the client holds at each level, its turn; then the id of its first waiting request.
type Rank = ([u64; 3], u64, u64);

#[derive(Debug)]
pub struct State {
    pub usage: Usage,
    entries: BTreeMap<u64, Entry>,
    /// By user or role, which is a share without a source.
    waiting: BTreeMap<Share, BTreeMap<Option<Source>, Queue>>,
    /// When each account was last served from the queue. Without it, an account would have a turn for each of its users and sources.
    account_turns: BTreeMap<ShareAccount, u64>,
    /// The accounts whose next request waits for the account's limit. No other request of that account may overtake it.
    blocked_accounts: BTreeSet<ShareAccount>,
    /// The next request is within its share and waits for free memory. No other request may overtake it.
    blocked: bool,
    /// Whether the last call of [`Self::victims`] found an urgent waiter.
    is_urgent: bool,
    sequence: u64,
    /// Advanced by [`Self::victims`], so that reserving reads no clock.
    now: Duration,
}

impl State {
    pub fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn new(total: u64) -> Self {
        let (entries, waiting) = (BTreeMap::new(), BTreeMap::new());
        Self {
            usage: Usage::new(total),
            entries,
            waiting,
            account_turns: BTreeMap::new(),
            blocked_accounts: BTreeSet::new(),
            blocked: false,
            is_urgent: false,
            sequence: 0,
            now: Duration::ZERO,
        }
    }

    /// Whether a claim can be granted without overtaking a waiting one.
    pub fn is_available(&self, Claim { client, bytes, .. }: &Claim) -> bool {
        !self.is_contended(*client) && self.usage.fits(*client, *bytes)
    }

    /// Whether a request waits for memory that this client holds or could take.
    fn is_contended(&self, client: Share) -> bool {
        self.blocked || self.blocked_accounts.contains(&client.account) || self.waiting.contains_key(&client.at(None))
    }

    /// Grants an available claim and returns its id.
    pub fn grant(&mut self, claim: Claim) -> u64 {
        self.usage.take(claim.client, claim.bytes);
        self.insert(claim, None)
    }

    /// Queues a claim and returns its id.
    pub fn enqueue(&mut self, claim: Claim, granted: oneshot::Sender<()>) -> u64 {
        let client = claim.client;
        let id = self.insert(claim, Some(granted));
        let queues = self.waiting.entry(client.at(None)).or_default();
        queues.entry(client.source).or_insert(Queue { turn: id, ids: [].into() }).ids.insert(id);
        self.dispatch();
        id
    }

    /// Releases a granted claim or withdraws a waiting one.
    pub fn remove(&mut self, id: u64) {
        let Entry { claim, granted, .. } = self.entries.remove(&id).expect("a reservation is removed once");
        match granted {
            Some(_) => self.dequeue(claim.client, id, None),
            None => self.usage.release(claim.client, claim.bytes),
        }
        // Clients that wait for their own limit do not slow down the others. Only anonymous requests depend on what is free.
        let borrowable = self.usage.free > self.usage.total / 2 && !self.waiting.is_empty();
        if borrowable || self.is_contended(claim.client) {
            self.dispatch();
        }
    }

    pub fn contention(&self, id: u64) -> Contention {
        match self.is_contended(self.entries[&id].claim.client) {
            false => Contention::None,
            true if self.is_urgent => Contention::Urgent,
            true => Contention::Waiting,
        }
    }

    pub fn set_evictable(&mut self, id: u64, is_evictable: bool) {
        self.entries.get_mut(&id).expect("a reservation has an entry").is_evictable = is_evictable;
    }

    fn insert(&mut self, claim: Claim, granted: Option<oneshot::Sender<()>>) -> u64 {
        self.sequence += 1;
        self.entries.insert(self.sequence, Entry { claim, since: self.now, granted, is_evictable: true });
        self.sequence
    }

    fn dequeue(&mut self, client: Share, id: u64, next_turn: Option<u64>) {
        let queues = self.waiting.get_mut(&client.at(None)).expect("a waiting claim is queued");
        let queue = queues.get_mut(&client.source).expect("a waiting claim is queued");
        queue.ids.remove(&id);
        queue.turn = next_turn.unwrap_or(queue.turn);
        if queue.ids.is_empty() {
            queues.remove(&client.source);
        }
        if queues.is_empty() {
            self.waiting.remove(&client.at(None));
        }
        if self.waiting.is_empty() {
            self.account_turns.clear();
        }
    }

    /// The first waiting request of a user or role at each source.
    fn heads(&self, entity: Share) -> impl Iterator<Item = Rank> {
        self.waiting[&entity].iter().filter_map(move |(&source, queue)| {
            Some((self.usage.held.rank(entity.at(source)), queue.turn, *queue.ids.first()?))
        })
    }

    /// The next request of each account, skipping users and roles that are at their limit.
    fn account_heads(&self) -> BTreeMap<ShareAccount, Rank> {
        let mut heads = BTreeMap::new();
        for &entity in self.waiting.keys() {
            let head @ (.., id) = self.heads(entity).min().expect("empty queues are removed");
            if self.entries[&id].claim.bytes <= self.usage.entity_allowance(entity) {
                let first = heads.entry(entity.account).or_insert(head);
                *first = head.min(*first);
            }
        }
        heads
    }

    /// Grants waiting claims in order, skipping accounts that are at their limit.
    fn dispatch(&mut self) {
        loop {
            self.blocked_accounts.clear();
            let mut next = None;
            for (account, ([held, ..], turn, id)) in self.account_heads() {
                let head = (held, self.account_turns.get(&account).map_or(turn, |last| turn.max(*last)), id);
                let claim = &self.entries[&id].claim;
                if claim.bytes > self.usage.account_allowance(claim.client) {
                    self.blocked_accounts.insert(account);
                } else if next.is_none_or(|next| head < next) {
                    next = Some(head);
                }
            }
            self.blocked = next.is_some_and(|(.., id)| self.entries[&id].claim.bytes > self.usage.free);
            let Some((.., id)) = next.filter(|_| !self.blocked) else { return };
            let entry = self.entries.get_mut(&id).expect("a queued claim has an entry");
            entry.since = self.now;
            let client = entry.claim.client;
            let granted = entry.granted.take();
            self.usage.take(client, entry.claim.bytes);
            self.sequence += 1;
            self.account_turns.insert(client.account, self.sequence);
            self.dequeue(client, id, Some(self.sequence));
            // A waiter that has just timed out releases the claim by dropping its reservation.
            granted.expect("a queued claim is waiting").send(()).unwrap_or_default();
        }
    }

    /// Advances the time by `interval` and returns the transfers to cancel. After `urgent`, a waiter may evict requests that make
    /// progress and have held their memory for as long.
    ///
    /// The caller drops `examined` after unlocking the state, because dropping a transfer releases the reservations that it holds.
    pub fn victims(
        &mut self,
        interval: Duration,
        urgent: Duration,
        examined: &mut Vec<Arc<Transfer>>,
    ) -> Vec<Arc<Transfer>> {
        self.now += interval;
        let mut heads: Vec<Rank> = self.waiting.keys().flat_map(|entity| self.heads(*entity)).collect();
        heads.sort_unstable();
        // Most waits end by themselves within one interval.
        let heads = heads.iter().map(|(.., id)| &self.entries[id]).filter(|entry| self.now - entry.since > interval);
        let demand = |Entry { claim, since, .. }: &Entry| Demand {
            client: claim.client,
            bytes: claim.bytes,
            urgent: self.now - *since >= urgent,
        };
        let demands: Vec<Demand> = heads.take(DEMANDS_MAX).map(demand).collect();
        self.is_urgent = demands.iter().any(|demand| demand.urgent);
        if demands.is_empty() {
            return Vec::new();
        }
        let (mut usage, mut candidates, mut transfers) = (self.usage.clone(), Vec::new(), Vec::new());
        for Entry { claim, since, is_evictable, .. } in self.entries.values().filter(|entry| entry.granted.is_none()) {
            let Some(transfer) = claim.transfer.upgrade() else { continue };
            examined.push(Arc::clone(&transfer));
            let slow = transfer.slowness().is_some();
            if transfer.is_cancelled() {
                usage.release(claim.client, claim.bytes);
            } else if *is_evictable && transfer.is_waiting() && (slow || self.now - *since >= urgent) {
                candidates.push(Candidate { client: claim.client, bytes: claim.bytes, slow });
                transfers.push(transfer);
            }
        }
        eviction::plan(usage, &demands, &candidates).into_iter().map(|at| Arc::clone(&transfers[at])).collect()
    }
}

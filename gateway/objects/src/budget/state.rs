//! The reservations of one budget and the queue of requests that wait for one.
//!
//! The first request in the queue blocks those behind it, so that released memory accumulates for it. Reservations older than a
//! quarter of the timeout are **lasting**, and unlikely to be released soon. If they alone leave no room for the first request,
//! it is **stuck**. Another request may then overtake it, if its account would hold less than the stuck request's account would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_core::admission::Source;
use cairn_core::share::{Share, ShareAccount};
use tokio::sync::oneshot;

use crate::budget::eviction::{self, Candidate, Demand};
use crate::budget::overdue::{self, Holder, POSITIONS_MAX, Waiter};
use crate::budget::usage::{SmallPool, Usage};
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
    status: Status,
    is_evictable: bool,
    /// Whether the reservation has been held for a quarter of the timeout and is not being evicted, as of the last call of
    /// [`State::victims`] that found waiters.
    is_lasting: bool,
}

#[derive(Debug)]
enum Status {
    /// Dropping the sender fails the request.
    Waiting(Option<oneshot::Sender<()>>),
    Granted(Pool),
}

/// The part of the budget from which a request for memory is granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pool {
    Main,
    Small,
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

/// The sort key of a waiting client: the bytes held by its account, its user and its source address; its round-robin turn; and
/// the id of its first waiting request.
type Rank = ([u64; 3], u64, u64);

#[derive(Debug)]
pub struct State {
    pub usage: Usage,
    small: SmallPool,
    timeout: Duration,
    entries: BTreeMap<u64, Entry>,
    /// The queues of waiting requests, by user or role (a `Share` without a source), and then by source.
    waiting: BTreeMap<Share, BTreeMap<Option<Source>, Queue>>,
    /// When each account was last served from the queue. This makes the round robin run over accounts, so that an account with
    /// many users or source addresses is not served more often.
    account_turns: BTreeMap<ShareAccount, u64>,
    /// The accounts whose next request would exceed the account's limit. No other request of the account may overtake that
    /// request.
    blocked_accounts: BTreeSet<ShareAccount>,
    /// Set while a request that is within its limits waits for free memory. Another request may overtake it only if that
    /// request's account would then hold fewer bytes than this. It is zero unless long-held reservations leave no room for the
    /// waiter.
    ceiling: Option<u64>,
    /// The total size of the long-held reservations, which are marked with `is_lasting`.
    lasting_bytes: u64,
    /// The waiting requests that can become [`overdue`], and when each joined this line.
    line: Vec<(u64, Duration)>,
    /// The id of the overdue request that has the turn, and is served before all others.
    overdue: Option<u64>,
    /// Whether the last call of [`Self::victims`] found a request that had waited for a quarter of the timeout.
    is_urgent: bool,
    sequence: u64,
    /// The current time. Only [`Self::victims`] advances it, so that making a reservation does not have to read a clock.
    now: Duration,
}

impl State {
    pub fn has_waiters(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub fn new(total: u64, timeout: Duration) -> Self {
        let (entries, waiting) = (BTreeMap::new(), BTreeMap::new());
        Self {
            usage: Usage::new(total),
            small: SmallPool::default(),
            timeout,
            entries,
            waiting,
            account_turns: BTreeMap::new(),
            blocked_accounts: BTreeSet::new(),
            ceiling: None,
            lasting_bytes: 0,
            line: Vec::new(),
            overdue: None,
            is_urgent: false,
            sequence: 0,
            now: Duration::ZERO,
        }
    }

    pub fn free(&self) -> u64 {
        self.usage.free - self.small.used
    }

    /// The pool from which a new claim can be granted at once.
    pub fn available(&self, claim: &Claim) -> Option<Pool> {
        let may_pass = !self.has_own_waiter(claim.client) && self.is_below_ceiling(claim);
        self.pool_for(claim, may_pass)
    }

    fn pool_for(&self, &Claim { client, bytes, .. }: &Claim, may_pass: bool) -> Option<Pool> {
        if may_pass && self.usage.fits(client, bytes) {
            return Some(Pool::Main);
        }
        self.small.fits(&self.usage, client, bytes).then_some(Pool::Small)
    }

    /// The bytes that the claim's account would hold if the claim were granted.
    fn level(&self, claim: &Claim) -> u64 {
        self.usage.held.of_account(claim.client) + claim.bytes
    }

    fn is_below_ceiling(&self, claim: &Claim) -> bool {
        self.ceiling.is_none_or(|ceiling| self.level(claim) < ceiling)
    }

    fn has_own_waiter(&self, client: Share) -> bool {
        self.blocked_accounts.contains(&client.account) || self.waiting.contains_key(&client.at(None))
    }

    /// Whether a request waits for memory that this client holds or could take.
    pub fn is_contended(&self, client: Share) -> bool {
        self.ceiling.is_some() || self.has_own_waiter(client)
    }

    /// Grants a claim from the pool that [`Self::available`] returned, and returns its id.
    pub fn grant(&mut self, claim: Claim, pool: Pool) -> u64 {
        self.take(pool, claim.client, claim.bytes);
        self.insert(claim, Status::Granted(pool))
    }

    fn take(&mut self, pool: Pool, client: Share, bytes: u64) {
        match pool {
            Pool::Main => self.usage.take(client, bytes),
            Pool::Small => self.small.take(client, bytes),
        }
    }

    fn release(&mut self, pool: Pool, client: Share, bytes: u64) {
        match pool {
            Pool::Main => self.usage.release(client, bytes),
            Pool::Small => self.small.release(client, bytes),
        }
    }

    /// Queues a claim and returns its id.
    pub fn enqueue(&mut self, claim: Claim, granted: oneshot::Sender<()>) -> u64 {
        let client = claim.client;
        let id = self.insert(claim, Status::Waiting(Some(granted)));
        let queues = self.waiting.entry(client.at(None)).or_default();
        queues.entry(client.source).or_insert(Queue { turn: id, ids: [].into() }).ids.insert(id);
        self.dispatch();
        id
    }

    /// Releases a granted claim or withdraws a waiting one.
    pub fn remove(&mut self, id: u64) {
        let Entry { claim, status, is_lasting, .. } = self.entries.remove(&id).expect("a reservation is removed once");
        match status {
            Status::Waiting(_) => self.dequeue(claim.client, id, None),
            Status::Granted(pool) => self.release(pool, claim.client, claim.bytes),
        }
        self.lasting_bytes -= if is_lasting { claim.bytes } else { 0 };
        self.dispatch_after_release(claim.client);
    }

    /// Releases what a granted claim has beyond `bytes`.
    pub fn shrink(&mut self, id: u64, bytes: u64) {
        let entry = self.entries.get_mut(&id).expect("a reservation has an entry");
        let Status::Granted(pool) = entry.status else { unreachable!("only a granted reservation is handed out") };
        let (client, excess) = (entry.claim.client, entry.claim.bytes.saturating_sub(bytes));
        entry.claim.bytes -= excess;
        self.lasting_bytes -= if entry.is_lasting { excess } else { 0 };
        self.release(pool, client, excess);
        self.dispatch_after_release(client);
    }

    fn dispatch_after_release(&mut self, client: Share) {
        // Dispatch only if the release can help a waiter, so that clients at their own limit do not slow down the others.
        // Anonymous waiters are a special case: they may exceed their limit while half of the budget is free.
        let borrowable = self.usage.free > self.usage.total / 2 && !self.waiting.is_empty();
        if borrowable || self.is_contended(client) {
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

    fn insert(&mut self, claim: Claim, status: Status) -> u64 {
        self.sequence += 1;
        self.entries
            .insert(self.sequence, Entry { claim, since: self.now, status, is_evictable: true, is_lasting: false });
        self.sequence
    }

    fn dequeue(&mut self, client: Share, id: u64, next_turn: Option<u64>) {
        let queues = self.waiting.get_mut(&client.at(None)).expect("a waiting claim is queued");
        let queue = queues.get_mut(&client.source).expect("a waiting claim is queued");
        queue.ids.remove(&id);
        self.overdue.take_if(|overdue| *overdue == id);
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

    /// For each source address of a user or role, the rank of its first waiting request.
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

    /// The next waiting claim that can be granted. If there is none, `blocked_accounts` and `ceiling` are left set, so that new
    /// claims cannot overtake the waiting ones.
    fn select(&mut self) -> Option<(u64, Pool)> {
        self.blocked_accounts.clear();
        self.ceiling = None;
        let mut heads = Vec::new();
        for (account, ([held, ..], turn, id)) in self.account_heads() {
            let claim = &self.entries[&id].claim;
            if claim.bytes > self.usage.account_allowance(claim.client) {
                self.blocked_accounts.insert(account);
            } else {
                heads.push((held, self.account_turns.get(&account).map_or(turn, |last| turn.max(*last)), id));
            }
        }
        heads.sort_unstable();
        for id in self.overdue.into_iter().chain(heads.into_iter().map(|(.., id)| id)) {
            let claim = &self.entries[&id].claim;
            let may_pass = self.is_below_ceiling(claim);
            if let Some(pool) = self.pool_for(claim, may_pass) {
                return Some((id, pool));
            }
            if may_pass {
                let is_stuck = self.overdue != Some(id) && self.lasting_bytes + claim.bytes > self.usage.capacity();
                self.ceiling = Some(if is_stuck { self.level(claim) } else { 0 });
            }
        }
        None
    }

    /// Grants waiting claims in order, skipping accounts that are at their limit.
    fn dispatch(&mut self) {
        while let Some((id, pool)) = self.select() {
            let entry = self.entries.get_mut(&id).expect("a queued claim has an entry");
            entry.since = self.now;
            let Claim { client, bytes, .. } = entry.claim;
            if let Status::Waiting(Some(granted)) = std::mem::replace(&mut entry.status, Status::Granted(pool)) {
                // The send fails if the waiter has just timed out. Its `Reservation` then releases the memory when it is dropped.
                granted.send(()).unwrap_or_default();
            }
            self.take(pool, client, bytes);
            self.sequence += 1;
            self.account_turns.insert(client.account, self.sequence);
            self.dequeue(client, id, Some(self.sequence));
        }
    }

    /// Advances the time by `interval` and returns the transfers to cancel.
    ///
    /// The caller drops `examined` after unlocking the state, because dropping a transfer releases the reservations that it holds.
    pub fn victims(&mut self, interval: Duration, examined: &mut Vec<Arc<Transfer>>) -> Vec<Arc<Transfer>> {
        self.now += interval;
        if self.waiting.is_empty() {
            self.is_urgent = false;
            return Vec::new();
        }
        let (usage, holders) = self.examine(examined);
        let demands = self.demands(interval);
        self.is_urgent = demands.iter().any(|demand| demand.urgent);
        let line = self.update_line();
        let turn = overdue::plan(&usage, &line, &holders, self.timeout);
        self.overdue = turn.as_ref().map(|turn| self.line[turn.waiter].0);
        let victims = match turn {
            Some(turn) if !turn.victims.is_empty() => turn.victims,
            _ => self.ordinary_victims(usage, &demands, &holders),
        };
        self.mark_lasting(&holders, &victims);
        self.dispatch();
        victims.iter().filter_map(|id| self.entries[id].claim.transfer.upgrade()).collect()
    }

    /// Marks the reservations held for at least a quarter of the timeout as lasting. Victims are not marked: their memory is
    /// about to be freed, so the request that evicted them must not count as stuck and be overtaken.
    fn mark_lasting(&mut self, holders: &[Holder], victims: &[u64]) {
        let old = holders.iter().filter(|holder| holder.age >= self.timeout / 4).map(|holder| holder.id);
        let lasting = &BTreeSet::from_iter(old) - &BTreeSet::from_iter(victims.iter().copied());
        self.entries.iter_mut().for_each(|(id, entry)| entry.is_lasting = lasting.contains(id));
        self.lasting_bytes = lasting.iter().map(|id| self.entries[id].claim.bytes).sum();
    }

    /// The usage and the holders of the main pool, without cancelled requests.
    ///
    /// Also fails the waiting claims of cancelled requests. Such a request may hold memory of another budget, which is not
    /// released until this wait ends.
    fn examine(&mut self, examined: &mut Vec<Arc<Transfer>>) -> (Usage, Vec<Holder>) {
        let (mut usage, mut holders) = (self.usage.clone(), Vec::new());
        for (&id, entry) in &mut self.entries {
            let Claim { client, bytes, .. } = entry.claim;
            let transfer = entry.claim.transfer.upgrade();
            let is_cancelled = transfer.as_deref().is_some_and(Transfer::is_cancelled);
            match &mut entry.status {
                Status::Waiting(granted) if is_cancelled => *granted = None,
                Status::Waiting(_) | Status::Granted(Pool::Small) => {}
                Status::Granted(Pool::Main) if is_cancelled => usage.release(client, bytes),
                Status::Granted(Pool::Main) => holders.push(Holder {
                    id,
                    client,
                    bytes,
                    age: self.now - entry.since,
                    is_evictable: entry.is_evictable && transfer.is_some(),
                    is_slow: transfer.as_deref().and_then(Transfer::slowness).is_some(),
                    is_waiting: transfer.as_deref().is_some_and(Transfer::is_waiting),
                }),
            }
            examined.extend(transfer);
        }
        (usage, holders)
    }

    /// Removes served and withdrawn requests from the line, and adds the next eligible request of each account that is not in it.
    /// Returns the front of the line.
    fn update_line(&mut self) -> Vec<Waiter> {
        let is_eligible = |id: u64| {
            let entry = self.entries.get(&id).filter(|entry| matches!(entry.status, Status::Waiting(_)));
            entry.is_some_and(|Entry { claim, .. }| overdue::is_eligible(&self.usage, claim.client, claim.bytes))
        };
        let mut line = Vec::from_iter(self.line.iter().copied().filter(|(id, _)| is_eligible(*id)));
        let mut heads = self.account_heads();
        for (id, _) in &line {
            heads.remove(&self.entries[id].claim.client.account);
        }
        let joining = BTreeSet::from_iter(heads.into_values().map(|(.., id)| id).filter(|id| is_eligible(*id)));
        line.extend(joining.into_iter().map(|id| (id, self.now)));
        self.line = line;
        let waiter = |&(id, joined): &(u64, Duration)| {
            let Claim { client, bytes, .. } = self.entries[&id].claim;
            Waiter { client, bytes, waited: self.now - joined }
        };
        self.line.iter().take(POSITIONS_MAX).map(waiter).collect()
    }

    fn demands(&self, interval: Duration) -> Vec<Demand> {
        let mut heads: Vec<Rank> = self.waiting.keys().flat_map(|entity| self.heads(*entity)).collect();
        heads.sort_unstable();
        // Ignore requests that have waited for at most one interval, because most such waits end without an eviction.
        let heads = heads.iter().map(|(.., id)| &self.entries[id]).filter(|entry| self.now - entry.since > interval);
        let demand = |Entry { claim, since, .. }: &Entry| Demand {
            client: claim.client,
            bytes: claim.bytes,
            urgent: self.now - *since >= self.timeout / 4,
        };
        heads.take(DEMANDS_MAX).map(demand).collect()
    }

    /// The ids of the slow or lasting reservations that [`eviction`] chooses to evict.
    fn ordinary_victims(&self, usage: Usage, demands: &[Demand], holders: &[Holder]) -> Vec<u64> {
        let is_candidate =
            |it: &&Holder| it.is_evictable && it.is_waiting && (it.is_slow || it.age >= self.timeout / 4);
        let holders = Vec::from_iter(holders.iter().filter(is_candidate));
        let candidate =
            |holder: &&Holder| Candidate { client: holder.client, bytes: holder.bytes, slow: holder.is_slow };
        let candidates = Vec::from_iter(holders.iter().map(candidate));
        eviction::plan(usage, demands, &candidates).into_iter().map(|at| holders[at].id).collect()
    }
}

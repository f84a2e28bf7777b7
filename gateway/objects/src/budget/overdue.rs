//! Decides when a waiting request is overdue, and which requests to cancel so that it does not time out (`docs/design/gateway.md#bodies-and-memory`). Pure.
//!
//! Each account that holds little memory can have one waiting request in the **line**, a FIFO queue. When any request in the line
//! risks missing its deadline, the first one gets a **turn**: the budget serves no other request, and evicts even requests that
//! make progress. The times below assume a timeout of 20 s.
//!
//! 1. An account is evicted down to a tenth of what the request leaves. With up to ten other accounts, the request then fits.
//! 2. A turn takes at most 1.5 s. Nothing is granted during it, so every reservation is 1 s old after 1 s and may be evicted.
//!    That leaves half a second for its release.
//! 3. No request joins the line ahead of another. Turns begin when the request at position k has k turns left until the deadline,
//!    so it is served within 18 s of joining, if k is at most 9.

use std::cmp::Reverse;
use std::time::Duration;

use cairn_core::share::{Share, ShareAccount};

use crate::budget::usage::{ACCOUNTS_MAX, Usage};

/// How many requests at the front of the line are guaranteed to meet the deadline. It is one less than `ACCOUNTS_MAX`, because
/// anonymous requests count as an account but never join the line.
pub const POSITIONS_MAX: usize = ACCOUNTS_MAX as usize - 1;

/// A request in the line.
#[derive(Debug)]
pub struct Waiter {
    pub client: Share,
    pub bytes: u64,
    /// The time since the request joined the line.
    pub waited: Duration,
}

/// A reservation whose request has not been cancelled.
#[derive(Debug)]
pub struct Holder {
    pub id: u64,
    pub client: Share,
    pub bytes: u64,
    pub age: Duration,
    pub is_evictable: bool,
    pub is_slow: bool,
    /// Whether the request is waiting for its client.
    pub is_waiting: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Turn {
    /// The position in the line of the request that has the turn.
    pub waiter: usize,
    /// The ids of the reservations to evict now.
    pub victims: Vec<u64>,
}

/// Whether a waiting request may join, or stay in, the line of requests that can become overdue.
pub fn is_eligible(usage: &Usage, client: Share, bytes: u64) -> bool {
    client.account != ShareAccount::Anonymous
        && usage.held.of_account(client) <= usage.total / 16
        && bytes <= usage.entity_allowance(client)
}

/// Decides which request has the turn now, if any. A request is passed over if eviction cannot free enough memory for it, because
/// its turn would only delay the others.
pub fn plan(usage: &Usage, line: &[Waiter], holders: &[Holder], timeout: Duration) -> Option<Turn> {
    let (age_min, turn, deadline) = (timeout / 20, timeout * 3 / 40, timeout * 9 / 10);
    if !line.iter().zip(1..).any(|(waiter, turns)| waiter.waited + turn * turns >= deadline) {
        return None;
    }
    let is_ready = |holder: &Holder| holder.is_evictable && holder.age > age_min;
    let mut holders = Vec::from_iter(holders);
    holders.sort_by_cached_key(|it| Reverse((is_ready(it), it.is_slow, usage.held.rank(it.client), it.bytes)));
    let (waiter, needed) =
        line.iter().enumerate().find_map(|(at, waiter)| Some((at, make_room(usage.clone(), waiter, &holders)?)))?;
    // Evict only when every needed holder is evictable and old enough. A holder that is not may soon release enough memory by
    // itself, and the others would then have been canceled for nothing.
    let are_ready = needed.iter().all(|holder| is_ready(holder));
    Some(Turn { waiter, victims: needed.iter().filter(|_| are_ready).map(|holder| holder.id).collect() })
}

/// Picks holders to evict, in the given order, until the waiter fits. It spares the waiter's own account and accounts that hold
/// little. `None` if the remaining holders do not free enough.
fn make_room<'h>(mut usage: Usage, waiter: &Waiter, holders: &[&'h Holder]) -> Option<Vec<&'h Holder>> {
    let protected = (usage.capacity() - usage.held.of_account(waiter.client) - waiter.bytes) / ACCOUNTS_MAX;
    let mut needed = Vec::new();
    for &holder in holders {
        if usage.fits(waiter.client, waiter.bytes) {
            break;
        }
        if holder.client.account != waiter.client.account && usage.held.of_account(holder.client) > protected {
            usage.release(holder.client, holder.bytes);
            needed.push(holder);
        }
    }
    usage.fits(waiter.client, waiter.bytes).then_some(needed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A holder's account, its bytes, and its kind: `f` for fast, `s` for slow, `y` for young or `n` for not evictable.
    type Held = (u64, u64, char);

    /// Plans the turn for a budget of 160 bytes, of which 150 can be granted. `line` gives each request's bytes and seconds
    /// waited. The accounts of those requests are numbered from 100.
    fn turn(held: &[Held], line: &[(u64, f64)]) -> Option<(usize, Vec<u64>)> {
        let holder = |(&(account, bytes, kind), id): (&Held, u64)| Holder {
            id,
            client: Share::of_account(account),
            bytes,
            age: Duration::from_secs(if kind == 'y' { 1 } else { 2 }),
            is_evictable: kind != 'n',
            is_slow: kind == 's',
            is_waiting: false,
        };
        let waiter = |(&(bytes, seconds), account): (&(u64, f64), u64)| Waiter {
            client: Share::of_account(account),
            bytes,
            waited: Duration::from_secs_f64(seconds),
        };
        let holders = Vec::from_iter(held.iter().zip(0..).map(holder));
        let line = Vec::from_iter(line.iter().zip(100..).map(waiter));
        let mut usage = Usage::new(160);
        holders.iter().for_each(|holder| usage.take(holder.client, holder.bytes));
        plan(&usage, &line, &holders, Duration::from_secs(20)).map(|turn| (turn.waiter, turn.victims))
    }

    #[test]
    fn turns_begin_only_when_a_request_could_miss_the_deadline() {
        let cases =
            [(1, 16.25, false), (1, 16.5, true), (2, 14.75, false), (2, 15.0, true), (9, 4.25, false), (9, 4.5, true)];
        for (waiters, seconds, is_due) in cases {
            let expected = is_due.then(|| (0, vec![0]));
            assert_eq!(turn(&[(1, 120, 'f')], &vec![(40, seconds); waiters]), expected, "{waiters} for {seconds} s");
        }
    }

    #[test]
    fn turn_evicts_in_order_and_no_more_than_needed() {
        let cases: [(&str, &[Held], &[u64]); 8] = [
            ("it fits", &[(1, 110, 's')], &[]),
            ("the largest account", &[(1, 50, 'f'), (2, 40, 'f'), (2, 30, 'f')], &[1]),
            ("slow before large", &[(1, 100, 'f'), (2, 20, 's')], &[1]),
            ("a small account is protected", &[(1, 110, 'f'), (2, 11, 's')], &[0]),
            ("down to the protected amount", &[(1, 10, 's'), (1, 10, 's'), (2, 120, 'f')], &[0, 2]),
            ("not the waiter's account", &[(100, 10, 's'), (1, 110, 'f')], &[1]),
            ("ready before young", &[(1, 100, 'y'), (2, 20, 'f')], &[1]),
            ("none until all are ready", &[(1, 120, 'n'), (2, 20, 's')], &[]),
        ];
        for (case, held, victims) in cases {
            assert_eq!(turn(held, &[(40, 17.0)]), Some((0, victims.to_vec())), "{case}");
        }
    }

    #[test]
    fn request_for_which_too_little_can_be_evicted_has_no_turn() {
        let many = Vec::from_iter((1..=40).map(|account| (account, 3, 'f')));
        assert_eq!(turn(&many, &[(120, 17.0)]), None);
        assert_eq!(turn(&many, &[(120, 17.0), (30, 1.0)]), Some((1, vec![])));
    }
}

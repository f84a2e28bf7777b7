//! Decides which requests to cancel so that waiting requests get memory. Pure.
//!
//! Memory only moves from a larger holder to a smaller one: between accounts, between the users and roles of one account, or between
//! the source addresses of one of those. A client never evicts its own requests. Slow requests go first. A request that makes
//! progress is evicted only if the waiter is about to time out and the imbalance is large, so ordinary overload makes requests wait
//! and does not break them.

use std::cmp::Reverse;

use cairn_core::share::Share;

use crate::budget::usage::Usage;

/// A reservation whose request is waiting for its client.
#[derive(Debug)]
pub struct Candidate {
    pub client: Share,
    pub bytes: u64,
    pub slow: bool,
}

/// The first waiting request of a client.
#[derive(Debug)]
pub struct Demand {
    pub client: Share,
    pub bytes: u64,
    /// Whether the request has waited so long that even requests that are not slow may be evicted for it.
    pub urgent: bool,
}

/// `account_max` is the most memory that any one account holds.
fn may_evict(usage: &Usage, account_max: u64, demand: &Demand, candidate: &Candidate) -> bool {
    let waiter = demand.client;
    let holder = candidate.client;
    if !candidate.slow && !demand.urgent {
        return false;
    }
    // If the waiter's own user is at its limit, evicting other users does not help. The account's limit is checked below.
    if waiter.at(None) != holder.at(None) && demand.bytes > usage.entity_allowance(waiter) {
        return false;
    }
    // Spare an account that holds less than half as much as the largest one. Otherwise a tenant that fills the budget could have
    // a small account evicted by also sending anonymous requests.
    let is_small = 2 * usage.held.of_account(holder) < account_max;
    if waiter.account != holder.account && (is_small || demand.bytes > usage.account_allowance(waiter)) {
        return false;
    }
    let waiter_holds = usage.held.against(waiter, holder);
    let holder_holds = usage.held.against(holder, waiter);
    match candidate.slow {
        true => holder_holds > waiter_holds,
        false => holder_holds - candidate.bytes >= 2 * (waiter_holds + demand.bytes),
    }
}

/// The positions of the candidates to evict. `demands` are in the order in which they will be served.
pub fn plan(mut usage: Usage, demands: &[Demand], candidates: &[Candidate]) -> Vec<usize> {
    let mut remaining: Vec<usize> = (0..candidates.len()).collect();
    remaining.sort_by_cached_key(|&at| {
        let Candidate { client, bytes, slow } = &candidates[at];
        Reverse((*slow, usage.held.rank(*client), *bytes))
    });
    let account_max = usage.held.largest().map_or(0, |largest| usage.held.of_account(largest));
    let mut victims = Vec::new();
    let mut exhausted = Vec::new();
    for demand in demands {
        let entity = demand.client.at(None);
        // Skip a user or role whose earlier demand could not be met, because its later demands queue behind that one.
        if exhausted.contains(&entity) {
            continue;
        }
        while !usage.fits(entity, demand.bytes)
            && let Some(found) =
                remaining.iter().position(|&at| may_evict(&usage, account_max, demand, &candidates[at]))
        {
            let victim = remaining.remove(found);
            usage.release(candidates[victim].client, candidates[victim].bytes);
            victims.push(victim);
        }
        match usage.fits(entity, demand.bytes) {
            true => usage.take(demand.client, demand.bytes),
            false => exhausted.push(entity),
        }
    }
    victims
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    /// The first letter of a name is the account, and the last one is the user.
    fn client(name: &str, host: u8) -> Share {
        let letters = name.as_bytes();
        Share::new(letters[0].into(), letters[letters.len() - 1].into()).at(Some(IpAddr::from([10, 0, 0, host]).into()))
    }

    /// The victims, in a budget of 80 bytes, for one demand of 10.
    fn victims(holders: &[(&str, u8, u64, bool)], waiter: Share, urgent: bool) -> Vec<usize> {
        let candidate =
            |&(key, host, bytes, slow): &(&str, u8, u64, bool)| Candidate { client: client(key, host), bytes, slow };
        let (candidates, mut usage): (Vec<_>, _) = (holders.iter().map(candidate).collect(), Usage::new(80));
        candidates.iter().for_each(|candidate| usage.take(candidate.client, candidate.bytes));
        plan(usage, &[Demand { client: waiter, bytes: 10, urgent }], &candidates)
    }

    #[test]
    fn an_account_at_its_limit_evicts_only_its_own_largest_user() {
        let holders = [("a", 1, 15, true), ("bx", 1, 25, true), ("by", 1, 40, true)];
        assert_eq!(victims(&holders, client("bz", 1), false), [2]);
    }

    #[test]
    fn a_small_account_is_not_evicted_while_another_fills_the_budget() {
        assert!(victims(&[("a", 1, 15, true), ("b", 1, 60, false)], Share::ANONYMOUS, false).is_empty());
    }

    #[test]
    fn a_slow_request_of_the_largest_account_is_evicted_and_no_more_than_needed() {
        let holders = [("a", 1, 20, true), ("b", 1, 30, false), ("b", 1, 20, true), ("b", 1, 10, true)];
        assert_eq!(victims(&holders, client("c", 1), false), [2]);
    }

    #[test]
    fn a_user_at_its_limit_evicts_only_its_own_requests_from_other_addresses() {
        let holders = [("a", 1, 20, true), ("b", 1, 60, true)];
        assert_eq!(victims(&holders, client("b", 2), false), [1]);
        assert!(victims(&holders, client("b", 1), true).is_empty());
    }

    #[test]
    fn a_request_that_makes_progress_is_evicted_only_urgently_and_from_a_much_larger_holder() {
        let unbalanced = [("a", 1, 30, false), ("a", 1, 25, false), ("b", 1, 25, false)];
        assert!(victims(&unbalanced, client("c", 1), false).is_empty());
        assert_eq!(victims(&unbalanced, client("c", 1), true), [0]);
        let balanced = [("a", 1, 40, false), ("b", 1, 40, false)];
        assert!(victims(&balanced, client("c", 1), true).is_empty());
    }
}

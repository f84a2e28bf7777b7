//! Decides which requests to cancel so that waiting requests get memory. Pure.
//!
//! Memory only moves from a larger holder to a smaller one: between access keys, or between the source addresses of one key. A
//! client never evicts its own requests. Slow requests go first. A request that makes progress is evicted only if the waiter is
//! about to time out and the imbalance is large, so ordinary overload makes requests wait and does not break them.

use std::cmp::Reverse;

use crate::budget::usage::{BudgetClient, Usage};

/// A reservation whose request is waiting for its client.
#[derive(Debug)]
pub struct Candidate {
    pub client: BudgetClient,
    pub bytes: u64,
    pub slow: bool,
}

/// The first waiting request of a client.
#[derive(Debug)]
pub struct Demand {
    pub client: BudgetClient,
    pub bytes: u64,
    /// It has waited long enough to evict requests that are not slow.
    pub urgent: bool,
}

fn may_evict(usage: &Usage, demand: &Demand, candidate: &Candidate) -> bool {
    let (waiter, holder) = (&demand.client, &candidate.client);
    if !candidate.slow && !demand.urgent {
        return false;
    }
    let (waiter_holds, holder_holds) = if waiter.key == holder.key {
        (usage.of_client(waiter), usage.of_client(holder))
    } else if demand.bytes <= usage.allowance(&waiter.key) {
        (usage.of_key(&waiter.key), usage.of_key(&holder.key))
    } else {
        // The memory of another key is of no use to a key that has exhausted its share.
        return false;
    };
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
        Reverse((*slow, usage.of_key(&client.key), usage.of_client(client), *bytes))
    });
    let (mut victims, mut exhausted_keys) = (Vec::new(), Vec::new());
    for demand in demands {
        let key = &demand.client.key;
        // The later demands of a key are served after the one that could not be met.
        if exhausted_keys.contains(&key) {
            continue;
        }
        while !usage.fits(key, demand.bytes)
            && let Some(found) = remaining.iter().position(|&at| may_evict(&usage, demand, &candidates[at]))
        {
            let victim = remaining.remove(found);
            usage.release(&candidates[victim].client, candidates[victim].bytes);
            victims.push(victim);
        }
        match usage.fits(key, demand.bytes) {
            true => usage.take(&demand.client, demand.bytes),
            false => exhausted_keys.push(key),
        }
    }
    victims
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn client(key: &str, host: u8) -> BudgetClient {
        BudgetClient { key: Some(key.into()), source: Some(IpAddr::from([10, 0, 0, host]).into()) }
    }

    /// The victims, in a budget of 80 bytes, for one demand of 10.
    fn victims(holders: &[(&str, u8, u64, bool)], waiter: BudgetClient, urgent: bool) -> Vec<usize> {
        let candidate =
            |&(key, host, bytes, slow): &(&str, u8, u64, bool)| Candidate { client: client(key, host), bytes, slow };
        let (candidates, mut usage): (Vec<_>, _) = (holders.iter().map(candidate).collect(), Usage::new(80));
        candidates.iter().for_each(|candidate| usage.take(&candidate.client, candidate.bytes));
        plan(usage, &[Demand { client: waiter, bytes: 10, urgent }], &candidates)
    }

    #[test]
    fn a_slow_request_of_the_largest_key_is_evicted_and_no_more_than_needed() {
        let holders = [("a", 1, 20, true), ("b", 1, 30, false), ("b", 1, 20, true), ("b", 1, 10, true)];
        assert_eq!(victims(&holders, client("c", 1), false), [2]);
    }

    #[test]
    fn a_key_at_its_share_evicts_only_its_own_requests_from_other_addresses() {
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

//! A bounded queue that, when it is full, drops the newest items of its largest user.

use std::collections::BTreeMap;

use super::{Holdings, Share};

/// Names an item of a [`FairQueue`]. Tickets are ordered by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket {
    sequence: u64,
    pub share: Share,
}

#[derive(Debug)]
pub struct FairQueue<T> {
    weight_max: usize,
    weight: usize,
    holdings: Holdings,
    lanes: BTreeMap<Share, Lane<T>>,
    /// Increases whenever an item is added or served.
    sequence: u64,
}

/// The queued items of one [`Share`]. A lane is never empty.
#[derive(Debug)]
struct Lane<T> {
    /// The items and their weights, by sequence number.
    items: BTreeMap<u64, (T, usize)>,
    /// For each level (account, user, source), the sequence number at which the lane was created or that level was last served.
    /// The lowest has waited longest.
    since: [u64; 3],
}

impl<T> FairQueue<T> {
    pub fn new(weight_max: usize) -> Self {
        Self { weight_max, weight: 0, holdings: Holdings::default(), lanes: BTreeMap::new(), sequence: 0 }
    }

    pub fn weight(&self) -> usize {
        self.weight
    }

    pub fn is_empty(&self) -> bool {
        self.lanes.is_empty()
    }

    /// Appends an item. Also returns the items that no longer fit, which may include the new one.
    pub fn push(&mut self, share: Share, weight: usize, item: T) -> (Ticket, Vec<(Ticket, T)>) {
        self.sequence += 1;
        let sequence = self.sequence;
        let lane = self.lanes.entry(share).or_insert_with(|| Lane { items: BTreeMap::new(), since: [sequence; 3] });
        lane.items.insert(sequence, (item, weight));
        self.holdings.add(share, weight as u64);
        self.weight += weight;
        let mut dropped = Vec::new();
        while self.weight > self.weight_max {
            let largest = self.holdings.largest().expect("the queue has weight");
            // If the share of the new item is as large as any other, drop its own newest item, not another client's.
            let share = if self.holdings.rank(share) == self.holdings.rank(largest) { share } else { largest };
            let (&sequence, _) = self.lanes[&share].items.last_key_value().expect("a lane is not empty");
            let newest = Ticket { sequence, share };
            dropped.extend(self.remove(newest).map(|item| (newest, item)));
        }
        (Ticket { sequence, share }, dropped)
    }

    pub fn get(&self, ticket: Ticket) -> Option<&T> {
        self.lanes.get(&ticket.share)?.items.get(&ticket.sequence).map(|(item, _)| item)
    }

    pub fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let lane = self.lanes.get_mut(&ticket.share)?;
        let (item, weight) = lane.items.remove(&ticket.sequence)?;
        if lane.items.is_empty() {
            self.lanes.remove(&ticket.share);
        }
        self.holdings.remove(ticket.share, weight as u64);
        self.weight -= weight;
        Some(item)
    }

    /// Takes the next item. Accounts take turns, as do the users of an account.
    pub fn pop(&mut self) -> Option<T> {
        let ticket = self.next(&Holdings::default(), |_| true)?;
        self.serve(ticket)
    }

    /// All items in the order of their arrival.
    pub fn into_items(self) -> Vec<T> {
        let items = BTreeMap::from_iter(self.lanes.into_values().flat_map(|lane| lane.items));
        items.into_values().map(|(item, _)| item).collect()
    }

    /// The oldest item of the next eligible share. At each level (account, user, source), the share with the least in `held`
    /// wins, and a tie goes to the longest wait.
    pub(super) fn next(&self, held: &Holdings, is_eligible: impl Fn(Share) -> bool) -> Option<Ticket> {
        let eligible = self.lanes.iter().filter(|(share, _)| is_eligible(**share));
        let (&share, lane) = eligible.min_by_key(|(share, lane)| {
            let rank = held.rank(**share);
            [0, 1, 2].map(|level| (rank[level], lane.since[level]))
        })?;
        lane.items.keys().next().map(|&sequence| Ticket { sequence, share })
    }

    /// Removes an item, and moves its account, user and source to the back of the round-robin order.
    pub(super) fn serve(&mut self, ticket: Ticket) -> Option<T> {
        self.sequence += 1;
        for (share, lane) in self.lanes.iter_mut().filter(|(share, _)| share.account == ticket.share.account) {
            let levels = 1 + usize::from(share.entity == ticket.share.entity) + usize::from(*share == ticket.share);
            lane.since[..levels].fill(self.sequence);
        }
        self.remove(ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_from_the_largest_user_of_the_largest_account() {
        let mut queue = FairQueue::new(7);
        for (item, user) in [1, 1, 2, 3, 4].into_iter().enumerate() {
            queue.push(Share::new(1, user), 1, item);
        }
        let (_, dropped) = queue.push(Share::new(2, 9), 3, 5);
        assert!(matches!(dropped[..], [(_, 1)]), "{dropped:?}");
        let (ticket, dropped) = queue.push(Share::new(1, 0), 1, 6);
        assert_eq!(dropped, [(ticket, 6)]);
        assert_eq!(queue.into_items(), [0, 2, 3, 4, 5]);
    }

    #[test]
    fn accounts_take_turns_and_so_do_their_users() {
        let mut queue = FairQueue::new(10);
        for user in [11, 11, 12, 13, 21, 21] {
            queue.push(Share::new(user / 10, user), 1, user);
        }
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| queue.pop())), [11, 21, 12, 21, 13, 11]);
        assert_eq!(queue.weight(), 0);
    }
}

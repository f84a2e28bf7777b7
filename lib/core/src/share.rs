//! [`Share`] identifies a client, so that each resource pool of a node can be divided between the clients.
//!
//! ```text
//! account -> user, role or identity provider -> source address
//! ```
//! Two clients compete at the first level at which they differ. Whatever a client creates at a lower level therefore divides
//! its own share and does not enlarge it. Access keys, sessions, connections and buckets are not part of the key.

mod queue;
mod semaphore;

use std::collections::BTreeMap;

pub use self::queue::{FairQueue, Ticket};
pub use self::semaphore::{FairPermit, FairSemaphore};
use crate::admission::Source;

/// The first level of a [`Share`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ShareAccount {
    /// The node's own work.
    Server,
    /// All requests that are unsigned, or whose signature has not been verified yet.
    Anonymous,
    /// The account with this id.
    Id(u64),
}

/// The client that is charged for the use of a resource pool, such as a memory budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Share {
    pub account: ShareAccount,
    /// The id of the user, role or identity provider. An account's root uses the account id. Zero without an account.
    pub entity: u64,
    pub source: Option<Source>,
}

impl Share {
    pub const SERVER: Self = Self { account: ShareAccount::Server, entity: 0, source: None };
    pub const ANONYMOUS: Self = Self { account: ShareAccount::Anonymous, entity: 0, source: None };

    pub fn new(account: u64, entity: u64) -> Self {
        Self { account: ShareAccount::Id(account), entity, source: None }
    }

    /// For work on behalf of a whole account, such as the replication of one of its buckets.
    pub fn of_account(account: u64) -> Self {
        Self::new(account, account)
    }

    #[must_use]
    pub fn at(self, source: Option<Source>) -> Self {
        Self { source, ..self }
    }
}

/// How much of one pool each account, each user or role, and each source address holds. Zero amounts are not stored.
#[derive(Debug, Clone, Default)]
pub struct Holdings {
    accounts: BTreeMap<ShareAccount, u64>,
    entities: BTreeMap<(ShareAccount, u64), u64>,
    shares: BTreeMap<Share, u64>,
}

impl Holdings {
    pub fn add(&mut self, share: Share, amount: u64) {
        if amount > 0 {
            *self.accounts.entry(share.account).or_default() += amount;
            *self.entities.entry((share.account, share.entity)).or_default() += amount;
            *self.shares.entry(share).or_default() += amount;
        }
    }

    /// Subtracts an amount that was added for the same share.
    pub fn remove(&mut self, share: Share, amount: u64) {
        if amount > 0 {
            subtract(&mut self.accounts, &share.account, amount);
            subtract(&mut self.entities, &(share.account, share.entity), amount);
            subtract(&mut self.shares, &share, amount);
        }
    }

    pub fn of_account(&self, share: Share) -> u64 {
        self.accounts.get(&share.account).copied().unwrap_or(0)
    }

    pub fn of_entity(&self, share: Share) -> u64 {
        self.entities.get(&(share.account, share.entity)).copied().unwrap_or(0)
    }

    pub fn of(&self, share: Share) -> u64 {
        self.shares.get(&share).copied().unwrap_or(0)
    }

    /// The amounts held by the share's account, by its user or role, and by the share itself. The lowest rank is served first,
    /// and the highest is evicted first.
    pub fn rank(&self, share: Share) -> [u64; 3] {
        [self.of_account(share), self.of_entity(share), self.of(share)]
    }

    /// What `share` holds at the first level (account, user or role, source) at which it differs from `rival`.
    pub fn against(&self, share: Share, rival: Share) -> u64 {
        if share.account != rival.account {
            self.of_account(share)
        } else if share.entity != rival.entity {
            self.of_entity(share)
        } else {
            self.of(share)
        }
    }

    /// Picks the account that holds the most, then its user or role that holds the most, then likewise the source address.
    pub fn largest(&self) -> Option<Share> {
        // This must be fast, because a full queue calls it for each item: scan each level once, without lookups.
        let account_max = self.accounts.values().max()?;
        let accounts = self.accounts.iter().filter(|(_, held)| *held == account_max);
        let entities = accounts.flat_map(|(&account, _)| self.entities.range((account, 0)..=(account, u64::MAX)));
        let (&(account, entity), _) = entities.max_by_key(|(_, held)| **held)?;
        let first = Share { account, entity, source: None };
        let sources = self.shares.range(first..).take_while(|(share, _)| share.at(None) == first);
        sources.max_by_key(|(_, held)| **held).map(|(share, _)| *share)
    }
}

fn subtract<K: Ord>(amounts: &mut BTreeMap<K, u64>, key: &K, amount: u64) {
    let held = amounts.get_mut(key).expect("only an amount that was added is removed");
    *held -= amount;
    if *held == 0 {
        amounts.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_users_do_not_enlarge_the_share_of_an_account() {
        let mut holdings = Holdings::default();
        let single = Share::new(1, 1);
        holdings.add(single, 5);
        (1..=3).for_each(|user| holdings.add(Share::new(2, user), user));
        assert_eq!(holdings.largest(), Some(Share::new(2, 3)));
        assert_eq!(holdings.against(Share::new(2, 1), single), 6);
        assert_eq!(holdings.against(Share::new(2, 1), Share::new(2, 2)), 1);
        holdings.remove(Share::new(2, 3), 3);
        assert_eq!(holdings.largest(), Some(single));
    }
}

//! How much of a memory budget each client (`Share`) holds, and how much more it may take.
//!
//! A user or role may hold 12/16 of the budget, an account 13/16, and all anonymous requests normally 2/16. A tenant that also
//! sends anonymous requests can therefore hold 15/16. The last sixteenth, the [`SmallPool`], remains for the other accounts.

use cairn_core::share::{Holdings, Share, ShareAccount};

/// Waiting times are bounded while at most this many accounts compete: eight hostile ones, the anonymous requests, and one
/// victim.
pub const ACCOUNTS_MAX: u64 = 10;

#[derive(Debug, Clone)]
pub struct Usage {
    pub total: u64,
    /// The bytes that are not granted from the main pool. The small pool counts as free here, even while it is in use.
    pub free: u64,
    pub held: Holdings,
}

impl Usage {
    pub fn new(total: u64) -> Self {
        Self { total, free: total, held: Holdings::default() }
    }

    /// The total without the small pool.
    pub fn capacity(&self) -> u64 {
        self.total - self.total / 16
    }

    /// The limit of one user or role, or of all anonymous requests.
    pub fn entity_limit(&self, share: Share) -> u64 {
        if share.account == ShareAccount::Anonymous { self.total / 8 } else { self.total / 4 * 3 }
    }

    /// How much more a user or role may take, whether or not that much is free. Anonymous requests may exceed their limit while half
    /// of the budget stays free, so that a public bucket on a quiet server is not throttled.
    pub fn entity_allowance(&self, share: Share) -> u64 {
        let borrowable =
            if share.account == ShareAccount::Anonymous { self.free.saturating_sub(self.total / 2) } else { 0 };
        self.entity_limit(share).saturating_sub(self.held.of_entity(share)).max(borrowable)
    }

    /// How much more an account may take, whether or not that much is free.
    pub fn account_allowance(&self, share: Share) -> u64 {
        (self.total / 16 * 13).saturating_sub(self.held.of_account(share))
    }

    pub fn is_allowed(&self, share: Share, bytes: u64) -> bool {
        bytes <= self.entity_allowance(share) && bytes <= self.account_allowance(share)
    }

    pub fn fits(&self, share: Share, bytes: u64) -> bool {
        self.is_allowed(share, bytes) && self.total - self.free + bytes <= self.capacity()
    }

    pub fn take(&mut self, share: Share, bytes: u64) {
        self.free -= bytes;
        self.held.add(share, bytes);
    }

    pub fn release(&mut self, share: Share, bytes: u64) {
        self.free += bytes;
        self.held.remove(share, bytes);
    }
}

/// A part of the budget for small requests that would otherwise wait. An account may hold only 1/[`ACCOUNTS_MAX`] of it, so that
/// many accounts never compete for it, and it needs no queue and no eviction.
#[derive(Debug, Default)]
pub struct SmallPool {
    pub used: u64,
    held: Holdings,
}

impl SmallPool {
    pub fn fits(&self, usage: &Usage, share: Share, bytes: u64) -> bool {
        let size = usage.total - usage.capacity();
        usage.is_allowed(share, bytes)
            && self.held.of_account(share) + bytes <= size / ACCOUNTS_MAX
            && self.used + bytes <= size
    }

    pub fn take(&mut self, share: Share, bytes: u64) {
        self.used += bytes;
        self.held.add(share, bytes);
    }

    pub fn release(&mut self, share: Share, bytes: u64) {
        self.used -= bytes;
        self.held.remove(share, bytes);
    }
}

//! How much of a budget each share holds, and how much more it may take.
//!
//! A user or role leaves a sixteenth of the budget to the rest of its account. An account and all anonymous requests together,
//! which the same tenant can send, leave a sixteenth to the other accounts.

use cairn_core::share::{Holdings, Share, ShareAccount};

#[derive(Debug, Clone)]
pub struct Usage {
    pub total: u64,
    pub free: u64,
    pub held: Holdings,
}

impl Usage {
    pub fn new(total: u64) -> Self {
        Self { total, free: total, held: Holdings::default() }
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

    pub fn fits(&self, share: Share, bytes: u64) -> bool {
        bytes <= self.free && bytes <= self.entity_allowance(share) && bytes <= self.account_allowance(share)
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

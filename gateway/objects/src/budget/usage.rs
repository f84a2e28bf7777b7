//! How much of a budget each access key and each client holds, and how much more it may take.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::admission::Source;

/// The access key of a request: empty for an anonymous one, `None` for the server's own work.
pub type Key = Option<Arc<str>>;

/// An access key at a source address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BudgetClient {
    pub key: Key,
    pub source: Option<Source>,
}

pub fn is_anonymous(key: &Key) -> bool {
    key.as_deref() == Some("")
}

/// The accounts of one budget. Accounts that hold nothing are not kept.
#[derive(Debug, Clone)]
pub struct Usage {
    pub total: u64,
    pub free: u64,
    keys: BTreeMap<Key, u64>,
    clients: BTreeMap<BudgetClient, u64>,
}

impl Usage {
    pub fn new(total: u64) -> Self {
        Self { total, free: total, keys: BTreeMap::new(), clients: BTreeMap::new() }
    }

    /// The share of a key. One key and all anonymous requests together leave an eighth for everyone else.
    pub fn share(&self, key: &Key) -> u64 {
        if is_anonymous(key) { self.total / 8 } else { self.total / 4 * 3 }
    }

    /// How much more a key may take, whether or not that much is free. Anonymous requests may exceed their share while half of the
    /// budget stays free, so that a public bucket on a quiet server is not throttled.
    pub fn allowance(&self, key: &Key) -> u64 {
        let borrowable = if is_anonymous(key) { self.free.saturating_sub(self.total / 2) } else { 0 };
        self.share(key).saturating_sub(self.of_key(key)).max(borrowable)
    }

    pub fn fits(&self, key: &Key, bytes: u64) -> bool {
        bytes <= self.free && bytes <= self.allowance(key)
    }

    pub fn of_key(&self, key: &Key) -> u64 {
        self.keys.get(key).copied().unwrap_or(0)
    }

    pub fn of_client(&self, client: &BudgetClient) -> u64 {
        self.clients.get(client).copied().unwrap_or(0)
    }

    pub fn take(&mut self, client: &BudgetClient, bytes: u64) {
        self.free -= bytes;
        *self.keys.entry(client.key.clone()).or_default() += bytes;
        *self.clients.entry(client.clone()).or_default() += bytes;
    }

    pub fn release(&mut self, client: &BudgetClient, bytes: u64) {
        self.free += bytes;
        subtract(&mut self.keys, &client.key, bytes);
        subtract(&mut self.clients, client, bytes);
    }
}

fn subtract<K: Ord>(accounts: &mut BTreeMap<K, u64>, name: &K, bytes: u64) {
    // The account of a reservation of zero bytes may already be gone.
    let Some(held) = accounts.get_mut(name) else { return };
    *held -= bytes;
    if *held == 0 {
        accounts.remove(name);
    }
}

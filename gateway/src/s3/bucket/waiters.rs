//! Bounds the requests that wait for changes: long polls and listeners.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_state_machine::rows::identity::EntityId;

/// An account may hold this many places for each free one. Alone it gets three quarters, and a second account three quarters of
/// the rest.
const HELD_PER_FREE: usize = 3;

#[derive(Debug, Clone)]
pub struct Waiters(Arc<Mutex<Places>>);

#[derive(Debug)]
struct Places {
    free: usize,
    /// By the caller's account. Anonymous requests share the entry `None`.
    held: BTreeMap<Option<EntityId>, usize>,
}

/// Frees its place when it is dropped.
#[derive(Debug)]
pub struct WaiterPermit {
    waiters: Waiters,
    account: Option<EntityId>,
}

impl Waiters {
    pub fn new(limit: usize) -> Self {
        Self(Arc::new(Mutex::new(Places { free: limit, held: BTreeMap::new() })))
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn admit(&self, account: Option<EntityId>) -> Option<WaiterPermit> {
        let mut places = self.places();
        let held = places.held.get(&account).copied().unwrap_or(0);
        if held >= places.free.saturating_mul(HELD_PER_FREE) {
            return None;
        }
        places.free -= 1;
        places.held.insert(account, held + 1);
        Some(WaiterPermit { waiters: self.clone(), account })
    }
}

impl Drop for WaiterPermit {
    fn drop(&mut self) {
        let mut places = self.waiters.places();
        places.free += 1;
        if let Some(held) = places.held.remove(&self.account).filter(|held| *held > 1) {
            places.held.insert(self.account, held - 1);
        }
    }
}

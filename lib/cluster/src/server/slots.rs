//! Limits the number of accepted connections per peer and class.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_core::NodeId;
use cairn_core::lock::Mutex;

use crate::class::Class;

type Counts = BTreeMap<(NodeId, Class), usize>;

#[derive(Debug, Default)]
pub(super) struct Slots(Arc<Mutex<Counts>>);

/// Counts one connection until it is dropped.
#[derive(Debug)]
pub(super) struct Slot {
    counts: Arc<Mutex<Counts>>,
    key: (NodeId, Class),
}

impl Slots {
    pub(super) fn is_full(&self, peer: NodeId, class: Class) -> bool {
        let counts = self.0.lock();
        counts.get(&(peer, class)).is_some_and(|count| *count >= class.accepted_max())
    }

    /// Returns `None` if the peer has reached its limit.
    pub(super) fn acquire(&self, peer: NodeId, class: Class) -> Option<Slot> {
        let mut counts = self.0.lock();
        let count = counts.entry((peer, class)).or_default();
        if *count >= class.accepted_max() {
            return None;
        }
        *count += 1;
        Some(Slot { counts: self.0.clone(), key: (peer, class) })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        let count = counts.get_mut(&self.key).expect("a slot was counted when it was taken");
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_limited_per_peer_and_class_and_released() {
        let slots = Slots::default();
        let most = Class::Raft.accepted_max();
        let mut held: Vec<Slot> = (0..most).map(|_| slots.acquire(NodeId(1), Class::Raft).unwrap()).collect();
        assert!(slots.is_full(NodeId(1), Class::Raft));
        assert!(slots.acquire(NodeId(1), Class::Raft).is_none());
        assert!(!slots.is_full(NodeId(2), Class::Raft) && !slots.is_full(NodeId(1), Class::Bulk));
        held.pop();
        assert!(slots.acquire(NodeId(1), Class::Raft).is_some());
        held.clear();
        assert!(slots.0.lock().is_empty(), "empty entries are removed");
    }
}

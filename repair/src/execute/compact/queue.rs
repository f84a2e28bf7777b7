//! The queue of stripes that may be worth compacting. It is updated as row changes are applied, so an idle cluster reads no rows.
//!
//! The queue is bounded and kept only in memory. When it is new or has overflowed, a scan of all stripes refills it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::StripeId;
use cairn_core::lock::{Mutex, MutexGuard};
use cairn_metadata::StripeObserver;
use cairn_state_machine::Row;
use cairn_state_machine::rows::stripe::StripeLiveRow;

use crate::execute::worker::rewrite::is_large;
use crate::plan::PLAN_RESHAPES_MAX;
use crate::status::health::Unavailable;

#[derive(Debug, Default)]
pub(super) struct CompactionQueue(Mutex<Lists>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum List {
    /// Stripes to examine, because they are new or their live data has shrunk.
    Changed,
    Sparse,
    Small,
    /// Candidates with a chunk that is unavailable.
    Waiting,
}

#[derive(Debug, Default)]
pub(super) struct Lists {
    stripes: [BTreeSet<StripeId>; 4],
    /// `false` if the lists may be missing candidates, because a list has overflowed or was cleared since the last scan began.
    pub is_complete: bool,
    /// Whether a small stripe has been added since the last merge.
    pub has_new_small: bool,
    unavailable: Arc<Unavailable>,
}

impl CompactionQueue {
    pub fn lock(&self) -> MutexGuard<'_, Lists> {
        self.0.lock()
    }
}

impl Lists {
    pub fn get(&mut self, list: List) -> &mut BTreeSet<StripeId> {
        &mut self.stripes[list as usize]
    }

    pub fn add(&mut self, list: List, stripe: StripeId) {
        // `Sparse` and `Small` have a lower limit, because a pass loads the rows of all their stripes. The other lists cost only
        // 30 bytes per stripe.
        let capacity = PLAN_RESHAPES_MAX * if matches!(list, List::Sparse | List::Small) { 2 } else { 8 };
        if self.get(list).len() < capacity {
            self.get(list).insert(stripe);
        }
        self.is_complete &= self.get(list).contains(&stripe);
        self.has_new_small |= list == List::Small;
    }

    /// Clears a long list for the next scan to refill, so that stripes that cannot be rewritten do not keep others out.
    pub fn evict_if_long(&mut self, list: List) {
        if self.get(list).len() >= PLAN_RESHAPES_MAX {
            self.get(list).clear();
            self.is_complete = false;
        }
    }

    /// If the set of unavailable chunks has changed, queues the waiting stripes to be examined again.
    pub fn set_unavailable(&mut self, unavailable: Arc<Unavailable>) {
        if self.unavailable != unavailable {
            let waiting = std::mem::take(self.get(List::Waiting));
            for stripe in waiting {
                self.add(List::Changed, stripe);
            }
        }
        self.unavailable = unavailable;
    }
}

impl StripeObserver for CompactionQueue {
    fn live_changed(&self, key: &[u8], value: Option<&Bytes>) {
        let mut lists = self.lock();
        match (StripeLiveRow::parse_key(key), value.map(|value| StripeLiveRow::decode(key, value)).transpose()) {
            (Ok(stripe), Ok(None)) => {
                for list in &mut lists.stripes {
                    list.remove(&stripe);
                }
            }
            // A single large extent is either entirely live or entirely dead.
            (Ok(_), Ok(Some(live))) if live.extents == 1 && is_large(live.bytes, None) => {}
            (Ok(stripe), Ok(Some(_))) => lists.add(List::Changed, stripe),
            // The row cannot be decoded. Force a scan of all stripes, which reads it again and reports the error.
            _ => lists.is_complete = false,
        }
    }

    fn replaced(&self) {
        self.lock().is_complete = false;
    }
}

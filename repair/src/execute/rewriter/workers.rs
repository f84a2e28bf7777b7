//! Chooses the node that runs a rewrite, and bounds the rewrites in flight by the number of nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::NodeId;
use cairn_core::lock::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Enough to keep a worker busy while its finished tasks are committed.
const SLOTS_PER_NODE: usize = 8;

/// Bounds the leader's memory.
const SLOTS_MAX: usize = 512;

/// The limit for one node. It is low because each task occupies one of the 32 bulk connections to that node.
const NODE_TASKS_MAX: usize = 12;

/// How long a worker that failed gets no task.
const EXCLUSION: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Workers {
    slots: Arc<Semaphore>,
    slot_count: Mutex<usize>,
    loads: Mutex<BTreeMap<NodeId, Load>>,
}

#[derive(Debug, Default)]
struct Load {
    /// Each task in flight holds a clone, so the reference count gives the number of tasks.
    tasks: Arc<()>,
    excluded_until: Option<Instant>,
}

/// Counts as a task of the node until it is dropped.
#[derive(Debug)]
pub(super) struct Assignment {
    pub node: NodeId,
    _task: Arc<()>,
}

impl Workers {
    pub fn new() -> Self {
        Self { slots: Arc::new(Semaphore::new(0)), slot_count: Mutex::default(), loads: Mutex::default() }
    }

    pub fn window(nodes: usize) -> usize {
        (SLOTS_PER_NODE * nodes.max(1)).min(SLOTS_MAX)
    }

    /// Resizes the pool to `window` slots and acquires `weight` of them. Each job queues one rewrite at a time, so jobs take
    /// turns.
    pub async fn slot(&self, window: usize, weight: u32) -> OwnedSemaphorePermit {
        {
            let mut count = self.slot_count.lock();
            self.slots.add_permits(window.saturating_sub(*count));
            *count = window.max(*count) - self.slots.forget_permits(count.saturating_sub(window));
        }
        self.slots.clone().acquire_many_owned(weight).await.expect("the semaphore is never closed")
    }

    /// Picks the candidate with the fewest tasks, the first on a tie. `None` if all are at their limit or excluded.
    pub fn assign(&self, candidates: impl Iterator<Item = NodeId>) -> Option<Assignment> {
        let mut loads = self.loads.lock();
        let now = Instant::now();
        let available = candidates.filter_map(|node| {
            let load = loads.entry(node).or_default();
            let tasks = Arc::strong_count(&load.tasks) - 1;
            (tasks < NODE_TASKS_MAX && load.excluded_until.is_none_or(|until| until <= now)).then_some((tasks, node))
        });
        let (_, node) = available.min_by_key(|(tasks, _)| *tasks)?;
        Some(Assignment { node, _task: loads[&node].tasks.clone() })
    }

    pub fn exclude(&self, node: NodeId) {
        self.loads.lock().entry(node).or_default().excluded_until = Some(Instant::now() + EXCLUSION);
    }
}

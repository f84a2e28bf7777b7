//! The interfaces through which a process reaches the outside world, so that the simulator can replace them.

use std::num::NonZeroU16;
use std::sync::Arc;

use cairn_core::{Clock, Entropy};
use cairn_erasure::CodingPool;
use cairn_journal::{Files, Shell};
use cairn_lsm::Overlays;

use crate::config::log_retention::History;

/// The real interfaces in production, and simulated ones in a simulation.
#[derive(Debug, Clone)]
pub struct Parts {
    pub files: Arc<dyn Files>,
    /// Creates memtables.
    pub overlays: Arc<dyn Overlays>,
    /// If set, each drive keeps its chunk index in sled, with a cache of this size. Otherwise the index is in memory.
    pub index_cache_mib: Option<NonZeroU16>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// Whether blocking work runs on threads or, in a simulation, on tasks.
    pub shell: Shell,
    /// Retention limits for the operation log.
    pub log_retention: History,
}

impl Parts {
    /// The pool that runs erasure coding.
    pub(crate) fn pool(&self) -> CodingPool {
        match self.shell {
            Shell::Thread => CodingPool::per_core(),
            Shell::Task => CodingPool::inline(),
        }
    }
}

//! Compares what this node stores with its memory budget, for the status and the metrics.

use std::sync::Arc;

use cairn_core::units::MIB;
use cairn_metadata::MetadataNode;

use crate::drives::local::LocalDrives;
use crate::environment::Environment;
use crate::memory::{MemoryPlan, Stored};

#[derive(Debug)]
pub struct MemoryMonitor {
    pub plan: MemoryPlan,
    chunk_index_cache: Option<u64>,
    drives: Arc<LocalDrives>,
    /// `None` on a storage-only node.
    metadata: Option<MetadataNode>,
}

impl MemoryMonitor {
    pub fn new(env: &Environment, drives: Arc<LocalDrives>, metadata: Option<MetadataNode>) -> Self {
        let chunk_index_cache = env.index_cache_mib.map(|mib| u64::from(mib.get()) * MIB);
        Self { plan: env.memory, chunk_index_cache, drives, metadata }
    }

    pub fn stored(&self) -> Stored {
        let drives = self.drives.opened();
        Stored {
            rows: self.metadata.as_ref().map_or(0, |node| node.status().rows.run_entries),
            drives: drives.len() as u64,
            chunks: drives.iter().map(|drive| drive.chunks()).sum(),
            chunk_index_cache: self.chunk_index_cache,
        }
    }

    /// The memory warning, if any, worded to follow the node's name: "has a memory budget of ...".
    pub fn warning(&self) -> Option<String> {
        self.plan.warning(&self.stored())
    }
}

//! A hook that runs before each operation, to simulate a slow or hung disk.
//!
//! The hook may advance a simulated clock, block or count calls. No disk lock is held while it runs.

use std::path::Path;
use std::sync::Arc;

use cairn_core::lock::RwLock;

use super::FileOperation;

type Before = dyn Fn(FileOperation, &Path) + Send + Sync;

/// Shared by all clones of one filesystem.
#[derive(Clone, Default)]
pub(super) struct Hook(Arc<RwLock<Option<Arc<Before>>>>);

impl Hook {
    pub fn set(&self, before: Arc<Before>) {
        *self.0.write() = Some(before);
    }

    pub fn clear(&self) {
        *self.0.write() = None;
    }

    pub fn run(&self, operation: FileOperation, path: &Path) {
        // Release the lock first, because the hook may block indefinitely.
        let before = self.0.read().clone();
        if let Some(before) = before {
            before(operation, path);
        }
    }
}

cairn_core::opaque_debug!(Hook);

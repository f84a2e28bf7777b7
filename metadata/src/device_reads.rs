//! Keeps row reads that wait for a device off the async runtime, and bounds how many of them clients can cause.
//!
//! Rows are read synchronously. Before a read blocks, its thread hands the runtime's other tasks to a thread of the
//! blocking pool. Only the task that reads is held up, together with the other futures that it polls.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_core::lock::Mutex;
use cairn_lsm::{ReadClass, ReadHooks, RunId};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, Semaphore};

use crate::config::{BlockingMode, MetadataConfig};

/// Row reads that missed the caches and the page cache, since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeviceReadStats {
    pub started: u64,
    /// Reads for client requests that were refused because too many others were waiting for a device.
    pub rejected: u64,
}

#[derive(Debug)]
pub struct DeviceReads {
    blocking: BlockingMode,
    client_slots: Semaphore,
    started: AtomicU64,
    rejected: AtomicU64,
    /// The runs in which a read found no intact copy of a block.
    unreadable: Mutex<BTreeSet<RunId>>,
    unreadable_found: Notify,
}

impl DeviceReads {
    pub fn new(config: &MetadataConfig) -> Self {
        Self {
            blocking: config.blocking,
            client_slots: Semaphore::new(config.client_device_reads_max),
            started: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            unreadable: Mutex::default(),
            unreadable_found: Notify::new(),
        }
    }

    pub fn stats(&self) -> DeviceReadStats {
        DeviceReadStats {
            started: self.started.load(Ordering::Relaxed),
            rejected: self.rejected.load(Ordering::Relaxed),
        }
    }

    /// Waits until some run has been unreadable in all its copies, and returns all such runs.
    pub async fn take_unreadable(&self) -> BTreeSet<RunId> {
        loop {
            let runs = std::mem::take(&mut *self.unreadable.lock());
            if !runs.is_empty() {
                return runs;
            }
            self.unreadable_found.notified().await;
        }
    }
}

impl ReadHooks for DeviceReads {
    fn wait_for_device(&self, class: ReadClass, read: &mut dyn FnMut()) {
        let Ok(_slot) = (class == ReadClass::Client).then(|| self.client_slots.try_acquire()).transpose() else {
            self.rejected.fetch_add(1, Ordering::Relaxed);
            return;
        };
        self.started.fetch_add(1, Ordering::Relaxed);
        let has_workers = || Handle::try_current().is_ok_and(|on| on.runtime_flavor() == RuntimeFlavor::MultiThread);
        if self.blocking == BlockingMode::Threads && has_workers() { tokio::task::block_in_place(read) } else { read() }
    }

    fn found_unreadable(&self, run: RunId) {
        self.unreadable.lock().insert(run);
        self.unreadable_found.notify_one();
    }
}

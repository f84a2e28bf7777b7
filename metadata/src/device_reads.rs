//! Keeps row reads that wait for a device off the async runtime, and bounds how many of them clients can cause.
//!
//! Rows are read synchronously. Before a read blocks, its thread hands the runtime's other tasks to a thread of the
//! blocking pool. Only the task that reads is held up, together with the other futures that it polls.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::waits::{self, Queue};
use cairn_lsm::{ReadClass, RunId, RuntimeHooks};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, Semaphore, SemaphorePermit};
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::config::{BlockingMode, MetadataConfig};

/// How many reads of clients may wait for each slot. A waiting read occupies a thread too.
const WAITERS_PER_SLOT: usize = 7;

/// How long a read of a client waits for a slot before its request gets `SlowDown`.
const SLOT_TIMEOUT: Duration = Duration::from_secs(5);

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
    client_waiters: Semaphore,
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
            client_waiters: Semaphore::new(WAITERS_PER_SLOT * config.client_device_reads_max),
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

    /// Blocks until a slot is free. Returns `None` if too many reads are waiting, or if the wait is too long.
    fn wait_for_slot(&self, runtime: &Handle) -> Option<SemaphorePermit<'_>> {
        let _waiter = self.client_waiters.try_acquire().ok()?;
        let _wait = waits::begin(Queue::MetadataRead);
        let slot = async { timeout(SLOT_TIMEOUT, self.client_slots.acquire()).await };
        block_in_place(|| runtime.block_on(slot)).ok()?.ok()
    }
}

impl RuntimeHooks for DeviceReads {
    fn wait_for_device(&self, class: ReadClass, read: &mut dyn FnMut()) {
        let has_workers = |runtime: &Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
        let runtime = Handle::try_current().ok().filter(|it| self.may_use_threads() && has_workers(it));
        let mut slot = None;
        if class == ReadClass::Client {
            slot = self.client_slots.try_acquire().ok().or_else(|| self.wait_for_slot(runtime.as_ref()?));
            if slot.is_none() {
                self.rejected.fetch_add(1, Ordering::Relaxed);
                return;
            }
        }
        self.started.fetch_add(1, Ordering::Relaxed);
        if runtime.is_some() {
            block_in_place(read)
        } else {
            read()
        }
        drop(slot);
    }

    fn may_use_threads(&self) -> bool {
        self.blocking == BlockingMode::Threads
    }

    fn found_unreadable(&self, run: RunId) {
        self.unreadable.lock().insert(run);
        self.unreadable_found.notify_one();
    }
}

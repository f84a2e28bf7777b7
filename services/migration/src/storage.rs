//! What a migration from files must know about the storage that it fills, which may be on the same disks as those files.

use core::fmt::Debug;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_core::StripeId;
use cairn_events::TargetError;
use futures::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a measurement of the free space is used.
pub(crate) const MEASURE_INTERVAL: Duration = Duration::from_millis(500);

pub trait Storage: Debug + Send + Sync {
    /// How many more bytes of objects fit before the drives reach the reserve that is left to clients.
    fn spare_bytes(&self) -> BoxFuture<'_, Result<u64, TargetError>>;

    /// Fails with the reason unless the cluster can be trusted with the only copy of the data in these stripes.
    fn require_redundancy(&self, stripes: BTreeSet<StripeId>) -> BoxFuture<'_, Result<(), TargetError>>;
}

/// Divides the spare space among the keys that a node copies, so that a copy begins only if it has room to finish.
#[derive(Debug)]
pub(crate) struct SpaceBudget {
    storage: Arc<dyn Storage>,
    /// When the space was measured, and what is left of it.
    measured: Mutex<Option<(Instant, u64)>>,
    reserved: Arc<AtomicU64>,
}

pub(crate) struct Reservation {
    bytes: u64,
    reserved: Arc<AtomicU64>,
}

impl SpaceBudget {
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        Self { storage, measured: Mutex::default(), reserved: Arc::default() }
    }

    pub async fn try_reserve(&self, bytes: u64) -> Result<Option<Reservation>, TargetError> {
        let mut measured = self.measured.lock().await;
        let (time, left) = match measured.filter(|(time, _)| time.elapsed() < MEASURE_INTERVAL) {
            Some(recent) => recent,
            None => {
                let reserved = self.reserved.load(Ordering::Relaxed);
                let spare = self.storage.spare_bytes().await?;
                (Instant::now(), spare.saturating_sub(reserved))
            }
        };
        let fits = bytes < left;
        *measured = Some((time, if fits { left - bytes } else { left }));
        Ok(fits.then(|| {
            self.reserved.fetch_add(bytes, Ordering::Relaxed);
            Reservation { bytes, reserved: self.reserved.clone() }
        }))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

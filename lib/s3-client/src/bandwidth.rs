//! A bandwidth limit that concurrent transfers share.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// Limits the average rate: a transfer starts once the earlier transfers would have finished at that rate. Clones share the
/// limit, and the default is unlimited.
#[derive(Debug, Clone, Default)]
pub struct Bandwidth {
    bytes_per_second: Option<u64>,
    next_start: Arc<Mutex<Option<Instant>>>,
}

impl Bandwidth {
    pub fn new(bytes_per_second: Option<u64>) -> Self {
        Self { bytes_per_second: bytes_per_second.filter(|rate| *rate > 0), next_start: Arc::default() }
    }

    /// Waits, in order of arrival, until `bytes` may be transferred. A canceled call consumes nothing.
    pub async fn acquire(&self, bytes: u64) {
        let Some(rate) = self.bytes_per_second.filter(|_| bytes > 0) else { return };
        let mut next_start = self.next_start.lock().await;
        let start = next_start.map_or_else(Instant::now, |next| next.max(Instant::now()));
        tokio::time::sleep_until(start).await;
        *next_start = Some(start + Duration::from_secs_f64(bytes as f64 / rate as f64));
    }
}

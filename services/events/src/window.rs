//! How many keys of one bucket are transferred at a time (`docs/design/replication.md`).
//!
//! Each key in transfer takes one place in its bucket's window. A window has a fixed number of places for any object, and extra
//! places for small objects, to hide the latency of a distant target. Extra places come from a pool that all windows of the node
//! share. A window never waits for that pool, so a target that hangs cannot stop another one.

use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::share::{FairPermit, FairSemaphore, Share};
use cairn_core::units::MIB;
use cairn_s3_client::S3Client;
use futures::FutureExt;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The bytes of memory per permit. A request without data takes one permit, for the buffers of its connection.
pub const PERMIT_BYTES: u64 = 256 << 10;

/// The most keys in transfer in one window. Each can take a connection at the target.
const PLACES_MAX: usize = 256;

/// A window may have one place for each such share of the target's latency, which allows 8,000 requests a second.
const LATENCY_PER_PLACE: Duration = Duration::from_micros(125);

/// Larger objects get no extra places, because the fixed places already keep enough of their data in flight.
const SMALL_BYTES_MAX: u64 = 4 * MIB;

/// A key that takes this much longer than its round trips shows that the link, the target or the bandwidth limit is saturated.
const QUEUEING_MAX: Duration = Duration::from_secs(1);

/// The round trips that one key is expected to take: two for a new TLS connection, and two for requests.
const ROUND_TRIPS_PER_KEY: u32 = 4;

/// The permits of a request that buffers this much data.
pub fn permits(bytes: u64) -> u64 {
    bytes.div_ceil(PERMIT_BYTES).max(1)
}

#[derive(Debug)]
pub struct Window {
    fixed: usize,
    /// `None` for files, which have no latency to hide.
    client: Option<S3Client>,
    pool: FairSemaphore,
    share: Share,
    state: Mutex<State>,
    /// Makes keys enter in order of arrival. Only the key that holds this lock waits for `released`.
    queue: tokio::sync::Mutex<()>,
    released: Notify,
}

#[derive(Debug, Default)]
struct State {
    fixed_used: usize,
    extra_used: usize,
    extra: usize,
}

/// One key's slot in a window. Dropping it frees the slot, and resizes the window by how long the key took.
#[derive(Debug)]
#[must_use]
pub struct Place {
    window: Arc<Window>,
    borrowed: Option<FairPermit>,
    entered: Instant,
    has_failed: bool,
}

impl Window {
    pub fn new(fixed: usize, client: Option<S3Client>, pool: FairSemaphore, share: Share) -> Arc<Self> {
        let queue = tokio::sync::Mutex::default();
        Arc::new(Self { fixed, client, pool, share, state: Mutex::default(), queue, released: Notify::new() })
    }

    /// Waits for a place for an object of this size.
    pub async fn enter(self: &Arc<Self>, bytes: u64) -> Place {
        let _first = self.queue.lock().await;
        loop {
            if let Some(place) = self.try_enter(bytes) {
                return place;
            }
            self.released.notified().await;
        }
    }

    fn try_enter(self: &Arc<Self>, bytes: u64) -> Option<Place> {
        let mut state = self.state.lock();
        let borrowed = if state.fixed_used < self.fixed {
            state.fixed_used += 1;
            None
        } else if state.extra_used < state.extra && bytes <= SMALL_BYTES_MAX {
            let permit = self.pool.acquire(self.share, permits(bytes)).now_or_never()?;
            state.extra_used += 1;
            Some(permit)
        } else {
            return None;
        };
        Some(Place { window: self.clone(), borrowed, entered: Instant::now(), has_failed: false })
    }
}

impl Place {
    /// Frees the place. `has_failed` means that the target was unavailable or overloaded, which shrinks the window.
    pub(crate) fn leave(mut self, has_failed: bool) {
        self.has_failed = has_failed;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let latency = self.window.client.as_ref().map(S3Client::latency).unwrap_or_default();
        let places = ((latency.as_micros() / LATENCY_PER_PLACE.as_micros()) as usize).min(PLACES_MAX);
        let is_saturated = self.has_failed || self.entered.elapsed() > QUEUEING_MAX + ROUND_TRIPS_PER_KEY * latency;
        let mut state = self.window.state.lock();
        let wanted = if is_saturated { state.extra / 2 } else { state.extra + 1 };
        state.extra = wanted.min(places.saturating_sub(self.window.fixed));
        match self.borrowed.take() {
            Some(_) => state.extra_used -= 1,
            None => state.fixed_used -= 1,
        }
        self.window.released.notify_one();
    }
}

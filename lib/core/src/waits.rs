//! How long work waits in each queue of the process.
//!
//! Every wait is added to a histogram of its queue, and to the trace of the request that waits. Work that is admitted at once is not
//! recorded, except in the queues of a journal and of the log, through which all work passes. The histograms belong to the process, and
//! no decision depends on them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::spans::{self, OpenSpan, Step};

/// The upper bounds of the histograms' buckets. One more bucket has the longer waits.
pub const BOUNDS_MICROS: [u64; 9] = [250, 1000, 4000, 16_000, 64_000, 250_000, 1_000_000, 4_000_000, 16_000_000];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Queue {
    /// A request waits for the gateway's memory budget.
    Memory,
    /// Erasure coding or hashing waits for a core.
    Coding,
    /// A call waits for a connection to another node.
    Connection,
    /// A bulk message waits for the link to another node.
    Link,
    /// A message from another node waits for memory.
    PeerMemory,
    /// A chunk waits until its drive admits it.
    DriveWrite,
    /// A chunk or a group of the log waits until its journal has synced the previous group.
    Journal,
    /// A read of a chunk waits for one of its drive's slots.
    DriveRead,
    /// A read of uncached metadata waits for a slot.
    MetadataRead,
    /// A proposal waits until the previous log entry has been committed.
    Log,
}

impl Queue {
    pub const ALL: [Self; 10] = [
        Self::Memory,
        Self::Coding,
        Self::Connection,
        Self::Link,
        Self::PeerMemory,
        Self::DriveWrite,
        Self::Journal,
        Self::DriveRead,
        Self::MetadataRead,
        Self::Log,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Coding => "coding",
            Self::Connection => "connection",
            Self::Link => "link",
            Self::PeerMemory => "peer_memory",
            Self::DriveWrite => "drive_write",
            Self::Journal => "journal",
            Self::DriveRead => "drive_read",
            Self::MetadataRead => "metadata_read",
            Self::Log => "log",
        }
    }
}

/// The waits in one queue since the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Waits {
    /// The number of waits in each bucket.
    pub counts: [u64; BOUNDS_MICROS.len() + 1],
    pub total: Duration,
}

struct Histogram {
    counts: [AtomicU64; BOUNDS_MICROS.len() + 1],
    total_micros: AtomicU64,
}

static HISTOGRAMS: [Histogram; Queue::ALL.len()] =
    [const { Histogram { counts: [const { AtomicU64::new(0) }; _], total_micros: AtomicU64::new(0) } }; _];

/// A wait in progress. Dropping it ends and records the wait.
#[derive(Debug)]
#[must_use]
pub struct Wait {
    queue: Queue,
    started: Instant,
    span: OpenSpan,
}

pub fn begin(queue: Queue) -> Wait {
    Wait { queue, started: Instant::now(), span: spans::start(Step::Wait(queue)) }
}

impl Drop for Wait {
    fn drop(&mut self) {
        record(self.queue, self.started.elapsed());
        self.span.succeed();
    }
}

/// Awaits `admission`, and records a wait unless it is ready at once.
pub async fn timed<T>(queue: Queue, admission: impl Future<Output = T>) -> T {
    let (mut admission, mut wait) = (pin!(admission), None);
    poll_fn(|context| {
        let polled = admission.as_mut().poll(context);
        if polled.is_pending() {
            wait.get_or_insert_with(|| begin(queue));
        }
        polled
    })
    .await
}

/// Records a wait that has ended, in the histogram only.
pub fn record(queue: Queue, waited: Duration) {
    let (histogram, micros) = (&HISTOGRAMS[queue as usize], u64::try_from(waited.as_micros()).unwrap_or(u64::MAX));
    histogram.counts[BOUNDS_MICROS.partition_point(|bound| *bound < micros)].fetch_add(1, Ordering::Relaxed);
    histogram.total_micros.fetch_add(micros, Ordering::Relaxed);
}

pub fn read(queue: Queue) -> Waits {
    let Histogram { counts, total_micros } = &HISTOGRAMS[queue as usize];
    Waits {
        counts: counts.each_ref().map(|count| count.load(Ordering::Relaxed)),
        total: Duration::from_micros(total_micros.load(Ordering::Relaxed)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::request::RequestScope;
    use crate::spans::{Ending, SpanLog};

    /// No other test of this crate uses the queue `Coding`.
    #[tokio::test(start_paused = true)]
    async fn only_work_that_waits_is_recorded_in_the_histogram_and_the_trace() {
        let (log, waited) = (SpanLog::begin(), Duration::from_millis(10));
        let work = async {
            timed(Queue::Coding, async {}).await;
            timed(Queue::Coding, tokio::time::sleep(waited)).await;
        };
        RequestScope { traces: Arc::clone(&log).into(), ..RequestScope::default() }.run(work).await;
        assert_eq!(read(Queue::Coding), Waits { counts: [0, 0, 0, 1, 0, 0, 0, 0, 0, 0], total: waited });
        let [span] = &log.take().recorded[..] else { panic!("there is one wait") };
        assert_eq!((span.step, &span.end), (Step::Wait(Queue::Coding), &Some((waited, Ending::Succeeded))));
    }
}

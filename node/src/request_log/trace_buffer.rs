//! The latest request records of this node, for `cairn trace`.
//!
//! The buffer records only while it is being polled. It keeps no state for a reader: each has its own position, and learns from it
//! how many records it has missed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use cairn_admin_api::endpoints::GET_TRACE;
use cairn_core::lock::Mutex;
use cairn_core::{Clock, Entropy, MonotonicTime};
use cairn_gateway::{RequestObserver, RequestRecord};
use serde::{Deserialize, Serialize};

/// The limit on the memory of the records: about 10,000 ordinary ones.
const BYTES_MAX: usize = 8 << 20;

/// How long the buffer records after a poll.
const LINGER: Duration = Duration::from_secs(15);

/// The place of the next record that a reader has not seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Identifies one uninterrupted recording.
    pub epoch: u64,
    pub sequence: u64,
}

/// The records after a position.
#[derive(Debug)]
pub struct Unread {
    /// The position of the first record, or of the next one if there is none.
    pub from: Position,
    pub records: Vec<Arc<RequestRecord>>,
    pub dropped: u64,
    /// Whether the reader's position was in an earlier recording, so that it has missed an unknown number of records.
    pub interrupted: bool,
}

#[derive(Debug)]
struct Ring {
    /// The position of the oldest record.
    first: Position,
    records: VecDeque<Arc<RequestRecord>>,
    bytes: usize,
    polled: MonotonicTime,
}

#[derive(Debug)]
pub struct TraceBuffer {
    /// Whether `ring` is set. Requests check this, so that they take no lock while nothing is recorded.
    active: AtomicBool,
    ring: Mutex<Option<Ring>>,
    dropped: AtomicU64,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
}

impl TraceBuffer {
    pub fn new(clock: Arc<dyn Clock>, entropy: Arc<dyn Entropy>) -> Self {
        Self { active: AtomicBool::new(false), ring: Mutex::default(), dropped: AtomicU64::new(0), clock, entropy }
    }

    /// Returns the records from `position` on, and starts or prolongs the recording. A reader without a position starts at the
    /// end.
    pub fn read(&self, position: Option<Position>) -> Unread {
        let (now, mut ring) = (self.clock.elapsed(), self.ring.lock());
        let ring = ring.get_or_insert_with(|| {
            let first = Position { epoch: self.entropy.next_u64(), sequence: 0 };
            Ring { first, records: VecDeque::new(), bytes: 0, polled: now }
        });
        ring.polled = now;
        self.active.store(true, Relaxed);
        let (first, end) = (ring.first.sequence, ring.first.sequence + ring.records.len() as u64);
        let current = position.filter(|position| position.epoch == ring.first.epoch);
        let wanted = current.map_or(end, |position| position.sequence.min(end));
        let (sequence, dropped) = (wanted.max(first), first.saturating_sub(wanted));
        self.dropped.fetch_add(dropped, Relaxed);
        let records = ring.records.range((sequence - first) as usize..).cloned().collect();
        Unread { from: Position { sequence, ..ring.first }, records, dropped, interrupted: current != position }
    }
}

impl RequestObserver for TraceBuffer {
    fn is_active(&self) -> bool {
        self.active.load(Relaxed)
    }

    fn observe(&self, record: &Arc<RequestRecord>) {
        if record.status == 200 && record.operation.as_deref() == Some(GET_TRACE.route.action) {
            return;
        }
        let (now, mut guard) = (self.clock.elapsed(), self.ring.lock());
        let Some(ring) = guard.as_mut().filter(|ring| now.0 <= ring.polled.0 + LINGER) else {
            self.active.store(false, Relaxed);
            *guard = None;
            return;
        };
        ring.bytes += record.weight();
        ring.records.push_back(Arc::clone(record));
        while ring.bytes > BYTES_MAX
            && let Some(oldest) = ring.records.pop_front()
        {
            ring.bytes -= oldest.weight();
            ring.first.sequence += 1;
        }
    }

    fn name(&self) -> &'static str {
        "trace"
    }

    fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use cairn_core::clock::ManualClock;
    use cairn_core::entropy::SeededEntropy;
    use cairn_core::{NodeId, WallTime};
    use cairn_gateway::request_id::RequestIds;

    use super::*;

    pub fn record() -> Arc<RequestRecord> {
        Arc::new(RequestRecord {
            time: WallTime(0),
            id: RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next(),
            source: None,
            caller: None,
            share: cairn_core::share::Share::ANONYMOUS,
            access_key: None,
            operation: None,
            method: "GET".into(),
            path: "/".into(),
            bucket: None,
            key: None,
            status: 200,
            resource: None,
            error_code: None,
            reason: None,
            denied_action: None,
            denied_resource: None,
            duration: Duration::ZERO,
            received_bytes: 0,
            sent_bytes: 0,
            aborted: false,
            user_agent: None,
        })
    }

    #[test]
    fn slow_reader_learns_how_many_records_it_missed() {
        let (buffer, record) = (TraceBuffer::new(ManualClock::at(WallTime(0)), SeededEntropy::new(1)), record());
        let (start, capacity) = (buffer.read(None).from, BYTES_MAX / record.weight());
        (0..capacity + 5).for_each(|_| buffer.observe(&record));
        let unread = buffer.read(Some(start));
        assert_eq!((unread.records.len(), unread.dropped, unread.interrupted), (capacity, 5, false));
        assert_eq!(buffer.dropped(), 5);
        assert!(buffer.read(None).records.is_empty(), "a new reader starts at the end");
    }

    #[test]
    fn recording_stops_without_polls() {
        let clock = ManualClock::at(WallTime(0));
        let buffer = TraceBuffer::new(clock.clone(), SeededEntropy::new(1));
        assert!(!buffer.is_active());
        let start = buffer.read(None).from;
        assert!(buffer.is_active());
        clock.advance(2 * LINGER);
        buffer.observe(&record());
        assert!(!buffer.is_active());
        assert!(buffer.read(Some(start)).interrupted);
    }
}

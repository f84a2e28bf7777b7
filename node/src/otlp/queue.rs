//! The bounded queue of finished traces, between the requests and the exporter.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::share::FairQueue;
use cairn_core::spans::Spans;
use cairn_core::{DriveId, WallTime};
use cairn_gateway::RequestRecord;
use cairn_state_machine::rows::topology::DriveRow;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::Notify;

/// Beyond this size, the queue drops traces of the user who takes up the most of it.
const QUEUE_BYTES_MAX: usize = 16 << 20;

/// Well below the request limits of common collectors.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// An estimate of the size of a span, in memory or encoded.
const SPAN_BYTES: usize = 384;

/// The identity of a request's server span.
#[derive(Debug, Clone, Copy)]
pub struct SpanContext {
    pub trace: u128,
    /// The id of the server span. Child spans get the ids that follow this one.
    pub span: u64,
    pub parent: Option<u64>,
}

#[derive(Debug)]
pub struct Trace {
    pub context: SpanContext,
    pub started: WallTime,
    pub duration: Duration,
    pub secure: bool,
    pub record: RequestRecord,
    pub spans: Spans,
    /// The drives that the spans name.
    pub drives: BTreeMap<DriveId, DriveRow>,
}

impl Trace {
    /// The number of spans, including the server span.
    pub fn span_count(&self) -> u64 {
        1 + self.spans.recorded.len() as u64
    }

    fn weight(&self) -> usize {
        self.record.weight() + self.spans.recorded.len() * SPAN_BYTES
    }
}

#[derive(Debug)]
struct Waiting {
    /// Boxed, because `FairQueue` allocates room for several traces for each account.
    traces: FairQueue<Box<Trace>>,
}

impl Default for Waiting {
    fn default() -> Self {
        Self { traces: FairQueue::new(QUEUE_BYTES_MAX) }
    }
}

#[derive(Debug, Default)]
pub struct Queue {
    waiting: Mutex<Waiting>,
    /// Notified while a whole batch is waiting.
    pub batch_ready: Notify,
    pub exported_spans: Counter,
    pub dropped_spans: Counter,
}

impl Queue {
    pub fn push(&self, trace: Trace) {
        let (weight, mut waiting) = (trace.weight(), self.waiting.lock());
        let (_, dropped) = waiting.traces.push(trace.record.share, weight, Box::new(trace));
        self.dropped_spans.inc_by(dropped.iter().map(|(_, trace)| trace.span_count()).sum());
        if waiting.traces.weight() >= BATCH_BYTES_MAX {
            self.batch_ready.notify_one();
        }
    }

    /// Takes the oldest traces of each account in turn. Empty if there is none.
    pub fn take_batch(&self) -> Vec<Trace> {
        let (mut batch, mut bytes, mut waiting) = (Vec::new(), 0, self.waiting.lock());
        while bytes < BATCH_BYTES_MAX
            && let Some(trace) = waiting.traces.pop()
        {
            bytes += trace.weight();
            batch.push(*trace);
        }
        if waiting.traces.weight() >= BATCH_BYTES_MAX {
            self.batch_ready.notify_one();
        }
        batch
    }
}

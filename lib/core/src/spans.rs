//! Times the steps of a sampled request, for its OpenTelemetry trace.
//!
//! The span logs are part of the [`RequestScope`]. Work for several requests runs with their merged [`Traces`]. Outside a sampled
//! request, a span costs one task-local lookup: it reads no clock and allocates nothing.

use core::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::chunk::ChunkName;
use crate::ids::DriveId;
use crate::lock::{Mutex, MutexGuard};
use crate::request::RequestScope;
use crate::waits::Queue;

/// The most spans in one request's [`SpanLog`]. Further spans are only counted.
pub const SPANS_MAX: usize = 512;

/// The limit for chunk spans is lower, so that the commit of a large object still fits in the log.
const CHUNK_SPANS_MAX: usize = SPANS_MAX - 32;

const ERROR_BYTES_MAX: usize = 256;

/// What a span measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    MetadataRead,
    MetadataCommit {
        operations: usize,
    },
    ChunkRead(ChunkAccess),
    ChunkWrite(ChunkAccess),
    /// A decode from other chunks that races the read of a slow drive.
    HedgedRead,
    /// The batcher's write of a batch of small objects.
    Flush {
        objects: usize,
    },
    Wait(Queue),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChunkAccess {
    pub drive: DriveId,
    pub chunk: ChunkName,
    pub bytes: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    Succeeded,
    Failed(String),
    /// The result was no longer needed, as for the loser of a hedged read.
    Cancelled,
}

/// One timed step of a request. Times are relative to the creation of the [`SpanLog`].
#[derive(Debug, Clone)]
pub struct Span {
    pub step: Step,
    pub start: Duration,
    /// `None` while the step runs, which can be past the end of the request, as for an abandoned write to a slow drive.
    pub end: Option<(Duration, Ending)>,
}

#[derive(Debug, Default)]
pub struct Spans {
    pub recorded: Vec<Span>,
    /// The number of spans that did not fit.
    pub omitted: u64,
}

/// The spans of one request.
#[derive(Debug)]
pub struct SpanLog {
    created: Instant,
    /// `None` after [`Self::take`].
    spans: Mutex<Option<Spans>>,
}

impl SpanLog {
    pub fn begin() -> Arc<Self> {
        Arc::new(Self { created: Instant::now(), spans: Mutex::new(Some(Spans::default())) })
    }

    pub fn elapsed(&self) -> Duration {
        self.created.elapsed()
    }

    /// Takes the spans. The log ignores whatever happens afterwards.
    pub fn take(&self) -> Spans {
        self.spans().take().unwrap_or_default()
    }

    fn spans(&self) -> MutexGuard<'_, Option<Spans>> {
        self.spans.lock()
    }

    /// Returns the index of the new span, if it fits.
    fn open(&self, step: Step) -> Option<usize> {
        let is_per_chunk = matches!(step, Step::ChunkRead(_) | Step::ChunkWrite(_) | Step::HedgedRead | Step::Wait(_));
        let mut spans = self.spans();
        let spans = spans.as_mut()?;
        if spans.recorded.len() >= if is_per_chunk { CHUNK_SPANS_MAX } else { SPANS_MAX } {
            spans.omitted += 1;
            return None;
        }
        spans.recorded.push(Span { step, start: self.elapsed(), end: None });
        Some(spans.recorded.len() - 1)
    }

    fn close(&self, index: usize, ending: Ending) {
        if let Some(spans) = self.spans().as_mut() {
            spans.recorded[index].end = Some((self.elapsed(), ending));
        }
    }
}

/// The span logs of the sampled requests on whose behalf a task works. Usually empty.
#[derive(Debug, Clone, Default)]
pub struct Traces(Vec<Arc<SpanLog>>);

impl Traces {
    pub fn current() -> Self {
        RequestScope::with(|scope| Some(scope.traces.clone())).unwrap_or_default()
    }

    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

impl From<Arc<SpanLog>> for Traces {
    fn from(log: Arc<SpanLog>) -> Self {
        Self(vec![log])
    }
}

/// Starts a span in each of the current traces.
pub fn start(step: Step) -> OpenSpan {
    let open = |log: &Arc<SpanLog>| log.open(step).map(|index| (Arc::clone(log), index));
    OpenSpan(RequestScope::with(|scope| Some(scope.traces.0.iter().filter_map(open).collect())).unwrap_or_default())
}

/// A running step. Dropping it records the step as cancelled.
#[derive(Debug)]
#[must_use]
pub struct OpenSpan(Vec<(Arc<SpanLog>, usize)>);

impl OpenSpan {
    /// Ends the span with the result of its step, and returns that result.
    pub fn finish<T, E: Display>(mut self, result: Result<T, E>) -> Result<T, E> {
        if !self.0.is_empty() {
            self.close(&result.as_ref().map_or_else(|error| failed(error), |_| Ending::Succeeded));
        }
        result
    }

    pub(crate) fn succeed(&mut self) {
        self.close(&Ending::Succeeded);
    }

    fn close(&mut self, ending: &Ending) {
        self.0.drain(..).for_each(|(log, index)| log.close(index, ending.clone()));
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        self.close(&Ending::Cancelled);
    }
}

fn failed(error: &dyn Display) -> Ending {
    let text = error.to_string();
    Ending::Failed(text[..text.floor_char_boundary(ERROR_BYTES_MAX)].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endings(log: &SpanLog) -> Vec<Option<Ending>> {
        log.take().recorded.into_iter().map(|span| span.end.map(|(_, ending)| ending)).collect()
    }

    #[tokio::test]
    async fn shared_step_is_recorded_in_every_trace_with_its_ending() {
        let logs = [SpanLog::begin(), SpanLog::begin()];
        let mut traces = Traces::from(Arc::clone(&logs[0]));
        traces.merge(Arc::clone(&logs[1]).into());
        let work = async {
            start(Step::MetadataRead).finish(Ok::<_, &str>(())).unwrap();
            start(Step::MetadataRead).finish(Err::<(), _>("no leader")).unwrap_err();
            tokio::spawn(RequestScope::detached().run(async { drop(start(Step::HedgedRead)) })).await.unwrap();
            start(Step::MetadataRead)
        };
        let _running = RequestScope { traces, ..RequestScope::default() }.run(work).await;
        let failed = Ending::Failed("no leader".into());
        let expected = [Some(Ending::Succeeded), Some(failed), Some(Ending::Cancelled), None];
        assert!(logs.iter().all(|log| endings(log) == expected));
    }

    #[tokio::test]
    async fn commit_is_recorded_after_too_many_chunk_spans() {
        let (log, commit) = (SpanLog::begin(), Step::MetadataCommit { operations: 1 });
        let steps = std::iter::repeat_n(Step::HedgedRead, CHUNK_SPANS_MAX + 3).chain([commit]);
        let scope = RequestScope { traces: Arc::clone(&log).into(), ..RequestScope::default() };
        scope.run(async { steps.for_each(|step| drop(start(step))) }).await;
        let Spans { recorded, omitted } = log.take();
        assert_eq!((recorded.len(), recorded[CHUNK_SPANS_MAX].step, omitted), (CHUNK_SPANS_MAX + 1, commit, 3));
    }
}

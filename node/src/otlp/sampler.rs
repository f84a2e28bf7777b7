//! Decides which requests are traced, and queues their traces when they end.
//!
//! A client asks for a trace with the sampled flag of `traceparent`, which is read before the request is authenticated. Such a
//! request is always recorded. If it turns out to be anonymous, its trace is kept only if the sampling percentage selected it
//! too. That selection is random, and ignores the trace id, which the client controls.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_core::spans::{SPANS_MAX, SpanLog, Step};
use cairn_core::{Clock, Entropy, WallTime};
use cairn_gateway::{RequestRecord, SampledRequest, TraceSampler};
use cairn_metadata::Client;
use cairn_state_machine::Row;
use cairn_state_machine::rows::topology::DriveRow;
use http::HeaderMap;
use prometheus_client::registry::Registry;

use crate::otlp::queue::{Queue, SpanContext, Trace};
use crate::otlp::traceparent::TraceParent;

#[derive(Debug)]
pub struct Sampler {
    pub percent: u8,
    pub queue: Arc<Queue>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

impl TraceSampler for Sampler {
    fn sample(&self, headers: &HeaderMap, secure: bool) -> Option<Box<dyn SampledRequest>> {
        let parent = TraceParent::from_headers(headers);
        let is_selected = self.entropy.next_u64() % 100 < u64::from(self.percent);
        if !parent.map_or(is_selected, |parent| parent.sampled) {
            return None;
        }
        // Zero is not a valid id, neither for this span nor for its children.
        let context = SpanContext {
            trace: parent.map_or_else(|| self.entropy.next_u128().max(1), |parent| parent.trace),
            span: self.entropy.next_u64().clamp(1, u64::MAX - SPANS_MAX as u64),
            parent: parent.map(|parent| parent.span),
        };
        let (queue, started, log) = (Arc::clone(&self.queue), self.clock.wall(), SpanLog::begin());
        Some(Box::new(Sampled { queue, context, is_selected, secure, started, log }))
    }

    fn register(&self, registry: &mut Registry) {
        let Queue { exported_spans, dropped_spans, .. } = &*self.queue;
        registry.register("otlp_exported_spans", "Spans that the collector accepted", exported_spans.clone());
        registry.register("otlp_dropped_spans", "Spans lost to a slow or failing collector", dropped_spans.clone());
    }
}

#[derive(Debug)]
struct Sampled {
    queue: Arc<Queue>,
    context: SpanContext,
    /// Whether random sampling selected the request, regardless of its `traceparent`.
    is_selected: bool,
    secure: bool,
    started: WallTime,
    log: Arc<SpanLog>,
}

impl SampledRequest for Sampled {
    fn log(&self) -> &Arc<SpanLog> {
        &self.log
    }

    fn finish(self: Box<Self>, record: &RequestRecord, metadata: &Client) {
        let Self { queue, context, is_selected, secure, started, log } = *self;
        let (spans, duration) = (log.take(), log.elapsed());
        let is_authenticated = record.caller.as_ref().is_some_and(|caller| caller.user.is_some());
        if !is_selected && !is_authenticated {
            return;
        }
        let drives = BTreeSet::from_iter(spans.recorded.iter().filter_map(|span| match span.step {
            Step::ChunkRead(access) | Step::ChunkWrite(access) => Some(access.drive),
            _ => None,
        }));
        let mut view = None;
        // If a drive's row cannot be read, the trace has only the drive's id. Requests that need the row report the error.
        let row =
            |drive| Some((drive, DriveRow::get(view.get_or_insert_with(|| metadata.read_stale()), &drive).ok()??));
        let drives = drives.into_iter().filter_map(row).collect();
        queue.push(Trace { context, started, duration, secure, record: record.clone(), spans, drives });
    }
}

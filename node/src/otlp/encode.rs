//! Encodes traces as an OTLP `ExportTraceServiceRequest`. The field numbers are those of `opentelemetry/proto/trace/v1/trace.proto`.
//!
//! Attributes follow the semantic conventions for HTTP servers and for S3 where those have a name, and otherwise begin with `cairn.`.

use std::time::Duration;

use cairn_core::spans::{ChunkAccess, Ending, Span, Step};

use crate::otlp::protobuf::Message;
use crate::otlp::queue::Trace;

const KIND_INTERNAL: u64 = 1;
const KIND_SERVER: u64 = 2;
const STATUS_ERROR: u64 = 2;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Only these methods appear in span names: a client can invent methods, and tracing backends index the names.
const METHODS: [&str; 7] = ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS", "PATCH"];

pub fn export_request(service: &str, traces: &[Trace]) -> Vec<u8> {
    let mut request = Message::default();
    for traces in traces.chunk_by(|a, b| a.record.id.node == b.record.id.node) {
        let mut resource = Message::default();
        let node = traces[0].record.id.node.to_string();
        for (key, value) in [("service.name", service), ("service.version", VERSION), ("service.instance.id", &node)] {
            resource.bytes(1, key_value(key, Message::default().bytes(1, value)));
        }
        let mut scope_spans = Message::default();
        scope_spans.bytes(1, Message::default().bytes(1, "cairn").bytes(2, VERSION));
        for trace in traces {
            scope_spans.bytes(2, server_span(trace));
            for (span, id) in trace.spans.recorded.iter().zip(1..) {
                scope_spans.bytes(2, child_span(trace, span, trace.context.span + id));
            }
        }
        request.bytes(1, Message::default().bytes(1, resource).bytes(2, scope_spans));
    }
    request.into_bytes()
}

fn key_value(key: &str, value: &Message) -> Message {
    let mut pair = Message::default();
    pair.bytes(1, key).bytes(2, value);
    pair
}

struct SpanMessage(Message);

impl SpanMessage {
    fn new(trace: &Trace, id: u64, parent: Option<u64>, kind: u64, (start, end): (Duration, Duration)) -> Self {
        let nanos = |offset: Duration| (Duration::from_millis(trace.started.as_millis()) + offset).as_nanos() as u64;
        let mut span = Message::default();
        span.bytes(1, trace.context.trace.to_be_bytes()).bytes(2, id.to_be_bytes());
        if let Some(parent) = parent {
            span.bytes(4, parent.to_be_bytes());
        }
        span.varint(6, kind).fixed64(7, nanos(start)).fixed64(8, nanos(end));
        Self(span)
    }

    fn name(&mut self, name: &str) -> &mut Self {
        self.0.bytes(5, name);
        self
    }

    fn attribute(&mut self, key: &str, value: &Message) -> &mut Self {
        self.0.bytes(9, key_value(key, value));
        self
    }

    fn text(&mut self, key: &str, value: &str) -> &mut Self {
        self.attribute(key, Message::default().bytes(1, value))
    }

    fn flag(&mut self, key: &str) -> &mut Self {
        self.attribute(key, Message::default().varint(2, 1))
    }

    fn number(&mut self, key: &str, value: u64) -> &mut Self {
        self.attribute(key, Message::default().varint(3, value))
    }

    fn error(&mut self, message: &str) -> &mut Self {
        self.0.bytes(15, Message::default().bytes(2, message).varint(3, STATUS_ERROR));
        self
    }

    fn chunk(&mut self, trace: &Trace, ChunkAccess { drive, chunk, bytes }: ChunkAccess) -> &mut Self {
        if let Some(row) = trace.drives.get(&drive) {
            self.text("cairn.node.id", &row.node.to_string()).text("cairn.drive.path", &row.label);
        }
        self.text("cairn.drive.id", &drive.to_string())
            .text("cairn.stripe.id", &chunk.stripe.to_string())
            .number("cairn.chunk.position", chunk.position.into())
            .number("cairn.chunk.bytes", bytes as u64)
    }
}

fn server_span(trace: &Trace) -> Message {
    let (record, context) = (&trace.record, trace.context);
    let mut span = SpanMessage::new(trace, context.span, context.parent, KIND_SERVER, (Duration::ZERO, trace.duration));
    let method = METHODS.into_iter().find(|method| *method == record.method);
    span.name(record.operation.as_deref().or(method).unwrap_or("HTTP"))
        .text("http.request.method", method.unwrap_or("_OTHER"))
        .text("url.scheme", if trace.secure { "https" } else { "http" })
        .text("url.path", &record.path)
        .text("aws.request_id", &record.id.to_string())
        .number("http.response.status_code", record.status.into())
        .number("http.request.body.size", record.received_bytes)
        .number("http.response.body.size", record.sent_bytes);
    let source = record.source.map(|address| address.to_string());
    for (key, value) in [
        ("rpc.method", record.operation.as_ref()),
        ("aws.s3.bucket", record.bucket.as_ref()),
        ("aws.s3.key", record.key.as_ref()),
        ("client.address", source.as_ref()),
        ("user_agent.original", record.user_agent.as_ref()),
        ("user.id", record.caller.as_ref().map(|caller| &caller.arn)),
        ("cairn.error.code", record.error_code.as_ref()),
    ] {
        if let Some(value) = value {
            span.text(key, value);
        }
    }
    if record.aborted {
        span.flag("cairn.aborted");
    }
    if trace.spans.omitted > 0 {
        span.number("cairn.omitted_spans", trace.spans.omitted);
    }
    // By convention, a 4xx status is not an error of the server.
    if record.status >= 500 {
        span.text("error.type", &record.status.to_string()).error(record.error_code.as_deref().unwrap_or_default());
    }
    span.0
}

fn child_span(trace: &Trace, Span { step, start, end }: &Span, id: u64) -> Message {
    let times = (*start, end.as_ref().map_or(trace.duration, |(end, _)| *end));
    let mut span = SpanMessage::new(trace, id, Some(trace.context.span), KIND_INTERNAL, times);
    match *step {
        Step::MetadataRead => span.name("metadata read"),
        Step::MetadataCommit { operations } => {
            span.name("metadata commit").number("cairn.commit.operations", operations as u64)
        }
        Step::ChunkRead(access) => span.name("chunk read").chunk(trace, access),
        Step::ChunkWrite(access) => span.name("chunk write").chunk(trace, access),
        Step::HedgedRead => span.name("hedged read"),
        Step::Wait(queue) => span.name("wait").text("cairn.queue", queue.name()),
        Step::Flush { objects } => span.name("packer flush").number("cairn.flush.objects", objects as u64),
    };
    match end {
        Some((_, Ending::Succeeded)) => &mut span,
        Some((_, Ending::Failed(message))) => span.error(message),
        Some((_, Ending::Cancelled)) => span.flag("cairn.cancelled"),
        None => span.flag("cairn.unfinished"),
    };
    span.0
}

//! Exports OpenTelemetry traces of requests over OTLP/HTTP.
//!
//! ```text
//! request's task:    sampler (traceparent, percentage) -> spans -> bounded queue
//! exporter's thread:                                               bounded queue -> encode a batch -> collector
//! ```

mod encode;
mod exporter;
mod protobuf;
mod queue;
mod sampler;
mod traceparent;

pub use self::exporter::{Collector, Exporter};

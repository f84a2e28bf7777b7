//! The interface to an exporter of distributed traces.

use core::fmt::Debug;
use std::sync::Arc;

use cairn_core::spans::SpanLog;
use cairn_metadata::Client;
use http::HeaderMap;
use prometheus_client::registry::Registry;

use crate::recording::record::RequestRecord;

/// Decides which requests are traced. It runs in the request's task, before authentication, and must not block.
pub trait TraceSampler: Debug + Send + Sync {
    /// `secure` is whether the client's connection is encrypted.
    fn sample(&self, headers: &HeaderMap, secure: bool) -> Option<Box<dyn SampledRequest>>;
    fn register(&self, registry: &mut Registry);
}

/// The trace of one request. It is dropped without being finished if the request is a health check.
pub trait SampledRequest: Debug + Send + Sync {
    fn log(&self) -> &Arc<SpanLog>;
    /// Called when the last byte was written or the request was aborted. Must not block. `metadata` describes the drives.
    fn finish(self: Box<Self>, record: &RequestRecord, metadata: &Client);
}

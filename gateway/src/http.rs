//! HTTP transport: connections, TLS, timeouts, request bodies and metrics. This layer knows no S3 operation.

pub mod body;
pub mod budgets;
pub mod buffered;
pub mod headers;
pub mod host;
pub mod metrics;
pub mod peer;
pub mod query_string;
pub mod rate_limit;
pub mod request_id;
pub mod request_notes;
pub mod response_batching;
pub mod server;
pub mod shutdown;
pub mod tls;
pub mod url_encoding;

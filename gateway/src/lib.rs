//! The S3 gateway: serves the S3 protocol on top of `cairn-objects` and the metadata service.
//!
//! Each module may import only those below it.
//!
//! | module | responsibility |
//! |---|---|
//! | `gateway` | configuration and wiring |
//! | `frontend` | serves another front end, the console, through the gateway |
//! | `request` | routing, admission (authenticate, validate, authorize) and dispatch |
//! | `recording` | request records, and the delivery of server access logs |
//! | `web` | CORS and static websites |
//! | `s3` | the operations on buckets, objects and multipart uploads |
//! | `context` | the state that operations share |
//! | `authz` | authorization, which yields a `Decision` |
//! | `authn` | signatures and access keys, which yield a `Principal` |
//! | `operations` | the table of S3 operations, and the list of bucket settings |
//! | `protocol` | the S3 wire format, and the translation of errors into S3 codes |
//! | `http` | connections, TLS, timeouts, request bodies and metrics |
//!
//! `docs/s3-compatibility.md` lists the supported operations.

#[doc(hidden)]
pub mod authn;
#[doc(hidden)]
pub mod authz;
mod context;
pub mod frontend;
mod gateway;
#[doc(hidden)]
pub mod http;
pub mod operations;
#[doc(hidden)]
pub mod protocol;
#[doc(hidden)]
pub mod recording;
#[doc(hidden)]
pub mod request;
#[doc(hidden)]
pub mod s3;
#[doc(hidden)]
pub mod web;

pub use s3s::auth::SecretKey;

pub use self::authn::access_keys::{AccessKeyCache, KEY_CACHE_TTL};
pub use self::authn::session_token::SessionToken;
pub use self::authn::sigv4::fast_verify::SignatureContext;
pub use self::authz::bucket_access::is_public;
pub use self::authz::bulk::BulkAccess;
pub use self::authz::explain::{action_of, explain};
pub use self::gateway::{ConfigError, Gateway, GatewayConfig, GatewayDeps};
pub use self::http::metrics::{
    BUCKETS_WITH_METRICS_MAX, BucketCounters, BucketTraffic, CompletedRequest, TrafficCounter,
};
pub use self::http::request_notes::note_identity_action;
pub use self::http::request_notes::{denial as note_denial, policy_denial as note_policy_denial};
pub use self::http::{host, rate_limit, request_id, tls, url_encoding};
pub use self::operations::settings::{BucketSetting, OnMigration};
pub use self::protocol::alias::{Alias, AliasBucket};
pub use self::protocol::error::GatewayError;
pub use self::protocol::names::check_not_reserved;
pub use self::recording::record::{RecordedCaller, RequestObserver, RequestRecord};
pub use self::recording::running::RunningRequests;
pub use self::recording::sampler::{SampledRequest, TraceSampler};
pub use self::request::admin_route::{ADMIN_PREFIX, AdminApi, AdminPermission, MINIO_ADMIN_PREFIX, diagnostics};
pub use self::request::health::HealthCheck;
pub use self::s3::bucket::normalize::InvalidBucketConfiguration;
pub use self::web::console::ConsoleAddress;

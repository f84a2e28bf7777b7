//! Request metrics: counts by operation and status, time to first byte, and bytes transferred.
//!
//! Byte counts are approximate, because a client may disconnect before it has read a response. Exact usage is in the
//! ledger.

mod buckets;
mod limits;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_core::BucketId;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

pub use self::buckets::{BUCKETS_WITH_METRICS_MAX, BucketCounters, BucketTraffic};
pub use self::limits::{LimitMetrics, Phase, Resource};

/// Histogram buckets for the time to first byte, in seconds.
const LATENCY_BUCKETS: [f64; 14] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Operation label for requests that were rejected before their operation was known.
const UNKNOWN_OPERATION: &str = "none";

pub const HEALTH: &str = "Health";

/// Operation label for CORS preflight requests.
pub const PREFLIGHT: &str = "Preflight";

pub const WEBSITE: &str = "Website";

/// Operation label for admin API requests.
pub const ADMINISTRATION: &str = "Administration";

/// Operation labels for all actions of the query APIs.
pub const IAM: &str = "IAM";
pub const STS: &str = "STS";

/// Operation label for all routes of the Iceberg catalog. Their S3 subrequests are counted too.
pub const ICEBERG: &str = "Iceberg";

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Operation {
    operation: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    operation: &'static str,
    status: u16,
}

/// Counts S3 and website requests, but not those of the admin, health, IAM, STS and Iceberg APIs. It must not block.
pub trait TrafficCounter: core::fmt::Debug + Send + Sync {
    fn count(&self, request: &CompletedRequest);
}

/// The metrics of one gateway. Clones share the same counters.
#[derive(Debug, Clone)]
pub struct RequestMetrics {
    requests: Family<Outcome, Counter>,
    seconds: Family<Operation, Histogram, fn() -> Histogram>,
    in_flight: Gauge,
    received_bytes: Counter,
    sent_bytes: Counter,
    client_activity: Arc<AtomicBool>,
    traffic: Arc<OnceLock<Arc<dyn TrafficCounter>>>,
    pub limits: LimitMetrics,
    pub buckets: BucketTraffic,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            requests: Family::default(),
            seconds: Family::new_with_constructor(|| Histogram::new(LATENCY_BUCKETS)),
            in_flight: Gauge::default(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            client_activity: Arc::default(),
            traffic: Arc::default(),
            limits: LimitMetrics::default(),
            buckets: BucketTraffic::default(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompletedRequest {
    /// The S3 operation or one of the labels above. `None` if the request was rejected before that was known.
    pub operation: Option<&'static str>,
    /// `None` if the request names no existing bucket, or was rejected before the bucket was looked up.
    pub bucket: Option<BucketId>,
    pub status: u16,
    /// Time until the response began.
    pub latency: Duration,
    pub received_bytes: u64,
    /// The declared length of the response body.
    pub sent_bytes: u64,
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlightGuard(Gauge);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl RequestMetrics {
    pub fn begin(&self) -> InFlightGuard {
        self.in_flight.inc();
        InFlightGuard(self.in_flight.clone())
    }

    pub fn record(&self, completed: CompletedRequest) {
        let operation = completed.operation.unwrap_or(UNKNOWN_OPERATION);
        self.requests.get_or_create(&Outcome { operation, status: completed.status }).inc();
        self.seconds.get_or_create(&Operation { operation }).observe(completed.latency.as_secs_f64());
        self.received_bytes.inc_by(completed.received_bytes);
        self.sent_bytes.inc_by(completed.sent_bytes);
        let is_s3 = ![HEALTH, ADMINISTRATION, IAM, STS, ICEBERG].contains(&operation);
        if let Some(traffic) = self.traffic.get().filter(|_| is_s3) {
            traffic.count(&completed);
        }
        if let Some(bucket) = completed.bucket.filter(|_| is_s3) {
            self.buckets.count(bucket, &completed);
        }
        // Store the flag only if it is not set yet, so that the cores do not contend for it.
        if is_s3 && completed.status < 300 && !self.client_activity.load(Ordering::Relaxed) {
            self.client_activity.store(true, Ordering::Relaxed);
        }
    }

    /// Panics if called twice.
    pub fn set_traffic_counter(&self, counter: Arc<dyn TrafficCounter>) {
        assert!(self.traffic.set(counter).is_ok(), "the traffic counter is already set");
    }

    /// A flag that is set whenever an S3 request has succeeded. Background work reads it to slow down while clients are active.
    pub fn client_activity(&self) -> &Arc<AtomicBool> {
        &self.client_activity
    }

    pub fn register(&self, registry: &mut Registry) {
        let requests = "Completed requests by operation and status; operation \"none\" means rejected before the \
             operation was known";
        registry.register("requests", requests, self.requests.clone());
        registry.register("request_seconds", "Seconds until the response began, by operation", self.seconds.clone());
        registry.register("requests_in_flight", "Requests whose response has not begun", self.in_flight.clone());
        let received = "Bytes read from request bodies";
        registry.register("received_bytes", received, self.received_bytes.clone());
        let sent = "Declared bytes of response bodies";
        registry.register("sent_bytes", sent, self.sent_bytes.clone());
        self.limits.register(registry);
    }
}

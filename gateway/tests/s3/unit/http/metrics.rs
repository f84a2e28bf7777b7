//! Tests of `http::metrics`.

use std::time::Duration;

use cairn_gateway::CompletedRequest;
use cairn_gateway::http::metrics::RequestMetrics;
use prometheus_client::registry::Registry;

fn encoded(request_metrics: &RequestMetrics) -> String {
    let mut registry = Registry::with_prefix("cairn");
    request_metrics.register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    text
}

#[test]
fn requests_are_counted_by_operation_and_status() {
    let request_metrics = RequestMetrics::default();
    let completed = CompletedRequest {
        bucket: None,
        operation: Some("PutObject"),
        status: 200,
        latency: Duration::from_millis(3),
        received_bytes: 5,
        sent_bytes: 0,
    };
    request_metrics.record(completed);
    request_metrics.record(completed);
    request_metrics.record(CompletedRequest { operation: None, status: 403, sent_bytes: 7, ..completed });
    request_metrics.record(CompletedRequest { received_bytes: 2 << 20, ..completed });
    request_metrics.record(CompletedRequest { status: 503, received_bytes: 0, ..completed });
    assert!(request_metrics.client_activity().load(std::sync::atomic::Ordering::Relaxed));
    let text = encoded(&request_metrics);
    for line in [
        "cairn_requests_total{operation=\"PutObject\",status=\"200\"} 3",
        "cairn_requests_total{operation=\"none\",status=\"403\"} 1",
        "cairn_request_seconds_bucket{le=\"0.005\",operation=\"PutObject\"} 4",
        "cairn_request_seconds_bucket{le=\"0.0025\",operation=\"PutObject\"} 0",
        "cairn_received_bytes_total 2097167",
        "cairn_sent_bytes_total 7",
    ] {
        assert!(text.lines().any(|actual| actual == line), "{line} in\n{text}");
    }
}

#[test]
fn request_is_in_flight_until_guard_is_dropped() {
    let request_metrics = RequestMetrics::default();
    let (one, other) = (request_metrics.begin(), request_metrics.clone().begin());
    assert!(encoded(&request_metrics).contains("cairn_requests_in_flight 2"));
    drop((one, other));
    assert!(encoded(&request_metrics).contains("cairn_requests_in_flight 0"));
}

#[test]
fn only_the_oldest_buckets_are_counted_and_deleted_ones_make_room() {
    use cairn_core::BucketId;
    use cairn_gateway::{BUCKETS_WITH_METRICS_MAX, BucketTraffic};

    let (traffic, limit) = (BucketTraffic::default(), BUCKETS_WITH_METRICS_MAX as u64);
    let latency = Duration::ZERO;
    let request =
        CompletedRequest { operation: None, bucket: None, status: 404, latency, received_bytes: 0, sent_bytes: 0 };
    let requests = |ids: std::ops::RangeInclusive<u64>| -> Vec<u64> {
        traffic.read(&Vec::from_iter(ids.map(BucketId))).iter().map(|counters| counters.requests.get()).collect()
    };
    for id in (1..=2 * limit).rev() {
        traffic.count(BucketId(id), &request);
    }
    assert!(requests(1..=limit).iter().all(|count| *count == 1));
    assert_eq!(requests(2..=limit + 1).last(), Some(&0));
    traffic.count(BucketId(limit + 1), &request);
    assert_eq!(requests(2..=limit + 1).last(), Some(&1));
}

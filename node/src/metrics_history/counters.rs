//! Counts the gateway's requests between two samples, without a lock.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_gateway::{CompletedRequest, TrafficCounter};

use super::sample::{COUNTS, Count, LATENCY_BUCKETS, Sample, latency_bucket};

/// The latency of a request with a larger body is not recorded, because it depends mostly on the client.
const TIMED_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
pub struct Counters {
    counts: [AtomicU64; COUNTS],
    latency: [AtomicU64; LATENCY_BUCKETS],
}

impl Default for Counters {
    fn default() -> Self {
        Self { counts: Default::default(), latency: [const { AtomicU64::new(0) }; LATENCY_BUCKETS] }
    }
}

fn class(operation: &str) -> Count {
    match operation {
        "GetObject" | "HeadObject" | "GetObjectAttributes" | "Website" => Count::Reads,
        "PutObject" | "PostObject" | "CopyObject" | "UploadPart" | "UploadPartCopy" => Count::Writes,
        "CreateMultipartUpload" | "CompleteMultipartUpload" => Count::Writes,
        "DeleteObject" | "DeleteObjects" | "AbortMultipartUpload" => Count::Deletes,
        _ if operation.starts_with("List") => Count::Lists,
        _ => Count::Others,
    }
}

/// Whether the response only says that a bucket lacks a setting, such as a policy. S3 has no other way to ask that, and the console
/// asks it for every setting.
fn is_absent_setting(request: &CompletedRequest) -> bool {
    let operation = request.operation.unwrap_or_default();
    let reads_setting = operation.starts_with("GetBucket")
        || matches!(operation, "GetObjectLockConfiguration" | "GetPublicAccessBlock");
    reads_setting && request.status == 404 && request.bucket.is_some()
}

impl Counters {
    fn add(&self, count: Count, amount: u64) {
        if amount > 0 {
            self.counts[count as usize].fetch_add(amount, Ordering::Relaxed);
        }
    }

    /// Returns and resets the counts.
    pub(super) fn take(&self) -> Sample {
        let take = |counter: &AtomicU64| counter.swap(0, Ordering::Relaxed);
        let latency = (0..).zip(self.latency.iter().map(take)).filter(|(_, count)| *count > 0).collect();
        Sample { counts: self.counts.each_ref().map(take), latency, ..Sample::default() }
    }
}

impl TrafficCounter for Counters {
    fn count(&self, request: &CompletedRequest) {
        let operation = request.operation.unwrap_or_default();
        self.add(class(operation), 1);
        self.add(Count::ClientErrors, u64::from((400..500).contains(&request.status) && !is_absent_setting(request)));
        self.add(Count::ServerErrors, u64::from(request.status >= 500));
        self.add(Count::ReceivedBytes, request.received_bytes);
        // The response to a HEAD request declares the size of the object, but has no body.
        self.add(Count::SentBytes, if operation == "HeadObject" { 0 } else { request.sent_bytes });
        // `GetChanges` waits on purpose, so its latency is not recorded.
        if request.received_bytes <= TIMED_BYTES_MAX && operation != "GetChanges" {
            self.latency[latency_bucket(request.latency)].fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn absent_setting_is_no_error_unless_the_bucket_is_absent_too() {
        let request = |operation, bucket| CompletedRequest {
            operation: Some(operation),
            bucket,
            status: 404,
            latency: Duration::ZERO,
            received_bytes: 0,
            sent_bytes: 0,
        };
        let bucket = Some(cairn_core::BucketId(1));
        let requests = [request("GetBucketCors", bucket), request("GetBucketCors", None), request("GetObject", bucket)];
        assert_eq!(requests.each_ref().map(is_absent_setting), [true, false, false]);
    }

    #[test]
    fn each_request_is_counted_once_by_class_and_status() {
        let counters = Counters::default();
        for (operation, status) in [(Some("GetObject"), 200), (Some("HeadObject"), 404), (None, 503)] {
            let latency = Duration::from_millis(1);
            counters.count(&CompletedRequest {
                operation,
                bucket: None,
                status,
                latency,
                received_bytes: 1,
                sent_bytes: 10,
            });
        }
        assert_eq!(counters.take().counts, [2, 0, 0, 0, 1, 1, 1, 3, 20]);
        assert_eq!(counters.take(), Sample::default());
    }
}

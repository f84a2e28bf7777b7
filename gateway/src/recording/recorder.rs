//! Follows a request from its head to its last byte, and hands its record to the consumers.

use core::pin::Pin;
use core::task::{Context, Poll};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::request::RequestScope;
use cairn_core::share::Share;
use cairn_core::spans::Traces;
use cairn_core::{BucketId, BucketName, Clock, MonotonicTime, WallTime};
use cairn_metadata::query;
use cairn_objects::transfer::{self, Transfer};
use http::{HeaderMap, HeaderValue, Method, Request, Version, header};
use http_body::{Body as _, Frame, SizeHint};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use s3s::{Body, HttpResponse};

use crate::authz::Authorizer;
use crate::http::body::BodyMonitor;
use crate::http::headers::{content_length, text};
use crate::http::host::Hosts;
use crate::http::metrics;
use crate::http::peer::Peer;
use crate::http::request_id::RequestId;
use crate::http::request_notes::{LoggedBucket, Notes};
use crate::protocol::error_document::RequestSummary;
use crate::recording::bucket_logs::BucketLogs;
use crate::recording::log_line::{self, LogDetails};
use crate::recording::record::{
    self, KEY_BYTES_MAX, NAME_BYTES_MAX, NO_RESPONSE, REASON_BYTES_MAX, RequestObserver, RequestRecord, bounded,
};
use crate::recording::running::{Entry, Registration, RunningRequests};
use crate::recording::sampler::{SampledRequest, TraceSampler};

/// A response shorter than this fits in the socket buffer, so its request does not count as running while it is sent.
const LONG_RESPONSE_BYTES: u64 = 128 * 1024;

#[derive(Debug)]
pub struct Recorder {
    pub observers: Vec<Arc<dyn RequestObserver>>,
    pub sampler: Option<Arc<dyn TraceSampler>>,
    pub bucket_logs: BucketLogs,
    pub running: Arc<RunningRequests>,
    /// Finds the logging configuration for a request that failed before it was authorized.
    pub authorizer: Authorizer,
    pub hosts: Hosts,
    pub clock: Arc<dyn Clock>,
}

/// The parts of a request's head that its record needs. Copying them allocates nothing.
#[derive(Debug, Clone)]
struct Head {
    id: RequestId,
    started: MonotonicTime,
    version: Version,
    peer: Option<Peer>,
    user_agent: Option<HeaderValue>,
    referer: Option<HeaderValue>,
    /// The signature version of the `Authorization` header, if there is one.
    header_signature: Option<&'static str>,
}

/// A request that has no response yet. If it is dropped in that state, the request is recorded as aborted: a client must not be
/// able to hide a write by disconnecting.
#[derive(Debug)]
pub struct Recording<'r> {
    recorder: &'r Arc<Recorder>,
    summary: &'r RequestSummary,
    monitor: &'r BodyMonitor,
    notes: Arc<Mutex<Notes>>,
    /// Taken when the request ends.
    head: Option<Head>,
    registration: Option<Registration>,
    sampled: Option<Box<dyn SampledRequest>>,
}

impl Recorder {
    pub fn begin<'r>(
        self: &'r Arc<Self>,
        request: &Request<Body>,
        summary: &'r RequestSummary,
        monitor: &'r BodyMonitor,
        transfer: Arc<Transfer>,
        id: RequestId,
        started: MonotonicTime,
    ) -> Recording<'r> {
        let headers = request.headers();
        let version = |value: &HeaderValue| if value.as_bytes().starts_with(b"AWS4") { "SigV4" } else { "SigV2" };
        let head = Head {
            id,
            started,
            version: request.version(),
            peer: request.extensions().get().copied(),
            user_agent: headers.get(header::USER_AGENT).cloned(),
            referer: headers.get(header::REFERER).cloned(),
            header_signature: headers.get(header::AUTHORIZATION).map(version),
        };
        let sampled = self
            .sampler
            .as_ref()
            .and_then(|sampler| sampler.sample(headers, head.peer.is_some_and(|peer| peer.secure)));
        let is_recorded = sampled.is_some() || self.is_observed();
        let notes = Arc::new(Mutex::new(Notes { is_recorded, ..Notes::default() }));
        let source = head.peer.map(|peer| peer.address.to_canonical());
        let entry = Entry { id, started, source, summary: summary.clone(), notes: Arc::clone(&notes), transfer };
        let registration = Some(self.running.register(entry));
        Recording { recorder: self, summary, monitor, notes, head: Some(head), registration, sampled }
    }

    fn is_observed(&self) -> bool {
        self.observers.iter().any(|observer| observer.is_active())
    }

    fn find_logged(&self, summary: &RequestSummary) -> Option<Arc<LoggedBucket>> {
        let name = BucketName::new(summary.target(&self.hosts).0?).ok()?;
        let view = self.authorizer.client.read_stale();
        // Ignore an unreadable bucket row. Logging is best effort, and requests that need the row report the error.
        let (id, row) = query::bucket_by_name(&view, &name).ok()??;
        self.authorizer.configs.logged(&view, id, &row)
    }

    pub fn register(&self, registry: &mut Registry) {
        let dropped = Family::<[(&'static str, &'static str); 1], Counter>::default();
        let observers = self.observers.iter().map(|observer| (observer.name(), observer.dropped()));
        for (consumer, count) in observers.chain([("bucket_logging", self.bucket_logs.dropped())]) {
            dropped.get_or_create(&[("consumer", consumer)]).inc_by(count);
        }
        registry.register("request_records_dropped", "Request records that a slow or failing consumer lost", dropped);
        if let Some(sampler) = &self.sampler {
            sampler.register(registry);
        }
    }
}

impl Recording<'_> {
    /// The scope in which the request must be handled.
    pub fn scope(&self, transfer: Arc<Transfer>) -> RequestScope {
        RequestScope {
            id: self.head.as_ref().map(|head| head.id),
            traces: self.sampled.as_ref().map_or_else(Traces::default, |sampled| Arc::clone(sampled.log()).into()),
            notes: Some(Arc::<Mutex<Notes>>::clone(&self.notes)),
            ..transfer::scope(transfer)
        }
    }

    /// The bucket that the request is for, once it has been found.
    pub fn bucket(&self) -> Option<BucketId> {
        self.notes.lock().bucket
    }

    /// Records the request when the body of `response` has been written or dropped.
    pub fn finish(mut self, response: HttpResponse) -> HttpResponse {
        let has_body = !response.body().is_end_stream() && self.summary.method != Method::HEAD;
        let declared = content_length(response.headers()).unwrap_or_else(|| response.body().size_hint().lower());
        let registration = self.registration.take().filter(|_| has_body && declared >= LONG_RESPONSE_BYTES);
        // `end` takes the notes. Put the principal back afterwards, because the list of running requests still needs it.
        let principal = registration.as_ref().and_then(|_| self.notes.lock().principal.clone());
        let mut pending = self.end(response.status().as_u16());
        self.notes.lock().principal = principal;
        if let Some(pending) = &mut pending {
            pending.details.object_size = object_size(&pending.record, response.headers());
            let transfer = transfer::current().filter(|_| has_body);
            pending.body = transfer.map(|transfer| (transfer.bytes(), declared, transfer));
        }
        if !has_body || (pending.is_none() && registration.is_none()) {
            return response;
        }
        response
            .map(|body| Body::http_body_unsync(Attached { inner: body, pending: Arc::new((registration, pending)) }))
    }

    /// Builds the record, unless no consumer wants it.
    fn end(&mut self, status: u16) -> Option<PendingRecord> {
        let head = self.head.take()?;
        let recorder = self.recorder;
        // The code below runs in the request's scope and may write a note, so the notes are moved out of their lock.
        let mut notes = std::mem::take(&mut *self.notes.lock());
        let label = self.monitor.operation();
        if label == Some(metrics::HEALTH) {
            return None;
        }
        if status >= 400 && !notes.is_resolved && !notes.is_website {
            notes.logged = recorder.find_logged(self.summary);
        }
        let sampled = self.sampled.take();
        if notes.logged.is_none() && notes.logged_sources.is_empty() && sampled.is_none() && !recorder.is_observed() {
            return None;
        }
        let (bucket, key) = match notes.target.take() {
            Some((bucket, key)) => (Some(bucket), key),
            None if notes.is_website => (None, None),
            None => self.summary.target(&recorder.hosts),
        };
        let bucket = bucket.filter(|bucket| BucketName::new(bucket.as_str()).is_ok());
        let (error_code, reason) = error_code_and_reason(&mut notes, status, self.summary);
        let (action, resource) = notes.identity_action.take().unzip();
        let header = |value: &HeaderValue| bounded(&String::from_utf8_lossy(value.as_bytes()), NAME_BYTES_MAX);
        let access_key = notes.principal.as_ref().and_then(|principal| principal.access_key());
        let latency = recorder.clock.elapsed().since(head.started);
        let record = RequestRecord {
            time: WallTime(recorder.clock.wall().as_millis().saturating_sub(latency.as_millis() as u64)),
            id: head.id,
            source: head.peer.map(|peer| peer.address.to_canonical()),
            caller: notes.principal.as_ref().map(Into::into),
            share: match notes.principal.as_ref().filter(|principal| principal.account().is_some()) {
                Some(principal) => principal.share(),
                None => Share::ANONYMOUS.at(head.peer.map(|peer| peer.address.into())),
            },
            access_key: access_key.or(notes.access_key.as_deref()).map(|key| bounded(key, NAME_BYTES_MAX)),
            operation: notes
                .operation
                .as_deref()
                .or(action.as_deref())
                .or(label)
                .map(|name| bounded(name, NAME_BYTES_MAX)),
            method: bounded(self.summary.method.as_str(), 16),
            path: bounded(self.summary.uri.path(), KEY_BYTES_MAX),
            key: key.filter(|_| bucket.is_some()).map(|key| bounded(&key, KEY_BYTES_MAX)),
            bucket,
            resource: resource.map(|arn| bounded(&arn, KEY_BYTES_MAX)),
            status,
            error_code,
            reason,
            denied_action: notes.denied.as_ref().map(|(action, _)| bounded(action, NAME_BYTES_MAX)),
            denied_resource: notes.denied.as_ref().map(|(_, resource)| bounded(resource, REASON_BYTES_MAX)),
            duration: Duration::ZERO,
            received_bytes: self.monitor.received_bytes(),
            sent_bytes: 0,
            aborted: status == NO_RESPONSE,
            user_agent: head.user_agent.as_ref().map(header),
        };
        let details = LogDetails {
            uri: self.summary.uri.clone(),
            version: head.version,
            host: self.summary.host.as_ref().map(header),
            referer: head.referer.as_ref().map(header),
            header_signature: head.header_signature,
            is_copy: self.summary.is_copy,
            acl_required: notes.acl_required,
            latency,
            object_size: None,
        };
        let recorder = Arc::clone(recorder);
        Some(PendingRecord { recorder, record, details, notes, sampled, started: head.started, body: None })
    }
}

impl Drop for Recording<'_> {
    fn drop(&mut self) {
        drop(self.end(NO_RESPONSE));
    }
}

/// Returns the error code and the reason for the record. Only a request that was denied or got a 503 has a reason.
fn error_code_and_reason(notes: &mut Notes, status: u16, request: &RequestSummary) -> (Option<String>, Option<String>) {
    let (error_code, message) = notes.error_document.as_ref().map(record::parse_error).unwrap_or_default();
    let error_code = error_code.or(notes.error_code.take().filter(|_| status >= 400));
    // Cairn notes the code of its own refusals, but s3s sends no error document for a HEAD. An unauthenticated 403 without a code
    // therefore means that s3s rejected the signature.
    let is_refused_by_s3s = status == 403 && request.method == Method::HEAD && notes.principal.is_none();
    let is_wrong_signature = error_code.as_ref().map_or(is_refused_by_s3s, |code| code == "SignatureDoesNotMatch");
    let reason = match notes.denial.as_deref().map(|denial| bounded(denial, REASON_BYTES_MAX)) {
        Some(first) if notes.denials > 1 => Some(format!("{first} (and {} more denials)", notes.denials - 1)),
        Some(only) => Some(only),
        None if is_wrong_signature => Some(bounded(&request.signature_hint(), REASON_BYTES_MAX)),
        None => message.or_else(|| error_code.clone()).filter(|_| matches!(status, 401 | 403 | 503)),
    };
    (error_code, reason)
}

/// The size of the object that a successful request read or wrote.
fn object_size(record: &RequestRecord, headers: &HeaderMap) -> Option<u64> {
    match record.operation.as_deref().filter(|_| record.status < 300)? {
        "GetObject" | "HeadObject" => match text(headers, "content-range") {
            Some(range) => range.rsplit('/').next()?.parse().ok(),
            None => content_length(headers),
        },
        "PutObject" | "UploadPart" => {
            text(headers, "x-amz-object-size").map_or(Some(record.received_bytes), |size| size.parse().ok())
        }
        _ => None,
    }
}

/// A record that is completed and published when it is dropped.
struct PendingRecord {
    recorder: Arc<Recorder>,
    record: RequestRecord,
    details: LogDetails,
    notes: Notes,
    sampled: Option<Box<dyn SampledRequest>>,
    started: MonotonicTime,
    /// For a response with a body: the transfer's byte count before the body, the body's declared length, and the transfer.
    body: Option<(u64, u64, Arc<Transfer>)>,
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        let Self { recorder, record, details, notes, sampled, started, body } = self;
        record.duration = recorder.clock.elapsed().since(*started);
        if let Some((before, declared, transfer)) = body {
            record.sent_bytes = transfer.bytes() - *before;
            record.aborted = record.sent_bytes < *declared;
        }
        log_line::for_each(record, details, notes, &mut |bucket, line| {
            recorder.bucket_logs.append(bucket, record.share, record.time, line);
        });
        if let Some(sampled) = sampled.take() {
            sampled.finish(record, &recorder.authorizer.client);
        }
        let mut shared = None;
        for observer in recorder.observers.iter().filter(|observer| observer.is_active()) {
            observer.observe(shared.get_or_insert_with(|| Arc::new(record.clone())));
        }
    }
}

/// A response body or one of its frames, with a reference that keeps the record pending. Frames need their own reference, because
/// they can still be in the connection's send queue after the body is dropped.
struct Attached<T> {
    inner: T,
    pending: Arc<(Option<Registration>, Option<PendingRecord>)>,
}

impl AsRef<[u8]> for Attached<Bytes> {
    fn as_ref(&self) -> &[u8] {
        &self.inner
    }
}

impl http_body::Body for Attached<Body> {
    type Data = Bytes;
    type Error = <Body as http_body::Body>::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        let attach = |inner: Bytes| Bytes::from_owner(Attached { inner, pending: Arc::clone(&self.pending) });
        polled.map_ok(|frame| frame.map_data(attach))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

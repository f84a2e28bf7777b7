//! Monitors a request body between hyper and s3s.
//!
//! ```text
//! hyper -> MonitoredBody (timeouts, truncation, digests of XML bodies) -> s3s (signatures, aws-chunked) -> operation
//! ```
//!
//! s3s verifies signatures and decodes `aws-chunked`, but it reports every failure of an XML body as an internal error
//! and never checks its digests. The real cause is therefore recorded in a [`BodyMonitor`], which the code that builds
//! the response reads.

pub mod document;
pub mod paced;
pub mod xml;

use core::pin::Pin;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::task::{Context, Poll};
use std::error::Error;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_objects::ReadAborted;
use cairn_objects::budget::Reservation;
use cairn_objects::checksum::{BodyHasher, ChecksumError, ExpectedDigests};
use cairn_objects::transfer::Transfer;
use http_body::{Body, Frame, SizeHint};
use s3s::BodySizeLimitExceeded;
use s3s::stream::aws_chunked_stream::AwsChunkedStreamError;
use s3s::stream::upload_stream::UploadStreamError;
use sha2::{Digest as _, Sha256};

use self::document::DocumentLimits;
use crate::http::rate_limit::Pacer;

/// A frame shorter than this is copied, unless it ends the body. Otherwise each small frame would keep a whole read buffer alive
/// while its reader collects frames, as s3s does for a signed chunk.
const SHARED_FRAME_BYTES_MIN: usize = 1024;

/// After this many frames of one signed chunk, even long frames are copied. A client could otherwise pad its frames so that each
/// keeps a separate read buffer alive.
const SHARED_CHUNK_FRAMES_MAX: u64 = 2;

/// The limit on the frames of one signed chunk, because s3s keeps about 70 bytes for each. A chunk of maximum size that arrives
/// in TCP segments of 536 bytes needs about half as many.
const CHUNK_FRAMES_MAX: u64 = 4096;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// The body or the connection ended before the declared length. The client should retry.
    #[error("the body ended early")]
    Incomplete,
    #[error("the body is longer than declared")]
    Overlong,
    /// It timed out, or was evicted because another client needed its memory. The client sends it again.
    #[error("the body arrived too slowly")]
    TooSlow,
    /// No memory became free for it in time. The client sends it again later.
    #[error(
        "the caller's share of this node's memory is in use; send fewer requests at once, or ask the operator to raise --memory"
    )]
    OutOfMemory,
    #[error("the body is too large")]
    TooLarge,
    /// Smaller than the POST policy allows.
    #[error("the body is too small")]
    TooSmall,
    /// The multipart framing after the file of a POST form is invalid.
    #[error("the form is malformed")]
    Form,
    #[error("the document has a CDATA section")]
    Cdata,
    #[error("the XML is malformed")]
    Xml,
    #[error("the body does not match x-amz-content-sha256")]
    Sha256,
    #[error("the signature of a chunk does not match")]
    ChunkSignature,
    #[error("the aws-chunked framing is malformed")]
    Framing,
    /// It does not match `Content-MD5` or an `x-amz-checksum-*` header.
    #[error(transparent)]
    Digest(#[from] ChecksumError),
}

impl BodyError {
    /// Finds the cause in the source chain of an error from a body stream.
    pub fn classify(error: &(dyn Error + 'static)) -> Self {
        let mut at = Some(error);
        while let Some(error) = at {
            if let Some(body_error) = error.downcast_ref::<Self>() {
                return body_error.clone();
            }
            if let Some(body_error) = error.downcast_ref::<AwsChunkedStreamError>().and_then(Self::from_chunked_error) {
                return body_error;
            }
            match error.downcast_ref::<UploadStreamError>() {
                Some(UploadStreamError::Sha256Mismatch) => return Self::Sha256,
                Some(UploadStreamError::LengthMismatch) => return Self::Overlong,
                Some(UploadStreamError::Incomplete) => return Self::Incomplete,
                Some(UploadStreamError::Underlying(_)) | None => {}
            }
            // The body of a copy is a read of the source object, which can be evicted to free memory.
            if matches!(error.downcast_ref(), Some(ReadAborted::Evicted)) {
                return Self::OutOfMemory;
            }
            if error.is::<BodySizeLimitExceeded>() {
                return Self::TooLarge;
            }
            at = error.source();
        }
        // Any other error comes from the connection: it was closed, or its HTTP framing was invalid.
        Self::Incomplete
    }

    fn from_chunked_error(error: &AwsChunkedStreamError) -> Option<Self> {
        match error {
            AwsChunkedStreamError::Underlying(_) => None,
            AwsChunkedStreamError::SignatureMismatch => Some(Self::ChunkSignature),
            AwsChunkedStreamError::Incomplete => Some(Self::Incomplete),
            AwsChunkedStreamError::LengthMismatch => Some(Self::Overlong),
            AwsChunkedStreamError::ChunkDataTooLarge(..) => Some(Self::TooLarge),
            AwsChunkedStreamError::FormatError
            | AwsChunkedStreamError::ChunkMetaTooLarge(..)
            | AwsChunkedStreamError::TrailersTooLarge(..)
            | AwsChunkedStreamError::TooManyTrailerHeaders(..) => Some(Self::Framing),
        }
    }
}

/// State of a request body, shared by the body, the access check and the response path.
#[derive(Debug, Default)]
pub struct BodyMonitor {
    /// What an XML body must match. Set once the request is authorised, before anything is read.
    expected: Mutex<Option<Expected>>,
    body_error: OnceLock<BodyError>,
    /// Whether all of it was read, or there was nothing to read.
    ended: AtomicBool,
    /// Set if the body is parsed as a whole.
    document: OnceLock<DocumentLimits>,
    is_upload: AtomicBool,
    /// The value of `received` when s3s last yielded decoded upload data. Unset if s3s does not decode the body.
    decoded_at: OnceLock<AtomicU64>,
    /// The frames that have arrived since `decoded_at`.
    undecoded_frames: AtomicU64,
    /// The size and the reservation of the memory for parsing the body. It is held as long as the request lives.
    memory: OnceLock<(u64, Reservation)>,
    query_call: OnceLock<QueryCall>,
    received: AtomicU64,
    operation: OnceLock<&'static str>,
    /// Set once the request has been counted against a rate limit.
    pacer: OnceLock<Pacer>,
}

/// Whether a request to IAM or STS only reads, and so may be executed again. The HTTP method does not show that.
#[derive(Debug)]
pub enum QueryCall {
    /// A read, with its request body, which is needed to execute it again.
    Read(Bytes),
    Write,
}

#[derive(Debug)]
struct Expected {
    expected_digests: ExpectedDigests,
    sha256: Option<[u8; 32]>,
    length_max: u64,
}

impl BodyMonitor {
    /// Sets the digests and the maximum length that the body must satisfy.
    pub fn expect(&self, expected_digests: ExpectedDigests, sha256: Option<[u8; 32]>, length_max: u64) {
        let expected = Expected { expected_digests, sha256, length_max };
        *self.expected.lock() = Some(expected);
    }

    /// Declares that the body is parsed as a whole. Memory is reserved for it as it arrives.
    pub fn buffer(&self, document: DocumentLimits) {
        // If the body has ended, do nothing. This happens when a read is executed again (see `buffered`).
        assert!(self.has_ended() || self.document.set(document).is_ok(), "a body is declared a document once");
    }

    /// Declares that the body is streamed to a reader that reserves its own memory.
    pub fn stream(&self) {
        self.is_upload.store(true, Ordering::Relaxed);
    }

    fn is_upload(&self) -> bool {
        self.is_upload.load(Ordering::Relaxed) && self.document.get().is_none()
    }

    /// Records that s3s has started to decode an upload's body, or has yielded a decoded piece of that body.
    pub fn record_decoded(&self) {
        self.decoded_at.get_or_init(AtomicU64::default).store(self.received_bytes(), Ordering::Relaxed);
        self.undecoded_frames.store(0, Ordering::Relaxed);
    }

    fn undecoded_bytes(&self) -> u64 {
        self.decoded_at.get().map_or(0, |at| self.received_bytes() - at.load(Ordering::Relaxed))
    }

    /// Holds a reservation until the response has been sent.
    fn hold(&self, bytes: u64, memory: Reservation) {
        let held = self.memory.set((bytes, memory));
        assert!(held.is_ok(), "a request reserves memory for its body once");
    }

    pub fn held_bytes(&self) -> u64 {
        self.memory.get().map_or(0, |(bytes, _)| *bytes)
    }

    pub fn set_query_call(&self, call: QueryCall) {
        let _first = self.query_call.set(call);
    }

    pub fn query_call(&self) -> Option<&QueryCall> {
        self.query_call.get()
    }

    /// Records the operation. The first call wins, so that an internal subrequest is counted under the client's
    /// operation.
    pub fn set_operation(&self, operation: &'static str) {
        let _first = self.operation.set(operation);
    }

    /// `None` if the request failed before its operation was known.
    pub fn operation(&self) -> Option<&'static str> {
        self.operation.get().copied()
    }

    /// Records that the request was counted against its rate limits. The first call wins.
    pub fn set_pacer(&self, pacer: Pacer) {
        let _first = self.pacer.set(pacer);
    }

    pub fn is_rate_limited(&self) -> bool {
        self.pacer.get().is_some()
    }

    /// The pacer that limits the bandwidth of this request. `None` if no limit on bytes per second applies.
    pub fn pacer(&self) -> Option<&Pacer> {
        self.pacer.get().filter(|pacer| pacer.limits_bytes())
    }

    pub fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    /// Whether the body was fully read. Unread bytes prevent reuse of the connection.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    pub fn error(&self) -> Option<&BodyError> {
        self.body_error.get()
    }
}

struct DigestCheck {
    expected: Expected,
    hasher: BodyHasher,
    sha256: Sha256,
}

impl DigestCheck {
    fn verify(self) -> Result<(), BodyError> {
        if self.expected.sha256.is_some_and(|sha256| sha256[..] != self.sha256.finalize()[..]) {
            return Err(BodyError::Sha256);
        }
        let verified = self.expected.expected_digests.verify(&self.hasher.finish(), None);
        verified.map(drop).map_err(BodyError::Digest)
    }
}

/// A body that reports its progress and errors to a [`BodyMonitor`].
pub struct MonitoredBody<B> {
    inner: B,
    monitor: Arc<BodyMonitor>,
    declared: Option<u64>,
    received: u64,
    has_started: bool,
    has_chunk_memory: bool,
    digest_check: Option<Box<DigestCheck>>,
    transfer: Arc<Transfer>,
}

impl<B> core::fmt::Debug for MonitoredBody<B> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "MonitoredBody({} of {:?} bytes)", self.received, self.declared)
    }
}

impl<B: Body<Data = Bytes>> MonitoredBody<B> {
    /// Progress is reported to `transfer`, and the body fails when that is cancelled.
    pub fn new(inner: B, monitor: Arc<BodyMonitor>, transfer: Arc<Transfer>) -> Self {
        let declared = inner.size_hint().exact();
        Self {
            inner,
            monitor,
            declared,
            received: 0,
            has_started: false,
            has_chunk_memory: false,
            digest_check: None,
            transfer,
        }
    }

    fn begin(&mut self) -> Result<(), BodyError> {
        self.has_started = true;
        let expected = self.monitor.expected.lock().take();
        let Some(expected) = expected else { return Ok(()) };
        if self.declared.is_some_and(|declared| declared > expected.length_max) {
            return Err(BodyError::TooLarge);
        }
        let hasher = BodyHasher::new(&expected.expected_digests);
        self.digest_check = Some(Box::new(DigestCheck { expected, hasher, sha256: Sha256::new() }));
        // An empty body yields no frame that would trigger verification.
        if self.declared == Some(0) { self.verify_digests() } else { Ok(()) }
    }

    fn verify_digests(&mut self) -> Result<(), BodyError> {
        self.digest_check.take().map_or(Ok(()), |digest_check| digest_check.verify())
    }

    fn on_data(&mut self, data: &Bytes) -> Result<(), BodyError> {
        self.transfer.advance(data.len());
        self.received += data.len() as u64;
        self.monitor.received.store(self.received, Ordering::Relaxed);
        if self.declared.is_some_and(|declared| self.received > declared) {
            return Err(BodyError::Overlong);
        }
        if self.monitor.decoded_at.get().is_some()
            && self.monitor.undecoded_frames.fetch_add(1, Ordering::Relaxed) >= CHUNK_FRAMES_MAX
        {
            return Err(BodyError::Framing);
        }
        if self.declared == Some(self.received) {
            self.monitor.end();
        }
        let Some(digest_check) = &mut self.digest_check else { return Ok(()) };
        if self.received > digest_check.expected.length_max {
            return Err(BodyError::TooLarge);
        }
        digest_check.hasher.update(data);
        digest_check.sha256.update(data);
        // Verify with the last bytes, because a reader that knows the length never polls for the end of the stream.
        if self.declared == Some(self.received) { self.verify_digests() } else { Ok(()) }
    }

    fn record(&self, body_error: BodyError) -> BodyError {
        // Keep the first error. Later ones are consequences of it.
        let _ = self.monitor.body_error.set(body_error.clone());
        body_error
    }

    fn fail(&self, body_error: BodyError) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Poll::Ready(Some(Err(self.record(body_error))))
    }

    fn detached(&self, data: Bytes) -> Bytes {
        let is_early = self.monitor.undecoded_frames.load(Ordering::Relaxed) <= SHARED_CHUNK_FRAMES_MAX;
        let shared = (is_early && data.len() >= SHARED_FRAME_BYTES_MIN) || self.declared == Some(self.received);
        if shared { data } else { Bytes::copy_from_slice(&data) }
    }
}

impl<B> Body for MonitoredBody<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Error + 'static,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        if !this.has_started
            && let Err(body_error) = this.begin()
        {
            return this.fail(body_error);
        }
        this.transfer.set_waiting(false);
        match Pin::new(&mut this.inner).poll_frame(cx) {
            Poll::Pending if this.transfer.wait_for_body(cx.waker()) => Poll::Pending,
            Poll::Pending => this.fail(BodyError::TooSlow),
            Poll::Ready(Some(Ok(frame))) => match frame.data_ref().map_or(Ok(()), |data| this.on_data(data)) {
                Ok(()) => Poll::Ready(Some(Ok(frame.map_data(|data| this.detached(data))))),
                Err(body_error) => this.fail(body_error),
            },
            Poll::Ready(Some(Err(error))) => {
                tracing::debug!(%error, received = this.received, "request body was interrupted");
                this.fail(BodyError::Incomplete)
            }
            Poll::Ready(None) => {
                if this.declared.is_some_and(|declared| this.received < declared) {
                    return this.fail(BodyError::Incomplete);
                }
                this.monitor.end();
                match this.verify_digests() {
                    Ok(()) => Poll::Ready(None),
                    Err(body_error) => this.fail(body_error),
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.has_started && self.digest_check.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

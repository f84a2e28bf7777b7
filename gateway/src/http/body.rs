//! A request's body on its way in, watched from outside s3s.
//!
//! ```text
//! hyper -> WatchedBody (timeouts, early ends, digests of XML bodies) -> s3s (signatures, aws-chunked) -> operation
//! ```
//!
//! s3s verifies signatures and decodes `aws-chunked`, but turns whatever goes wrong with an XML body into an internal
//! error and never checks its digests. So the body is watched below s3s, and what was found is told to whoever answers,
//! through the [`BodyMonitor`] that both hold.

pub mod document;

use core::pin::Pin;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use core::task::{Context, Poll};
use std::error::Error;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use cairn_objects::budget::Reservation;
use cairn_objects::checksum::{BodyHasher, ChecksumError, ExpectedDigests};
use cairn_objects::transfer::Transfer;
use http_body::{Body, Frame, SizeHint};
use s3s::BodySizeLimitExceeded;
use s3s::stream::aws_chunked_stream::AwsChunkedStreamError;
use s3s::stream::upload_stream::UploadStreamError;
use sha2::{Digest as _, Sha256};

use self::document::DocumentLimits;

/// Shorter frames from the middle of a body are copied. Each would keep a whole read buffer alive for as long as its reader
/// collects frames, as s3s does for a signed chunk.
const SHARED_FRAME_BYTES_MIN: usize = 1024;

/// What is wrong with a body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BodyError {
    /// It ended before its declared length, or the connection did. The client sends it again.
    #[error("the body ended early")]
    Incomplete,
    /// It is longer than declared. The client mends its framing.
    #[error("the body is longer than declared")]
    Overlong,
    /// It timed out, or was evicted because another client needed its memory. The client sends it again.
    #[error("the body arrived too slowly")]
    TooSlow,
    /// No memory became free for it in time. The client sends it again later.
    #[error("no memory became free for the body")]
    OutOfMemory,
    /// More than one operation takes.
    #[error("the body is too large")]
    TooLarge,
    /// Less than the policy of its form demands.
    #[error("the body is too small")]
    TooSmall,
    /// A form that is none behind its file.
    #[error("the form is malformed")]
    Form,
    /// It does not match `x-amz-content-sha256`.
    #[error("the body does not match x-amz-content-sha256")]
    Sha256,
    /// A chunk or a trailer carries a wrong signature.
    #[error("the signature of a chunk does not match")]
    ChunkSignature,
    /// `aws-chunked` framing that is none.
    #[error("the aws-chunked framing is malformed")]
    Framing,
    /// It does not match `Content-MD5` or an `x-amz-checksum-*` header.
    #[error(transparent)]
    Digest(#[from] ChecksumError),
}

impl BodyError {
    /// Finds what is wrong in an error that came out of a body stream, however deep it stands.
    pub fn classify(error: &(dyn Error + 'static)) -> Self {
        let mut at = Some(error);
        while let Some(error) = at {
            if let Some(fault) = error.downcast_ref::<Self>() {
                return fault.clone();
            }
            if let Some(fault) = error.downcast_ref::<AwsChunkedStreamError>().and_then(Self::of_chunks) {
                return fault;
            }
            match error.downcast_ref::<UploadStreamError>() {
                Some(UploadStreamError::Sha256Mismatch) => return Self::Sha256,
                Some(UploadStreamError::LengthMismatch) => return Self::Overlong,
                Some(UploadStreamError::Incomplete) => return Self::Incomplete,
                Some(UploadStreamError::Underlying(_)) | None => {}
            }
            if error.is::<BodySizeLimitExceeded>() {
                return Self::TooLarge;
            }
            at = error.source();
        }
        // What is left comes from the connection: it is gone, or it broke HTTP's own framing.
        Self::Incomplete
    }

    fn of_chunks(error: &AwsChunkedStreamError) -> Option<Self> {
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

/// What is known about a body, shared by the body, the access check and whoever answers.
#[derive(Debug, Default)]
pub struct BodyMonitor {
    /// What an XML body must match. Set once the request is authorised, before anything is read.
    expected: Mutex<Option<Expected>>,
    fault: OnceLock<BodyError>,
    /// Whether all of it was read, or there was nothing to read.
    ended: AtomicBool,
    /// Set if the body is parsed as a whole.
    document: OnceLock<DocumentLimits>,
    /// The memory of a body that is kept whole, for as long as its request lives.
    memory: OnceLock<Reservation>,
    /// How many bytes were read.
    received: AtomicU64,
    /// What S3 calls the operation, once that is known.
    operation: OnceLock<&'static str>,
}

#[derive(Debug)]
struct Expected {
    expected_digests: ExpectedDigests,
    sha256: Option<[u8; 32]>,
    length_max: u64,
}

impl BodyMonitor {
    /// Demands that the body match these digests and be no longer than this.
    pub fn expect(&self, expected_digests: ExpectedDigests, sha256: Option<[u8; 32]>, length_max: u64) {
        let expected = Expected { expected_digests, sha256, length_max };
        *self.expected.lock().unwrap_or_else(PoisonError::into_inner) = Some(expected);
    }

    /// Declares that the body is parsed as a whole. Memory is reserved for it as it arrives.
    pub fn buffer(&self, document: DocumentLimits) {
        assert!(self.document.set(document).is_ok(), "a body is declared a document once");
    }

    /// Keeps memory until the request has been answered.
    fn hold(&self, memory: Reservation) {
        let held = self.memory.set(memory);
        assert!(held.is_ok(), "a request reserves memory for its body once");
    }

    /// Says which operation it is that the body belongs to. The first one stays: what is answered by way of a second one was
    /// asked for under the first's name.
    pub fn set_operation(&self, operation: &'static str) {
        let _first = self.operation.set(operation);
    }

    /// The operation, where the request came so far that it is known.
    pub fn operation(&self) -> Option<&'static str> {
        self.operation.get().copied()
    }

    /// How many bytes were read.
    pub fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// There is nothing more to read.
    pub fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    /// Whether all of the body was read. What was not stands in the connection's way.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Acquire)
    }

    /// What was wrong with the body, if anything was.
    pub fn error(&self) -> Option<&BodyError> {
        self.fault.get()
    }
}

/// The digests of a short body, computed while it passes.
struct Running {
    expected: Expected,
    hasher: BodyHasher,
    sha256: Sha256,
}

impl Running {
    fn verdict(self) -> Result<(), BodyError> {
        if self.expected.sha256.is_some_and(|sha256| sha256[..] != self.sha256.finalize()[..]) {
            return Err(BodyError::Sha256);
        }
        let verified = self.expected.expected_digests.verify(&self.hasher.finish(), None);
        verified.map(drop).map_err(BodyError::Digest)
    }
}

/// A body that is watched.
pub struct MonitoredBody<B> {
    inner: B,
    watch: Arc<BodyMonitor>,
    declared: Option<u64>,
    received: u64,
    begun: bool,
    running: Option<Box<Running>>,
    transfer: Arc<Transfer>,
}

impl<B> core::fmt::Debug for MonitoredBody<B> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "WatchedBody({} of {:?} bytes)", self.received, self.declared)
    }
}

impl<B: Body<Data = Bytes>> MonitoredBody<B> {
    /// Watches a body. Its progress is reported to `transfer`, and it fails when that is cancelled.
    pub fn new(inner: B, watch: Arc<BodyMonitor>, transfer: Arc<Transfer>) -> Self {
        let declared = inner.size_hint().exact();
        Self { inner, watch, declared, received: 0, begun: false, running: None, transfer }
    }

    fn begin(&mut self) -> Result<(), BodyError> {
        self.begun = true;
        let expected = self.watch.expected.lock().unwrap_or_else(PoisonError::into_inner).take();
        let Some(expected) = expected else { return Ok(()) };
        if self.declared.is_some_and(|declared| declared > expected.length_max) {
            return Err(BodyError::TooLarge);
        }
        let hasher = BodyHasher::new(&expected.expected_digests);
        self.running = Some(Box::new(Running { expected, hasher, sha256: Sha256::new() }));
        // A body of no bytes never yields a frame that could be judged.
        if self.declared == Some(0) { self.judge() } else { Ok(()) }
    }

    fn judge(&mut self) -> Result<(), BodyError> {
        self.running.take().map_or(Ok(()), |running| running.verdict())
    }

    fn take_in(&mut self, data: &Bytes) -> Result<(), BodyError> {
        self.transfer.advance(data.len());
        self.received += data.len() as u64;
        self.watch.received.store(self.received, Ordering::Relaxed);
        if self.declared.is_some_and(|declared| self.received > declared) {
            return Err(BodyError::Overlong);
        }
        if self.declared == Some(self.received) {
            self.watch.end();
        }
        let Some(running) = &mut self.running else { return Ok(()) };
        if self.received > running.expected.length_max {
            return Err(BodyError::TooLarge);
        }
        running.hasher.update(data);
        running.sha256.update(data);
        // Judged together with the last bytes: a reader that counts never asks for the end behind them.
        if self.declared == Some(self.received) { self.judge() } else { Ok(()) }
    }

    fn record(&self, fault: BodyError) -> BodyError {
        // The first fault is the cause; what follows from it is not news.
        let _ = self.watch.fault.set(fault.clone());
        fault
    }

    fn fail(&self, fault: BodyError) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Poll::Ready(Some(Err(self.record(fault))))
    }

    fn detached(&self, data: Bytes) -> Bytes {
        let shared = data.len() >= SHARED_FRAME_BYTES_MIN || self.declared == Some(self.received);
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
        if !this.begun
            && let Err(fault) = this.begin()
        {
            return this.fail(fault);
        }
        this.transfer.set_waiting(false);
        match Pin::new(&mut this.inner).poll_frame(cx) {
            Poll::Pending if this.transfer.wait_for_body(cx.waker()) => Poll::Pending,
            Poll::Pending => this.fail(BodyError::TooSlow),
            Poll::Ready(Some(Ok(frame))) => match frame.data_ref().map_or(Ok(()), |data| this.take_in(data)) {
                Ok(()) => Poll::Ready(Some(Ok(frame.map_data(|data| this.detached(data))))),
                Err(fault) => this.fail(fault),
            },
            Poll::Ready(Some(Err(error))) => {
                tracing::debug!(%error, received = this.received, "a body broke off");
                this.fail(BodyError::Incomplete)
            }
            Poll::Ready(None) => {
                if this.declared.is_some_and(|declared| this.received < declared) {
                    return this.fail(BodyError::Incomplete);
                }
                this.watch.end();
                match this.judge() {
                    Ok(()) => Poll::Ready(None),
                    Err(fault) => this.fail(fault),
                }
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.begun && self.running.is_none() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod tests;

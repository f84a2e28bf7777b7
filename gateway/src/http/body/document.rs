//! The only code that reads a body into memory, and the accounting of that memory (`docs/design/gateway.md#bodies-and-memory`).
//!
//! Every request body is a [`MaybeDocument`] before a handler or s3s sees it. It streams only if it has been declared an upload,
//! which reserves its own memory. Otherwise it is a document, which is delivered whole.
//!
//! ```text
//! first 64 KiB: no reservation -> the rest: its length, from the write budget -> arrived: memory to parse it, from the parse budget
//! ```
//! A longer document holds its buffer while it waits for the parse budget. That cannot deadlock (invariant 14): the budgets are
//! always taken in this order, and a holder of parse memory waits for no memory. It waits for its client only while it sends a large
//! result (see `buffered`), and can then be evicted.

use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll, ready};
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::units::MIB;
use cairn_objects::budget::MemoryBudget;
use cairn_objects::transfer::{Transfer, UNRESERVED_BYTES};
use futures::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;

use crate::http::body::{BodyError, BodyMonitor, MonitoredBody};
use crate::http::budgets::Budgets;

/// The longest signed chunk of an `aws-chunked` body. s3s keeps it whole until its signature is verified.
pub const SIGNED_CHUNK_BYTES_MAX: u64 = MIB;

/// The longest signed chunk that needs no reservation, with its framing. Most clients send 64 to 128 KiB.
const UNRESERVED_CHUNK_BYTES: u64 = 2 * UNRESERVED_BYTES + 4096;

/// The limits for a body that is read without having been declared a document or a stream.
const UNDECLARED: DocumentLimits = DocumentLimits::new(UNRESERVED_BYTES, 2);

#[derive(Debug, Clone, Copy)]
pub struct DocumentLimits {
    pub bytes_max: u64,
    /// The memory needed for each byte of the document, including its parsed form.
    pub memory_per_byte: u64,
    /// Rejects a document that its parser would misread.
    pub check: fn(&[u8]) -> Result<(), BodyError>,
}

impl DocumentLimits {
    /// The limits of a document that needs no check.
    pub const fn new(bytes_max: u64, memory_per_byte: u64) -> Self {
        Self { bytes_max, memory_per_byte, check: |_| Ok(()) }
    }
}

/// Reads a request body whole, within the limits that were [declared](BodyMonitor::buffer) for it. Authorize the request first
/// if that is possible.
pub async fn read(body: s3s::Body) -> Result<Bytes, BodyError> {
    Ok(body.collect().await.map_err(|error| BodyError::classify(&*error))?.to_bytes())
}

/// Reads the body of a request to a front end. The memory is held until the response has been sent, so it comes from
/// `budgets.request`, for which the front end's subrequests never wait.
pub async fn read_form(
    body: s3s::Body,
    transfer: &Arc<Transfer>,
    budgets: &Budgets,
    bytes_max: u64,
) -> Result<Bytes, BodyError> {
    let mut body = MonitoredBody::new(with_sized_error(body), Arc::default(), Arc::clone(transfer));
    // Reserve twice the length, because the parsed fields are a second copy.
    let reserve = |bytes: u64| async move {
        match transfer.holds_memory() {
            true => budgets.request.try_reserve(2 * bytes),
            false => budgets.request.reserve(2 * bytes).await.ok(),
        }
    };
    let (form, memory) = buffer(&mut body, bytes_max, reserve).await?;
    if let Some(memory) = memory {
        transfer.hold(memory);
    }
    Ok(form)
}

/// Reads the response to an internal request, and counts its bytes in `transfer`. It does not wait for a client, and reserves nothing.
pub async fn read_response(response: s3s::Body, transfer: Arc<Transfer>, bytes_max: u64) -> Result<Bytes, BodyError> {
    let mut body = MonitoredBody::new(with_sized_error(response), Arc::default(), transfer);
    let (content, _) = buffer(&mut body, bytes_max, |_| async { Some(()) }).await?;
    Ok(content)
}

pub fn with_sized_error(body: s3s::Body) -> UnsyncBoxBody<Bytes, std::io::Error> {
    body.map_err(std::io::Error::other).boxed_unsync()
}

/// Reserves the memory for parsing a document, for as long as its request lives.
pub async fn reserve_parse(monitor: &BodyMonitor, budget: &MemoryBudget, bytes: u64) -> Result<(), BodyError> {
    if bytes > 0 {
        monitor.hold(bytes, budget.reserve(bytes).await.map_err(|_| BodyError::OutOfMemory)?);
    }
    Ok(())
}

pub enum MaybeDocument<B> {
    /// An upload, or a body that has not been read yet.
    Streaming(MonitoredBody<B>, Arc<Budgets>),
    /// A document that is arriving.
    Receiving(BoxFuture<'static, Result<Bytes, BodyError>>, SizeHint),
    /// A document that has been delivered.
    Done,
}

impl<B> core::fmt::Debug for MaybeDocument<B> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("MaybeDocument(..)")
    }
}

/// Receives a body. Once it outgrows [`UNRESERVED_BYTES`], `reserve` is called with the length that it can reach.
async fn buffer<B, M, F>(
    body: &mut MonitoredBody<B>,
    bytes_max: u64,
    reserve: impl Fn(u64) -> F,
) -> Result<(Bytes, Option<M>), BodyError>
where
    B: Body<Data = Bytes, Error: Error + 'static> + Unpin,
    F: Future<Output = Option<M>>,
{
    let length_max = body.declared.unwrap_or(bytes_max);
    if length_max > bytes_max {
        return Err(BodyError::TooLarge);
    }
    // Copied, because a slice of the connection's buffer keeps all of that buffer alive.
    let mut buffer = Vec::new();
    let mut memory = None;
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let length = (buffer.len() + data.len()) as u64;
        if length > length_max {
            return Err(BodyError::TooLarge);
        }
        if length > UNRESERVED_BYTES && memory.is_none() {
            memory = Some(reserve(length_max).await.ok_or(BodyError::OutOfMemory)?);
            buffer.reserve_exact(length_max as usize - buffer.len());
        }
        buffer.extend_from_slice(&data);
    }
    // Without a declared length, the buffer may be far larger than the document.
    buffer.shrink_to_fit();
    Ok((buffer.into(), memory))
}

async fn receive<B>(body: &mut MonitoredBody<B>, budgets: &Budgets) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes, Error: Error + 'static> + Unpin,
{
    let limits = body.monitor.document.get().copied().unwrap_or(UNDECLARED);
    let reserve = |bytes| async move { budgets.write.reserve(bytes).await.ok() };
    let (document, memory) = buffer(body, limits.bytes_max, reserve).await?;
    (limits.check)(&document)?;
    let mut reserving =
        pin!(reserve_parse(&body.monitor, &budgets.parse, document.len() as u64 * limits.memory_per_byte));
    // The client can prolong this wait by filling the parse budget with its other requests. Count it as a wait for the client, so
    // that this request can be evicted to free its buffer.
    let transfer = &body.transfer;
    let reserved = poll_fn(|cx| match reserving.as_mut().poll(cx) {
        Poll::Pending if memory.is_some() && !transfer.wait_for_body(cx.waker()) => {
            Poll::Ready(Err(BodyError::OutOfMemory))
        }
        polled => polled,
    });
    reserved.await?;
    transfer.set_waiting(false);
    Ok(document)
}

/// Reserves memory once s3s buffers a large signed chunk. It fails instead of waiting, which could deadlock: the upload already
/// holds memory of a budget that is normally taken after this one.
fn reserve_chunk<B>(body: &mut MonitoredBody<B>, budgets: &Budgets) -> Result<(), BodyError> {
    if !body.has_chunk_memory && body.monitor.undecoded_bytes() > UNRESERVED_CHUNK_BYTES {
        body.transfer.hold(budgets.request.try_reserve(SIGNED_CHUNK_BYTES_MAX).ok_or(BodyError::OutOfMemory)?);
        body.has_chunk_memory = true;
    }
    Ok(())
}

impl<B> Body for MaybeDocument<B>
where
    B: Body<Data = Bytes, Error: Error + 'static> + Send + Unpin + 'static,
{
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = self.get_mut();
        if let Self::Streaming(body, _) = this
            && !body.monitor.is_upload()
            && let Self::Streaming(mut body, budgets) = std::mem::replace(this, Self::Done)
        {
            let hint = body.size_hint();
            let receiving = async move { receive(&mut body, &budgets).await.map_err(|error| body.record(error)) };
            *this = Self::Receiving(Box::pin(receiving), hint);
        }
        match this {
            Self::Streaming(body, budgets) => match reserve_chunk(body, budgets) {
                Ok(()) => Pin::new(body).poll_frame(cx),
                Err(error) => body.fail(error),
            },
            Self::Receiving(receiving, _) => {
                let received = ready!(receiving.as_mut().poll(cx));
                *this = Self::Done;
                Poll::Ready(Some(received.map(Frame::data)))
            }
            Self::Done => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Streaming(body, _) => body.is_end_stream(),
            Self::Receiving(..) => false,
            Self::Done => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Streaming(body, _) => body.size_hint(),
            Self::Receiving(_, hint) => *hint,
            Self::Done => SizeHint::with_exact(0),
        }
    }
}

//! Request bodies that are parsed as a whole (XML, policies), and the memory that they take.
//!
//! ```text
//! first 64 KiB: no reservation -> the rest: its length, from the write budget -> arrived: memory to parse it, from the parse budget
//! ```
//! A longer document holds its buffer while it waits for the parse budget. That cannot deadlock (invariant 14): the budgets are
//! always taken in this order, and a holder of parse memory waits for no memory. It waits for its client only while it sends a large
//! result (see `buffered`), and can then be evicted.

use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use cairn_objects::transfer::UNRESERVED_BYTES;
use futures::future::BoxFuture;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;

use crate::http::body::{BodyError, MonitoredBody};
use crate::http::budgets::Budgets;

#[derive(Debug, Clone, Copy)]
pub struct DocumentLimits {
    pub bytes_max: u64,
    /// The memory that each of its bytes takes, including what it is parsed into.
    pub memory_per_byte: u64,
    /// Rejects a document that its parser would misread.
    pub check: fn(&[u8]) -> Result<(), BodyError>,
}

/// A request body that streams, unless it has been [declared a document](crate::http::body::BodyMonitor::buffer) before it is first read.
pub enum MaybeDocument<B> {
    /// Not known to be a document.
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

async fn receive<B>(
    mut body: MonitoredBody<B>,
    document: DocumentLimits,
    budgets: Arc<Budgets>,
) -> Result<Bytes, BodyError>
where
    B: Body<Data = Bytes, Error: Error + 'static> + Unpin,
{
    let length_max = body.declared.map_or(document.bytes_max, |declared| declared.min(document.bytes_max));
    // Copied, because a slice of the connection's buffer keeps all of that buffer alive.
    let (mut buffer, mut buffer_memory) = (Vec::new(), None);
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let length = (buffer.len() + data.len()) as u64;
        if length > length_max {
            return Err(body.record(BodyError::TooLarge));
        }
        if length > UNRESERVED_BYTES && buffer_memory.is_none() {
            let reserved = budgets.write.reserve(length_max).await;
            buffer_memory = Some(reserved.map_err(|_| body.record(BodyError::OutOfMemory))?);
            buffer.reserve_exact(length_max as usize - buffer.len());
        }
        buffer.extend_from_slice(&data);
    }
    (document.check)(&buffer).map_err(|error| body.record(error))?;
    let reserved = budgets.parse.reserve(buffer.len() as u64 * document.memory_per_byte).await;
    body.monitor.hold(reserved.map_err(|_| body.record(BodyError::OutOfMemory))?);
    Ok(buffer.into())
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
            && let Some(&document) = body.monitor.document.get()
            && let Self::Streaming(body, budgets) = std::mem::replace(this, Self::Done)
        {
            let hint = body.size_hint();
            *this = Self::Receiving(Box::pin(receive(body, document, budgets)), hint);
        }
        match this {
            Self::Streaming(body, _) => Pin::new(body).poll_frame(cx),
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

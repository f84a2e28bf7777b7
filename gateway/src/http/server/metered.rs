//! A response body that reports its progress to its transfer, byte by byte as the connection writes it.

use core::pin::Pin;
use core::task::{Context, Poll};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use cairn_objects::transfer::Transfer;
use http_body::{Body, Frame, SizeHint};

/// A response body, or one of its frames. A frame can outlive the body in the connection's queue, and may hold reserved memory.
/// Each frame therefore keeps the transfer alive, so that the watchdog can still time it out.
#[derive(Debug)]
pub struct Metered<T> {
    inner: T,
    transfer: Arc<Transfer>,
}

impl Metered<s3s::Body> {
    pub fn new(body: s3s::Body, transfer: Arc<Transfer>) -> Self {
        transfer.begin_response();
        Self { inner: body, transfer }
    }
}

impl Body for Metered<s3s::Body> {
    type Data = Metered<Bytes>;
    type Error = <s3s::Body as Body>::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        let polled = Pin::new(&mut self.inner).poll_frame(cx);
        // If the body has yielded a frame, the server now waits for the client to read it. If the body is pending, the delay is
        // the server's.
        self.transfer.set_waiting(polled.is_ready());
        let metered = |inner| Metered { inner, transfer: Arc::clone(&self.transfer) };
        polled.map_ok(|frame| frame.map_data(metered))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        Body::size_hint(&self.inner)
    }
}

impl Buf for Metered<Bytes> {
    fn remaining(&self) -> usize {
        self.inner.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.inner
    }

    fn advance(&mut self, bytes: usize) {
        self.inner.advance(bytes);
        self.transfer.advance(bytes);
    }
}

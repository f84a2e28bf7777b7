//! Limits a request or response body to the bandwidth that its rate limits allow.
//!
//! The wait happens inside the server, so it does not count toward the timeouts for slow clients.

use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::sync::Arc;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::Sleep;

use super::BodyMonitor;

/// Passes frames through unchanged until the monitor has a pacer, and then releases them in slices.
#[derive(Debug)]
pub struct Paced<B> {
    inner: B,
    monitor: Arc<BodyMonitor>,
    /// What is left of the current frame.
    data: Bytes,
    /// The length of the next slice, whose tokens are taken, and the time at which it is due.
    next: Option<(usize, Pin<Box<Sleep>>)>,
}

impl<B> Paced<B> {
    pub fn new(inner: B, monitor: Arc<BodyMonitor>) -> Self {
        Self { inner, monitor, data: Bytes::new(), next: None }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Paced<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = &mut *self;
        let Some(pacer) = this.monitor.pacer() else { return Pin::new(&mut this.inner).poll_frame(cx) };
        while this.data.is_empty() {
            match ready!(Pin::new(&mut this.inner).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => this.data = frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            }
        }
        let length = loop {
            if let Some((length, due)) = &mut this.next {
                ready!(due.as_mut().poll(cx));
                break *length;
            }
            match pacer.take(this.data.len()) {
                (length, wait) if wait.is_zero() => break length,
                (length, wait) => this.next = Some((length, Box::pin(tokio::time::sleep(wait)))),
            }
        };
        this.next = None;
        Poll::Ready(Some(Ok(Frame::data(this.data.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.data.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (mut hint, held) = (self.inner.size_hint(), self.data.len() as u64);
        if let Some(upper) = hint.upper() {
            hint.set_upper(upper.saturating_add(held));
        }
        hint.set_lower(hint.lower().saturating_add(held));
        hint
    }
}

//! A stream wrapper between hyper and the network that blocks responses to unauthenticated requests, makes bulk messages
//! take turns, and times out stalled writes.
//!
//! hyper replies to invalid HTTP with its own error page. On these connections, invalid HTTP means that an attacker is
//! injecting bytes, and the attacker must see nothing but a closed connection.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::link::Pacer;
use crate::network::BoxStream;

/// How long a write may make no progress.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(30);

const CLOSED: u8 = 0;
const RESPONDING: u8 = 1;
const RESPONDED: u8 = 2;

/// Allows the server to write from the time a request is authenticated until the next request begins.
#[derive(Debug, Default)]
pub(crate) struct WriteGate(AtomicU8);

impl WriteGate {
    /// Called when a request has been authenticated.
    pub(crate) fn begin_response(&self) {
        self.0.store(RESPONDING, Ordering::SeqCst);
    }

    /// Called when the whole response has been passed to hyper. Any further input starts a new request, because a
    /// client sends one only after it has received the complete response.
    pub(crate) fn end_response(&self) {
        self.0.store(RESPONDED, Ordering::SeqCst);
    }

    fn on_input(&self) {
        // Input that arrives while a response is being written does not close the gate.
        let _ = self.0.compare_exchange(RESPONDED, CLOSED, Ordering::SeqCst, Ordering::SeqCst);
    }

    fn is_open(&self) -> bool {
        self.0.load(Ordering::SeqCst) != CLOSED
    }
}

pub(crate) struct GuardedIo {
    stream: BoxStream,
    /// `None` on the client, which writes first.
    write_gate: Option<Arc<WriteGate>>,
    pacer: Pacer,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl GuardedIo {
    pub(crate) fn new(stream: BoxStream, write_gate: Option<Arc<WriteGate>>, pacer: Pacer) -> Self {
        Self { stream, write_gate, pacer, stalled: None }
    }

    /// Performs a write, subject to the gate, the turns of the link and the stall timeout.
    fn guard(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(Pin<&mut BoxStream>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.write_gate.as_ref().is_some_and(|write_gate| !write_gate.is_open()) {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "no authenticated request was received",
            )));
        }
        std::task::ready!(self.pacer.poll_turn(&self.stream, context))?;
        if let Poll::Ready(written) = write(Pin::new(&mut self.stream), context)? {
            self.stalled = None;
            self.pacer.record_write(written);
            return Poll::Ready(Ok(written));
        }
        self.pacer.record_blocked(context);
        let stall_timer =
            self.stalled.get_or_insert_with(|| Box::pin(sleep_until(Instant::now() + WRITE_STALL_TIMEOUT)));
        std::task::ready!(stall_timer.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the peer stopped reading")))
    }
}

impl AsyncRead for GuardedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before
            && let Some(write_gate) = &self.write_gate
        {
            write_gate.on_input();
        }
        read
    }
}

impl AsyncWrite for GuardedIo {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.guard(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.guard(context, |stream, context| stream.poll_write_vectored(context, parts))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if flushed.is_pending() {
            self.pacer.record_blocked(context);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

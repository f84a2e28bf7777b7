//! Lingering close (RFC 9112, section 9.6).
//!
//! A request can be rejected before its body is read. If the socket were closed while the client is still sending, the
//! kernel would reset the connection, and the client would see a write error instead of the response.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::CancellationToken;

/// The longest time for which input is discarded. The connection counts as idle meanwhile, so it can be evicted earlier.
const LINGER_MAX: Duration = Duration::from_secs(30);

/// The socket is closed when the client has sent nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Tells a [`LingeringStream`] whether the client may still be sending the body of its last request.
#[derive(Debug, Clone, Default)]
pub struct UnreadBody(Arc<AtomicBool>);

impl UnreadBody {
    pub fn set(&self, unread: bool) {
        self.0.store(unread, Ordering::Relaxed);
    }
}

/// A socket whose shutdown discards the rest of an unread request body.
#[derive(Debug)]
pub struct LingeringStream {
    socket: TcpStream,
    unread_body: UnreadBody,
    /// Cancelled when the server shuts down. Lingering then ends, so that a client cannot delay the shutdown by sending more.
    stopping: CancellationToken,
    /// Set once the write half is closed: the silence timer, and the overall deadline.
    closing: Option<(Pin<Box<Sleep>>, Instant)>,
}

impl LingeringStream {
    pub fn new(socket: TcpStream, unread_body: UnreadBody, stopping: CancellationToken) -> Self {
        Self { socket, unread_body, stopping, closing: None }
    }
}

impl AsyncRead for LingeringStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for LingeringStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, unread_body, stopping, closing } = self.get_mut();
        if closing.is_none() {
            ready!(Pin::new(&mut *socket).poll_shutdown(cx))?;
            if !unread_body.0.load(Ordering::Relaxed) {
                return Poll::Ready(Ok(()));
            }
        }
        let (timer, deadline) =
            closing.get_or_insert_with(|| (Box::pin(tokio::time::sleep(SILENCE_MAX)), Instant::now() + LINGER_MAX));
        let mut discarded = [0; 16 * 1024];
        loop {
            let mut buffer = ReadBuf::new(&mut discarded);
            if Pin::new(&mut *socket).poll_read(cx, &mut buffer)?.is_pending() {
                return timer.as_mut().poll(cx).map(Ok);
            }
            let now = Instant::now();
            if buffer.filled().is_empty() || now >= *deadline || stopping.is_cancelled() {
                return Poll::Ready(Ok(()));
            }
            timer.as_mut().reset((now + SILENCE_MAX).min(*deadline));
        }
    }
}

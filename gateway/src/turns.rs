//! In a crowd, answers leave together.
//!
//! ```text
//! alone:       read, work, send
//! in a crowd:  read, work | read, work | read, work | send | send | send
//! ```
//! An answer that is ready lets those tasks go first that are ready, too: once, and without a timer. The gateway's code and the
//! kernel's then push each other out of the caches once for many requests, and whoever is woken by an answer finds several. See
//! `docs/adr/0054-a-crowd-takes-each-step-together.md`.

use core::pin::Pin;
use core::task::{Context, Poll, ready};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// It is a crowd where so many others were answered between two answers of a connection.
const CROWD_MIN: u64 = 8;

/// The connections of one listener.
#[derive(Debug, Clone, Default)]
pub struct Crowd {
    answers: Arc<AtomicU64>,
}

/// A connection among others.
#[derive(Debug)]
pub struct InTurn<S> {
    stream: S,
    crowd: Crowd,
    /// How many answers there had been with its last one.
    answers: u64,
    /// Whether something was read since then, so that the next write begins an answer.
    asked: bool,
}

impl Crowd {
    /// One more.
    pub fn join<S>(&self, stream: S) -> InTurn<S> {
        InTurn { stream, crowd: self.clone(), answers: self.answers.load(Ordering::Relaxed), asked: false }
    }
}

impl<S> InTurn<S> {
    fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if !std::mem::take(&mut self.asked) {
            return Poll::Ready(());
        }
        let before = self.crowd.answers.fetch_add(1, Ordering::Relaxed);
        let others = before - std::mem::replace(&mut self.answers, before + 1);
        if others < CROWD_MIN {
            return Poll::Ready(());
        }
        // Whoever wakes himself goes to the end of the line.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InTurn<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.asked |= polled.is_ready();
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InTurn<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(cx));
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_turn(cx));
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

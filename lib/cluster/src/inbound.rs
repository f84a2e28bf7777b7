//! Reads a message from an HTTP body. Each length is checked before memory is allocated, and each MAC is verified
//! before the content is used.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use cairn_core::bulk::SizeClass;
use cairn_core::share::{FairPermit, FairSemaphore, Share};
use cairn_core::waits::{self, Queue};
use futures::StreamExt as _;
use http_body::Body;
use hyper::body::Incoming;
use tokio::time::timeout;

use crate::class::{Channel, Class};
use crate::mac::{InvalidMac, MessageMac, TAG_BYTES};
use crate::message::{
    FRAME_HEADER_BYTES, Frames, HEADER_BYTES, Malformed, PREAMBLE_BYTES, Payload, PayloadKind, Preamble, StreamError,
    decode_frame_length,
};

/// The timeout for each frame of a stream. The peer produces frames from disk or memory.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// A request of this size needs no reservation, so heartbeats, gossip and reads never wait for memory. Each connection has one request at
/// a time, which bounds their total.
const UNRESERVED_BYTES_MAX: usize = 8 * 1024;

/// A body with more parts than this is concatenated, to bound the per-part overhead.
const PARTS_MAX: usize = 256;

/// Why a message could not be read. The connection must be closed, because the next message boundary is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InboundError {
    #[error("connection failed: {0}")]
    Io(#[from] hyper::Error),
    #[error("the message is truncated")]
    Truncated,
    #[error("the message is longer than its declared length")]
    Overlong,
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    InvalidMac(#[from] InvalidMac),
}

/// The memory for incoming requests. A request keeps its part until it has been handled, which for a chunk includes the sync, so each
/// [`Channel`] has its own budget.
#[derive(Debug)]
pub(crate) struct InboundBudget([ChannelBudget; Channel::ALL.len()]);

#[derive(Debug)]
struct ChannelBudget {
    total_bytes: usize,
    free: FairSemaphore,
}

impl InboundBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(Channel::ALL.map(|channel| {
            let sixteenths = match channel {
                Channel::Raft | Channel::SmallBulk => 1,
                Channel::Control => 2,
                Channel::MediumBulk => 3,
                Channel::LargeBulk => 9,
            };
            let total_bytes = bytes / 16 * sixteenths;
            let mut free = FairSemaphore::new(total_bytes);
            if channel.class() == Class::Bulk {
                free = free.with_account_limit(total_bytes as u64 / 2);
            }
            ChannelBudget { total_bytes, free }
        }))
    }

    /// Reserves all the memory for a message in one step (invariant 14).
    async fn reserve(&self, class: Class, preamble: &Preamble, holder: Share) -> Option<FairPermit> {
        let bytes = preamble.head_bytes as usize + preamble.body_bytes as usize;
        if bytes <= UNRESERVED_BYTES_MAX {
            return None;
        }
        let budget = &self.0[Channel::of(class, SizeClass::of(preamble.body_bytes.into())) as usize];
        // The largest messages can exceed a small budget, and then take all of it.
        let bytes = bytes.min(budget.total_bytes) as u64;
        Some(waits::timed(Queue::PeerMemory, budget.free.acquire(holder, bytes)).await)
    }
}

/// Charges a chunk to its drive, whose id begins the header. A stalled drive thus leaves memory for the chunks of the others.
fn drive_of_chunk(head: &Bytes) -> Share {
    head.first_chunk().map_or(Share::SERVER, |drive| Share::of_account(u64::from_be_bytes(*drive)))
}

#[derive(Debug)]
pub(crate) struct Inbound {
    pub preamble: Preamble,
    pub head: Bytes,
    pub payload: Payload,
    /// Held until the message has been handled.
    pub memory: Option<FairPermit>,
}

impl Inbound {
    /// Reads a whole message, or for a stream, everything up to the first frame. `accept` validates the preamble before
    /// any memory is reserved.
    pub(crate) async fn read(
        body: Incoming,
        mac: MessageMac,
        budget: Option<(&InboundBudget, Class)>,
        accept: impl FnOnce(&Preamble) -> Result<(), Malformed>,
    ) -> Result<Self, InboundError> {
        let mut reader = BodyReader { body, buffered: Bytes::new() };
        let header = reader.read_exact(HEADER_BYTES).await?;
        let (preamble_bytes, tag) = header.split_at(PREAMBLE_BYTES);
        let preamble = Preamble::decode(preamble_bytes.try_into().expect("the slice has the expected length"))?;
        accept(&preamble)?;
        let (head_bytes, body_bytes) = (preamble.head_bytes as usize, preamble.body_bytes as usize);
        let reserve = async |holder| match budget {
            Some((budget, class)) => budget.reserve(class, &preamble, holder).await,
            None => None,
        };
        let mut memory = None;
        if preamble.kind != PayloadKind::Unverified {
            memory = reserve(Share::SERVER).await;
        }
        let head = reader.read_exact(head_bytes).await?;
        let payload = match preamble.kind {
            PayloadKind::Authenticated => {
                let body = reader.read_exact(body_bytes).await?;
                MessageMac::verify(mac.message(&[preamble_bytes, &head, &body]), tag)?;
                reader.expect_end().await?;
                Payload::Authenticated(body)
            }
            PayloadKind::Unverified => {
                // The MAC covers only the preamble and the head. Verify it first, so that an unauthenticated sender cannot make
                // this node buffer the body.
                MessageMac::verify(mac.message(&[preamble_bytes, &head]), tag)?;
                memory = reserve(drive_of_chunk(&head)).await;
                let parts = reader.parts(body_bytes).await?;
                reader.expect_end().await?;
                Payload::Unverified(parts)
            }
            PayloadKind::Frames => {
                MessageMac::verify(mac.message(&[preamble_bytes, &head]), tag)?;
                Payload::Frames(frames(reader, mac))
            }
        };
        Ok(Self { preamble, head, payload, memory })
    }
}

struct BodyReader {
    body: Incoming,
    buffered: Bytes,
}

impl BodyReader {
    /// Waits until some data is buffered. Returns `false` at the end of the body.
    async fn fill(&mut self) -> Result<bool, InboundError> {
        while self.buffered.is_empty() {
            let Some(frame) = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await else {
                return Ok(false);
            };
            self.buffered = frame?.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    /// Reads `length` contiguous bytes, without copying if they arrived in one buffer.
    async fn read_exact(&mut self, length: usize) -> Result<Bytes, InboundError> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        let first = self.read_some(length).await?;
        if first.len() == length {
            return Ok(first);
        }
        let mut joined = BytesMut::with_capacity(length);
        joined.extend_from_slice(&first);
        while joined.len() < length {
            let next = self.read_some(length - joined.len()).await?;
            joined.extend_from_slice(&next);
        }
        Ok(joined.freeze())
    }

    /// Reads `length` bytes, keeping the buffers in which they arrived.
    async fn parts(&mut self, length: usize) -> Result<Vec<Bytes>, InboundError> {
        let mut parts: Vec<Bytes> = Vec::new();
        let mut taken = 0;
        while taken < length {
            let next = self.read_some(length - taken).await?;
            taken += next.len();
            parts.push(next);
            if parts.len() > PARTS_MAX {
                parts = vec![Bytes::from(parts.concat())];
            }
        }
        Ok(parts)
    }

    /// Reads between 1 and `length_max` bytes. `length_max` must not be 0.
    async fn read_some(&mut self, length_max: usize) -> Result<Bytes, InboundError> {
        if !self.fill().await? {
            return Err(InboundError::Truncated);
        }
        Ok(self.buffered.split_to(self.buffered.len().min(length_max)))
    }

    /// Checks that no data remains. This also lets hyper see the end of the body, so that the connection can be reused.
    async fn expect_end(&mut self) -> Result<(), InboundError> {
        if self.fill().await? { Err(InboundError::Overlong) } else { Ok(()) }
    }

    /// Reads the next frame of a stream, and whether it is the last.
    async fn frame(&mut self, mac: &MessageMac, number: u64) -> Result<(Bytes, bool), InboundError> {
        let header = self.read_exact(FRAME_HEADER_BYTES).await?;
        let (length_bytes, tag) = header.split_at(FRAME_HEADER_BYTES - TAG_BYTES);
        let (length, last) = decode_frame_length(length_bytes.try_into().expect("the slice has the expected length"))?;
        let frame = self.read_exact(length).await?;
        MessageMac::verify(mac.frame(number, &[length_bytes, &frame]), tag)?;
        if last {
            self.expect_end().await?;
        }
        Ok((frame, last))
    }
}

/// Yields verified frames. A stream that ends before its final frame yields an error.
fn frames(reader: BodyReader, mac: MessageMac) -> Frames {
    let begin = Some((reader, mac, 0u64));
    futures::stream::unfold(begin, |state| async move {
        let (mut reader, mac, number) = state?;
        let fault = |reason: String| Some((Err(StreamError(reason)), None));
        match timeout(FRAME_TIMEOUT, reader.frame(&mac, number)).await {
            Err(_) => fault("timed out waiting for the next frame".to_owned()),
            Ok(Err(error)) => fault(error.to_string()),
            Ok(Ok((frame, true))) => Some((Ok(frame), None)),
            Ok(Ok((frame, false))) => Some((Ok(frame), Some((reader, mac, number + 1)))),
        }
    })
    .filter(|frame| std::future::ready(!matches!(frame, Ok(bytes) if bytes.is_empty())))
    .boxed()
}

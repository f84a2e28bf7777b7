//! Encodes a message as an HTTP body. Payload buffers are passed to a vectored write without being copied.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt as _;
use http_body::{Body, Frame, SizeHint};

use crate::guarded_io::WriteGate;
use crate::mac::MessageMac;
use crate::message::{
    AUTHENTICATED_BYTES_MAX, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, Frames, HEAD_BYTES_MAX, HEADER_BYTES, Payload,
    PayloadKind, Preamble, StreamError, encode_frame_length,
};

/// The preamble fields that are not derived from the header and payload.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Envelope {
    pub service: u8,
    pub method: u8,
    pub status: u8,
    pub timeout_ms: u32,
}

/// A message exceeds a size limit and was not sent. This is a bug in the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("message {what} of {bytes} bytes exceeds the limit of {bytes_max} bytes")]
pub struct TooLong {
    /// The part of the message that is too long.
    pub what: &'static str,
    pub bytes: usize,
    pub bytes_max: usize,
}

/// Checks the size limits. Called before a connection is acquired.
pub(crate) fn check_lengths(head: &Bytes, payload: &Payload) -> Result<(), TooLong> {
    let within = |what, bytes, bytes_max| {
        if bytes <= bytes_max { Ok(()) } else { Err(TooLong { what, bytes, bytes_max }) }
    };
    within("header", head.len(), HEAD_BYTES_MAX)?;
    match payload {
        Payload::Authenticated(body) => within("body", body.len(), AUTHENTICATED_BYTES_MAX),
        Payload::Unverified(_) => within("chunk", payload.known_bytes(), cairn_core::chunk::CHUNK_BYTES_MAX as usize),
        Payload::Frames(_) => Ok(()),
    }
}

pub(crate) struct Outbound {
    parts: VecDeque<Bytes>,
    bytes: u64,
    stream: Option<FrameEncoder>,
    /// Notified when the last byte has been passed to hyper.
    write_gate: Option<Arc<WriteGate>>,
}

impl Outbound {
    /// Encodes and authenticates a message that has passed [`check_lengths`].
    pub(crate) fn new(
        envelope: Envelope,
        mac: MessageMac,
        head: Bytes,
        payload: Payload,
        write_gate: Option<Arc<WriteGate>>,
    ) -> Self {
        let (kind, body, stream) = match payload {
            Payload::Authenticated(body) => (PayloadKind::Authenticated, vec![body], None),
            Payload::Unverified(parts) => (PayloadKind::Unverified, parts, None),
            Payload::Frames(frames) => (PayloadKind::Frames, Vec::new(), Some(frames)),
        };
        let preamble = Preamble {
            kind,
            service: envelope.service,
            method: envelope.method,
            status: envelope.status,
            timeout_ms: envelope.timeout_ms,
            head_bytes: u32::try_from(head.len()).expect("the length was checked"),
            body_bytes: u32::try_from(body.iter().map(Bytes::len).sum::<usize>()).expect("the length was checked"),
        };
        let preamble = preamble.encode();
        let tag = match (kind, &body[..]) {
            (PayloadKind::Authenticated, [body]) => mac.message(&[&preamble, &head, body]),
            _ => mac.message(&[&preamble, &head]),
        };
        let mut header = Vec::with_capacity(HEADER_BYTES + head.len());
        header.extend_from_slice(&preamble);
        header.extend_from_slice(&tag);
        // The header is small, so copying it is cheaper than writing another buffer.
        header.extend_from_slice(&head);
        let mut parts = VecDeque::with_capacity(1 + body.len());
        parts.push_back(Bytes::from(header));
        parts.extend(body.into_iter().filter(|part| !part.is_empty()));
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        let stream = stream.map(|frames| FrameEncoder { frames, mac, number: 0, next: None, done: false });
        Self { parts, bytes, stream, write_gate }
    }

    fn finished(&self) {
        if let Some(write_gate) = &self.write_gate {
            write_gate.end_response();
        }
    }
}

impl Body for Outbound {
    type Data = Bytes;
    type Error = StreamError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StreamError>>> {
        if self.parts.is_empty()
            && let Some(stream) = &mut self.stream
        {
            match std::task::ready!(stream.poll_next(context)) {
                Some(Ok(parts)) => self.parts.extend(parts),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => self.stream = None,
            }
        }
        let Some(part) = self.parts.pop_front() else {
            self.finished();
            return Poll::Ready(None);
        };
        self.bytes = self.bytes.saturating_sub(part.len() as u64);
        if self.parts.is_empty() && self.stream.is_none() {
            self.finished();
        }
        Poll::Ready(Some(Ok(Frame::data(part))))
    }

    fn is_end_stream(&self) -> bool {
        self.parts.is_empty() && self.stream.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.stream.is_some() { SizeHint::default() } else { SizeHint::with_exact(self.bytes) }
    }
}

/// Splits a stream into frames and adds a MAC to each. It holds one frame back until it is known whether that frame is
/// the last.
struct FrameEncoder {
    frames: Frames,
    mac: MessageMac,
    number: u64,
    next: Option<Bytes>,
    done: bool,
}

impl FrameEncoder {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<[Bytes; 2], StreamError>>> {
        loop {
            if self.done {
                return Poll::Ready(None);
            }
            if let Some(waiting) = &mut self.next
                && waiting.len() > FRAME_BYTES_MAX
            {
                let frame = waiting.split_to(FRAME_BYTES_MAX);
                return Poll::Ready(Some(Ok(self.encode_frame(frame, false))));
            }
            match std::task::ready!(self.frames.poll_next_unpin(context)) {
                Some(Ok(bytes)) if bytes.is_empty() => {}
                Some(Ok(bytes)) => {
                    if let Some(frame) = self.next.replace(bytes) {
                        return Poll::Ready(Some(Ok(self.encode_frame(frame, false))));
                    }
                }
                Some(Err(error)) => {
                    self.done = true;
                    return Poll::Ready(Some(Err(error)));
                }
                None => {
                    self.done = true;
                    let frame = self.next.take().unwrap_or_default();
                    return Poll::Ready(Some(Ok(self.encode_frame(frame, true))));
                }
            }
        }
    }

    fn encode_frame(&mut self, frame: Bytes, last: bool) -> [Bytes; 2] {
        let length = encode_frame_length(frame.len(), last);
        let tag = self.mac.frame(self.number, &[&length, &frame]);
        self.number += 1;
        let mut header = Vec::with_capacity(FRAME_HEADER_BYTES);
        header.extend_from_slice(&length);
        header.extend_from_slice(&tag);
        [Bytes::from(header), frame]
    }
}

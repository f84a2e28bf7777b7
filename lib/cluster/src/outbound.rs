//! Encodes a message as an HTTP body. Payload buffers are passed to a vectored write without being copied.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::StreamExt as _;
use http_body::{Body, Frame, SizeHint};

use crate::guarded_io::Speech;
use crate::message::{
    FRAME_BYTES_MAX, FRAME_OPENING_BYTES, Frames, HEAD_BYTES_MAX, OPENING_BYTES, Payload, Preamble, SEALED_BYTES_MAX,
    Shape, StreamFault, encode_frame_length,
};
use crate::seal::Seal;

/// The preamble fields that are not derived from the head and payload.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Address {
    pub service: u8,
    pub method: u8,
    pub status: u8,
    pub patience_ms: u32,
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
    within("head", head.len(), HEAD_BYTES_MAX)?;
    match payload {
        Payload::Sealed(body) => within("body", body.len(), SEALED_BYTES_MAX),
        Payload::Unproven(parts) => {
            let bytes = parts.iter().map(Bytes::len).sum();
            within("chunk", bytes, cairn_core::chunk::CHUNK_BYTES_MAX as usize)
        }
        Payload::Frames(_) => Ok(()),
    }
}

pub(crate) struct Outbound {
    parts: VecDeque<Bytes>,
    /// The total length of `parts`.
    bytes: u64,
    stream: Option<FrameSealer>,
    /// Notified when the last byte has been passed to hyper.
    speech: Option<Arc<Speech>>,
}

impl Outbound {
    /// Encodes and authenticates a message that has passed [`check_lengths`].
    pub(crate) fn new(
        address: Address,
        seal: Seal,
        head: Bytes,
        payload: Payload,
        speech: Option<Arc<Speech>>,
    ) -> Self {
        let (shape, body, stream) = match payload {
            Payload::Sealed(body) => (Shape::Sealed, vec![body], None),
            Payload::Unproven(parts) => (Shape::Unproven, parts, None),
            Payload::Frames(frames) => (Shape::Frames, Vec::new(), Some(frames)),
        };
        let preamble = Preamble {
            shape,
            service: address.service,
            method: address.method,
            status: address.status,
            patience_ms: address.patience_ms,
            head_bytes: u32::try_from(head.len()).expect("the length was checked"),
            body_bytes: u32::try_from(body.iter().map(Bytes::len).sum::<usize>()).expect("the length was checked"),
        };
        let preamble = preamble.encode();
        let tag = match (shape, &body[..]) {
            (Shape::Sealed, [body]) => seal.message(&[&preamble, &head, body]),
            _ => seal.message(&[&preamble, &head]),
        };
        let mut opening = Vec::with_capacity(OPENING_BYTES + head.len());
        opening.extend_from_slice(&preamble);
        opening.extend_from_slice(&tag);
        // The head is small, so copying it is cheaper than writing another buffer.
        opening.extend_from_slice(&head);
        let mut parts = VecDeque::with_capacity(1 + body.len());
        parts.push_back(Bytes::from(opening));
        parts.extend(body.into_iter().filter(|part| !part.is_empty()));
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        let stream = stream.map(|frames| FrameSealer { frames, seal, number: 0, next: None, done: false });
        Self { parts, bytes, stream, speech }
    }

    fn finished(&self) {
        if let Some(speech) = &self.speech {
            speech.said();
        }
    }
}

impl Body for Outbound {
    type Data = Bytes;
    type Error = StreamFault;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StreamFault>>> {
        if self.parts.is_empty()
            && let Some(stream) = &mut self.stream
        {
            match std::task::ready!(stream.poll_next(context)) {
                Some(Ok(parts)) => self.parts.extend(parts),
                Some(Err(fault)) => return Poll::Ready(Some(Err(fault))),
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
struct FrameSealer {
    frames: Frames,
    seal: Seal,
    number: u64,
    next: Option<Bytes>,
    done: bool,
}

impl FrameSealer {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<[Bytes; 2], StreamFault>>> {
        loop {
            if self.done {
                return Poll::Ready(None);
            }
            if let Some(waiting) = &mut self.next
                && waiting.len() > FRAME_BYTES_MAX
            {
                let frame = waiting.split_to(FRAME_BYTES_MAX);
                return Poll::Ready(Some(Ok(self.sealed(frame, false))));
            }
            match std::task::ready!(self.frames.poll_next_unpin(context)) {
                Some(Ok(bytes)) if bytes.is_empty() => {}
                Some(Ok(bytes)) => {
                    if let Some(frame) = self.next.replace(bytes) {
                        return Poll::Ready(Some(Ok(self.sealed(frame, false))));
                    }
                }
                Some(Err(fault)) => {
                    self.done = true;
                    return Poll::Ready(Some(Err(fault)));
                }
                None => {
                    self.done = true;
                    let frame = self.next.take().unwrap_or_default();
                    return Poll::Ready(Some(Ok(self.sealed(frame, true))));
                }
            }
        }
    }

    fn sealed(&mut self, frame: Bytes, last: bool) -> [Bytes; 2] {
        let length = encode_frame_length(frame.len(), last);
        let tag = self.seal.frame(self.number, &[&length, &frame]);
        self.number += 1;
        let mut opening = Vec::with_capacity(FRAME_OPENING_BYTES);
        opening.extend_from_slice(&length);
        opening.extend_from_slice(&tag);
        [Bytes::from(opening), frame]
    }
}

//! An incoming body: enforces its declared length and verifies its digests at the end.

use core::future::poll_fn;
use core::pin::{Pin, pin};
use core::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use cairn_core::Buffers;
use cairn_core::units::PUT_BYTES_MAX;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, Etag};
use futures::{Stream, StreamExt};

use crate::checksum::{Digests, ExpectedDigests, TrailingChecksum};
use crate::error::{BoxError, ObjectError, UploadError};
use crate::transfer::{self, UNRESERVED_BYTES};

pub type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send + Sync>>;

/// Returns the trailing checksum of the given kind, or `None` if there is none of any kind. It is called after the stream has ended.
pub type TrailerSource = Box<dyn FnOnce(ChecksumKind) -> Option<TrailingChecksum> + Send + Sync>;

pub struct UploadBody {
    stream: ByteStream,
    /// Bytes that have been received but not yet consumed.
    rest: Bytes,
    /// The frame after `rest`, if [`Self::wait_for_data`] has read one.
    ahead: Bytes,
    /// The remaining bytes. An upper bound if the length is unknown.
    left: u64,
    is_length_unknown: bool,
    expected_digests: ExpectedDigests,
    trailers: Option<TrailerSource>,
}

enum Next {
    Piece(Bytes),
    End,
    Stopped,
}

/// The expected digests of a completely received body, including its trailer.
#[derive(Debug, Clone)]
pub struct FinishedUpload {
    expected_digests: ExpectedDigests,
    trailers: Option<TrailingChecksum>,
}

impl FinishedUpload {
    /// Verifies the computed digests, and returns the ETag and checksum to store.
    pub fn verify(&self, digests: &Digests) -> Result<(Etag, Option<Checksum>), ObjectError> {
        let checksum = self.expected_digests.verify(digests, self.trailers.as_ref())?;
        Ok((Etag { md5: digests.md5, parts: None }, Some(checksum)))
    }
}

impl UploadBody {
    /// A body of exactly `length` bytes.
    pub fn new(stream: ByteStream, length: u64, expected_digests: ExpectedDigests) -> Result<Self, ObjectError> {
        if length > PUT_BYTES_MAX {
            return Err(UploadError::TooLarge.into());
        }
        Ok(Self { is_length_unknown: false, ..Self::with_unknown_length(stream, length, expected_digests) })
    }

    /// A body that ends with its stream, and has at most `bytes_max` bytes.
    pub fn with_unknown_length(stream: ByteStream, bytes_max: u64, expected_digests: ExpectedDigests) -> Self {
        let left = bytes_max.min(PUT_BYTES_MAX);
        Self {
            stream,
            rest: Bytes::new(),
            ahead: Bytes::new(),
            left,
            is_length_unknown: true,
            expected_digests,
            trailers: None,
        }
    }

    /// Sets the source of the checksum that follows the body.
    pub fn with_trailer(self, trailer: TrailerSource) -> Self {
        Self { trailers: Some(trailer), ..self }
    }

    /// Uses this checksum algorithm if the client requested none.
    pub fn with_default_kind(mut self, kind: ChecksumKind) -> Self {
        self.expected_digests = self.expected_digests.with_default_kind(kind);
        self
    }

    /// The remaining bytes. An upper bound if the length is unknown.
    pub fn left(&self) -> u64 {
        self.left
    }

    pub fn expected_digests(&self) -> &ExpectedDigests {
        &self.expected_digests
    }

    /// Waits until the next [`UNRESERVED_BYTES`] have arrived, or all that is left. Called before memory is reserved, so that a
    /// client that declares a length and sends little or nothing holds no reservation.
    pub async fn wait_for_data(&mut self) -> Result<(), ObjectError> {
        let wanted = self.left.min(UNRESERVED_BYTES) as usize;
        let transfer = transfer::current();
        let received = || transfer.as_ref().map_or(0, |transfer| transfer.bytes());
        let enough = received() + UNRESERVED_BYTES;
        while self.rest.len() + self.ahead.len() < wanted {
            if !self.ahead.is_empty() {
                let mut joined = BytesMut::from(std::mem::take(&mut self.rest));
                joined.extend_from_slice(&std::mem::take(&mut self.ahead));
                self.rest = joined.freeze();
            }
            // Stop waiting once enough bytes have arrived on the connection, even if the stream has yielded none. s3s buffers a
            // signed chunk until it is complete, and the rest of a long chunk must not be buffered before memory is reserved.
            let next = poll_fn(|cx| match self.stream.poll_next_unpin(cx) {
                Poll::Pending if received() >= enough => Poll::Ready(Some(Ok(Bytes::new()))),
                polled => polled,
            });
            match next.await {
                Some(Ok(part)) if part.is_empty() && received() >= enough => break,
                Some(Ok(part)) => self.ahead = part,
                Some(Err(error)) => return Err(UploadError::Stream(error).into()),
                None if self.is_length_unknown => break,
                None => return Err(UploadError::Incomplete.into()),
            }
        }
        // The request now waits for memory, not for its client. Clear the flag, so that this wait does not count as the client's
        // lag.
        if let Some(transfer) = transfer {
            transfer.set_waiting(false);
        }
        Ok(())
    }

    /// Returns the next `wanted` bytes in one buffer, or fewer at the end of a body of unknown length. The caller
    /// reserves the memory.
    pub async fn take(&mut self, wanted: u64) -> Result<Bytes, ObjectError> {
        self.take_observed(wanted, |_| (), |_, _| Poll::Pending).await
    }

    /// Like [`Self::take`], and passes each piece to `observe` while it is still in the CPU cache.
    ///
    /// `stop` lets the caller end the wait for a slow client. It is polled while the body is pending, and once it is ready, the
    /// bytes taken so far are returned. Its argument is their number, or `None` if stopping is impossible; it must then stay
    /// pending.
    pub async fn take_observed(
        &mut self,
        wanted: u64,
        mut observe: impl FnMut(&[u8]),
        mut stop: impl FnMut(&mut Context<'_>, Option<u64>) -> Poll<()>,
    ) -> Result<Bytes, ObjectError> {
        assert!(wanted > 0 && wanted <= self.left, "reads stay within the declared length");
        let length = usize::try_from(wanted).expect("an extent fits in memory");
        let transfer = transfer::current();
        let received = || transfer.as_ref().map_or(0, |transfer| transfer.bytes());
        let Next::Piece(first) = self.next_or_stop(|cx| stop(cx, None)).await? else {
            self.left = 0;
            return Ok(Bytes::new());
        };
        self.left -= wanted;
        if first.len() >= length {
            observe(&first[..length]);
            self.rest = first;
            return Ok(self.rest.split_to(length));
        }
        // Copy the pieces, because slices of the connection's buffers would pin far more memory than they contain.
        let mut buffer = Buffers::shared().take(length);
        let (mut left, mut part) = (length, first);
        loop {
            let piece = part.split_to(part.len().min(left));
            observe(&piece);
            buffer.push(&piece);
            left -= piece.len();
            self.rest = part;
            if left == 0 {
                break;
            }
            // Allow an early stop only if s3s has buffered little of an incomplete signed chunk. The caller releases its
            // reservation after a stop, but those bytes would stay in memory.
            let (taken, held_max) = ((length - left) as u64, received() + 2 * UNRESERVED_BYTES);
            match self.next_or_stop(|cx| stop(cx, (received() <= held_max).then_some(taken))).await? {
                Next::Piece(next) => part = next,
                Next::End => {
                    self.left = 0;
                    break;
                }
                Next::Stopped => {
                    self.left += left as u64;
                    transfer.iter().for_each(|transfer| transfer.set_waiting(false));
                    break;
                }
            }
        }
        Ok(buffer.into_bytes())
    }

    /// Whether all bytes have been taken. If the length is unknown, this waits for the next piece or the end.
    pub async fn is_at_end(&mut self) -> Result<bool, ObjectError> {
        if self.is_length_unknown && self.left > 0 {
            match self.next().await? {
                Some(part) => self.rest = part,
                None => self.left = 0,
            }
        }
        Ok(self.left == 0)
    }

    async fn next_or_stop(&mut self, mut stop: impl FnMut(&mut Context<'_>) -> Poll<()>) -> Result<Next, ObjectError> {
        let mut next = pin!(self.next());
        poll_fn(|cx| match next.as_mut().poll(cx) {
            Poll::Ready(piece) => Poll::Ready(piece.map(|piece| piece.map_or(Next::End, Next::Piece))),
            Poll::Pending => stop(cx).map(|()| Ok(Next::Stopped)),
        })
        .await
    }

    /// Returns the next non-empty piece, or `None` at the end of a body of unknown length.
    async fn next(&mut self) -> Result<Option<Bytes>, ObjectError> {
        if let Some(part) = [&mut self.rest, &mut self.ahead].into_iter().find(|part| !part.is_empty()) {
            return Ok(Some(std::mem::take(part)));
        }
        loop {
            match self.stream.next().await {
                Some(Ok(part)) if part.is_empty() => {}
                Some(Ok(part)) => return Ok(Some(part)),
                Some(Err(error)) => return Err(UploadError::Stream(error).into()),
                None if self.is_length_unknown => return Ok(None),
                None => return Err(UploadError::Incomplete.into()),
            }
        }
    }

    /// Checks that the body has ended, and [verifies](FinishedUpload::verify) its digests.
    pub async fn finish(self, digests: &Digests) -> Result<(Etag, Option<Checksum>), ObjectError> {
        self.end().await?.verify(digests)
    }

    /// Checks that the body ends at its declared length, and reads the trailer.
    pub async fn end(mut self) -> Result<FinishedUpload, ObjectError> {
        assert_eq!(self.left, 0, "the whole body has been consumed");
        if !self.rest.is_empty() || !self.ahead.is_empty() {
            return Err(UploadError::Overlong.into());
        }
        // The stream must be polled to its end, because that verifies the signatures of the last chunk and the
        // trailers.
        while let Some(part) = self.stream.next().await {
            match part {
                Ok(part) if part.is_empty() => {}
                Ok(_) => return Err(UploadError::Overlong.into()),
                Err(error) => return Err(UploadError::Stream(error).into()),
            }
        }
        let trailers = self.trailers.and_then(|trailer| trailer(self.expected_digests.kind()));
        Ok(FinishedUpload { expected_digests: self.expected_digests, trailers })
    }
}

cairn_core::opaque_debug!(UploadBody, left);
#[cfg(test)]
mod tests {

    use futures::stream;

    use super::*;
    use crate::checksum::BodyHasher;

    fn upload(parts: &[&'static str], declared: u64) -> Result<UploadBody, ObjectError> {
        let parts: Vec<_> = parts.iter().map(|part| Ok::<_, BoxError>(Bytes::from_static(part.as_bytes()))).collect();
        UploadBody::new(Box::pin(stream::iter(parts)), declared, ExpectedDigests::default())
    }

    async fn read_all(parts: &[&'static str], declared: u64, step: u64) -> Result<(String, Etag), ObjectError> {
        let mut upload = upload(parts, declared)?;
        let mut hasher = BodyHasher::new(upload.expected_digests());
        let mut text = String::new();
        while upload.left() > 0 {
            upload.wait_for_data().await?;
            let bytes = upload.take(upload.left().min(step)).await?;
            hasher.update(&bytes);
            text.push_str(std::str::from_utf8(&bytes).unwrap());
        }
        let (etag, _) = upload.finish(&hasher.finish()).await?;
        Ok((text, etag))
    }

    #[tokio::test]
    async fn framing_does_not_affect_content() {
        for parts in [&["123456789"][..], &["1", "2345", "", "6789"], &["12345678", "9", ""]] {
            for step in 1..=9 {
                let (text, etag) = read_all(parts, 9, step).await.unwrap();
                assert_eq!(text, "123456789");
                assert_eq!(etag.to_string(), "25f9e794323b453885f5181f1b624d0b");
            }
        }
        assert_eq!(read_all(&[], 0, 1).await.unwrap().1.to_string(), "d41d8cd98f00b204e9800998ecf8427e");
    }

    #[tokio::test]
    async fn body_of_unknown_length_ends_with_stream() {
        for (parts, bytes_max) in
            [(&["123456789"][..], 9), (&["1", "2345", "", "6789"], 20), (&["12345678", "9", ""], 10)]
        {
            for step in 1..=21 {
                let parts: Vec<_> =
                    parts.iter().map(|part| Ok::<_, BoxError>(Bytes::from_static(part.as_bytes()))).collect();
                let stream = Box::pin(stream::iter(parts));

                let mut upload = UploadBody::with_unknown_length(stream, bytes_max, ExpectedDigests::default());
                let mut text = Vec::new();
                while upload.left() > 0 {
                    upload.wait_for_data().await.unwrap();
                    text.extend_from_slice(&upload.take(upload.left().min(step)).await.unwrap());
                }
                assert_eq!(text, b"123456789", "{bytes_max} in steps of {step}");
                let digests = BodyHasher::new(upload.expected_digests()).finish();
                upload.finish(&digests).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn length_mismatch_is_rejected() {
        let incomplete = read_all(&["1234"], 5, 5).await.unwrap_err();
        assert!(matches!(incomplete, ObjectError::Upload(UploadError::Incomplete)), "{incomplete}");
        for parts in [&["123456"][..], &["12345", "6"]] {
            let overlong = read_all(parts, 5, 5).await.unwrap_err();
            assert!(matches!(overlong, ObjectError::Upload(UploadError::Overlong)), "{overlong}");
        }
    }
}

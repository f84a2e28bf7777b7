//! A body as it arrives: counted against its declared length, hashed, and in the end compared with what was promised.

use core::future::poll_fn;
use core::pin::Pin;
use core::task::Poll;

use bytes::{Bytes, BytesMut};
use cairn_core::Buffers;
use cairn_core::units::PUT_BYTES_MAX;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, Etag};
use futures::{Stream, StreamExt};

use crate::checksum::{Digests, ExpectedDigests, TrailingChecksum};
use crate::error::{BoxError, ObjectError, UploadError};
use crate::transfer::{self, UNRESERVED_BYTES};

/// The bytes of an upload.
pub type ByteStream = Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send + Sync>>;

/// Returns the trailing checksum of the given kind. It is called after the stream has ended.
pub type TrailerSource = Box<dyn FnOnce(ChecksumKind) -> TrailingChecksum + Send + Sync>;

/// The body of an object or part that is being received.
pub struct UploadBody {
    stream: ByteStream,
    /// What came with the last read and was not asked for yet.
    rest: Bytes,
    /// The frame after `rest`, if [`Self::wait_for_data`] has read one.
    ahead: Bytes,
    /// Exactly, or at most where the end is not known.
    left: u64,
    length_at_end: bool,
    expected_digests: ExpectedDigests,
    trailers: Option<TrailerSource>,
}

/// What was promised of a body that has come to its end.
#[derive(Debug, Clone)]
pub struct FinishedUpload {
    expected_digests: ExpectedDigests,
    trailers: Option<TrailingChecksum>,
}

impl FinishedUpload {
    /// Makes sure that the body is what was promised. The ETag and the checksum to keep with it.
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
        Ok(Self { length_at_end: false, ..Self::with_unknown_length(stream, length, expected_digests) })
    }

    /// A body that ends with its stream, and has at most `bytes_max` bytes.
    pub fn with_unknown_length(stream: ByteStream, bytes_max: u64, expected_digests: ExpectedDigests) -> Self {
        let left = bytes_max.min(PUT_BYTES_MAX);
        Self {
            stream,
            rest: Bytes::new(),
            ahead: Bytes::new(),
            left,
            length_at_end: true,
            expected_digests,
            trailers: None,
        }
    }

    /// Sets the source of the checksum that follows the body.
    pub fn with_trailer(self, trailer: TrailerSource) -> Self {
        Self { trailers: Some(trailer), ..self }
    }

    /// Has this checksum computed where the client named none.
    pub fn with_default_kind(mut self, kind: ChecksumKind) -> Self {
        self.expected_digests = self.expected_digests.with_default_kind(kind);
        self
    }

    /// How many bytes are still to come; at most so many, where the length is known at the end.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// What was promised.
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
            // s3s holds back a signed chunk until it is complete. The rest of a long chunk must arrive under a reservation.
            let next = poll_fn(|cx| match self.stream.poll_next_unpin(cx) {
                Poll::Pending if received() >= enough => Poll::Ready(Some(Ok(Bytes::new()))),
                polled => polled,
            });
            match next.await {
                Some(Ok(part)) if part.is_empty() && received() >= enough => break,
                Some(Ok(part)) => self.ahead = part,
                Some(Err(error)) => return Err(UploadError::Stream(error).into()),
                None if self.length_at_end => break,
                None => return Err(UploadError::Incomplete.into()),
            }
        }
        // From here on the request waits for the server, even if its body was last seen pending.
        if let Some(transfer) = transfer {
            transfer.set_waiting(false);
        }
        Ok(())
    }

    /// The next bytes, exactly so many, in one piece; fewer only where the length is known at the end, and this is it. The caller
    /// reserves memory for them.
    pub async fn take(&mut self, wanted: u64) -> Result<Bytes, ObjectError> {
        self.take_observed(wanted, |_| ()).await
    }

    /// The same, and each piece is shown as it arrives, while it is near the core.
    pub async fn take_observed(&mut self, wanted: u64, mut show: impl FnMut(&[u8])) -> Result<Bytes, ObjectError> {
        assert!(wanted > 0 && wanted <= self.left, "nobody asks for more than was declared");
        let length = usize::try_from(wanted).expect("an extent fits in memory");
        let Some(first) = self.next().await? else {
            self.left = 0;
            return Ok(Bytes::new());
        };
        self.left -= wanted;
        if first.len() >= length {
            show(&first[..length]);
            self.rest = first;
            return Ok(self.rest.split_to(length));
        }
        // Gathered by copying: slices of the connection's buffers would pin far more than they hold.
        let mut gathered = Buffers::shared().take(length);
        let (mut left, mut part) = (length, first);
        loop {
            let piece = part.split_to(part.len().min(left));
            show(&piece);
            gathered.push(&piece);
            left -= piece.len();
            self.rest = part;
            if left == 0 {
                break;
            }
            let Some(next) = self.next().await? else {
                self.left = 0;
                break;
            };
            part = next;
        }
        Ok(gathered.into_bytes())
    }

    /// Some more bytes, at least one; none at an end that was not known before.
    async fn next(&mut self) -> Result<Option<Bytes>, ObjectError> {
        if let Some(part) = [&mut self.rest, &mut self.ahead].into_iter().find(|part| !part.is_empty()) {
            return Ok(Some(std::mem::take(part)));
        }
        loop {
            match self.stream.next().await {
                Some(Ok(part)) if part.is_empty() => {}
                Some(Ok(part)) => return Ok(Some(part)),
                Some(Err(error)) => return Err(UploadError::Stream(error).into()),
                None if self.length_at_end => return Ok(None),
                None => return Err(UploadError::Incomplete.into()),
            }
        }
    }

    /// Makes sure that the body ends where it was said to, and that it is [what was promised](FinishedUpload::verify).
    pub async fn finish(self, digests: &Digests) -> Result<(Etag, Option<Checksum>), ObjectError> {
        self.end().await?.verify(digests)
    }

    /// Makes sure that the body ends where it was said to.
    pub async fn end(mut self) -> Result<FinishedUpload, ObjectError> {
        assert_eq!(self.left, 0, "the end is looked for behind the last byte");
        if !self.rest.is_empty() || !self.ahead.is_empty() {
            return Err(UploadError::Overlong.into());
        }
        // The end must be asked for: signatures of the last chunk and of trailers are checked on the way to it.
        while let Some(part) = self.stream.next().await {
            match part {
                Ok(part) if part.is_empty() => {}
                Ok(_) => return Err(UploadError::Overlong.into()),
                Err(error) => return Err(UploadError::Stream(error).into()),
            }
        }
        let trailers = self.trailers.map(|trailer| trailer(self.expected_digests.kind()));
        Ok(FinishedUpload { expected_digests: self.expected_digests, trailers })
    }
}

impl core::fmt::Debug for UploadBody {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("UploadBody").field("left", &self.left).finish_non_exhaustive()
    }
}
#[cfg(test)]
mod tests {

    use futures::stream;

    use super::*;
    use crate::checksum::BodyHasher;

    fn upload(parts: &[&'static str], declared: u64) -> Result<UploadBody, ObjectError> {
        let parts: Vec<_> = parts.iter().map(|part| Ok::<_, BoxError>(Bytes::from_static(part.as_bytes()))).collect();
        UploadBody::new(Box::pin(stream::iter(parts)), declared, ExpectedDigests::default())
    }

    async fn whole(parts: &[&'static str], declared: u64, step: u64) -> Result<(String, Etag), ObjectError> {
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
    async fn any_cut_of_the_stream_gives_the_same_bytes() {
        for parts in [&["123456789"][..], &["1", "2345", "", "6789"], &["12345678", "9", ""]] {
            for step in 1..=9 {
                let (text, etag) = whole(parts, 9, step).await.unwrap();
                assert_eq!(text, "123456789");
                assert_eq!(etag.to_string(), "25f9e794323b453885f5181f1b624d0b");
            }
        }
        assert_eq!(whole(&[], 0, 1).await.unwrap().1.to_string(), "d41d8cd98f00b204e9800998ecf8427e");
    }

    #[tokio::test]
    async fn a_body_may_say_its_length_with_its_end() {
        for (parts, most) in [(&["123456789"][..], 9), (&["1", "2345", "", "6789"], 20), (&["12345678", "9", ""], 10)] {
            for step in 1..=21 {
                let parts: Vec<_> =
                    parts.iter().map(|part| Ok::<_, BoxError>(Bytes::from_static(part.as_bytes()))).collect();
                let stream = Box::pin(stream::iter(parts));

                let mut upload = UploadBody::with_unknown_length(stream, most, ExpectedDigests::default());
                let mut text = Vec::new();
                while upload.left() > 0 {
                    upload.wait_for_data().await.unwrap();
                    text.extend_from_slice(&upload.take(upload.left().min(step)).await.unwrap());
                }
                assert_eq!(text, b"123456789", "{most} in steps of {step}");
                let digests = BodyHasher::new(upload.expected_digests()).finish();
                upload.finish(&digests).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_body_of_another_length_is_no_object() {
        let incomplete = whole(&["1234"], 5, 5).await.unwrap_err();
        assert!(matches!(incomplete, ObjectError::Upload(UploadError::Incomplete)), "{incomplete}");
        for parts in [&["123456"][..], &["12345", "6"]] {
            let overlong = whole(parts, 5, 5).await.unwrap_err();
            assert!(matches!(overlong, ObjectError::Upload(UploadError::Overlong)), "{overlong}");
        }
    }
}

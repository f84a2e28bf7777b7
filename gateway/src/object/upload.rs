//! A body as it arrives: counted against its declared length, hashed, and in the end compared with what was promised.

use core::future::poll_fn;
use core::task::Poll;

use bytes::{Bytes, BytesMut};
use cairn_core::Buffers;
use cairn_core::units::PUT_BYTES_MAX;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, Etag};
use futures::StreamExt;
use http::{Extensions, HeaderMap};
use s3s::dto::StreamingBlob;
use s3s::{TrailingHeaders, s3_error};

use crate::body::BodyFault;
use crate::digest::{Digests, Promises};
use crate::fault::Fault;
use crate::transfer::{self, UNRESERVED_BYTES};

/// Says of a request, among its extensions, that nobody knows the length of its body before its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LengthAtEnd {
    /// How long it may become.
    pub bytes_max: u64,
}

/// A body on its way in.
#[derive(Debug)]
pub struct Upload {
    stream: StreamingBlob,
    /// What came with the last read and was not asked for yet.
    rest: Bytes,
    /// The frame after `rest`, if [`Self::arrival`] has read one.
    ahead: Bytes,
    /// Exactly, or at most where the end is not known.
    left: u64,
    length_at_end: bool,
    promises: Promises,
    trailers: Option<TrailingHeaders>,
}

/// What was promised of a body that has come to its end.
#[derive(Debug, Clone)]
pub struct Promised {
    promises: Promises,
    trailers: Option<HeaderMap>,
}

impl Promised {
    /// Makes sure that the body is what was promised. The ETag and the checksum to keep with it.
    pub fn verify(&self, digests: &Digests) -> Result<(Etag, Option<Checksum>), Fault> {
        let checksum = self.promises.verify(digests, self.trailers.as_ref())?;
        Ok((Etag { md5: digests.md5, parts: None }, Some(checksum)))
    }
}

/// What stands behind a body: with its request, or among the extensions of one that was [mended](crate::mended).
pub fn trailers(sent: Option<TrailingHeaders>, extensions: &Extensions) -> Option<TrailingHeaders> {
    sent.or_else(|| extensions.get().cloned())
}

impl Upload {
    /// A body whose length must be known beforehand, as S3 demands.
    pub fn new(
        stream: StreamingBlob,
        declared: Option<i64>,
        headers: &HeaderMap,
        trailers: Option<TrailingHeaders>,
    ) -> Result<Self, Fault> {
        let declared = declared.ok_or_else(|| s3_error!(MissingContentLength))?;
        let left = u64::try_from(declared).map_err(|_| s3_error!(InvalidArgument, "A negative length."))?;
        if left > PUT_BYTES_MAX {
            return Err(BodyFault::TooLarge.into());
        }
        let promises = Promises::from_headers(headers)?;
        Ok(Self { stream, rest: Bytes::new(), ahead: Bytes::new(), left, length_at_end: false, promises, trailers })
    }

    /// A body that ends where its stream does, which knows how long it may be: nothing of it is told before.
    pub fn with_length_at_end(stream: StreamingBlob, at_end: LengthAtEnd, headers: &HeaderMap) -> Result<Self, Fault> {
        let (left, promises) = (at_end.bytes_max.min(PUT_BYTES_MAX), Promises::from_headers(headers)?);
        Ok(Self {
            stream,
            rest: Bytes::new(),
            ahead: Bytes::new(),
            left,
            length_at_end: true,
            promises,
            trailers: None,
        })
    }

    /// Has this checksum computed where the client named none.
    pub fn or_kind(mut self, kind: ChecksumKind) -> Self {
        self.promises = self.promises.or_kind(kind);
        self
    }

    /// How many bytes are still to come; at most so many, where the length is known at the end.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// What was promised.
    pub fn promises(&self) -> &Promises {
        &self.promises
    }

    /// Waits until the next [`UNRESERVED_BYTES`] have arrived, or all that is left. Called before memory is reserved, so that a
    /// client that declares a length and sends little or nothing holds no reservation.
    pub async fn arrival(&mut self) -> Result<(), Fault> {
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
                Some(Err(error)) => return Err(BodyFault::classify(&*error).into()),
                None if self.length_at_end => break,
                None => return Err(BodyFault::Incomplete.into()),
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
    pub async fn take(&mut self, wanted: u64) -> Result<Bytes, Fault> {
        self.take_showing(wanted, |_| ()).await
    }

    /// The same, and each piece is shown as it arrives, while it is near the core.
    pub async fn take_showing(&mut self, wanted: u64, mut show: impl FnMut(&[u8])) -> Result<Bytes, Fault> {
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
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        if let Some(part) = [&mut self.rest, &mut self.ahead].into_iter().find(|part| !part.is_empty()) {
            return Ok(Some(std::mem::take(part)));
        }
        loop {
            match self.stream.next().await {
                Some(Ok(part)) if part.is_empty() => {}
                Some(Ok(part)) => return Ok(Some(part)),
                Some(Err(error)) => return Err(BodyFault::classify(&*error).into()),
                None if self.length_at_end => return Ok(None),
                None => return Err(BodyFault::Incomplete.into()),
            }
        }
    }

    /// Makes sure that the body ends where it was said to, and that it is [what was promised](Promised::verify).
    pub async fn finish(self, digests: &Digests) -> Result<(Etag, Option<Checksum>), Fault> {
        self.end().await?.verify(digests)
    }

    /// Makes sure that the body ends where it was said to.
    pub async fn end(mut self) -> Result<Promised, Fault> {
        assert_eq!(self.left, 0, "the end is looked for behind the last byte");
        if !self.rest.is_empty() || !self.ahead.is_empty() {
            return Err(BodyFault::Overlong.into());
        }
        // The end must be asked for: signatures of the last chunk and of trailers are checked on the way to it.
        while let Some(part) = self.stream.next().await {
            match part {
                Ok(part) if part.is_empty() => {}
                Ok(_) => return Err(BodyFault::Overlong.into()),
                Err(error) => return Err(BodyFault::classify(&*error).into()),
            }
        }
        let trailers = self.trailers.as_ref().and_then(TrailingHeaders::take);
        Ok(Promised { promises: self.promises, trailers })
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::stream;

    use super::*;
    use crate::digest::BodyHasher;

    fn upload(parts: &[&'static str], declared: Option<i64>) -> Result<Upload, Fault> {
        let parts: Vec<_> = parts.iter().map(|part| Ok::<_, io::Error>(Bytes::from_static(part.as_bytes()))).collect();
        Upload::new(StreamingBlob::wrap(stream::iter(parts)), declared, &HeaderMap::new(), None)
    }

    async fn whole(parts: &[&'static str], declared: i64, step: u64) -> Result<(String, Etag), Fault> {
        let mut upload = upload(parts, Some(declared))?;
        let mut hasher = BodyHasher::new(upload.promises());
        let mut text = String::new();
        while upload.left() > 0 {
            upload.arrival().await?;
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
                    parts.iter().map(|part| Ok::<_, io::Error>(Bytes::from_static(part.as_bytes()))).collect();
                let stream = StreamingBlob::wrap(stream::iter(parts));
                let at_end = LengthAtEnd { bytes_max: most };
                let mut upload = Upload::with_length_at_end(stream, at_end, &HeaderMap::new()).unwrap();
                let mut text = Vec::new();
                while upload.left() > 0 {
                    upload.arrival().await.unwrap();
                    text.extend_from_slice(&upload.take(upload.left().min(step)).await.unwrap());
                }
                assert_eq!(text, b"123456789", "{most} in steps of {step}");
                let digests = BodyHasher::new(upload.promises()).finish();
                upload.finish(&digests).await.unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_body_of_another_length_is_no_object() {
        let incomplete = whole(&["1234"], 5, 5).await.unwrap_err();
        assert!(matches!(incomplete, Fault::Body(BodyFault::Incomplete)), "{incomplete}");
        for parts in [&["123456"][..], &["12345", "6"]] {
            let overlong = whole(parts, 5, 5).await.unwrap_err();
            assert!(matches!(overlong, Fault::Body(BodyFault::Overlong)), "{overlong}");
        }
    }

    #[test]
    fn a_length_is_demanded_and_bounded() {
        let code = |fault| s3s::S3Error::from(fault).code().as_str().to_owned();
        assert_eq!(code(upload(&[], None).unwrap_err()), "MissingContentLength");
        assert_eq!(code(upload(&[], Some(5 << 30 | 1)).unwrap_err()), "EntityTooLarge");
        assert_eq!(upload(&[], Some(5 << 30)).unwrap().left(), 5 << 30);
    }
}

//! Decodes and verifies the body of an unsigned request. s3s does both only as a part of verifying a signature.
//!
//! ```text
//! aws-chunked:  LENGTH IN HEX \r\n  data \r\n  ...  0 \r\n  name:value \r\n  ...  \r\n
//! ```

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_core::units::PUT_BYTES_MAX;
use cairn_objects::checksum::ExpectedDigests;
use futures::TryStreamExt as _;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, header, request};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::{Body, S3Result, s3_error};

use crate::http::body::{BodyError, BodyMonitor};
use crate::http::headers::text;

pub const PAYLOAD_HEADER: &str = "x-amz-content-sha256";

/// The value of [`PAYLOAD_HEADER`] for an `aws-chunked` body whose chunks are not signed.
pub const UNSIGNED_CHUNKS: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";

/// Bounds a line of the framing, and all trailers together. The longest checksum trailer has about a hundred bytes.
const FRAMING_BYTES_MAX: usize = 1024;

/// A request extension that has the trailers once the body has ended.
#[derive(Debug, Clone, Default)]
pub struct Trailers(pub Arc<OnceLock<HeaderMap>>);

/// Wraps the body so that it is decoded and verified when the operation reads it. This function reads nothing.
pub fn decode(head: &mut request::Parts, body: Body) -> S3Result<Body> {
    let decoded_length = text(&head.headers, "x-amz-decoded-content-length");
    let is_chunked = match text(&head.headers, PAYLOAD_HEADER) {
        Some(UNSIGNED_CHUNKS) => true,
        // An SDK without credentials sends no payload header, so recognize its chunked body by the `aws-chunked` content
        // encoding.
        None | Some("UNSIGNED-PAYLOAD") => decoded_length.is_some() && names_aws_chunked(&head.headers),
        Some(hash) => return expect_sha256(&head.extensions, hash).map(|()| body),
    };
    if !is_chunked {
        return Ok(body);
    }
    let length: u64 = decoded_length.and_then(|length| length.parse().ok()).ok_or_else(|| {
        s3_error!(MissingContentLength, "An aws-chunked body needs its length in x-amz-decoded-content-length.")
    })?;
    head.headers.insert(header::CONTENT_LENGTH, length.into());
    head.headers.insert(PAYLOAD_HEADER, HeaderValue::from_static(UNSIGNED_CHUNKS));
    let decoder = Decoder { body, unread: Bytes::new(), chunk_left: None, trailers: Trailers::default() };
    head.extensions.insert(decoder.trailers.clone());
    let frames = futures::stream::try_unfold(decoder, |mut decoder| async move {
        Ok::<_, BodyError>(decoder.next_data().await?.map(|data| (Frame::data(data), decoder)))
    });
    Ok(Body::http_body_unsync(StreamBody::new(frames)))
}

fn names_aws_chunked(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::CONTENT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|name| name.trim().eq_ignore_ascii_case("aws-chunked"))
}

/// Makes the body of a request fail at its end unless it has this SHA-256, given in hexadecimal.
pub fn expect_sha256(extensions: &Extensions, hash: &str) -> S3Result<()> {
    let mut expected = [0; 32];
    if hash.starts_with("STREAMING-") {
        return Err(s3_error!(InvalidRequest, "This request cannot have the chunks that {PAYLOAD_HEADER} declares."));
    }
    hex::decode_to_slice(hash, &mut expected).map_err(|_| BodyError::Sha256)?;
    let monitor = extensions.get::<Arc<BodyMonitor>>().ok_or_else(|| s3_error!(InternalError))?;
    monitor.expect(ExpectedDigests::default(), Some(expected), PUT_BYTES_MAX);
    Ok(())
}

struct Decoder {
    body: Body,
    /// The rest of the last frame.
    unread: Bytes,
    /// The bytes that remain of the current chunk. `None` before the first.
    chunk_left: Option<usize>,
    trailers: Trailers,
}

impl Decoder {
    /// The next piece of data, or `None` after the trailers. The operation compares the total with the declared length.
    async fn next_data(&mut self) -> Result<Option<Bytes>, BodyError> {
        if self.chunk_left == Some(0) && self.read_through(Some(b'\n')).await? != "\r\n" {
            return Err(BodyError::Framing);
        }
        let left = match self.chunk_left {
            Some(left @ 1..) => left,
            _ => {
                let line = self.read_through(Some(b'\n')).await?;
                usize::from_str_radix(line.trim_end(), 16).map_err(|_| BodyError::Framing)?
            }
        };
        if left == 0 {
            let lines = self.read_through(None).await?;
            let trailers = lines.lines().filter(|line| !line.is_empty()).map(parse_trailer).collect::<Option<_>>();
            let trailers: HeaderMap = trailers.ok_or(BodyError::Framing)?;
            self.trailers.0.get_or_init(|| trailers);
            return Ok(None);
        }
        if !self.has_more().await? {
            return Err(BodyError::Incomplete);
        }
        let data = self.unread.split_to(left.min(self.unread.len()));
        self.chunk_left = Some(left - data.len());
        Ok(Some(data))
    }

    /// Reads up to and including the byte `last`, or to the end of the body if `last` is `None`.
    async fn read_through(&mut self, last: Option<u8>) -> Result<String, BodyError> {
        let mut read = Vec::new();
        while last.is_none() || read.last().copied() != last {
            if !self.has_more().await? {
                return if last.is_none() { framing_text(read) } else { Err(BodyError::Incomplete) };
            }
            let end = last.and_then(|last| memchr::memchr(last, &self.unread)).map_or(self.unread.len(), |at| at + 1);
            if read.len() + end > FRAMING_BYTES_MAX {
                return Err(BodyError::Framing);
            }
            read.extend_from_slice(&self.unread.split_to(end));
        }
        framing_text(read)
    }

    async fn has_more(&mut self) -> Result<bool, BodyError> {
        while self.unread.is_empty() {
            match self.body.try_next().await.map_err(|error| BodyError::classify(&*error))? {
                Some(frame) => self.unread = frame,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn framing_text(bytes: Vec<u8>) -> Result<String, BodyError> {
    String::from_utf8(bytes).map_err(|_| BodyError::Framing)
}

fn parse_trailer(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    Some((name.try_into().ok()?, value.trim().try_into().ok()?))
}

//! Tests of body monitoring and error classification.

mod xml;

use core::pin::Pin;
use core::task::{Context, Poll};
use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use cairn_gateway::http::body::{BodyError, BodyMonitor, MonitoredBody};
use cairn_objects::checksum::{ExpectedChecksum, ExpectedDigests};
use cairn_objects::transfer::Transfer;
use cairn_state_machine::rows::object::ChecksumKind;
use http_body::{Body, Frame, SizeHint};
use http_body_util::{BodyExt, Full, StreamBody};
use s3s::S3Error;
use s3s::stream::aws_chunked_stream::AwsChunkedStreamError;
use s3s::stream::upload_stream::UploadStreamError;

fn crc32(digest: [u8; 4]) -> ExpectedDigests {
    ExpectedDigests { md5: None, checksum: Some(ExpectedChecksum::Header(ChecksumKind::Crc32, digest.to_vec())) }
}

async fn read(
    body: MonitoredBody<impl Body<Data = Bytes, Error = impl Error + 'static> + Unpin>,
) -> Result<Bytes, BodyError> {
    body.collect().await.map(http_body_util::Collected::to_bytes)
}

/// A body whose declared length may differ from its content.
struct DeclaredLengthBody {
    length: u64,
    parts: Vec<Bytes>,
}

impl Body for DeclaredLengthBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.parts.pop().map(|part| Ok(Frame::data(part))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length)
    }
}

#[tokio::test]
async fn body_without_expected_digests_passes() {
    let monitor = Arc::new(BodyMonitor::default());
    let body = MonitoredBody::new(Full::new(Bytes::from_static(b"abc")), Arc::clone(&monitor), Arc::default());
    assert_eq!(read(body).await.unwrap(), "abc");
    assert_eq!(monitor.error(), None);
}

#[tokio::test]
async fn digests_are_verified_with_the_last_frame() {
    for (body, valid) in [("123456789", true), ("12345678x", false), ("", false)] {
        let monitor = Arc::new(BodyMonitor::default());
        monitor.expect(crc32([0xcb, 0xf4, 0x39, 0x26]), None, 100);
        let mut watched =
            MonitoredBody::new(Full::new(Bytes::from_static(body.as_bytes())), Arc::clone(&monitor), Arc::default());
        let first = watched.frame().await;
        assert_eq!(first.unwrap().is_ok(), valid, "{body}");
        assert_eq!(monitor.error().is_none(), valid);
    }
}

#[tokio::test]
async fn sha256_mismatch_has_its_own_error() {
    let monitor = Arc::new(BodyMonitor::default());
    monitor.expect(ExpectedDigests::default(), Some([0; 32]), 100);
    let body = MonitoredBody::new(Full::new(Bytes::from_static(b"abc")), Arc::clone(&monitor), Arc::default());
    assert_eq!(read(body).await.unwrap_err(), BodyError::Sha256);
    assert_eq!(S3Error::from(monitor.error().unwrap().clone()).code().as_str(), "XAmzContentSHA256Mismatch");
}

#[tokio::test]
async fn bytes_are_counted_against_the_declared_length() {
    let parts = |texts: &[&'static str]| texts.iter().rev().map(|text| Bytes::from_static(text.as_bytes())).collect();
    for (length, texts, expected) in [
        (6, &["abc", "def"][..], Ok("abcdef".into())),
        (7, &["abc", "def"], Err(BodyError::Incomplete)),
        (5, &["abc", "def"], Err(BodyError::Overlong)),
    ] {
        let body =
            MonitoredBody::new(DeclaredLengthBody { length, parts: parts(texts) }, Arc::default(), Arc::default());
        assert_eq!(read(body).await, expected);
    }
}

#[tokio::test]
async fn oversized_body_is_rejected_before_reading() {
    let monitor = Arc::new(BodyMonitor::default());
    monitor.expect(ExpectedDigests::default(), None, 2);
    let body = MonitoredBody::new(Full::new(Bytes::from_static(b"abc")), monitor, Arc::default());
    assert_eq!(read(body).await.unwrap_err(), BodyError::TooLarge);
}

#[tokio::test]
async fn a_pending_body_fails_when_its_transfer_is_cancelled() {
    let first = futures::stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"abc")))]);
    let body = StreamBody::new(futures::StreamExt::chain(first, futures::stream::pending()));
    let monitor = Arc::new(BodyMonitor::default());
    let transfer = Arc::new(Transfer::default());
    let reading = tokio::spawn(read(MonitoredBody::new(body, Arc::clone(&monitor), Arc::clone(&transfer))));
    while !transfer.is_waiting() {
        tokio::task::yield_now().await;
    }
    transfer.cancel();
    assert_eq!(reading.await.unwrap().unwrap_err(), BodyError::TooSlow);
    assert_eq!(S3Error::from(monitor.error().unwrap().clone()).code().as_str(), "RequestTimeout");
}

#[test]
fn classify_finds_nested_errors() {
    let wrapped = UploadStreamError::Underlying(Box::new(BodyError::TooSlow));
    assert_eq!(BodyError::classify(&wrapped), BodyError::TooSlow);
    let chunked = AwsChunkedStreamError::Underlying(Box::new(UploadStreamError::Sha256Mismatch));
    assert_eq!(BodyError::classify(&chunked), BodyError::Sha256);
    assert_eq!(BodyError::classify(&AwsChunkedStreamError::SignatureMismatch), BodyError::ChunkSignature);
    assert_eq!(BodyError::classify(&AwsChunkedStreamError::LengthMismatch), BodyError::Overlong);
    assert_eq!(BodyError::classify(&std::io::Error::other("reset")), BodyError::Incomplete);
}

#[tokio::test]
async fn frames_that_the_decoder_holds_back_are_bounded() {
    for (is_held_back, expected) in [(true, Some(&BodyError::Framing)), (false, None)] {
        let monitor = Arc::new(BodyMonitor::default());
        let frames = DeclaredLengthBody { length: 5000, parts: vec![Bytes::from_static(b"a"); 5000] };
        let mut body = MonitoredBody::new(frames, Arc::clone(&monitor), Arc::default());
        monitor.record_decoded();
        while let Some(Ok(_)) = body.frame().await {
            if !is_held_back {
                monitor.record_decoded();
            }
        }
        assert_eq!(monitor.error(), expected);
    }
}

#[tokio::test]
async fn only_the_first_frames_of_a_chunk_share_their_read_buffer() {
    let monitor = Arc::new(BodyMonitor::default());
    let buffer = Bytes::from(vec![0; 2000]);
    let frames = DeclaredLengthBody { length: 8000, parts: vec![buffer.clone(); 4] };
    let mut body = MonitoredBody::new(frames, Arc::clone(&monitor), Arc::default());
    monitor.record_decoded();
    for is_shared in [true, true, false] {
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(core::ptr::eq(data.as_ptr(), buffer.as_ptr()), is_shared);
    }
}

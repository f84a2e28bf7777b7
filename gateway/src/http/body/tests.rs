//! What a watched body lets through, and what it calls what it does not.

use std::convert::Infallible;

use cairn_objects::checksum::ExpectedChecksum;
use cairn_state_machine::rows::object::ChecksumKind;
use http_body_util::{BodyExt, Full, StreamBody};
use s3s::S3Error;

use super::*;

fn crc32(digest: [u8; 4]) -> ExpectedDigests {
    ExpectedDigests { md5: None, checksum: Some(ExpectedChecksum::Header(ChecksumKind::Crc32, digest.to_vec())) }
}

async fn read(
    body: MonitoredBody<impl Body<Data = Bytes, Error = impl Error + 'static> + Unpin>,
) -> Result<Bytes, BodyError> {
    body.collect().await.map(http_body_util::Collected::to_bytes)
}

/// A body that says it has so many bytes, and then yields what it likes.
struct Claims {
    length: u64,
    parts: Vec<Bytes>,
}

impl Body for Claims {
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
async fn a_body_that_nobody_promised_anything_about_passes() {
    let watch = Arc::new(BodyMonitor::default());
    let body = MonitoredBody::new(Full::new(Bytes::from_static(b"abc")), Arc::clone(&watch), Arc::default());
    assert_eq!(read(body).await.unwrap(), "abc");
    assert_eq!(watch.error(), None);
}

#[tokio::test]
async fn digests_of_a_short_body_are_judged_with_its_last_bytes() {
    for (body, right) in [("123456789", true), ("12345678x", false), ("", false)] {
        let watch = Arc::new(BodyMonitor::default());
        watch.expect(crc32([0xcb, 0xf4, 0x39, 0x26]), None, 100);
        let mut watched =
            MonitoredBody::new(Full::new(Bytes::from_static(body.as_bytes())), Arc::clone(&watch), Arc::default());
        let first = watched.frame().await;
        assert_eq!(first.unwrap().is_ok(), right, "{body}");
        assert_eq!(watch.error().is_none(), right);
    }
}

#[tokio::test]
async fn the_sha256_of_a_short_body_is_named_as_such() {
    let watch = Arc::new(BodyMonitor::default());
    watch.expect(ExpectedDigests::default(), Some([0; 32]), 100);
    let body = MonitoredBody::new(Full::new(Bytes::from_static(b"abc")), Arc::clone(&watch), Arc::default());
    assert_eq!(read(body).await.unwrap_err(), BodyError::Sha256);
    assert_eq!(S3Error::from(watch.error().unwrap().clone()).code().as_str(), "XAmzContentSHA256Mismatch");
}

#[tokio::test]
async fn bytes_are_counted_against_the_declared_length() {
    let parts = |texts: &[&'static str]| texts.iter().rev().map(|text| Bytes::from_static(text.as_bytes())).collect();
    for (length, texts, expected) in [
        (6, &["abc", "def"][..], Ok("abcdef".into())),
        (7, &["abc", "def"], Err(BodyError::Incomplete)),
        (5, &["abc", "def"], Err(BodyError::Overlong)),
    ] {
        let body = MonitoredBody::new(Claims { length, parts: parts(texts) }, Arc::default(), Arc::default());
        assert_eq!(read(body).await, expected);
    }
}

#[tokio::test]
async fn a_body_over_the_limit_is_refused_before_it_is_read() {
    let watch = Arc::new(BodyMonitor::default());
    watch.expect(ExpectedDigests::default(), None, 2);
    let body = MonitoredBody::new(Full::new(Bytes::from_static(b"abc")), watch, Arc::default());
    assert_eq!(read(body).await.unwrap_err(), BodyError::TooLarge);
}

#[tokio::test]
async fn a_pending_body_fails_when_its_transfer_is_cancelled() {
    let first = futures::stream::iter([Ok::<_, Infallible>(Frame::data(Bytes::from_static(b"abc")))]);
    let body = StreamBody::new(futures::StreamExt::chain(first, futures::stream::pending()));
    let watch = Arc::new(BodyMonitor::default());
    let transfer = Arc::new(Transfer::default());
    let reading = tokio::spawn(read(MonitoredBody::new(body, Arc::clone(&watch), Arc::clone(&transfer))));
    while !transfer.is_waiting() {
        tokio::task::yield_now().await;
    }
    transfer.cancel();
    assert_eq!(reading.await.unwrap().unwrap_err(), BodyError::TooSlow);
    assert_eq!(S3Error::from(watch.error().unwrap().clone()).code().as_str(), "RequestTimeout");
}

#[test]
fn faults_are_found_below_other_errors() {
    let wrapped = UploadStreamError::Underlying(Box::new(BodyError::TooSlow));
    assert_eq!(BodyError::classify(&wrapped), BodyError::TooSlow);
    let chunked = AwsChunkedStreamError::Underlying(Box::new(UploadStreamError::Sha256Mismatch));
    assert_eq!(BodyError::classify(&chunked), BodyError::Sha256);
    assert_eq!(BodyError::classify(&AwsChunkedStreamError::SignatureMismatch), BodyError::ChunkSignature);
    assert_eq!(BodyError::classify(&AwsChunkedStreamError::LengthMismatch), BodyError::Overlong);
    assert_eq!(BodyError::classify(&std::io::Error::other("reset")), BodyError::Incomplete);
}

//! Tests of `protocol::form_file`.

use core::ops::RangeInclusive;

use bytes::Bytes;
use cairn_gateway::http::body::BodyError;
use cairn_gateway::protocol::form_file::FileBody;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

async fn read(text: &str, step: usize, range: RangeInclusive<u64>) -> Result<Vec<u8>, BodyError> {
    let pieces: Vec<_> = text.as_bytes().chunks(step).map(Bytes::copy_from_slice).collect();
    let frames = stream::iter(pieces.into_iter().map(|piece| Ok::<_, BodyError>(Frame::data(piece))));
    let mut file = FileBody::new(StreamBody::new(frames), Bytes::new(), "xyz", range);
    let mut read = Vec::new();
    while let Some(frame) = file.frame().await {
        read.extend_from_slice(&frame?.into_data().unwrap());
    }
    Ok(read)
}

#[tokio::test]
async fn file_ends_at_delimiter_for_any_frame_size() {
    let long = "\r\n--xy\r\n--xyw\r\r\n-".repeat(20);
    for file in ["", "bar", "\r\n", "\r\n--xy", "--xyz", &long] {
        for tail in ["--", "--\r\n", "\r\nContent-Disposition: form-data; name=submit\r\n\r\nsend\r\n--xyz--\r\n"] {
            let text = format!("{file}\r\n--xyz{tail}");
            for step in 1..=text.len() {
                let bytes = read(&text, step, 0..=1000).await.unwrap();
                assert_eq!(String::from_utf8(bytes).unwrap(), *file, "in steps of {step}");
            }
        }
    }
}

#[tokio::test]
async fn unterminated_form_fails() {
    for (text, error) in [
        ("bar", BodyError::Incomplete),
        ("bar\r\n--xy", BodyError::Incomplete),
        ("bar\r\n--xyz", BodyError::Incomplete),
        ("bar\r\n--xyz-", BodyError::Incomplete),
        ("bar\r\n--xyzzy", BodyError::Form),
    ] {
        assert_eq!(read(text, 3, 0..=9).await, Err(error), "{text}");
    }
}

#[tokio::test]
async fn file_length_must_be_in_range() {
    let text = "12345\r\n--xyz--";
    for (range, expected) in [
        (0..=4, Err(BodyError::TooLarge)),
        (0..=5, Ok(b"12345".to_vec())),
        (5..=5, Ok(b"12345".to_vec())),
        (6..=9, Err(BodyError::TooSmall)),
    ] {
        assert_eq!(read(text, 2, range).await, expected);
    }
}

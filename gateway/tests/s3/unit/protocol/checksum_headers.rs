//! Tests of `protocol::checksum_headers`.

use cairn_gateway::GatewayError;
use cairn_gateway::protocol::checksum_headers::{encode, from_headers, from_trailers};
use cairn_objects::checksum::{BodyHasher, Digests, ExpectedDigests, name_and_length};
use cairn_state_machine::rows::object::{Checksum, ChecksumKind};
use http::HeaderMap;
use s3s::S3Result;

fn verify(expected_digests: &ExpectedDigests, digests: &Digests, trailers: Option<&HeaderMap>) -> S3Result<Checksum> {
    let trailer = trailers.map(|trailers| from_trailers(trailers, expected_digests.kind()));
    Ok(expected_digests.verify(digests, trailer.as_ref()).map_err(GatewayError::from)?)
}

fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
    pairs.iter().map(|(name, value)| (http::HeaderName::from_static(name), value.parse().unwrap())).collect()
}

fn digests(expected_digests: &ExpectedDigests, body: &[u8]) -> Digests {
    let mut hasher = BodyHasher::new(expected_digests);
    body.chunks(3).for_each(|part| hasher.update(part));
    hasher.finish()
}

fn code(result: S3Result<impl core::fmt::Debug>) -> String {
    result.unwrap_err().code().as_str().to_owned()
}

/// Uses the standard check values for "123456789".
#[test]
fn each_algorithm_matches_its_check_value() {
    for (kind, hex_digest) in [
        (ChecksumKind::Crc32, "cbf43926"),
        (ChecksumKind::Crc32c, "e3069283"),
        (ChecksumKind::Crc64Nvme, "ae8b14860a799888"),
        (ChecksumKind::Sha1, "f7c3bc1d808e04732adf679965ccc34ca7ae3441"),
        (ChecksumKind::Sha256, "15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225"),
        (ChecksumKind::Md5, "25f9e794323b453885f5181f1b624d0b"),
        (
            ChecksumKind::Sha512,
            "d9e6762dd1c8eaf6d61b3c6192fc408d4d6d5f1176d0c29169bc24e71c3f274a\
             d27fcd5811b313d681f7e55ec02d73d499c95455b6b5bb503acf574fba8ffe85",
        ),
        (ChecksumKind::XxHash64, "8cb841db40e6ae83"),
    ] {
        let (name, length) = name_and_length(kind);
        let digest = hex::decode(hex_digest).unwrap();
        assert_eq!(digest.len(), length);
        let header = http::HeaderName::from_bytes(format!("x-amz-checksum-{name}").as_bytes()).unwrap();
        let sent = HeaderMap::from_iter([(header, encode(&digest).parse().unwrap())]);
        let expected_digests = from_headers(&sent).unwrap();
        let stored = verify(&expected_digests, &digests(&expected_digests, b"123456789"), None).unwrap();
        assert_eq!((stored.kind, stored.digest), (kind, digest));
        assert_eq!(code(verify(&expected_digests, &digests(&expected_digests, b"12345678"), None)), "BadDigest");
    }
}

#[test]
fn content_md5_is_checked() {
    let sent = headers(&[("content-md5", "JfnnlDI7RTiF9RgfG2JNCw==")]);
    let expected_digests = from_headers(&sent).unwrap();
    verify(&expected_digests, &digests(&expected_digests, b"123456789"), None).unwrap();
    assert_eq!(code(verify(&expected_digests, &digests(&expected_digests, b"x"), None)), "BadDigest");
    assert_eq!(code(from_headers(&headers(&[("content-md5", "short")]))), "InvalidDigest");
}

#[test]
fn declared_trailer_is_required() {
    let expected_digests = from_headers(&headers(&[("x-amz-trailer", "x-amz-checksum-crc32")])).unwrap();
    let digests = digests(&expected_digests, b"123456789");
    let right = headers(&[("x-amz-checksum-crc32", "y/Q5Jg==")]);
    verify(&expected_digests, &digests, Some(&right)).unwrap();
    assert_eq!(code(verify(&expected_digests, &digests, None)), "MalformedTrailerError");
    assert_eq!(code(verify(&expected_digests, &digests, Some(&HeaderMap::new()))), "MalformedTrailerError");
    let wrong = headers(&[("x-amz-checksum-crc32", "AAAAAA==")]);
    assert_eq!(code(verify(&expected_digests, &digests, Some(&wrong))), "BadDigest");
}

#[test]
fn checksum_is_computed_if_none_is_sent() {
    for (sent, kind, digest) in [
        (&[][..], ChecksumKind::Crc64Nvme, "rosUhgp5mIg="),
        (&[("x-amz-checksum-algorithm", "CRC32")], ChecksumKind::Crc32, "y/Q5Jg=="),
        (&[("x-amz-checksum-algorithm", "sha1")], ChecksumKind::Sha1, "98O8HYCOBHMq32eZZczDTKeuNEE="),
        (
            &[("content-md5", "JfnnlDI7RTiF9RgfG2JNCw=="), ("x-amz-sdk-checksum-algorithm", "CRC32")],
            ChecksumKind::Crc32,
            "y/Q5Jg==",
        ),
    ] {
        let expected_digests = from_headers(&headers(sent)).unwrap();
        let stored = verify(&expected_digests, &digests(&expected_digests, b"123456789"), None).unwrap();
        assert_eq!((stored.kind, encode(&stored.digest)), (kind, digest.to_owned()), "{sent:?}");
    }
    let part = ExpectedDigests::default().with_default_kind(ChecksumKind::Crc32c);
    assert_eq!((part.kind(), part.requested_kind()), (ChecksumKind::Crc32c, Some(ChecksumKind::Crc32c)));
    let named = from_headers(&headers(&[("x-amz-checksum-crc32", "y/Q5Jg==")])).unwrap();
    assert_eq!(named.with_default_kind(ChecksumKind::Crc32c).kind(), ChecksumKind::Crc32);
}

#[test]
fn contradictory_and_unsupported_checksums_are_rejected() {
    for (sent, expected) in [
        (
            &[("x-amz-checksum-crc32", "y/Q5Jg=="), ("x-amz-checksum-sha1", "98O8HYCOBHMq32eZZczDTKeuNEE=")][..],
            "InvalidRequest",
        ),
        (&[("x-amz-checksum-crc32", "AAAA")], "InvalidRequest"),
        (&[("x-amz-checksum-xxhash3", "AAAA")], "InvalidRequest"),
        (&[("x-amz-checksum-md4", "AAAA")], "InvalidRequest"),
        (&[("x-amz-trailer", "x-amz-meta-late")], "NotImplemented"),
        (&[("x-amz-trailer", "x-amz-checksum-crc32"), ("x-amz-checksum-crc32", "y/Q5Jg==")], "InvalidRequest"),
        (&[("x-amz-sdk-checksum-algorithm", "CRC32")], "InvalidRequest"),
        (&[("x-amz-sdk-checksum-algorithm", "SHA1"), ("x-amz-checksum-crc32", "y/Q5Jg==")], "InvalidRequest"),
    ] {
        assert_eq!(code(from_headers(&headers(sent))), expected, "{sent:?}");
    }
    assert!(from_headers(&headers(&[("x-amz-checksum-mode", "ENABLED")])).unwrap().is_empty());
}

//! Parses `Content-MD5`, `x-amz-checksum-*` and checksum trailers into the digests that a body must have.
//!
//! s3s verifies only `x-amz-content-sha256`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_objects::checksum::{
    ChecksumError, ExpectedChecksum, ExpectedDigests, TrailingChecksum, name_and_length, parse_kind,
};
use cairn_state_machine::rows::object::ChecksumKind;
use http::HeaderMap;
use s3s::{S3Error, S3Result, s3_error};

/// Parses the expected digests of a request. Rejects contradictory headers and unsupported algorithms.
pub fn from_headers(headers: &HeaderMap) -> S3Result<ExpectedDigests> {
    let md5 = headers.get("content-md5").map(|value| decode_md5(value.as_bytes())).transpose()?;
    let mut checksum = None;
    for (name, value) in headers {
        let Some(suffix) = name.as_str().strip_prefix("x-amz-checksum-") else { continue };
        if matches!(suffix, "mode" | "type" | "algorithm") {
            continue;
        }
        let (kind, length) =
            parse_kind(suffix).ok_or_else(|| s3_error!(NotImplemented, "The checksum {suffix} is not implemented."))?;
        let digest = decode(value.as_bytes(), length)
            .ok_or_else(|| s3_error!(InvalidRequest, "Value for {name} header is invalid."))?;
        if checksum.replace(ExpectedChecksum::Header(kind, digest)).is_some() {
            return Err(multiple_checksums());
        }
    }
    for name in trailer_names(headers)? {
        let suffix = name.strip_prefix("x-amz-checksum-");
        let (kind, _) = suffix
            .and_then(parse_kind)
            .ok_or_else(|| s3_error!(NotImplemented, "The trailer {name} is not implemented."))?;
        if checksum.replace(ExpectedChecksum::Trailer(kind)).is_some() {
            return Err(multiple_checksums());
        }
    }
    let mut expected_digests = ExpectedDigests { md5, checksum };
    apply_algorithm_headers(&mut expected_digests, headers)?;
    Ok(expected_digests)
}

/// Parses only `Content-MD5`, for requests whose checksum headers describe something other than the body.
pub fn md5_only(headers: &HeaderMap) -> S3Result<ExpectedDigests> {
    let md5 = headers.get("content-md5").map(|value| decode_md5(value.as_bytes())).transpose()?;
    Ok(ExpectedDigests { md5, checksum: None })
}

/// Applies the two algorithm headers. `x-amz-sdk-checksum-algorithm` requires a matching checksum, whereas
/// `x-amz-checksum-algorithm` has it computed if it is absent.
fn apply_algorithm_headers(expected_digests: &mut ExpectedDigests, headers: &HeaderMap) -> S3Result<()> {
    for header in ["x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm"] {
        let Some(announced) = headers.get(header).filter(|value| !value.is_empty()) else { continue };
        let kind = announced.to_str().ok().and_then(parse_kind).map(|(kind, _)| kind);
        let kind = kind.ok_or_else(unsupported_algorithm)?;
        match expected_digests.checksum.as_ref().map(ExpectedChecksum::kind) {
            Some(sent) if sent == kind => {}
            // Older clients announce a checksum but send Content-MD5, which protects the body too.
            None if expected_digests.md5.is_some() => {
                expected_digests.checksum = Some(ExpectedChecksum::Computed(kind))
            }
            None if header == "x-amz-checksum-algorithm" => {
                expected_digests.checksum = Some(ExpectedChecksum::Computed(kind))
            }
            _ => {
                return Err(s3_error!(
                    InvalidRequest,
                    "{header} specified, but no corresponding x-amz-checksum-* or x-amz-trailer headers were found."
                ));
            }
        }
    }
    Ok(())
}

pub fn unsupported_algorithm() -> S3Error {
    s3_error!(
        InvalidRequest,
        "Checksum algorithm provided is unsupported. Please try again with any of the valid types: [CRC32, CRC32C, \
         CRC64NVME, MD5, SHA1, SHA256, SHA512, XXHASH128, XXHASH3, XXHASH64]"
    )
}

fn multiple_checksums() -> S3Error {
    s3_error!(InvalidRequest, "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.")
}

/// The names in `x-amz-trailer`, in lower case.
fn trailer_names(headers: &HeaderMap) -> S3Result<Vec<String>> {
    let mut names = Vec::new();
    for value in headers.get_all("x-amz-trailer") {
        let value = value.to_str().map_err(|_| s3_error!(InvalidRequest, "The x-amz-trailer header must be ASCII."))?;
        names.extend(value.split(',').map(|name| name.trim().to_ascii_lowercase()).filter(|name| !name.is_empty()));
    }
    Ok(names)
}

fn decode(text: &[u8], length: usize) -> Option<Vec<u8>> {
    BASE64.decode(text).ok().filter(|digest| digest.len() == length)
}

fn decode_md5(text: &[u8]) -> S3Result<[u8; 16]> {
    decode(text, 16).and_then(|digest| digest.try_into().ok()).ok_or_else(|| s3_error!(InvalidDigest))
}

pub fn encode(digest: &[u8]) -> String {
    BASE64.encode(digest)
}

pub fn from_trailers(trailers: &HeaderMap, kind: ChecksumKind) -> TrailingChecksum {
    let (name, length) = name_and_length(kind);
    let value = trailers.get(format!("x-amz-checksum-{name}")).ok_or(ChecksumError::MissingTrailer)?;
    decode(value.as_bytes(), length).ok_or(ChecksumError::MalformedTrailer(kind))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::error::GatewayError;
    use cairn_objects::checksum::{BodyHasher, Digests};
    use cairn_state_machine::rows::object::Checksum;

    fn verify(
        expected_digests: &ExpectedDigests,
        digests: &Digests,
        trailers: Option<&HeaderMap>,
    ) -> S3Result<Checksum> {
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
            (&[("x-amz-checksum-md4", "AAAA")], "NotImplemented"),
            (&[("x-amz-trailer", "x-amz-meta-late")], "NotImplemented"),
            (&[("x-amz-trailer", "x-amz-checksum-crc32"), ("x-amz-checksum-crc32", "y/Q5Jg==")], "InvalidRequest"),
            (&[("x-amz-sdk-checksum-algorithm", "CRC32")], "InvalidRequest"),
            (&[("x-amz-sdk-checksum-algorithm", "SHA1"), ("x-amz-checksum-crc32", "y/Q5Jg==")], "InvalidRequest"),
        ] {
            assert_eq!(code(from_headers(&headers(sent))), expected, "{sent:?}");
        }
        assert!(from_headers(&headers(&[("x-amz-checksum-mode", "ENABLED")])).unwrap().is_empty());
    }
}

//! Parses `Content-MD5`, `x-amz-checksum-*` and checksum trailers into the digests that a body must have.
//!
//! s3s verifies only `x-amz-content-sha256`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_objects::checksum::{
    ChecksumError, ExpectedChecksum, ExpectedDigests, TrailingChecksum, name_and_length, parse_kind,
};
use cairn_state_machine::rows::object::ChecksumKind;
use http::{HeaderMap, HeaderValue};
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
            parse_kind(suffix).ok_or_else(|| s3_error!(InvalidRequest, "The algorithm of {name} is not valid."))?;
        let digest = decode(value.as_bytes(), length)
            .ok_or_else(|| s3_error!(InvalidRequest, "Value for {name} header is invalid."))?;
        if checksum.replace(ExpectedChecksum::Header(kind, digest)).is_some() {
            return Err(multiple_checksums());
        }
    }
    for name in trailer_names(headers)? {
        let kind =
            kind_of_header(&name).ok_or_else(|| s3_error!(NotImplemented, "The trailer {name} is not implemented."))?;
        if checksum.replace(ExpectedChecksum::Trailer(kind)).is_some() {
            return Err(multiple_checksums());
        }
    }
    let mut expected_digests = ExpectedDigests { md5, checksum };
    apply_algorithm_headers(&mut expected_digests, headers)?;
    Ok(expected_digests)
}

/// The algorithm of the checksum in a header or a form field of this name, which is in lower case.
pub fn kind_of_header(name: &str) -> Option<ChecksumKind> {
    name.strip_prefix("x-amz-checksum-").and_then(parse_kind).map(|(kind, _)| kind)
}

/// Parses only `Content-MD5`, for requests whose checksum headers describe something other than the body.
pub fn md5_only(headers: &HeaderMap) -> S3Result<ExpectedDigests> {
    let md5 = headers.get("content-md5").map(|value| decode_md5(value.as_bytes())).transpose()?;
    Ok(ExpectedDigests { md5, checksum: None })
}

/// Applies the two algorithm headers. `x-amz-sdk-checksum-algorithm` requires a matching checksum. `x-amz-checksum-algorithm`
/// makes the server compute a checksum if none is sent. An invalid value in that second header is ignored, as on AWS.
fn apply_algorithm_headers(expected_digests: &mut ExpectedDigests, headers: &HeaderMap) -> S3Result<()> {
    let kind_of = |value: &HeaderValue| Some(parse_kind(value.to_str().ok()?)?.0);
    if let Some(announced) = headers.get("x-amz-sdk-checksum-algorithm").filter(|value| !value.is_empty()) {
        let kind = kind_of(announced).ok_or_else(unsupported_algorithm)?;
        match expected_digests.checksum.as_ref().map(ExpectedChecksum::kind) {
            Some(sent) if sent == kind => {}
            // Accept an announced checksum that is missing if there is a `Content-MD5`, as older clients send. It protects the
            // body too.
            None if expected_digests.md5.is_some() => {
                expected_digests.checksum = Some(ExpectedChecksum::Computed(kind))
            }
            _ => {
                return Err(s3_error!(
                    InvalidRequest,
                    "x-amz-sdk-checksum-algorithm specified, but no corresponding x-amz-checksum-* or x-amz-trailer headers \
                     were found."
                ));
            }
        }
    }
    if let Some(kind) = headers.get("x-amz-checksum-algorithm").and_then(kind_of) {
        expected_digests.checksum.get_or_insert(ExpectedChecksum::Computed(kind));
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

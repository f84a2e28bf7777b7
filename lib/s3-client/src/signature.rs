//! Signs request headers with AWS Signature Version 4. The admin API is authenticated in the same way as S3.

pub mod cached;

use std::fmt;

use cairn_core::WallTime;
use http::request::Builder;
use s3s_sigv4::{AmzDate, Payload};
use sha2::{Digest, Sha256};
use time::OffsetDateTime;
use time::macros::format_description;

pub const REGION: &str = "us-east-1";

/// The value that is signed in place of the payload's hash if the payload is unsigned.
pub const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

/// The signed parts of a request.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub method: &'a str,
    /// The value of the `Host` header.
    pub host: &'a str,
    /// The percent-encoded path.
    pub path: &'a str,
    /// The percent-encoded query string, without the question mark.
    pub query: &'a str,
    /// The body; `None` leaves it unsigned.
    pub body: Option<&'a [u8]>,
}

impl Request<'_> {
    /// Starts an HTTP request without headers. `origin` is `SCHEME://HOST`, or empty within the process.
    pub fn unsigned(self, origin: &str) -> Builder {
        let Self { method, path, query, .. } = self;
        let separator = if query.is_empty() { "" } else { "?" };
        Builder::new().method(method).uri(format!("{origin}{path}{separator}{query}"))
    }
}

/// Credentials, and the region in the scope of their signatures.
#[derive(Clone, Copy)]
pub struct Signer<'a> {
    pub access_key: &'a str,
    pub secret_key: &'a str,
    pub session_token: Option<&'a str>,
    pub region: &'a str,
}

impl fmt::Debug for Signer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}

impl<'a> Signer<'a> {
    pub fn new(access_key: &'a str, secret_key: &'a str) -> Self {
        Self { access_key, secret_key, session_token: None, region: REGION }
    }

    pub fn with_token(self, session_token: Option<&'a str>) -> Self {
        Self { session_token, ..self }
    }

    /// Like [`Request::unsigned`], with the headers of [`Self::sign`].
    pub fn build(self, origin: &str, request: Request<'_>, extra: &[(&str, String)], now: WallTime) -> Builder {
        let headers = self.sign(request, extra, now).into_iter();
        // Pass bytes, because the conversion from text accepts only ASCII.
        headers.fold(request.unsigned(origin), |builder, (name, value)| builder.header(name, value.as_bytes()))
    }

    /// Returns the headers that authenticate the request, including `extra`, whose names must be in lower case.
    pub fn sign<'h>(self, request: Request<'_>, extra: &[(&'h str, String)], now: WallTime) -> Vec<(&'h str, String)> {
        let Self { access_key, secret_key, session_token, region } = self;
        let Request { method, host, path, query, body } = request;
        let timestamp = timestamp(now);
        let date = AmzDate::parse(&timestamp).expect("the timestamp has the SigV4 format");
        let hash = body.map(|body| hex::encode(Sha256::digest(body)));
        let payload = hash.as_deref().map_or(Payload::Unsigned, Payload::SingleChunk);
        let hash = hash.as_deref().unwrap_or(UNSIGNED);
        let mut headers = vec![("host", host), ("x-amz-content-sha256", hash), ("x-amz-date", &timestamp)];
        headers.extend(session_token.map(|token| ("x-amz-security-token", token)));
        headers.extend(extra.iter().map(|(name, value)| (*name, value.as_str())));
        headers.sort_by_key(|(name, _)| *name);
        let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let query: Vec<_> = form_urlencoded::parse(query.as_bytes()).collect();
        let canonical = s3s_sigv4::create_canonical_request_with_raw_uri_path(method, path, &query, &headers, payload);
        let string_to_sign = s3s_sigv4::create_string_to_sign(&canonical, &date, region, "s3");
        let signature = s3s_sigv4::calculate_signature(&string_to_sign, secret_key, &date, region, "s3");
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={access_key}/{}/{region}/s3/aws4_request, \
             SignedHeaders={names}, Signature={signature}",
            date.fmt_date()
        );
        headers
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .chain([("authorization", authorization)])
            .collect()
    }

    /// Returns the query string of a presigned URL that is valid for `seconds`. It includes the request's own query.
    pub fn presign(self, request: Request<'_>, now: WallTime, seconds: u64) -> String {
        let Self { access_key, secret_key, session_token, region } = self;
        let Request { method, host, path, query, .. } = request;
        let timestamp = timestamp(now);
        let date = AmzDate::parse(&timestamp).expect("the timestamp has the SigV4 format");
        let mut pairs: Vec<(String, String)> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let signed = [
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256".to_owned()),
            ("X-Amz-Credential", format!("{access_key}/{}/{region}/s3/aws4_request", date.fmt_date())),
            ("X-Amz-Date", timestamp.clone()),
            ("X-Amz-Expires", seconds.to_string()),
            ("X-Amz-SignedHeaders", "host".to_owned()),
        ];
        let token = session_token.map(|token| ("X-Amz-Security-Token", token.to_owned()));
        pairs.extend(signed.into_iter().chain(token).map(|(name, value)| (name.to_owned(), value)));
        let canonical =
            s3s_sigv4::create_presigned_canonical_request_with_raw_uri_path(method, path, &pairs, [("host", host)]);
        let string_to_sign = s3s_sigv4::create_string_to_sign(&canonical, &date, region, "s3");
        let signature = s3s_sigv4::calculate_signature(&string_to_sign, secret_key, &date, region, "s3");
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish().replace('+', "%20");
        format!("{query}&X-Amz-Signature={signature}")
    }
}

/// Formats a time as in `20261121T120000Z`.
pub fn timestamp(now: WallTime) -> String {
    let time = OffsetDateTime::from_unix_timestamp((now.as_millis() / 1000).cast_signed());
    let format = format_description!("[year][month][day]T[hour][minute][second]Z");
    time.unwrap_or(OffsetDateTime::UNIX_EPOCH).format(format).expect("the format uses only date and time fields")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_use_the_basic_iso_8601_format() {
        assert_eq!(timestamp(WallTime(0)), "19700101T000000Z");
        assert_eq!(timestamp(WallTime(1_709_210_096_000)), "20240229T123456Z");
        assert_eq!(timestamp(WallTime(4_102_444_800_000)), "21000101T000000Z");
    }

    /// The expected value was computed by `S3SigV4Auth` of botocore 1.43.
    #[test]
    fn signature_matches_botocore() {
        let request =
            Request { method: "GET", host: "127.0.0.1:9000", path: "/.cairn/v1/status", query: "", body: Some(b"") };
        let (_, authorization) = Signer::new("AKIDEXAMPLE", "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY")
            .sign(request, &[], WallTime(1_709_210_096_000))
            .pop()
            .unwrap();
        assert!(
            authorization.ends_with("Signature=afd89a9a4e4e5a8d179b12382c925cbc2cdc4f263ffdaab9ec915b7a18e891d8"),
            "{authorization}"
        );
    }
}

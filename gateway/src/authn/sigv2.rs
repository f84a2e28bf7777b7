//! Signature Version 2, in the `Authorization` header or in a presigned URL.
//!
//! SigV2 covers the method, the path, and only some headers and parameters. Anything else must have no effect, or the holder of a
//! presigned URL could turn it into a different request. An unsigned parameter is therefore rejected, unless it only filters a
//! listing, or is ignored because the request reads an object. A signed parameter must not be repeated. s3s cannot verify SigV2
//! for us: it dispatches on more subresources than it signs, and it ignores duplicates.
//!
//! This module does no I/O. Call [`SigV2Signature::from_request`], [`SigV2Signature::verify`] and
//! [`SigV2Signature::strip`], in that order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::WallTime;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request};
use s3s::{S3Error, S3Result, s3_error};
use sha1::Sha1;

use crate::http::query_string::{self, Pair, with_query};
use crate::operations::parameters::{self, Role};
use crate::protocol::names;

const SKEW_MAX: Duration = Duration::from_secs(15 * 60);

/// The parameters that are signed.
pub const SIGNED: &[&str] = &[
    "accelerate",
    "acl",
    "analytics",
    "cors",
    "defaultObjectAcl",
    "delete",
    "inventory",
    "lifecycle",
    "location",
    "logging",
    "metrics",
    "notification",
    "object-lock",
    "partNumber",
    "policy",
    "replication",
    "requestPayment",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "restore",
    "select",
    "select-type",
    "storageClass",
    "tagging",
    "torrent",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
    "website",
];

/// Unsigned parameters that are allowed, because they only filter a listing or, like `x-id`, have no effect.
pub const UNSIGNED_ALLOWED: &[&str] = &[
    "bucket-region",
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "key-marker",
    "list-type",
    "marker",
    "max-buckets",
    "max-keys",
    "max-parts",
    "max-uploads",
    "metadata",
    "part-number-marker",
    "prefix",
    "start-after",
    "unsorted",
    "upload-id-marker",
    "version-id-marker",
    "withUpdatedAt",
    "x-id",
];

/// Query parameters of a presigned URL.
const ACCESS_KEY: &str = "AWSAccessKeyId";
const EXPIRES: &str = "Expires";
/// Its presence marks a SigV2 presigned URL.
pub const SIGNATURE: &str = "Signature";

/// Prefix of a SigV2 `Authorization` header.
pub const SCHEME: &str = "AWS ";

/// A signature that a request carries, and what it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SigV2Signature {
    pub access_key: String,
    signature: Vec<u8>,
    /// The strings that the client may have signed. There can be two, because some clients sign `/bucket/` for the path
    /// `/bucket`.
    pub strings_to_sign: Vec<String>,
    /// Headers that the client moved into the query when it presigned the URL.
    hoisted: Vec<(HeaderName, HeaderValue)>,
    /// The query without the signature and without those headers.
    query: String,
}

impl SigV2Signature {
    /// Extracts the signature and performs all checks that need no secret. `bucket` is the bucket of a virtual-hosted
    /// request.
    pub fn from_request(head: &request::Parts, bucket: Option<&str>, now: WallTime) -> S3Result<Self> {
        let mut pairs = query_string::pairs(head.uri.query().unwrap_or_default())?;
        let presigned = pairs.iter().any(|pair| pair.name == SIGNATURE);
        if reads_object(head, bucket) {
            pairs.retain(|pair| is_meaningful_for_object(&pair.name));
        }
        validate_headers(&head.headers)?;
        let mut by_name: BTreeMap<&str, &Pair<'_>> = BTreeMap::new();
        let (mut hoisted, mut hoisted_names) = (Vec::new(), BTreeSet::new());
        for pair in &pairs {
            let repeated = if presigned && (is_hoisted(&pair.name) || is_unsigned_header(&head.method, pair)) {
                let (name, value) = hoist(pair, &head.headers)?;
                let repeated = !hoisted_names.insert(name.as_str().to_owned());
                hoisted.push((name, value));
                repeated
            } else {
                by_name.insert(&pair.name, pair).is_some()
            };
            if repeated {
                let name = names::xml_text(pair.name.to_string());
                return Err(s3_error!(InvalidArgument, "The parameter {name} was sent more than once."));
            }
        }
        let mut take = |name| by_name.remove(name).map(|pair| pair.value.as_ref());
        let (access_key, signature, date) = if presigned {
            let incomplete =
                || denied("Query-string authentication requires the Signature, Expires and AWSAccessKeyId parameters");
            let expires = take(EXPIRES).ok_or_else(incomplete)?;
            validate_expiry(expires, now)?;
            (take(ACCESS_KEY).ok_or_else(incomplete)?, take(SIGNATURE).ok_or_else(incomplete)?, expires)
        } else {
            let (access_key, signature) = credentials(&head.headers)?;
            (access_key, signature, validate_date(&head.headers, now)?)
        };
        if let Some(name) = by_name.keys().find(|name| !SIGNED.contains(name) && !UNSIGNED_ALLOWED.contains(name)) {
            return Err(denied(&format!(
                "Signature Version 2 does not cover the parameter {name}. Use Signature Version 4."
            )));
        }
        validate_headers(&hoisted.iter().cloned().collect())?;
        let strings_to_sign = strings_to_sign(head, bucket, date, &hoisted, &by_name)?;
        let query: Vec<_> = by_name.values().map(|pair| pair.raw).collect();
        Ok(Self {
            access_key: access_key.to_owned(),
            signature: BASE64.decode(signature).map_err(|_| s3_error!(SignatureDoesNotMatch))?,
            strings_to_sign,
            query: query.join("&"),
            hoisted,
        })
    }

    /// Verifies the signature in constant time.
    pub fn verify(&self, secret: &str) -> S3Result<()> {
        // Compare all candidates, so that timing does not reveal which one matched.
        let signed = self.strings_to_sign.iter().filter(|signed| {
            let mut mac = Hmac::<Sha1>::new_from_slice(secret.as_bytes()).expect("HMAC accepts keys of any length");
            mac.update(signed.as_bytes());
            mac.verify_slice(&self.signature).is_ok()
        });
        if signed.count() > 0 { Ok(()) } else { Err(s3_error!(SignatureDoesNotMatch)) }
    }

    /// Removes the signature from the request, and turns hoisted query parameters into headers.
    pub fn strip(self, head: &mut request::Parts) {
        head.headers.remove(header::AUTHORIZATION);
        for (name, value) in self.hoisted {
            // Pass an empty value, so that only the name decides. `role` ignores a parameter whose value looks like a
            // placeholder, so the holder of a URL could otherwise disable such a signed header by moving it into the query.
            if parameters::role(&head.method, name.as_str(), "") == Role::Header {
                head.headers.insert(name, value);
            }
        }
        head.uri = with_query(&head.uri, &self.query);
    }
}

/// The strings that the client may have signed.
fn strings_to_sign(
    head: &request::Parts,
    bucket: Option<&str>,
    date: &str,
    hoisted: &[(HeaderName, HeaderValue)],
    parameters: &BTreeMap<&str, &Pair<'_>>,
) -> S3Result<Vec<String>> {
    let amz = amz_headers(&head.headers, hoisted)?;
    let one = |name: HeaderName| {
        let moved = hoisted.iter().find(|(other, _)| *other == name).map(|(_, value)| value);
        let value = moved.or_else(|| head.headers.get(&name)).map(HeaderValue::to_str).transpose();
        value.map(Option::unwrap_or_default).map_err(|_| unsignable(&name))
    };
    let mut signed = format!(
        "{}\n{}\n{}\n{date}\n{amz}",
        head.method,
        one(HeaderName::from_static("content-md5"))?,
        one(header::CONTENT_TYPE)?,
    );
    if let Some(bucket) = bucket {
        signed.push('/');
        signed.push_str(bucket);
    }
    let path = head.uri.path();
    signed.push_str(path);
    let mut resources = String::new();
    // A `BTreeMap` yields the parameters sorted by name, which is the order in which SigV2 signs them.
    for (number, (name, pair)) in parameters.iter().filter(|(name, _)| SIGNED.contains(name)).enumerate() {
        resources.push(if number == 0 { '?' } else { '&' });
        resources.push_str(name);
        // The values are signed without escapes. Such a value has the signature of two parameters, so the holder of a URL could
        // disable the second one by merging it into the first.
        if let Some(merged) = pair.value.split('&').skip(1).find_map(signed_name) {
            return Err(denied(&format!(
                "With signature version 2, the value of {name} cannot contain &{merged}. Use signature version 4."
            )));
        }
        if !pair.value.is_empty() {
            resources.push('=');
            resources.push_str(&pair.value);
        }
    }
    let mut strings_to_sign = vec![format!("{signed}{resources}")];
    if bucket.is_none() && path.len() > 1 && !path[1..].contains('/') {
        strings_to_sign.push(format!("{signed}/{resources}"));
    }
    Ok(strings_to_sign)
}

/// The name of `text`, if it has the form of a signed parameter: `NAME` or `NAME=VALUE`.
fn signed_name(text: &str) -> Option<&str> {
    text.split('=').next().filter(|name| SIGNED.contains(name))
}

/// Whether a parameter stands for a header that SigV2 never signs, such as `Cache-Control`. Such a parameter is harmless, because
/// the client could send the header instead.
fn is_unsigned_header(method: &Method, Pair { name, value, .. }: &Pair<'_>) -> bool {
    name != EXPIRES && !is_hoisted(&name.to_ascii_lowercase()) && parameters::role(method, name, value) == Role::Header
}

fn reads_object(head: &request::Parts, bucket: Option<&str>) -> bool {
    let path = head.uri.path().strip_prefix('/').unwrap_or_default();
    let key = if bucket.is_some() { path } else { path.split_once('/').map_or("", |(_, key)| key) };
    matches!(head.method, Method::GET | Method::HEAD) && !key.is_empty()
}

/// Whether a parameter affects a read of an object. The read ignores all others, so they may be unsigned.
fn is_meaningful_for_object(name: &str) -> bool {
    [SIGNED, UNSIGNED_ALLOWED, &[ACCESS_KEY, EXPIRES, SIGNATURE]].iter().any(|names| names.contains(&name))
        || is_hoisted(name)
        || parameters::is_subresource(name)
}

fn denied(message: &str) -> S3Error {
    s3_error!(AccessDenied, "{}", names::xml_text(message.to_owned()))
}

fn unsignable(name: &HeaderName) -> S3Error {
    s3_error!(SignatureDoesNotMatch, "The header {name} cannot be signed.")
}

/// Rejects duplicates of signed headers, and headers for signed or chunked payloads, which only SigV4 supports.
fn validate_headers(headers: &HeaderMap) -> S3Result<()> {
    for name in ["authorization", "content-md5", "content-type", "date", "x-amz-date"] {
        if headers.get_all(name).iter().nth(1).is_some() {
            return Err(s3_error!(InvalidRequest, "The header {name} was sent more than once."));
        }
    }
    let payload = headers.get("x-amz-content-sha256").is_some_and(|value| value != "UNSIGNED-PAYLOAD");
    if payload || headers.contains_key("x-amz-decoded-content-length") {
        return Err(s3_error!(InvalidRequest, "Signed and chunked payloads require Signature Version 4."));
    }
    Ok(())
}

/// Whether a parameter of a presigned URL represents a header.
fn is_hoisted(name: &str) -> bool {
    name.starts_with("x-amz-") || name.eq_ignore_ascii_case("content-type") || name.eq_ignore_ascii_case("content-md5")
}

fn hoist(pair: &Pair<'_>, headers: &HeaderMap) -> S3Result<(HeaderName, HeaderValue)> {
    let malformed = || s3_error!(InvalidArgument, "The parameter {} is not a valid header.", pair.name);
    let name = HeaderName::try_from(&*pair.name).map_err(|_| malformed())?;
    let value = HeaderValue::from_bytes(pair.value.as_bytes()).map_err(|_| malformed())?;
    // As with SigV4, the `Content-Type` that the signer chose takes precedence over the one that a browser sends.
    if name != header::CONTENT_TYPE && headers.contains_key(&name) && headers.get_all(&name).iter().ne([&value]) {
        return Err(s3_error!(InvalidArgument, "{name} was sent with two values."));
    }
    Ok((name, value))
}

/// Parses the access key and the signature from the `Authorization` header.
fn credentials(headers: &HeaderMap) -> S3Result<(&str, &str)> {
    let sent = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let pair = sent.and_then(|sent| sent.strip_prefix(SCHEME)).and_then(|pair| pair.split_once(':'));
    pair.filter(|(key, signature)| !key.is_empty() && !signature.is_empty()).ok_or_else(|| {
        s3_error!(InvalidArgument, "AWS authorization header is invalid. Expected AwsAccessKeyId:signature")
    })
}

fn validate_expiry(expires: &str, now: WallTime) -> S3Result<()> {
    let malformed = || denied(&format!("Invalid date (should be seconds since epoch): {expires}"));
    let expires: u64 = expires.parse().map_err(|_| malformed())?;
    if now.as_millis() / 1000 > expires { Err(denied("Request has expired")) } else { Ok(()) }
}

/// Validates the request's date and returns the `Date` line of the string to sign. It is empty if `x-amz-date` is
/// present.
fn validate_date(headers: &HeaderMap, now: WallTime) -> S3Result<&str> {
    let text = |name| headers.get(name).and_then(|value| HeaderValue::to_str(value).ok());
    let amz = text(HeaderName::from_static("x-amz-date"));
    let date = text(header::DATE);
    let sent = amz.or(date).and_then(parse_date);
    let sent = sent.ok_or_else(|| denied("AWS authentication requires a valid Date or x-amz-date header"))?;
    let skew = now.as_millis().abs_diff(sent.as_millis());
    if u128::from(skew) > SKEW_MAX.as_millis() {
        return Err(s3_error!(RequestTimeTooSkewed));
    }
    Ok(if amz.is_some() { "" } else { date.unwrap_or_default() })
}

/// Parses an HTTP date, optionally with a numeric zone, or a SigV4 timestamp.
pub fn parse_date(text: &str) -> Option<WallTime> {
    if let Some(seconds) = super::sigv4::fast_verify::unix_seconds(text) {
        return Some(WallTime(1000 * u64::try_from(seconds).ok()?));
    }
    let named = text.strip_suffix("+0000").map(|rest| format!("{rest}GMT"));
    let text = named.as_deref().unwrap_or(text);
    // Ignore the weekday: a wrong one does not change the date.
    let imf_date = time::macros::format_description!("[day] [month repr:short] [year] [hour]:[minute]:[second] GMT");
    let imf_date = text.split_once(", ").and_then(|(_, date)| time::PrimitiveDateTime::parse(date, imf_date).ok());
    if let Some(time) = imf_date {
        let millis = time.assume_utc().unix_timestamp().checked_mul(1000)?;
        return Some(WallTime(u64::try_from(millis).ok()?));
    }
    let time = httpdate::parse_http_date(text).ok()?;
    let since = time.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(WallTime(u64::try_from(since.as_millis()).ok()?))
}

/// The canonical `x-amz-*` headers: sorted, with one line per name.
fn amz_headers(headers: &HeaderMap, hoisted: &[(HeaderName, HeaderValue)]) -> S3Result<String> {
    let mut lines: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let moved = hoisted.iter().filter(|(name, _)| !headers.contains_key(name)).map(|(name, value)| (name, value));
    for (name, value) in headers.iter().chain(moved) {
        if name.as_str().starts_with("x-amz-") {
            let value = std::str::from_utf8(value.as_bytes()).map_err(|_| unsignable(name))?;
            lines.entry(name.as_str()).or_default().push(value.trim());
        }
    }
    Ok(lines.into_iter().map(|(name, values)| format!("{name}:{}\n", values.join(","))).collect())
}

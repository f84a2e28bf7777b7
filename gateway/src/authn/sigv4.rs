//! Validates the syntax of a SigV4 signature, to return the same detailed errors as AWS. The signature and its region
//! are verified by [`fast_verify`] or by s3s.

pub mod fast_verify;
pub mod signing_key;

use std::collections::BTreeSet;

use http::{HeaderMap, HeaderValue, header, request};
use s3s::region::Region;
use s3s::{S3Error, S3Result, s3_error};
use time::format_description::FormatItem;
use time::macros::format_description;
use time::{Date, OffsetDateTime, PrimitiveDateTime};

use crate::authn::sigv2::parse_date;
use crate::http::peer::{Signature, SignaturePlace};
use crate::http::query_string::Pair;
use crate::protocol::anonymous_body::{PAYLOAD_HEADER, UNSIGNED_CHUNKS};
use crate::protocol::names;

pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The last two components of a credential scope.
const SERVICE: &str = "s3";
const TERMINAL: &str = "aws4_request";

/// The longest lifetime of a presigned URL, in seconds.
pub const EXPIRES_MAX: i64 = 7 * 24 * 3600;

pub const SKEW_SECONDS_MAX: u32 = 15 * 60;

/// Replaces the payload hash if the signature does not cover the body.
pub const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

const DATE_FORMAT: &[FormatItem<'_>] = format_description!("[year][month][day]");
pub const TIMESTAMP_FORMAT: &[FormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");

pub const DATE_HEADER: &str = "x-amz-date";

pub const TRAILER_HEADER: &str = "x-amz-trailer";

/// The required parameters of a presigned URL.
const PARAMETERS: [&str; 6] =
    ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature", "X-Amz-Date", "X-Amz-SignedHeaders", "X-Amz-Expires"];

/// Values of `x-amz-content-sha256` other than a hash.
const PAYLOADS: &[&str] = &[
    UNSIGNED,
    UNSIGNED_CHUNKS,
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
    "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD",
    "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD-TRAILER",
];

/// Validates the SigV4 fields of a request, if it has any. `server_region` is suggested to clients that send an invalid
/// region.
pub fn validate(head: &request::Parts, pairs: &[Pair<'_>], server_region: &str) -> S3Result<()> {
    if let Some(sent) = head.headers.get(header::AUTHORIZATION) {
        return validate_header(sent.to_str().unwrap_or_default(), &head.headers, server_region);
    }
    if pairs.iter().any(|pair| matches!(&*pair.name, "X-Amz-Algorithm" | "X-Amz-Signature" | "X-Amz-Credential")) {
        return validate_query(pairs, server_region);
    }
    Ok(())
}

/// What policies can test about the SigV4 signature of a request. `None` if the request has none.
pub fn describe(headers: &HeaderMap, pairs: &[Pair<'_>]) -> Option<Signature> {
    if headers.contains_key(header::AUTHORIZATION) {
        return Some(Signature { is_version_2: false, place: SignaturePlace::Header, signed_at: None });
    }
    parameter(pairs, "X-Amz-Signature")?;
    let signed_at = parameter(pairs, "X-Amz-Date").and_then(parse_date);
    Some(Signature { is_version_2: false, place: SignaturePlace::Query, signed_at })
}

fn parameter<'p>(pairs: &'p [Pair<'_>], name: &str) -> Option<&'p str> {
    pairs.iter().find(|pair| pair.name == name).map(|pair| &*pair.value)
}

/// The names of the headers that a signature in the `Authorization` header covers.
fn signed_headers(headers: &HeaderMap) -> Option<&str> {
    let components = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix(ALGORITHM)?;
    components.split(',').find_map(|it| it.trim().strip_prefix("SignedHeaders="))
}

fn validate_header(sent: &str, headers: &HeaderMap, server_region: &str) -> S3Result<()> {
    let malformed =
        |what: String| s3_error!(AuthorizationHeaderMalformed, "The authorization header is malformed; {what}");
    let Some((algorithm, components)) = sent.split_once(' ') else {
        return Err(s3_error!(
            InvalidArgument,
            "Authorization header is invalid -- one and only one ' ' (space) required."
        ));
    };
    if algorithm != ALGORITHM {
        return Err(s3_error!(InvalidArgument, "Unsupported Authorization Type"));
    }
    let components: Vec<&str> = components.split(',').map(str::trim).collect();
    if components.len() != 3 {
        let three = "the authorization header requires three components: Credential, SignedHeaders, and Signature.";
        return Err(malformed(three.to_owned()));
    }
    let mut credential = None;
    let mut missing = vec!["Credential", "SignedHeaders", "Signature"];
    for component in components {
        let Some((name, value)) = component.split_once('=').filter(|(_, value)| !value.is_empty()) else {
            return Err(malformed(format!("the authorization component \"{}\" is malformed.", xml_safe(component))));
        };
        missing.retain(|other| *other != name);
        if name == "Credential" {
            credential = Some(value);
        } else if name == "SignedHeaders" && repeats_too_many_names(value) {
            return Err(malformed("SignedHeaders repeats too many names.".to_owned()));
        }
    }
    let credential = match (missing.first(), credential) {
        (None, Some(credential)) => credential,
        (what, _) => return Err(malformed(format!("missing {}.", what.unwrap_or(&"Credential")))),
    };
    validate_scope(credential, server_region, &malformed)?;
    if !has_valid_date(headers) {
        return Err(s3_error!(AccessDenied, "AWS authentication requires a valid Date or x-amz-date header"));
    }
    validate_payload_hash(headers)
}

fn validate_query(pairs: &[Pair<'_>], server_region: &str) -> S3Result<()> {
    let malformed = |what: String| s3_error!(AuthorizationQueryParametersError, "{what}");
    let value = |name: &str| parameter(pairs, name);
    if PARAMETERS.iter().any(|name| value(name).is_none_or(str::is_empty)) {
        return Err(malformed(
            "Query-string authentication version 4 requires the X-Amz-Algorithm, X-Amz-Credential, X-Amz-Signature, \
             X-Amz-Date, X-Amz-SignedHeaders, and X-Amz-Expires parameters."
                .to_owned(),
        ));
    }
    let value = |name: &str| value(name).unwrap_or_default();
    if value("X-Amz-Algorithm") != ALGORITHM {
        return Err(malformed(format!("X-Amz-Algorithm only supports \"{ALGORITHM}\"")));
    }
    if repeats_too_many_names(value("X-Amz-SignedHeaders")) {
        return Err(malformed("X-Amz-SignedHeaders repeats too many names".to_owned()));
    }
    let credential_error = |what: String| malformed(format!("Error parsing the X-Amz-Credential parameter; {what}"));
    let day = validate_scope(value("X-Amz-Credential"), server_region, &credential_error)?;
    let sent = value("X-Amz-Date");
    let Ok(timestamp) = PrimitiveDateTime::parse(sent, TIMESTAMP_FORMAT) else {
        let format = "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"";
        return Err(malformed(format.to_owned()));
    };
    if timestamp.date() != day {
        let (day, sent) = (credential_date(value("X-Amz-Credential")), &sent[..8]);
        return Err(malformed(format!(
            "Invalid credential date \"{day}\". This date is not the same as X-Amz-Date: \"{sent}\"."
        )));
    }
    match value("X-Amz-Expires").parse::<i64>() {
        Err(_) => Err(malformed("X-Amz-Expires should be a number".to_owned())),
        Ok(..0) => Err(malformed("X-Amz-Expires must be non-negative".to_owned())),
        Ok(seconds) if seconds > EXPIRES_MAX => Err(malformed(format!(
            "X-Amz-Expires must be less than a week (in seconds); that is, the given X-Amz-Expires must be less than \
             {EXPIRES_MAX} seconds"
        ))),
        Ok(_) => Ok(()),
    }
}

/// Whether `SignedHeaders` has too many duplicates. s3s copies a header into the canonical request each time that it is named,
/// which could add up to hundreds of megabytes.
fn repeats_too_many_names(signed_headers: &str) -> bool {
    /// Some clients name a header such as `host` twice.
    const REPEATS_MAX: usize = 4;
    let mut seen = BTreeSet::new();
    signed_headers.split(';').filter(|name| !seen.insert(name.trim().to_ascii_lowercase())).count() > REPEATS_MAX
}

fn credential_date(credential: &str) -> String {
    xml_safe(credential.rsplit('/').nth(3).unwrap_or_default())
}

/// Validates a credential and returns its date. The format is `key/day/region/service/aws4_request`, and the key may
/// contain slashes.
fn validate_scope(credential: &str, server_region: &str, malformed: &impl Fn(String) -> S3Error) -> S3Result<Date> {
    let mut parts = credential.rsplitn(5, '/');
    let mut next = |may_be_empty: bool| parts.next().filter(|part| may_be_empty || !part.is_empty());
    // Accept an empty region, which clients sign with if they have none configured.
    let (Some(terminal), Some(service), Some(region), Some(day), Some(_)) =
        (next(false), next(false), next(true), next(false), next(false))
    else {
        let expected = "the Credential is mal-formed; expecting \"<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request\".";
        return Err(malformed(expected.to_owned()));
    };
    if terminal != TERMINAL {
        let terminal = xml_safe(terminal);
        return Err(malformed(format!("incorrect terminal \"{terminal}\". This endpoint uses \"{TERMINAL}\".")));
    }
    if service != SERVICE {
        let service = xml_safe(service);
        return Err(malformed(format!("incorrect service \"{service}\". This endpoint belongs to \"s3\".")));
    }
    // Name the server's region in the error, because clients that guessed the region retry with the one that is named.
    if !region.is_empty() && Region::new(region.into()).is_err() {
        return Err(malformed(format!("the region '{}' is wrong; expecting '{server_region}'", xml_safe(region))));
    }
    Date::parse(day, DATE_FORMAT).map_err(|_| {
        let day = xml_safe(day);
        malformed(format!(
            "incorrect date format \"{day}\". This date in the credential must be in the format \"yyyyMMdd\"."
        ))
    })
}

fn xml_safe(text: &str) -> String {
    names::xml_text(text.to_owned())
}

fn has_valid_date(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text(DATE_HEADER) {
        Some(date) => PrimitiveDateTime::parse(date, TIMESTAMP_FORMAT).is_ok(),
        None => text("date").is_some_and(|date| httpdate::parse_http_date(date).is_ok()),
    }
}

/// Derives a missing `x-amz-date` from `Date`, because s3s reads only `x-amz-date`. The added header need not be among the signed
/// headers, because every signature covers the timestamp anyway.
pub fn fill_date_header(headers: &mut HeaderMap) {
    if !headers.contains_key(header::AUTHORIZATION) || headers.contains_key(DATE_HEADER) {
        return;
    }
    let sent = headers.get(header::DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let timestamp = sent.and_then(|date| OffsetDateTime::from(date).format(TIMESTAMP_FORMAT).ok());
    if let Some(timestamp) = timestamp.and_then(|timestamp| HeaderValue::try_from(timestamp).ok()) {
        headers.insert(DATE_HEADER, timestamp);
    }
}

/// Removes each unsigned `x-amz-*` header that only repeats a signed query parameter. Any other unsigned `x-amz-*` header is
/// refused with an error that names it.
pub fn resolve_unsigned_headers(headers: &mut HeaderMap, pairs: &[Pair<'_>]) -> S3Result<()> {
    let signed = signed_headers(headers).or(parameter(pairs, "X-Amz-SignedHeaders")).unwrap_or_default();
    let signed: BTreeSet<String> = signed.split(';').map(str::to_ascii_lowercase).collect();
    // The date and payload hash headers need not be listed as signed, because every signature covers their values.
    let is_unsigned = |name: &str| {
        name.starts_with("x-amz-") && !matches!(name, DATE_HEADER | PAYLOAD_HEADER) && !signed.contains(name)
    };
    for name in headers.keys().filter(|name| is_unsigned(name.as_str())).cloned().collect::<Vec<_>>() {
        let repeated = pairs.iter().find(|pair| pair.name.eq_ignore_ascii_case(name.as_str()));
        if !repeated.is_some_and(|pair| headers.get_all(&name).iter().all(|sent| sent == &*pair.value)) {
            return Err(s3_error!(
                AccessDenied,
                "There were headers present in the request which were not signed: {name}"
            ));
        }
        headers.remove(name);
    }
    Ok(())
}

/// Adds an empty trailer header to an unsigned chunked upload that has none, because s3s requires the header.
pub fn fill_trailer_header(headers: &mut HeaderMap) {
    if headers.get(PAYLOAD_HEADER).is_some_and(|payload| payload == UNSIGNED_CHUNKS) {
        headers.entry(TRAILER_HEADER).or_insert(HeaderValue::from_static(""));
    }
}

fn validate_payload_hash(headers: &HeaderMap) -> S3Result<()> {
    let Some(sent) = headers.get("x-amz-content-sha256").map(|value| value.to_str().unwrap_or_default()) else {
        return Ok(());
    };
    if PAYLOADS.contains(&sent) || (sent.len() == 64 && sent.bytes().all(|byte| byte.is_ascii_hexdigit())) {
        return Ok(());
    }
    Err(s3_error!(
        InvalidArgument,
        "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, STREAMING-UNSIGNED-PAYLOAD-TRAILER, \
         STREAMING-AWS4-HMAC-SHA256-PAYLOAD, STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER, \
         STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD, STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD-TRAILER or a valid sha256 value."
    ))
}

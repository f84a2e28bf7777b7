//! Fast path that verifies common SigV4 signatures without s3s (`docs/design/gateway.md#routes`).
//!
//! ```text
//! eligible and valid ---> signature removed ---> s3s receives the verified key
//! anything else --------> unchanged -----------> s3s verifies
//! ```
//! A request is eligible if it is already in canonical form and its signature leaves no payload to verify. This module
//! never rejects a request: s3s decides all other cases and words the errors. A differential test checks that s3s
//! accepts everything accepted here.

use cairn_core::WallTime;
use hex_simd::{AsOut as _, AsciiCase};
use http::{HeaderMap, HeaderName, header, request};
use s3s::region::Region;
use sha2::{Digest as _, Sha256};
use time::{Date, Month};

use crate::authn::sigv4::signing_key::SigningKey;
use crate::authn::sigv4::{
    ALGORITHM, DATE_HEADER, EXPIRES_MAX, PARAMETERS, SERVICE, SKEW_SECONDS_MAX, TERMINAL, UNSIGNED,
};
use crate::http::query_string::Pair;

const PAYLOAD: HeaderName = HeaderName::from_static("x-amz-content-sha256");

pub const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// The inputs to verification other than the request head.
#[derive(Debug, Clone, Copy)]
pub struct SignatureContext<'a> {
    /// Whether no body follows.
    pub bodiless: bool,
    /// The required region, if one is configured.
    pub region: Option<&'a str>,
    pub now: WallTime,
}

/// The signature of a request whose head is in canonical form and whose region is valid. It is not verified yet.
#[derive(Debug)]
pub struct SigV4Signature<'r> {
    pub access_key: &'r str,
    pub day: &'r str,
    pub region: &'r str,
    pub signed: Vec<u8>,
    /// Whether the signature's time is valid and s3s has nothing else to check. If false, a matching signature proves only that
    /// the secret is right.
    pub is_eligible: bool,
    signature: [u8; 32],
}

struct SignatureFields<'r> {
    credential: &'r str,
    timestamp: &'r str,
    valid_for_seconds: i64,
    header_names: &'r str,
    payload: &'r str,
    signature: &'r str,
    is_eligible: bool,
}

impl<'r> SigV4Signature<'r> {
    /// Returns `None` if the request is not eligible. The request must use only one authentication scheme. `pairs` is
    /// its query.
    pub fn from_request(
        head: &'r request::Parts,
        pairs: &'r [Pair<'r>],
        context: SignatureContext<'_>,
    ) -> Option<Self> {
        Self::parse(head, pairs, context).filter(|signature| signature.is_eligible)
    }

    /// Like [`Self::from_request`], but also returns a signature that is not eligible for the fast path.
    pub fn parse(head: &'r request::Parts, pairs: &'r [Pair<'r>], context: SignatureContext<'_>) -> Option<Self> {
        let signature_fields = match head.headers.contains_key(header::AUTHORIZATION) {
            true => SignatureFields::by_header(&head.headers, pairs, context.bodiless)?,
            false => SignatureFields::by_query(&head.headers, pairs)?,
        };
        let (access_key, scope) = signature_fields.credential.split_once('/')?;
        let [day, region, SERVICE, TERMINAL] = pieces(scope, '/')? else { return None };
        let region_matches =
            context.region.map_or_else(|| Region::new(region.into()).is_ok(), |expected| expected == region);
        let age_ms = i64::try_from(context.now.as_millis())
            .ok()?
            .checked_sub(1000 * unix_seconds(signature_fields.timestamp)?)?;
        let is_current =
            (-1000 * i64::from(SKEW_SECONDS_MAX)..1000 * signature_fields.valid_for_seconds).contains(&age_ms);
        if !region_matches || signature_fields.timestamp.get(..8) != Some(day) {
            return None;
        }
        let signature = signature(signature_fields.signature)?;
        let mut text = canonical_request(head, pairs, &signature_fields)?;
        let hash = Sha256::digest(&text);
        text.clear();
        [ALGORITHM, signature_fields.timestamp, scope].into_iter().for_each(|part| line(&mut text, part));
        hex_simd::encode_append(hash, &mut text, AsciiCase::Lower);
        let is_eligible = is_current && signature_fields.is_eligible;
        Some(Self { access_key, day, region, signed: text, is_eligible, signature })
    }

    pub fn verify(&self, key: &SigningKey) -> bool {
        key.verify(&self.signed, &self.signature)
    }
}

/// The query without its signature parameters, or `None` if the signature is in a header.
pub fn query_without_signature(pairs: &[Pair<'_>]) -> Option<String> {
    let other_parameters: Vec<&str> =
        pairs.iter().filter(|pair| !is_amz_parameter(pair)).map(|pair| pair.raw).collect();
    (other_parameters.len() < pairs.len()).then(|| other_parameters.join("&"))
}

impl<'r> SignatureFields<'r> {
    fn by_header(headers: &'r HeaderMap, pairs: &[Pair<'_>], bodiless: bool) -> Option<Self> {
        let payload = single_header(headers, PAYLOAD)?;
        let leaves_nothing_to_check = match payload {
            EMPTY_SHA256 => bodiless && headers.get(header::CONTENT_LENGTH).is_none_or(|length| length == "0"),
            UNSIGNED => bodiless || headers.contains_key(header::CONTENT_LENGTH),
            _ => false,
        };
        let components = single_header(headers, header::AUTHORIZATION)?.strip_prefix(ALGORITHM)?;
        let [credential, header_names, signature] = pieces(components, ',')?;
        Some(Self {
            credential: credential.strip_prefix(" Credential=")?,
            timestamp: single_header(headers, DATE_HEADER)?,
            valid_for_seconds: i64::from(SKEW_SECONDS_MAX),
            header_names: header_names.trim_ascii_start().strip_prefix("SignedHeaders=")?,
            payload,
            signature: signature.trim_ascii_start().strip_prefix("Signature=")?,
            is_eligible: leaves_nothing_to_check && !pairs.iter().any(is_amz_parameter),
        })
    }

    fn by_query(headers: &HeaderMap, pairs: &'r [Pair<'r>]) -> Option<Self> {
        // A presigned URL is eligible only if it has no `x-amz-*` parameters besides its signature and token. Others stand for
        // headers.
        let parameters = pairs.iter().filter(|pair| is_amz_parameter(pair) && pair.name != "X-Amz-Security-Token");
        let value = |name: &str| pairs.iter().find(|pair| pair.name == name).map(|pair| &*pair.value);
        value("X-Amz-Algorithm").filter(|algorithm| *algorithm == ALGORITHM)?;
        let expires = value("X-Amz-Expires")?.parse::<u32>().ok().map(i64::from);
        Some(Self {
            credential: value("X-Amz-Credential")?,
            timestamp: value("X-Amz-Date")?,
            valid_for_seconds: expires.filter(|unix_seconds| *unix_seconds <= EXPIRES_MAX)?,
            header_names: value("X-Amz-SignedHeaders")?,
            payload: UNSIGNED,
            signature: value("X-Amz-Signature")?,
            is_eligible: parameters.count() == PARAMETERS.len() && !headers.contains_key(PAYLOAD),
        })
    }
}

/// Builds the canonical request from the request's bytes, without re-encoding them.
fn canonical_request(
    head: &request::Parts,
    pairs: &[Pair<'_>],
    signature_fields: &SignatureFields<'_>,
) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(512);
    line(&mut text, head.method.as_str());
    line(
        &mut text,
        Some(head.uri.path()).filter(|path| is_canonical(path, |byte| byte == b'/' || is_unreserved(byte)))?,
    );
    canonical_query(&mut text, pairs)?;
    canonical_headers(&mut text, &head.headers, signature_fields.header_names)?;
    line(&mut text, signature_fields.header_names);
    text.extend_from_slice(signature_fields.payload.as_bytes());
    Some(text)
}

fn canonical_query(text: &mut Vec<u8>, pairs: &[Pair<'_>]) -> Option<()> {
    let mut sorted = Vec::with_capacity(pairs.len());
    sorted.extend(pairs.iter().filter(|pair| pair.name != "X-Amz-Signature").map(Pair::raw_parts));
    sorted.sort_unstable_by_key(|(name, _)| *name);
    let mut previous = "";
    for (name, value) in sorted {
        if name == previous || !is_canonical(name, is_unreserved) || !is_canonical(value, is_unreserved) {
            return None;
        }
        let and = if previous.is_empty() { "" } else { "&" };
        [and, name, "=", value].into_iter().for_each(|piece| text.extend_from_slice(piece.as_bytes()));
        previous = name;
    }
    line(text, "");
    Some(())
}

/// Appends the canonical headers. Returns `None` if they would need normalization, or if `Host` or an `x-amz-*` header is
/// unsigned.
fn canonical_headers(text: &mut Vec<u8>, headers: &HeaderMap, names: &str) -> Option<()> {
    let must_be_signed = |name: &str| name == "host" || name.starts_with("x-amz-");
    let (mut previous, mut signed_count) = ("", 0);
    for name in names.split(';') {
        // Require sorted lower-case names, so that none is counted twice.
        if name <= previous || name.bytes().any(|byte| byte.is_ascii_uppercase()) || name == "authorization" {
            return None;
        }
        let value = single_header(headers, name)?.trim_ascii();
        if value.as_bytes().windows(2).any(|two| matches!(two, [b' ', b' '] | [b'\t', _])) {
            return None;
        }
        text.extend_from_slice(name.as_bytes());
        text.push(b':');
        line(text, value);
        signed_count += usize::from(must_be_signed(name));
        previous = name;
    }
    line(text, "");
    (signed_count == headers.keys().filter(|name| must_be_signed(name.as_str())).count()).then_some(())
}

fn line(text: &mut Vec<u8>, line: &str) {
    text.extend_from_slice(line.as_bytes());
    text.push(b'\n');
}

/// Whether decoding and re-encoding would leave the text unchanged.
fn is_canonical(text: &str, is_literal: impl Fn(u8) -> bool) -> bool {
    let digit =
        |digit: Option<u8>| digit.filter(|it| !it.is_ascii_lowercase()).and_then(|it| char::from(it).to_digit(16));
    let mut bytes = text.bytes();
    while let Some(other) = bytes.find(|&byte| !is_literal(byte)) {
        match (other, digit(bytes.next()), digit(bytes.next())) {
            (b'%', Some(high), Some(low)) if !is_literal((16 * high + low) as u8) => {}
            _ => return false,
        }
    }
    true
}

fn is_unreserved(byte: u8) -> bool {
    // A lookup table avoids unpredictable branches between digits and letters.
    const UNRESERVED: [bool; 256] = {
        let (mut plain, mut byte) = ([false; 256], 0u8);
        while byte.is_ascii() {
            plain[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~');
            byte += 1;
        }
        plain
    };
    UNRESERVED[usize::from(byte)]
}

fn is_amz_parameter(pair: &Pair<'_>) -> bool {
    pair.name.get(.."x-amz-".len()).is_some_and(|begin| begin.eq_ignore_ascii_case("x-amz-"))
}

/// The value of a header that occurs exactly once and is ASCII.
fn single_header(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<&str> {
    let mut values = headers.get_all(name).into_iter();
    let (Some(single_header), None) = (values.next(), values.next()) else { return None };
    single_header.to_str().ok()
}

fn pieces<const N: usize>(text: &str, between: char) -> Option<[&str; N]> {
    let (mut found, mut pieces) = (text.split(between), [""; N]);
    for piece in &mut pieces {
        *piece = found.next()?;
    }
    found.next().is_none().then_some(pieces)
}

fn signature(digits: &str) -> Option<[u8; 32]> {
    let (digits, mut signature) = (<&[u8; 64]>::try_from(digits.as_bytes()).ok()?, [0; 32]);
    hex_simd::decode(digits, signature[..].as_out()).ok()?;
    // Reject upper-case digits. `fold` is used instead of `all`, because a loop without an early exit can be vectorized.
    digits.iter().fold(true, |lower, digit| lower & !digit.is_ascii_uppercase()).then_some(signature)
}

/// Converts `yyyyMMddTHHmmssZ` to Unix time.
pub fn unix_seconds(timestamp: &str) -> Option<i64> {
    let timestamp @ [_, _, _, _, _, _, _, _, b'T', _, _, _, _, _, _, b'Z'] = timestamp.as_bytes() else { return None };
    let digit = |at: usize| timestamp[at].is_ascii_digit().then(|| timestamp[at] - b'0');
    let two = |at: usize| Some(10 * digit(at)? + digit(at + 1)?);
    let year = 100 * i32::from(two(0)?) + i32::from(two(2)?);
    let date = Date::from_calendar_date(year, Month::try_from(two(4)?).ok()?, two(6)?).ok()?;
    Some(date.with_hms(two(9)?, two(11)?, two(13)?).ok()?.assume_utc().unix_timestamp())
}

//! The signatures that nearly all requests carry, recognised before s3s sees them.
//!
//! ```text
//! usual, and right ---> signature taken out ---> s3s that takes the caller from us
//! anything else ------> as it was sent --------> s3s that verifies
//! ```
//! A request is usual where it was sent as it was signed, so that nothing has to be decoded and encoded again, and where its
//! signature promises nothing about a body. Nothing is refused here: every doubt is for s3s, and so is every error's wording. What is
//! accepted here s3s would accept, too; the tests hold the two against each other. See
//! `docs/adr/0047-usual-signatures-are-recognised.md`. Pure.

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

/// The hash of no bytes.
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// What a request is judged by, beside its head.
#[derive(Debug, Clone, Copy)]
pub struct SignatureContext<'a> {
    /// Whether no body follows.
    pub bodiless: bool,
    /// The region that signatures must name, if they must.
    pub region: Option<&'a str>,
    /// The time.
    pub now: WallTime,
}

/// A usual signature that is good at this time and in this region, if it is right.
#[derive(Debug)]
pub struct SigV4Signature<'r> {
    /// Who is said to have signed.
    pub access_key: &'r str,
    /// The day of the key.
    pub day: &'r str,
    /// Its region.
    pub region: &'r str,
    signed: Vec<u8>,
    signature: [u8; 32],
}

/// What a request says of its signature, in either of the two places.
struct Claim<'r> {
    credential: &'r str,
    stamp: &'r str,
    good_for_seconds: i64,
    header_names: &'r str,
    payload: &'r str,
    signature: &'r str,
}

impl<'r> SigV4Signature<'r> {
    /// The signature of a request that is signed in one way only; `pairs` is its query.
    pub fn from_request(head: &'r request::Parts, pairs: &'r [Pair<'r>], around: SignatureContext<'_>) -> Option<Self> {
        let claim = match head.headers.contains_key(header::AUTHORIZATION) {
            true => Claim::by_header(&head.headers, pairs, around.bodiless)?,
            false => Claim::by_query(&head.headers, pairs)?,
        };
        let (access_key, scope) = claim.credential.split_once('/')?;
        let [day, region, SERVICE, TERMINAL] = pieces(scope, '/')? else { return None };
        let is_here = around.region.map_or_else(|| Region::new(region.into()).is_ok(), |here| here == region);
        let age_ms = i64::try_from(around.now.as_millis()).ok()?.checked_sub(1000 * seconds(claim.stamp)?)?;
        let is_good = (-1000 * i64::from(SKEW_SECONDS_MAX)..1000 * claim.good_for_seconds).contains(&age_ms);
        if !is_here || !is_good || claim.stamp.get(..8) != Some(day) {
            return None;
        }
        let signature = signature(claim.signature)?;
        let mut text = canonical_request(head, pairs, &claim)?;
        let hash = Sha256::digest(&text);
        text.clear();
        [ALGORITHM, claim.stamp, scope].into_iter().for_each(|said| line(&mut text, said));
        hex_simd::encode_append(hash, &mut text, AsciiCase::Lower);
        Some(Self { access_key, day, region, signed: text, signature })
    }

    /// Whether it is right.
    pub fn verify(&self, key: &SigningKey) -> bool {
        key.verify(&self.signed, &self.signature)
    }
}

/// The query of a usual request without its signature; none where that stands in a header.
pub fn query_without_signature(pairs: &[Pair<'_>]) -> Option<String> {
    let kept: Vec<&str> = pairs.iter().filter(|pair| !is_of_amazon(pair)).map(|pair| pair.raw).collect();
    (kept.len() < pairs.len()).then(|| kept.join("&"))
}

impl<'r> Claim<'r> {
    fn by_header(headers: &'r HeaderMap, pairs: &[Pair<'_>], bodiless: bool) -> Option<Self> {
        let payload = only(headers, PAYLOAD)?;
        let leaves_nothing_to_check = match payload {
            EMPTY => bodiless && headers.get(header::CONTENT_LENGTH).is_none_or(|length| length == "0"),
            UNSIGNED => bodiless || headers.contains_key(header::CONTENT_LENGTH),
            _ => false,
        };
        if !leaves_nothing_to_check || pairs.iter().any(is_of_amazon) {
            return None;
        }
        let components = only(headers, header::AUTHORIZATION)?.strip_prefix(ALGORITHM)?;
        let [credential, header_names, signature] = pieces(components, ',')?;
        Some(Self {
            credential: credential.strip_prefix(" Credential=")?,
            stamp: only(headers, DATE_HEADER)?,
            good_for_seconds: i64::from(SKEW_SECONDS_MAX),
            header_names: header_names.trim_ascii_start().strip_prefix("SignedHeaders=")?,
            payload,
            signature: signature.trim_ascii_start().strip_prefix("Signature=")?,
        })
    }

    fn by_query(headers: &HeaderMap, pairs: &'r [Pair<'r>]) -> Option<Self> {
        // Any other parameter of that kind stands for a header.
        if pairs.iter().filter(|pair| is_of_amazon(pair)).count() != PARAMETERS.len() || headers.contains_key(PAYLOAD) {
            return None;
        }
        let value = |name: &str| pairs.iter().find(|pair| pair.name == name).map(|pair| &*pair.value);
        value("X-Amz-Algorithm").filter(|algorithm| *algorithm == ALGORITHM)?;
        let expires = value("X-Amz-Expires")?.parse::<u32>().ok().map(i64::from);
        Some(Self {
            credential: value("X-Amz-Credential")?,
            stamp: value("X-Amz-Date")?,
            good_for_seconds: expires.filter(|seconds| *seconds <= EXPIRES_MAX)?,
            header_names: value("X-Amz-SignedHeaders")?,
            payload: UNSIGNED,
            signature: value("X-Amz-Signature")?,
        })
    }
}

/// The text whose hash is signed, put together from pieces of the request as they are.
fn canonical_request(head: &request::Parts, pairs: &[Pair<'_>], claim: &Claim<'_>) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(512);
    line(&mut text, head.method.as_str());
    line(&mut text, Some(head.uri.path()).filter(|path| is_canonical(path, |byte| byte == b'/' || is_plain(byte)))?);
    canonical_query(&mut text, pairs)?;
    canonical_headers(&mut text, &head.headers, claim.header_names)?;
    line(&mut text, claim.header_names);
    text.extend_from_slice(claim.payload.as_bytes());
    Some(text)
}

fn canonical_query(text: &mut Vec<u8>, pairs: &[Pair<'_>]) -> Option<()> {
    let mut sorted = Vec::with_capacity(pairs.len());
    sorted.extend(pairs.iter().filter(|pair| pair.name != "X-Amz-Signature").map(Pair::raw_parts));
    sorted.sort_unstable_by_key(|(name, _)| *name);
    let mut before = "";
    for (name, value) in sorted {
        if name == before || !is_canonical(name, is_plain) || !is_canonical(value, is_plain) {
            return None;
        }
        let and = if before.is_empty() { "" } else { "&" };
        [and, name, "=", value].into_iter().for_each(|piece| text.extend_from_slice(piece.as_bytes()));
        before = name;
    }
    line(text, "");
    Some(())
}

/// None, too, where a header that can change what a request means is not among those that are signed.
fn canonical_headers(text: &mut Vec<u8>, headers: &HeaderMap, names: &str) -> Option<()> {
    let decides = |name: &str| name == "host" || name.starts_with("x-amz-");
    let (mut before, mut deciding) = ("", 0);
    for name in names.split(';') {
        // In order and in lower case, so that none is counted twice.
        if name <= before || name.bytes().any(|byte| byte.is_ascii_uppercase()) || name == "authorization" {
            return None;
        }
        let value = only(headers, name)?.trim_ascii();
        if value.as_bytes().windows(2).any(|two| matches!(two, [b' ', b' '] | [b'\t', _])) {
            return None;
        }
        text.extend_from_slice(name.as_bytes());
        text.push(b':');
        line(text, value);
        deciding += usize::from(decides(name));
        before = name;
    }
    line(text, "");
    (deciding == headers.keys().filter(|name| decides(name.as_str())).count()).then_some(())
}

fn line(text: &mut Vec<u8>, line: &str) {
    text.extend_from_slice(line.as_bytes());
    text.push(b'\n');
}

/// Whether decoding a text and encoding it again would leave it as it is.
fn is_canonical(text: &str, stands_for_itself: impl Fn(u8) -> bool) -> bool {
    let digit =
        |digit: Option<u8>| digit.filter(|it| !it.is_ascii_lowercase()).and_then(|it| char::from(it).to_digit(16));
    let mut bytes = text.bytes();
    while let Some(other) = bytes.find(|&byte| !stands_for_itself(byte)) {
        match (other, digit(bytes.next()), digit(bytes.next())) {
            (b'%', Some(high), Some(low)) if !stands_for_itself((16 * high + low) as u8) => {}
            _ => return false,
        }
    }
    true
}

fn is_plain(byte: u8) -> bool {
    // Digits and letters follow each other in no order that a processor could guess.
    const PLAIN: [bool; 256] = {
        let (mut plain, mut byte) = ([false; 256], 0u8);
        while byte.is_ascii() {
            plain[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'~');
            byte += 1;
        }
        plain
    };
    PLAIN[usize::from(byte)]
}

fn is_of_amazon(pair: &Pair<'_>) -> bool {
    pair.name.get(.."x-amz-".len()).is_some_and(|begin| begin.eq_ignore_ascii_case("x-amz-"))
}

/// The text of a header that comes once, in ASCII.
fn only(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<&str> {
    let mut values = headers.get_all(name).into_iter();
    let (Some(only), None) = (values.next(), values.next()) else { return None };
    only.to_str().ok()
}

/// The pieces of a text that has exactly so many.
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
    // Without an early end all of them are looked at at once.
    digits.iter().fold(true, |lower, digit| lower & !digit.is_ascii_uppercase()).then_some(signature)
}

/// Since 1970, of `yyyyMMddTHHmmssZ`.
fn seconds(stamp: &str) -> Option<i64> {
    let stamp @ [_, _, _, _, _, _, _, _, b'T', _, _, _, _, _, _, b'Z'] = stamp.as_bytes() else { return None };
    let digit = |at: usize| stamp[at].is_ascii_digit().then(|| stamp[at] - b'0');
    let two = |at: usize| Some(10 * digit(at)? + digit(at + 1)?);
    let year = 100 * i32::from(two(0)?) + i32::from(two(2)?);
    let date = Date::from_calendar_date(year, Month::try_from(two(4)?).ok()?, two(6)?).ok()?;
    Some(date.with_hms(two(9)?, two(11)?, two(13)?).ok()?.assume_utc().unix_timestamp())
}

#[cfg(test)]
mod tests;

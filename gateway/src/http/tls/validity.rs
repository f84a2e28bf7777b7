//! Reads the expiry time of a certificate, and whether it is its own issuer. Validating the certificate is up to
//! clients.
//!
//! ```text
//! Certificate { tbsCertificate { [version], serialNumber, signature, issuer, validity { notBefore, notAfter }, subject, ... }, ... }
//! ```

use cairn_core::WallTime;
use time::{Date, Month};

/// DER tags: the optional version field, and times with two-digit and four-digit years.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns `notAfter`, or `None` if the certificate is malformed.
pub fn valid_until(certificate: &[u8]) -> Option<WallTime> {
    let (_, _, fields) = take(from_issuer(certificate)?)?;
    let (_, validity, _) = take(fields)?;
    let (_, _, until) = take(validity)?;
    let (kind, until, _) = take(until)?;
    parse_time(kind, until)
}

/// Whether the issuer is the subject, or `None` if the certificate is malformed.
pub fn is_self_issued(certificate: &[u8]) -> Option<bool> {
    let (_, issuer, fields) = take(from_issuer(certificate)?)?;
    let (_, _validity, fields) = take(fields)?;
    let (_, subject, _) = take(fields)?;
    Some(issuer == subject)
}

/// The issuer and the fields that follow it.
fn from_issuer(certificate: &[u8]) -> Option<&[u8]> {
    let (_, certificate, _) = take(certificate)?;
    let (_, mut fields, _) = take(certificate)?;
    let before = if fields.first() == Some(&VERSION) { 3 } else { 2 };
    for _ in 0..before {
        fields = take(fields)?.2;
    }
    Some(fields)
}

/// Splits off one DER value. Returns its tag, its content and the remaining bytes.
fn take(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = bytes.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let (digits, rest) =
            rest.split_at_checked(usize::from(first & 0x7f)).filter(|(digits, _)| digits.len() <= 4)?;
        (digits.iter().fold(0, |length, digit| length * 256 + usize::from(*digit)), rest)
    };
    let (value, after) = rest.split_at_checked(length)?;
    Some((tag, value, after))
}

fn parse_time(kind: u8, text: &[u8]) -> Option<WallTime> {
    let two = |at: usize| -> Option<u8> { std::str::from_utf8(text.get(at..at + 2)?).ok()?.parse().ok() };
    let (year, at) = match kind {
        UTC_TIME => {
            // RFC 5280: 50 means 1950, and 49 means 2049.
            let short = i32::from(two(0)?);
            (short + if short < 50 { 2000 } else { 1900 }, 2)
        }
        GENERALIZED_TIME => (i32::from(two(0)?) * 100 + i32::from(two(2)?), 4),
        _ => return None,
    };
    let date = Date::from_calendar_date(year, Month::try_from(two(at)?).ok()?, two(at + 2)?).ok()?;
    let parse_time = date.with_hms(two(at + 4)?, two(at + 6)?, two(at + 8)?).ok()?.assume_utc();
    Some(WallTime(u64::try_from(parse_time.unix_timestamp()).ok()? * 1000))
}

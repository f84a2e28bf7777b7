//! Until when a certificate is valid, which a person has to be told in time. Nothing else of it is looked at here: what it is worth, those
//! judge that it is shown to.
//!
//! ```text
//! certificate { to be signed { [version], serial number, algorithm, issuer, validity { from, until }, ... }, ... }
//! ```

use cairn_core::WallTime;
use time::{Date, Month};

/// Tags of DER: a version, which the oldest certificates lack; moments with two digits for the year, and with four.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// The last moment; none where this is no certificate.
pub(super) fn valid_until(certificate: &[u8]) -> Option<WallTime> {
    let (_, certificate, _) = take(certificate)?;
    let (_, mut fields, _) = take(certificate)?;
    let before = if fields.first() == Some(&VERSION) { 4 } else { 3 };
    for _ in 0..before {
        fields = take(fields)?.2;
    }
    let (_, validity, _) = take(fields)?;
    let (_, _, until) = take(validity)?;
    let (kind, until, _) = take(until)?;
    moment(kind, until)
}

/// A value: its tag, what is in it, and what is behind it.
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
    let (value, behind) = rest.split_at_checked(length)?;
    Some((tag, value, behind))
}

fn moment(kind: u8, text: &[u8]) -> Option<WallTime> {
    let two = |at: usize| -> Option<u8> { std::str::from_utf8(text.get(at..at + 2)?).ok()?.parse().ok() };
    let (year, at) = match kind {
        UTC_TIME => {
            // As the standard has it: 50 is 1950, and 49 is 2049.
            let short = i32::from(two(0)?);
            (short + if short < 50 { 2000 } else { 1900 }, 2)
        }
        GENERALIZED_TIME => (i32::from(two(0)?) * 100 + i32::from(two(2)?), 4),
        _ => return None,
    };
    let date = Date::from_calendar_date(year, Month::try_from(two(at)?).ok()?, two(at + 2)?).ok()?;
    let moment = date.with_hms(two(at + 4)?, two(at + 6)?, two(at + 8)?).ok()?.assume_utc();
    Some(WallTime(u64::try_from(moment.unix_timestamp()).ok()? * 1000))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn until(year: i32, month: u8, day: u8) -> Vec<u8> {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = date_time_ymd(year, month, day);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn the_end_of_a_certificate_is_found_in_both_of_its_forms() {
        for ((year, month, day), seconds) in
            [((2024, 2, 29), 1_709_164_800), ((2049, 12, 31), 2_524_521_600), ((2050, 1, 1), 2_524_608_000)]
        {
            assert_eq!(valid_until(&until(year, month, day)), Some(WallTime(seconds * 1000)), "{year}");
        }
    }

    #[test]
    fn what_is_no_certificate_has_no_end() {
        let whole = until(2030, 1, 1);
        for length in 0..whole.len() {
            assert_eq!(valid_until(&whole[..length]), None, "{length}");
        }
        for foreign in [&b"-----BEGIN"[..], &[0x30; 64], &[0x30, 0x84, 0xff, 0xff, 0xff, 0xff], &[0x30, 0xff, 1]] {
            assert_eq!(valid_until(foreign), None);
        }
    }
}

//! What a request says of its signature of version 4, judged before s3s verifies it: AWS says what exactly is malformed, s3s
//! only that something is. Whether the signature is right, and its region the configured one, is for s3s to say, unless it is
//! [`usual`].

pub mod fast_verify;
pub mod signing_key;

use http::{HeaderMap, HeaderValue, header, request};
use s3s::region::Region;
use s3s::{S3Error, S3Result, s3_error};
use time::format_description::FormatItem;
use time::macros::format_description;
use time::{Date, OffsetDateTime, PrimitiveDateTime};

use crate::http::query_string::Pair;
use crate::protocol::names;

/// The only way of signing that is built.
const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// What a scope ends in.
const SERVICE: &str = "s3";
const TERMINAL: &str = "aws4_request";

/// The longest time for which an address may be signed.
const EXPIRES_MAX: i64 = 7 * 24 * 3600;

/// How far a client's clock may be off.
pub const SKEW_SECONDS_MAX: u32 = 15 * 60;

/// What stands in the place of a body's hash where the signature does not cover it.
const UNSIGNED: &str = "UNSIGNED-PAYLOAD";

const DAY: &[FormatItem<'_>] = format_description!("[year][month][day]");
const MOMENT: &[FormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");

/// The header that says when a request was signed.
pub const DATE_HEADER: &str = "x-amz-date";

/// Without these an address is not signed.
const PARAMETERS: [&str; 6] =
    ["X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-Signature", "X-Amz-Date", "X-Amz-SignedHeaders", "X-Amz-Expires"];

/// Values of `x-amz-content-sha256` that are no hash.
const PAYLOADS: &[&str] = &[
    UNSIGNED,
    "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD",
    "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER",
    "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD",
    "STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD-TRAILER",
];

/// Judges a request that is signed with version 4, if it is signed; `pairs` is its query. `here` is the region that a client is
/// sent to which has named none.
pub fn validate(head: &request::Parts, pairs: &[Pair<'_>], here: &str) -> S3Result<()> {
    if let Some(sent) = head.headers.get(header::AUTHORIZATION) {
        return by_header(sent.to_str().unwrap_or_default(), &head.headers, here);
    }
    if pairs.iter().any(|pair| matches!(&*pair.name, "X-Amz-Algorithm" | "X-Amz-Signature" | "X-Amz-Credential")) {
        return by_query(pairs, here);
    }
    Ok(())
}

fn by_header(sent: &str, headers: &HeaderMap, here: &str) -> S3Result<()> {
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
            return Err(malformed(format!("the authorization component \"{}\" is malformed.", shown(component))));
        };
        missing.retain(|other| *other != name);
        if name == "Credential" {
            credential = Some(value);
        }
    }
    let credential = match (missing.first(), credential) {
        (None, Some(credential)) => credential,
        (what, _) => return Err(malformed(format!("missing {}.", what.unwrap_or(&"Credential")))),
    };
    scope(credential, here, &malformed)?;
    if !is_dated(headers) {
        return Err(s3_error!(AccessDenied, "AWS authentication requires a valid Date or x-amz-date header"));
    }
    judge_payload(headers)
}

fn by_query(pairs: &[Pair<'_>], here: &str) -> S3Result<()> {
    let malformed = |what: String| s3_error!(AuthorizationQueryParametersError, "{what}");
    let value = |name: &str| pairs.iter().find(|pair| pair.name == name).map(|pair| pair.value.as_ref());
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
    let of_credential = |what: String| malformed(format!("Error parsing the X-Amz-Credential parameter; {what}"));
    let day = scope(value("X-Amz-Credential"), here, &of_credential)?;
    let sent = value("X-Amz-Date");
    let Ok(moment) = PrimitiveDateTime::parse(sent, MOMENT) else {
        let format = "X-Amz-Date must be in the ISO8601 Long Format \"yyyyMMdd'T'HHmmss'Z'\"";
        return Err(malformed(format.to_owned()));
    };
    if moment.date() != day {
        let (day, sent) = (sent_day(value("X-Amz-Credential")), &sent[..8]);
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

fn sent_day(credential: &str) -> String {
    shown(credential.rsplit('/').nth(3).unwrap_or_default())
}

/// The day of a credential, which is `key/day/region/service/aws4_request`; a key may have slashes in it.
fn scope(credential: &str, here: &str, malformed: &impl Fn(String) -> S3Error) -> S3Result<Date> {
    let mut parts = credential.rsplitn(5, '/');
    let mut next = || parts.next().filter(|part| !part.is_empty());
    let (Some(terminal), Some(service), Some(region), Some(day), Some(_)) = (next(), next(), next(), next(), next())
    else {
        let expected = "the Credential is mal-formed; expecting \"<YOUR-AKID>/YYYYMMDD/REGION/SERVICE/aws4_request\".";
        return Err(malformed(expected.to_owned()));
    };
    if terminal != TERMINAL {
        let terminal = shown(terminal);
        return Err(malformed(format!("incorrect terminal \"{terminal}\". This endpoint uses \"{TERMINAL}\".")));
    }
    if service != SERVICE {
        let service = shown(service);
        return Err(malformed(format!("incorrect service \"{service}\". This endpoint belongs to \"s3\".")));
    }
    // Clients that begin with a guess of theirs go on with the region that the answer names.
    if Region::new(region.into()).is_err() {
        return Err(malformed(format!("the region '{}' is wrong; expecting '{here}'", shown(region))));
    }
    Date::parse(day, DAY).map_err(|_| {
        let day = shown(day);
        malformed(format!(
            "incorrect date format \"{day}\". This date in the credential must be in the format \"yyyyMMdd\"."
        ))
    })
}

fn shown(text: &str) -> String {
    names::xml_text(text.to_owned())
}

/// Whether it says when it was signed.
fn is_dated(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match text(DATE_HEADER) {
        Some(date) => PrimitiveDateTime::parse(date, MOMENT).is_ok(),
        None => text("date").is_some_and(|date| httpdate::parse_http_date(date).is_ok()),
    }
}

/// Says in `x-amz-date` when a request was signed that says it in `Date` alone: s3s looks nowhere else. The signature is over
/// the moment itself, whichever header brings it, so this header need not be among those that are signed.
pub fn fill_date_header(headers: &mut HeaderMap) {
    if !headers.contains_key(header::AUTHORIZATION) || headers.contains_key(DATE_HEADER) {
        return;
    }
    let sent = headers.get(header::DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let stamp = sent.and_then(|date| OffsetDateTime::from(date).format(MOMENT).ok());
    if let Some(stamp) = stamp.and_then(|stamp| HeaderValue::try_from(stamp).ok()) {
        headers.insert(DATE_HEADER, stamp);
    }
}

fn judge_payload(headers: &HeaderMap) -> S3Result<()> {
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

#[cfg(test)]
mod tests {
    use http::Request;

    use crate::http::query_string;

    use super::*;

    const SCOPE: &str = "K/20260101/eu-west-1/s3/aws4_request";

    fn judged(request: http::request::Builder) -> Result<(), (String, String)> {
        let (head, ()) = request.body(()).unwrap().into_parts();
        let said = |error: S3Error| (error.code().as_str().to_owned(), error.message().unwrap_or_default().to_owned());
        let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).unwrap();
        validate(&head, &pairs, "here").map_err(said)
    }

    fn signed(authorization: &str) -> http::request::Builder {
        Request::builder().header("authorization", authorization).header("x-amz-date", "20260101T000000Z")
    }

    fn of(credential: &str) -> String {
        format!("{ALGORITHM} Credential={credential}, SignedHeaders=host,Signature=abc")
    }

    #[test]
    fn what_is_sound_is_for_s3s() {
        for credential in [SCOPE, "K/E/Y/20260101/eu-west-1/s3/aws4_request"] {
            assert_eq!(judged(signed(&of(credential))), Ok(()));
        }
        assert_eq!(judged(Request::builder().uri("/b/k?versionId=1")), Ok(()), "not signed at all");
        let dated =
            Request::builder().header("authorization", of(SCOPE)).header("date", "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!(judged(dated), Ok(()));
    }

    #[test]
    fn a_date_becomes_a_stamp_where_there_is_none() {
        let date = ("date", "Sun, 06 Nov 1994 08:49:37 GMT");
        for (sent, stamped) in [
            (&[date, ("authorization", "x")][..], Some("19941106T084937Z")),
            (&[date, ("authorization", "x"), (DATE_HEADER, "20260101T000000Z")], Some("20260101T000000Z")),
            (&[("date", "yesterday"), ("authorization", "x")], None),
            (&[date], None),
        ] {
            let pair = |&(name, value)| (http::HeaderName::from_static(name), HeaderValue::from_static(value));
            let mut headers: HeaderMap = sent.iter().map(pair).collect();
            fill_date_header(&mut headers);
            assert_eq!(headers.get(DATE_HEADER).map(|stamp| stamp.to_str().unwrap()), stamped, "{sent:?}");
        }
    }

    #[test]
    fn a_malformed_header_hears_what_is_wrong() {
        for (sent, code, said) in [
            ("AWS4-HMAC-SHA256".to_owned(), "InvalidArgument", "one and only one"),
            ("AWS4-X Credential=x".into(), "InvalidArgument", "Unsupported"),
            (
                format!("{ALGORITHM} Credential={SCOPE}, Signature=x"),
                "AuthorizationHeaderMalformed",
                "three components",
            ),
            (
                format!("{ALGORITHM} Credential={SCOPE}, Signature=x, SignedHeader=x"),
                "AuthorizationHeaderMalformed",
                "missing SignedHeaders",
            ),
            (
                format!("{ALGORITHM} Credential={SCOPE}, Signature=x, SignedHeaders"),
                "AuthorizationHeaderMalformed",
                "component \"SignedHeaders\"",
            ),
            (of("K/20260101/s3/aws4_request"), "AuthorizationHeaderMalformed", "mal-formed"),
            (of("K/20260101/eu-west-1/s3/aws5_request"), "AuthorizationHeaderMalformed", "aws5_request"),
            (of("K/20260101/eu-west-1/ec2/aws4_request"), "AuthorizationHeaderMalformed", "ec2"),
            (of("K/20260101/US/s3/aws4_request"), "AuthorizationHeaderMalformed", "expecting 'here'"),
            (of("K/2026-1-1/eu-west-1/s3/aws4_request"), "AuthorizationHeaderMalformed", "yyyyMMdd"),
        ] {
            let (found, message) = judged(signed(&sent)).unwrap_err();
            assert!(found == code && message.contains(said), "{sent}: {found} {message}");
        }
        let undated = Request::builder().header("authorization", of(SCOPE));
        assert_eq!(judged(undated).unwrap_err().0, "AccessDenied");
        let payload = signed(&of(SCOPE)).header("x-amz-content-sha256", "abc");
        assert_eq!(judged(payload).unwrap_err().0, "InvalidArgument");
    }

    #[test]
    fn a_malformed_address_hears_what_is_wrong() {
        let address = |change: &str, with: &str| {
            let sound = format!(
                "X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={}&X-Amz-Date=20260101T000000Z&X-Amz-Expires=60\
                 &X-Amz-SignedHeaders=host&X-Amz-Signature=abc",
                SCOPE.replace('/', "%2F")
            );
            judged(Request::builder().uri(format!("/b/k?{}", sound.replace(change, with))))
        };
        assert_eq!(address("", ""), Ok(()));
        for (change, with, said) in [
            ("&X-Amz-Signature=abc", "", "requires the X-Amz-Algorithm"),
            ("Expires=60", "Expires=", "requires the X-Amz-Algorithm"),
            (ALGORITHM, "AWS4-ECDSA-P256-SHA256", "only supports"),
            ("%2Fs3%2F", "%2F", "mal-formed"),
            ("Date=20260101T000000Z", "Date=20260102T000000Z", "not the same"),
            ("Date=20260101T000000Z", "Date=now", "ISO8601"),
            ("Expires=60", "Expires=soon", "should be a number"),
            ("Expires=60", "Expires=-60", "non-negative"),
            ("Expires=60", "Expires=604801", "less than a week"),
        ] {
            let (code, message) = address(change, with).unwrap_err();
            assert!(code == "AuthorizationQueryParametersError" && message.contains(said), "{with}: {code} {message}");
        }
    }
}

//! Whatever is taken for a usual request is signed as it was understood here, and shown to s3s, which must agree.

use std::sync::Arc;

use cairn_core::Clock as _;
use cairn_core::clock::SystemClock;
use hmac::{Hmac, KeyInit, Mac};
use http::{Request, StatusCode};
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::SimpleAuth;
use s3s::config::StaticConfigProvider;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3Result, s3_error};
use time::OffsetDateTime;

use super::*;
use crate::authn::{s3s_config, scheme, sigv4};
use crate::http::query_string;
use crate::protocol::response;

const SECRET: &str = "a secret";
const BLANK: &str = "abababababababababababababababababababababababababababababababab";

/// Requests as clients send them, with a blank for the signature: the target, and a line for each header.
fn requests(now: WallTime) -> [String; 2] {
    let stamp = OffsetDateTime::from(now.to_system()).format(sigv4::MOMENT).unwrap();
    let credential = format!("KEY/{}/north-1/s3/aws4_request", &stamp[..8]);
    let by_header = format!(
        "/bucket/a%20b/c~?versionId=v%2F1&x-id=GetObject&v\nhost:here\nx-amz-content-sha256:{EMPTY}\nx-amz-date:{stamp}\n\
         x-amz-meta-a:b c\nauthorization:{ALGORITHM} Credential={credential}, \
         SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-meta-a, Signature={BLANK}"
    );
    let by_query = format!(
        "/bucket/k?a-b=1&a=2&X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={}&X-Amz-Date={stamp}&X-Amz-Expires=604800\
         &X-Amz-SignedHeaders=host%3Brange&X-Amz-Signature={BLANK}\nhost:here\nrange:bytes=0-1",
        credential.replace('/', "%2F")
    );
    [by_header, by_query]
}

fn head(text: &str) -> Option<request::Parts> {
    let mut lines = text.lines();
    let mut request = Request::get(lines.next()?);
    for line in lines {
        let (name, value) = line.split_once(':')?;
        request = request.header(name, value);
    }
    Some(request.body(()).ok()?.into_parts().0)
}

fn if_usual<T>(text: &str, around: SignatureContext<'_>, then: impl FnOnce(SigV4Signature<'_>) -> T) -> Option<T> {
    let head = head(text)?;
    let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).ok()?;
    scheme::detect(&head, &pairs).ok()?;
    let usual = SigV4Signature::from_request(&head, &pairs, around).filter(|usual| usual.access_key == "KEY")?;
    assert!(sigv4::validate(&head, &pairs, "here").is_ok(), "it is malformed: {text}");
    Some(then(usual))
}

/// With the signature that is expected here in the place of its blank.
fn signed(text: &str, around: SignatureContext<'_>) -> Option<String> {
    let hmac = |key: Vec<u8>, text: &[u8]| {
        Hmac::<Sha256>::new_from_slice(&key).unwrap().chain_update(text).finalize().into_bytes().to_vec()
    };
    if_usual(text, around, |usual| {
        let steps = [usual.day.as_bytes(), usual.region.as_bytes(), b"s3", b"aws4_request", &usual.signed];
        text.replace(BLANK, &hex::encode(steps.into_iter().fold(format!("AWS4{SECRET}").into_bytes(), hmac)))
    })
}

fn is_recognised(text: &str, around: SignatureContext<'_>) -> bool {
    if_usual(text, around, |usual| usual.verify(&SigningKey::derive(SECRET, usual.day, usual.region))) == Some(true)
}

fn at(now: WallTime) -> SignatureContext<'static> {
    SignatureContext { bodiless: true, region: None, now }
}

/// Answers "not modified" to whoever has signed.
struct Witness;

impl s3s::S3 for Witness {}

#[async_trait::async_trait]
impl S3Access for Witness {
    async fn check(&self, cx: &mut S3AccessContext<'_>) -> S3Result<()> {
        Err(if cx.credentials().is_some() { s3_error!(NotModified) } else { s3_error!(AccessDenied) })
    }
}

fn witness() -> S3Service {
    let mut builder = S3ServiceBuilder::new(Witness);
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(s3s_config::build(None).unwrap()))));
    builder.set_auth(SimpleAuth::from_single("KEY", SECRET));
    builder.set_access(Witness);
    builder.build()
}

/// Every text that one slip behind the bucket's name makes of this one.
fn slips(text: &str) -> impl Iterator<Item = String> {
    const SLIPS: &[&str] = &[
        "",
        " ",
        "\t",
        "a",
        "A",
        "1",
        "9",
        "+",
        "/",
        "=",
        "&",
        ";",
        ",",
        "*",
        "%",
        "%2F",
        "%2f",
        "%41",
        "%C3%A4",
        "&a=3",
        ";host",
        "&X-Amz-Expires=1",
        "&x-amz-acl=private",
        "\nx-amz-acl:private",
        "\nx-amz-meta-a:d",
        "\nrange:x",
    ];
    let places = ("/bucket/".len()..=text.len()).flat_map(|at| [(at, at), (at, text.len().min(at + 1))]);
    places.flat_map(move |(from, to)| SLIPS.iter().map(move |slip| [&text[..from], slip, &text[to..]].concat()))
}

#[tokio::test]
async fn what_is_recognised_s3s_accepts_too() {
    let (s3s, clock) = (witness(), SystemClock::start());
    for request in requests(clock.wall()) {
        let around = at(clock.wall());
        let sound = signed(&request, around).expect("it is usual");
        assert!(is_recognised(&sound, around) && !is_recognised(&request, around));
        // Slips of whoever signs, and of whoever has got hold of what was signed.
        let all = slips(&request).filter_map(|text| signed(&text, around)).chain(slips(&sound));
        let mut recognised = 0;
        for text in all.filter(|text| is_recognised(text, around)) {
            let answer = response::call(&s3s, Request::from_parts(head(&text).unwrap(), Body::empty())).await;
            let said = String::from_utf8_lossy(&answer.body().bytes().unwrap_or_default()).into_owned();
            // A path that is no text is refused on either way; and s3s has a clock of its own, which goes on.
            let excused = said.contains("InvalidURI") || !is_recognised(&text, at(WallTime(clock.wall().0 + 1000)));
            assert!(answer.status() == StatusCode::NOT_MODIFIED || excused, "{text}\n{said}");
            recognised += 1;
        }
        assert!(recognised > 500, "only {recognised} were compared");
    }
}

#[test]
fn a_signature_is_good_for_its_time_and_its_region() {
    const SIGNED: i64 = 1_800_000_000;
    let after = |seconds: i64| at(WallTime(1000 * (SIGNED + seconds) as u64));
    for (request, good_for) in requests(after(0).now).iter().zip([900, 604_800]) {
        let sound = signed(request, after(0)).unwrap();
        for (seconds, good) in [(-901, false), (-900, true), (good_for - 1, true), (good_for + 1, false)] {
            assert_eq!(is_recognised(&sound, after(seconds)), good, "after {seconds} s: {sound}");
        }
        assert!(is_recognised(&sound, SignatureContext { region: Some("north-1"), ..after(0) }));
        assert!(!is_recognised(&sound, SignatureContext { region: Some("south-1"), ..after(0) }));
    }
}

#[test]
fn what_promises_something_of_a_body_is_for_s3s() {
    let now = WallTime(1_800_000_000_000);
    let ([by_header, by_query], with_body) = (requests(now), SignatureContext { bodiless: false, ..at(now) });
    let hash = "0".repeat(64);
    for (payload, usual) in
        [(UNSIGNED, true), (EMPTY, false), (&hash, false), ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", false)]
    {
        let request = by_header.replace(EMPTY, payload) + "\ncontent-length:5";
        assert_eq!(signed(&request, with_body).is_some(), usual, "{payload}");
    }
    let hashed = by_query.replace("%3Brange", "%3Brange%3Bx-amz-content-sha256") + "\nx-amz-content-sha256:" + &hash;
    assert_eq!(signed(&hashed, with_body), None);
}

//! Differential test: s3s must accept every request that the fast path accepts.

use std::sync::Arc;

use cairn_core::clock::SystemClock;
use cairn_core::{Clock as _, WallTime};
use cairn_gateway::SignatureContext;
use cairn_gateway::authn::sigv4::fast_verify::{EMPTY_SHA256, SigV4Signature};
use cairn_gateway::authn::sigv4::signing_key::SigningKey;
use cairn_gateway::authn::sigv4::{ALGORITHM, UNSIGNED};
use cairn_gateway::authn::{s3s_config, scheme, sigv4};
use cairn_gateway::http::query_string;
use cairn_gateway::protocol::response;
use hmac::{Hmac, KeyInit, Mac};
use http::{Request, StatusCode, request};
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::SimpleAuth;
use s3s::config::StaticConfigProvider;
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3Result, s3_error};
use sha2::Sha256;
use time::OffsetDateTime;

const SECRET: &str = "a secret";
const PLACEHOLDER: &str = "abababababababababababababababababababababababababababababababab";

/// Typical requests with a placeholder for the signature: the target, then one line per header.
fn requests(now: WallTime) -> [String; 2] {
    let timestamp = OffsetDateTime::from(now.to_system()).format(sigv4::TIMESTAMP_FORMAT).unwrap();
    let credential = format!("KEY/{}/north-1/s3/aws4_request", &timestamp[..8]);
    let by_header = format!(
        "/bucket/a%20b/c~?versionId=v%2F1&x-id=GetObject&v\nhost:here\nx-amz-content-sha256:{EMPTY_SHA256}\nx-amz-date:{timestamp}\n\
         x-amz-meta-a:b c\nauthorization:{ALGORITHM} Credential={credential}, \
         SignedHeaders=host;x-amz-content-sha256;x-amz-date;x-amz-meta-a, Signature={PLACEHOLDER}"
    );
    let by_query = format!(
        "/bucket/k?a-b=1&a=2&X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={}&X-Amz-Date={timestamp}&X-Amz-Expires=604800\
         &X-Amz-SignedHeaders=host%3Brange&X-Amz-Signature={PLACEHOLDER}\nhost:here\nrange:bytes=0-1",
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

fn if_eligible<T>(text: &str, context: SignatureContext<'_>, then: impl FnOnce(SigV4Signature<'_>) -> T) -> Option<T> {
    let head = head(text)?;
    let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).ok()?;
    scheme::detect(&head, &pairs).ok()?;
    let eligible =
        SigV4Signature::from_request(&head, &pairs, context).filter(|eligible| eligible.access_key == "KEY")?;
    assert!(sigv4::validate(&head, &pairs, "here").is_ok(), "malformed request: {text}");
    Some(then(eligible))
}

/// Replaces the placeholder with the signature that the fast path expects.
fn signed(text: &str, context: SignatureContext<'_>) -> Option<String> {
    let hmac = |key: Vec<u8>, text: &[u8]| {
        Hmac::<Sha256>::new_from_slice(&key).unwrap().chain_update(text).finalize().into_bytes().to_vec()
    };
    if_eligible(text, context, |eligible| {
        let steps = [eligible.day.as_bytes(), eligible.region.as_bytes(), b"s3", b"aws4_request", &eligible.signed];
        text.replace(PLACEHOLDER, &hex::encode(steps.into_iter().fold(format!("AWS4{SECRET}").into_bytes(), hmac)))
    })
}

fn is_accepted(text: &str, context: SignatureContext<'_>) -> bool {
    if_eligible(text, context, |eligible| eligible.verify(&SigningKey::derive(SECRET, eligible.day, eligible.region)))
        == Some(true)
}

fn at(now: WallTime) -> SignatureContext<'static> {
    SignatureContext { bodiless: true, region: None, now }
}

/// Responds with 304 to every correctly signed request.
struct Reference;

impl s3s::S3 for Reference {}

#[async_trait::async_trait]
impl S3Access for Reference {
    async fn check(&self, cx: &mut S3AccessContext<'_>) -> S3Result<()> {
        Err(if cx.credentials().is_some() { s3_error!(NotModified) } else { s3_error!(AccessDenied) })
    }
}

fn reference_service() -> S3Service {
    let mut builder = S3ServiceBuilder::new(Reference);
    builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(s3s_config::build(None).unwrap()))));
    builder.set_auth(SimpleAuth::from_single("KEY", SECRET));
    builder.set_access(Reference);
    builder.build()
}

/// All single-edit mutations of the text after the bucket name.
fn mutations(text: &str) -> impl Iterator<Item = String> {
    const EDITS: &[&str] = &[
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
    places.flat_map(move |(from, to)| EDITS.iter().map(move |edit| [&text[..from], edit, &text[to..]].concat()))
}

#[tokio::test]
async fn s3s_accepts_whatever_the_fast_path_accepts() {
    let (s3s, clock) = (reference_service(), SystemClock::start());
    for request in requests(clock.wall()) {
        let context = at(clock.wall());
        let valid = signed(&request, context).expect("the request is eligible");
        assert!(is_accepted(&valid, context) && !is_accepted(&request, context));
        // Mutations before signing (client errors) and after signing (tampering).
        let all = mutations(&request).filter_map(|text| signed(&text, context)).chain(mutations(&valid));
        let mut accepted = 0;
        for text in all.filter(|text| is_accepted(text, context)) {
            let response = response::call(&s3s, Request::from_parts(head(&text).unwrap(), Body::empty())).await;
            let body = String::from_utf8_lossy(&response.body().bytes().unwrap_or_default()).into_owned();
            // s3s may refuse the request in two cases: its path is not UTF-8, which the fast path also rejects later; or its
            // signature expires within a second, because s3s reads its own, later time.
            let is_exempt = body.contains("InvalidURI") || !is_accepted(&text, at(WallTime(clock.wall().0 + 1000)));
            assert!(response.status() == StatusCode::NOT_MODIFIED || is_exempt, "{text}\n{body}");
            accepted += 1;
        }
        assert!(accepted > 500, "only {accepted} were compared");
    }
}

#[test]
fn signature_is_valid_only_for_its_time_and_region() {
    const SIGNED: i64 = 1_800_000_000;
    let after = |seconds: i64| at(WallTime(1000 * (SIGNED + seconds) as u64));
    for (request, good_for) in requests(after(0).now).iter().zip([900, 604_800]) {
        let valid = signed(request, after(0)).unwrap();
        for (seconds, good) in [(-901, false), (-900, true), (good_for - 1, true), (good_for + 1, false)] {
            assert_eq!(is_accepted(&valid, after(seconds)), good, "after {seconds} s: {valid}");
        }
        assert!(is_accepted(&valid, SignatureContext { region: Some("north-1"), ..after(0) }));
        assert!(!is_accepted(&valid, SignatureContext { region: Some("south-1"), ..after(0) }));
    }
}

#[test]
fn signed_payloads_are_left_to_s3s() {
    let now = WallTime(1_800_000_000_000);
    let ([by_header, by_query], with_body) = (requests(now), SignatureContext { bodiless: false, ..at(now) });
    let hash = "0".repeat(64);
    for (payload, eligible) in
        [(UNSIGNED, true), (EMPTY_SHA256, false), (&hash, false), ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", false)]
    {
        let request = by_header.replace(EMPTY_SHA256, payload) + "\ncontent-length:5";
        assert_eq!(signed(&request, with_body).is_some(), eligible, "{payload}");
    }
    let hashed = by_query.replace("%3Brange", "%3Brange%3Bx-amz-content-sha256") + "\nx-amz-content-sha256:" + &hash;
    assert_eq!(signed(&hashed, with_body), None);
}

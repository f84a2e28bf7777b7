//! Tests of `authn::post_policy`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_core::WallTime;
use cairn_core::units::PUT_BYTES_MAX;
use cairn_gateway::authn::post_policy::{PostPolicy, parse};
use cairn_gateway::protocol::form::Form;
use s3s::S3Result;

const NOW: WallTime = WallTime(1_767_268_800_000);

fn policy(conditions: &str) -> S3Result<PostPolicy> {
    document(&format!("{{\"expiration\": \"2026-01-01T12:00:00.000Z\", \"conditions\": {conditions}}}"))
}

fn document(text: &str) -> S3Result<PostPolicy> {
    parse(&BASE64.encode(text))
}

fn form(fields: &[(&str, &str)]) -> Form {
    let fields = fields.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    Form { fields, ..Form::default() }
}

fn code<T>(result: S3Result<T>) -> Option<String> {
    result.err().map(|error| error.code().as_str().to_owned())
}

#[test]
fn malformed_policy_is_rejected() {
    for text in [
        "",
        "[]",
        "{\"conditions\": []}",
        "{\"expiration\": \"2026-01-01T12:00:00Z\"}",
        "{\"EXPIRATION\": \"2026-01-01T12:00:00Z\", \"conditions\": []}",
        "{\"expiration\": \"2026-01-01T12:00:00Z\", \"CONDITIONS\": []}",
        "{\"expiration\": \"2026-01-01T12:00:00Z\", \"conditions\": [], \"more\": 1}",
        "{\"expiration\": \"2026-01-01 12:00:00Z\", \"conditions\": []}",
        "{\"expiration\": \"2026-01-01T12:00:00+00:00\", \"conditions\": []}",
        "{\"expiration\": 5, \"conditions\": []}",
    ] {
        assert_eq!(code(document(text)).as_deref(), Some("InvalidPolicyDocument"), "{text}");
    }
    for conditions in [
        "{}",
        "[{}]",
        "[{\"a\": \"1\", \"b\": \"2\"}]",
        "[{\"a\": 1}]",
        "[[\"ends-with\", \"$key\", \"a\"]]",
        "[[\"eq\", \"$key\"]]",
        "[[\"content-length-range\", 0]]",
        "[[\"content-length-range\", -1, 0]]",
        "[[\"content-length-range\", 2, 1]]",
        "[5]",
    ] {
        assert_eq!(code(policy(conditions)).as_deref(), Some("InvalidPolicyDocument"), "{conditions}");
    }
    assert_eq!(code(policy("[[\"eq\", \"key\", \"a\"]]")).as_deref(), Some("AccessDenied"));
    assert_eq!(code(parse("?")).as_deref(), Some("InvalidPolicyDocument"));
}

#[test]
fn every_condition_must_hold_and_every_field_needs_one() {
    let valid = &[("key", "user/a"), ("acl", "private"), ("policy", "x"), ("x-ignore-me", "y")][..];
    let conditions = "[{\"bucket\": \"b\"}, [\"starts-with\", \"$Key\", \"user/\"], {\"aCL\": \"private\"}]";
    let check = |conditions: &str, fields: &[(&str, &str)], bucket: &str, now: u64| {
        code(policy(conditions).unwrap().evaluate(&form(fields), bucket, WallTime(NOW.0 + now)))
    };
    assert_eq!(check(conditions, valid, "b", 0), None);
    let denied = Some("AccessDenied".to_owned());
    assert_eq!(check(conditions, valid, "b", 1), denied, "expired");
    assert_eq!(check(conditions, valid, "c", 0), denied, "another bucket");
    assert_eq!(
        check(conditions, &[("key", "User/a"), ("acl", "private")], "b", 0),
        denied,
        "values are case-sensitive"
    );
    assert_eq!(check(conditions, &[("key", "user/a")], "b", 0), denied, "a field is missing");
    let more = [valid, &[("x-amz-meta-a", "1")]].concat();
    assert_eq!(check(conditions, &more, "b", 0), denied, "extra field");
    let checksum = [valid, &[("x-amz-checksum-crc32", "AAAAAA==")]].concat();
    assert_eq!(check(conditions, &checksum, "b", 0), None, "a checksum needs no condition");
    let algorithm = [valid, &[("x-amz-checksum-type", "FULL_OBJECT")]].concat();
    assert_eq!(check(conditions, &algorithm, "b", 0), denied);
    let anywhere = "[[\"starts-with\", \"$key\", \"\"]]";
    assert_eq!(check(anywhere, &[("key", "k")], "b", 0), denied, "no bucket is named");
    let open = "[{\"bucket\": \"b\"}, [\"starts-with\", \"$key\", \"\"], [\"starts-with\", \"$acl\", \"\"]]";
    assert_eq!(check(open, &[("key", "k")], "b", 0), None, "a field with an empty prefix is optional");
    assert_eq!(check(&open.replace("starts-with", "eq"), &[("key", "k")], "b", 0), denied);
    let spoofed = [valid, &[("bucket", "b")]].concat();
    assert_eq!(check(conditions, &spoofed, "c", 0), denied, "the bucket comes from the URL");
}

#[test]
fn length_ranges_are_intersected() {
    let of = |conditions: &str| policy(conditions).unwrap().length;
    assert_eq!(of("[]"), 0..=PUT_BYTES_MAX);
    assert_eq!(of("[[\"content-length-range\", 5, \"9\"]]"), 5..=9);
    assert_eq!(of("[[\"content-length-range\", 5, 9], [\"Content-Length-Range\", 1, 7]]"), 5..=7);
}

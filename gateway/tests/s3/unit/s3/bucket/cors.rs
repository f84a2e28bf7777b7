//! Tests of `s3::bucket::cors`.

use cairn_gateway::s3::bucket::cors::{from_s3, to_s3};
use s3s::dto::CORSRule;

fn rule(origin: &str, method: &str, header: &str, exposed: &str) -> CORSRule {
    let some = |text: &str| (!text.is_empty()).then(|| vec![text.to_owned()]);
    CORSRule {
        allowed_headers: some(header),
        allowed_methods: vec![method.to_owned()],
        allowed_origins: vec![origin.to_owned()],
        expose_headers: some(exposed),
        id: Some("one".into()),
        max_age_seconds: Some(60),
    }
}

#[test]
fn valid_rules_round_trip_and_invalid_ones_are_rejected() {
    let valid = rule("https://*.example.org", "PUT", "x-amz-*", "ETag");
    assert_eq!(to_s3(from_s3(valid.clone()).unwrap()), valid);
    for (rejected, code) in [
        (rule("*", "OPTIONS", "", ""), "InvalidRequest"),
        (rule("*", "get", "", ""), "InvalidRequest"),
        (rule("*.*", "GET", "", ""), "InvalidRequest"),
        (rule("*", "GET", "*-*", ""), "InvalidRequest"),
        (rule("*", "GET", "a b", ""), "InvalidRequest"),
        (rule("*", "GET", "", "*\n"), "InvalidRequest"),
        (rule("a\nb", "GET", "", ""), "InvalidRequest"),
        (CORSRule { allowed_origins: vec![], ..valid.clone() }, "MalformedXML"),
        (CORSRule { allowed_methods: vec![], ..valid.clone() }, "MalformedXML"),
        (CORSRule { id: Some("x".repeat(256)), ..valid.clone() }, "MalformedXML"),
        (CORSRule { max_age_seconds: Some(-1), ..valid }, "MalformedXML"),
    ] {
        assert_eq!(from_s3(rejected.clone()).unwrap_err().code().as_str(), code, "{rejected:?}");
    }
}

//! Tests of `web::cors`.

use cairn_gateway::web::cors::{CorsRequest, matches};
use cairn_state_machine::rows::cors::CorsRule;

fn rule(origins: &[&str], methods: &[&str], headers: &[&str]) -> CorsRule {
    let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
    CorsRule { origins: texts(origins), methods: texts(methods), headers: texts(headers), ..CorsRule::default() }
}

fn request(origin: &str, method: &str, headers: &[&str]) -> CorsRequest {
    let headers = headers.iter().map(|name| (*name).to_owned()).collect();
    CorsRequest { bucket: "b".into(), origin: origin.into(), method: method.into(), headers }
}

#[test]
fn wildcard_matches_any_substring() {
    for (pattern, text, fits) in [
        ("*", "", true),
        ("*", "http://x", true),
        ("http://x", "http://x", true),
        ("http://x", "http://X", false),
        ("*suffix", "foo.suffix", true),
        ("*suffix", "foo.suffix.get", false),
        ("start*end", "startend", true),
        ("start*end", "start12end", true),
        ("start*end", "0start12end", false),
        ("aba*aba", "ababa", false),
    ] {
        assert_eq!(matches(pattern, text), fits, "{pattern} {text}");
    }
}

#[test]
fn first_fully_matching_rule_applies() {
    let rules = [
        rule(&["http://a", "*.example.org"], &["GET"], &[]),
        rule(&["*"], &["GET", "PUT"], &["X-Amz-*", "content-type"]),
    ];
    for (input, expected) in [
        (request("http://a", "GET", &[]), Some((0, "http://a"))),
        (request("x.example.org", "GET", &[]), Some((0, "x.example.org"))),
        (request("http://a", "GET", &["x-amz-date", "content-type"]), Some((1, "*"))),
        (request("http://a", "PUT", &[]), Some((1, "*"))),
        (request("http://a", "PUT", &["authorization"]), None),
        (request("http://a", "DELETE", &[]), None),
    ] {
        let found = input.allowed_by(&rules);
        let found = found.map(|(found, origin)| (usize::from(found == &rules[1]), origin));
        assert_eq!(found, expected, "{input:?}");
    }
    assert_eq!(request("http://a", "GET", &[]).allowed_by(&[]), None);
}

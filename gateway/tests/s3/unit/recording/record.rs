//! Tests of `recording::record`.

use bytes::Bytes;
use cairn_gateway::recording::record::{bounded, parse_error};

#[test]
fn errors_are_parsed_without_quoted_policy_conditions() {
    let parse = |text: &'static str| parse_error(&Bytes::from(text));
    let xml =
        r#"<Error><Code>AccessDenied</Code><Message>Condition failed: ["eq", "$token", "secret"]</Message></Error>"#;
    assert_eq!(parse(xml), (Some("AccessDenied".into()), Some("Condition failed".into())));
    assert_eq!(parse(r#"{"code": "not_found", "message": "no"}"#), (Some("not_found".into()), Some("no".into())));
    assert_eq!(parse("not ready"), (None, None));
}

#[test]
fn text_is_cut_at_a_character_boundary() {
    assert_eq!((bounded("aä", 2), bounded("aä", 9)), ("a".into(), "aä".into()));
}

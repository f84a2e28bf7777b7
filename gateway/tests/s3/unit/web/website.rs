//! Tests of `web::website`.

use cairn_gateway::web::website::{find_rule, replace_key};
use cairn_state_machine::rows::website::RoutingRule;
use http::StatusCode;

#[test]
fn routing_rules_match_prefix_and_error_code() {
    let rule = |prefix: Option<&str>, failed, with: &str| RoutingRule {
        prefix: prefix.map(str::to_owned),
        error_status: failed,
        replace_prefix_with: Some(with.to_owned()),
        ..RoutingRule::default()
    };
    let rules = [rule(Some("old/"), None, "new/"), rule(Some("old/"), Some(404), "x/"), rule(None, Some(404), "404/")];
    let to = |key: &str, failed| find_rule(&rules, key, failed).map(|rule| replace_key(rule, key));
    assert_eq!(to("old/a", None).as_deref(), Some("new/a"));
    assert_eq!(to("a", None), None);
    assert_eq!(to("old/a", Some(StatusCode::NOT_FOUND)).as_deref(), Some("x/a"));
    assert_eq!(to("a", Some(StatusCode::NOT_FOUND)).as_deref(), Some("404/a"));
    assert_eq!(to("a", Some(StatusCode::FORBIDDEN)), None);
    let whole = RoutingRule { replace_key_with: Some("sorry.html".into()), ..RoutingRule::default() };
    assert_eq!(replace_key(&whole, "a"), "sorry.html");
    assert_eq!(replace_key(&RoutingRule::default(), "a"), "a");
}

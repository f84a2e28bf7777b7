//! An example of a website configuration.

use cairn_state_machine::rows::website::{RedirectTarget, RoutingRule, Website};

pub(super) fn website() -> Website {
    let rule = RoutingRule {
        prefix: Some("old/".into()),
        error_status: Some(404),
        host: Some("example.org".into()),
        protocol: Some("https".into()),
        status: Some(307),
        replace_prefix_with: Some("new/".into()),
        replace_key_with: None,
    };
    let all_to = Some(RedirectTarget { host: "example.org".into(), protocol: None });
    let (index, error) = (Some("index.html".into()), Some("error.html".into()));
    Website { index, error, redirect_all: all_to, rules: vec![rule, RoutingRule::default()] }
}

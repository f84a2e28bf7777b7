//! Tests of policy parsing and evaluation with real request contexts.

use cairn_core::{LogIndex, WallTime};
use cairn_gateway::GatewayError;
use cairn_gateway::authz::request_context::RequestContext;
use cairn_gateway::http::peer::Peer;
use cairn_iam::entity::Stored;
use cairn_iam::matching::{StepBudget, wildcard_match};
use cairn_iam::policy::{Caller, POLICY_BYTES_MAX, Policy, PolicyKind};
use cairn_iam::{Principal, Request, policy};
use cairn_state_machine::MapRows;
use cairn_state_machine::rows::identity::{Detail, Entity, EntityId, EntityRow};
use http::{HeaderMap, Uri};
use s3s::S3Result;

fn user(name: &str) -> Principal {
    let entity = Entity::new(EntityId::DEFAULT_ACCOUNT, name, Detail::User);
    let row = EntityRow {
        entity,
        created: WallTime(0),
        changed: LogIndex(0),
        sessions_revoked: None,
        counts: None,
        bytes: 0,
    };
    Principal::simulate(&MapRows::default(), Stored { id: EntityId(1 << 63), row }, drop).unwrap()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    NoMatch,
    Allow,
    Deny,
}

fn effect_in(policy: &Policy, action: &str, resource: &str, context: &RequestContext<'_>) -> Effect {
    let (action, resource) = (&format!("s3:{}", action.to_lowercase()), &format!("arn:aws:s3:::{resource}"));
    let request = Request { action, resource, account: EntityId::DEFAULT_ACCOUNT, context };
    match policy.effect(Caller::Principal(context.principal), &request, &mut policy.budget()) {
        policy::Effect::NoMatch => Effect::NoMatch,
        policy::Effect::Allow(..) => Effect::Allow,
        policy::Effect::Deny(_) | policy::Effect::TooComplex => Effect::Deny,
    }
}

fn parse(document: &str, bucket: &str) -> S3Result<Policy> {
    Ok(Policy::parse(document, PolicyKind::Bucket(bucket), EntityId::DEFAULT_ACCOUNT, drop)
        .map_err(GatewayError::from)?)
}

fn policy(statements: &str) -> S3Result<Policy> {
    parse(&format!(r#"{{"Version": "2012-10-17", "Statement": [{statements}]}}"#), "bucket")
}

const ALLOW: &str =
    r#"{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/a*"}"#;

fn request_context<'r>(uri: &'r Uri, headers: &'r HeaderMap, identity: &'r Principal) -> RequestContext<'r> {
    let peer = Some(Peer::new("10.1.2.3".parse().unwrap(), false));
    let now = WallTime(1_767_268_800_000);
    let tags = Some(vec![("team".into(), "a".into())]);
    RequestContext { tags, ..RequestContext::new("ListObjects", uri, headers, identity, peer, now) }
}

fn effect(policy: &Policy, identity: &Principal, action: &str, resource: &str) -> Effect {
    let (uri, headers) = (Uri::from_static("/?prefix=a/b"), HeaderMap::new());
    effect_in(policy, action, resource, &request_context(&uri, &headers, identity))
}

#[test]
fn malformed_policy_is_rejected() {
    for document in ["", "[]", "{}", r#"{"Statement": []}"#, r#"{"Version": "2020-01-01", "Statement": []}"#] {
        assert_eq!(parse(document, "bucket").unwrap_err().code().as_str(), "MalformedPolicy", "{document}");
    }
    policy(ALLOW).unwrap();
    for (part, wrong) in [
        (r#""Allow""#, r#""Maybe""#),
        (r#""Principal""#, r#""NotPrincipal""#),
        (r#""Principal": "*""#, r#""Principal": "invalid""#),
        (r#""Principal": "*""#, r#""Principal": {"AWS": "arn:aws:iam::1:user/*"}"#),
        (r#""Principal": "*""#, r#""Principal": {"Service": "x"}"#),
        (r#""Principal": "*", "#, ""),
        ("s3:GetObject", "ec2:Run"),
        ("arn:aws:s3:::bucket/a*", "arn:aws:s3:::other/a*"),
        ("arn:aws:s3:::bucket/a*", "bucket"),
        ("bucket/a*", "bucket/${aws:MadeUp}/*"),
        (r#"a*""#, r#"a*", "Wish": 1"#),
        (r#"a*""#, r#"a*", "Condition": {"StringIs": {"s3:prefix": "a"}}"#),
        (r#"a*""#, r#"a*", "Condition": {"StringEquals": {"aws:MadeUp": "a"}}"#),
        (r#"a*""#, r#"a*", "Condition": {"StringEquals": {"s3:prefix": []}}"#),
        (r#"a*""#, r#"a*", "Condition": {"IpAddress": {}}"#),
        (r#"a*""#, r#"a*", "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/33"}}"#),
        (r#"a*""#, r#"a*", "Condition": {"NumericLessThan": {"s3:max-keys": "many"}}"#),
        (r#"a*""#, r#"a*", "Condition": {"Null": {"s3:prefix": "maybe"}}"#),
    ] {
        let statement = ALLOW.replace(part, wrong);
        assert_ne!(statement, ALLOW);
        assert_eq!(policy(&statement).unwrap_err().code().as_str(), "MalformedPolicy", "{statement}");
    }
    let long = format!("{{\"Id\": \"{}\"}}", "x".repeat(POLICY_BYTES_MAX));
    assert_eq!(parse(&long, "bucket").unwrap_err().code().as_str(), "MalformedPolicy");
}

#[test]
fn matching_statements_apply_and_deny_wins() {
    let deny = r#"{"Effect": "Deny", "Principal": {"AWS": ["arn:aws:iam::000000000000:user/b"]}, "Action": ["s3:Get*"], "Resource": "arn:aws:s3:::bucket/*"}"#;
    let but = r#"{"Effect": "Deny", "NotPrincipal": {"AWS": ["arn:aws:iam:::user/a", "000000000000"]}, "Action": "s3:PutObject", "Resource": "arn:aws:s3:::bucket/*"}"#;
    let policy = policy(&[ALLOW, deny, but].join(",")).unwrap();
    for (identity, action, resource, expected) in [
        (Principal::ANONYMOUS, "GetObject", "bucket/abc", Effect::Allow),
        (user("a"), "GetObject", "bucket/abc", Effect::Allow),
        (user("a"), "getobject", "bucket/abc", Effect::Allow),
        (user("a"), "GetObject", "bucket/b", Effect::NoMatch),
        (user("a"), "GetObjectVersion", "bucket/abc", Effect::NoMatch),
        (user("b"), "GetObject", "bucket/abc", Effect::Deny),
        (user("b"), "GetObjectAcl", "bucket/b", Effect::Deny),
        (user("a"), "PutObject", "bucket/abc", Effect::NoMatch),
        (user("b"), "PutObject", "bucket/abc", Effect::Deny),
        (Principal::ANONYMOUS, "PutObject", "bucket/abc", Effect::Deny),
    ] {
        assert_eq!(effect(&policy, &identity, action, resource), expected, "{identity:?} {action} {resource}");
    }
    assert!(
        policy.may_allow(Caller::Principal(&user("a")), "s3:GetObject")
            && !policy.may_allow(Caller::Principal(&user("a")), "s3:PutObject")
    );
}

#[test]
fn condition_operators_evaluate_correctly() {
    let (uri, mut headers) = (Uri::from_static("/?prefix=a/b&max-keys=5"), HeaderMap::new());
    headers.insert("x-amz-acl", "public-read".parse().unwrap());
    headers.insert("x-amz-tagging", "one=1&two=2".parse().unwrap());
    headers.insert("x-amz-copy-source", "%2Fb/%73ecret%2F100%".parse().unwrap());
    headers.insert("x-amz-storage-class", "".parse().unwrap());
    headers.insert("user-agent", http::HeaderValue::from_bytes(b"bad\xe9").unwrap());
    let identity = user("a");
    let context = request_context(&uri, &headers, &identity);
    for (condition, expected) in [
        (r#"{"StringLike": {"s3:x-amz-copy-source": "b/secret/*"}}"#, true),
        (r#"{"StringLike": {"s3:x-amz-copy-source": "/b/secret/*"}}"#, true),
        (r#"{"Null": {"s3:x-amz-storage-class": true}}"#, true),
        (r#"{"StringLike": {"aws:UserAgent": "bad*"}}"#, true),
        (r#"{"StringEquals": {"s3:prefix": ["x", "a/b"]}}"#, true),
        (r#"{"StringEquals": {"s3:PREFIX": "a/B"}}"#, false),
        (r#"{"StringEqualsIgnoreCase": {"s3:prefix": "A/B"}}"#, true),
        (r#"{"StringLike": {"s3:prefix": "a/?"}}"#, true),
        (r#"{"StringNotLike": {"s3:prefix": ["x*", "a/*"]}}"#, false),
        (r#"{"StringNotEquals": {"s3:delimiter": "/"}}"#, true),
        (r#"{"StringEquals": {"s3:delimiter": "/"}}"#, false),
        (r#"{"StringEqualsIfExists": {"s3:delimiter": "/"}}"#, true),
        (r#"{"StringEqualsIfExists": {"s3:prefix": "/"}}"#, false),
        (r#"{"Null": {"s3:delimiter": true}}"#, true),
        (r#"{"Null": {"s3:prefix": "true"}}"#, false),
        (r#"{"NumericLessThanEquals": {"s3:max-keys": 5}}"#, true),
        (r#"{"NumericLessThan": {"s3:max-keys": 5}}"#, false),
        (r#"{"DateLessThan": {"aws:CurrentTime": "2026-01-01T12:00:01Z"}}"#, true),
        (r#"{"DateGreaterThan": {"aws:CurrentTime": "2026-01-01T12:00:00Z"}}"#, false),
        (r#"{"Bool": {"aws:SecureTransport": false}}"#, true),
        (r#"{"IpAddress": {"aws:SourceIp": ["192.168.0.0/16", "10.0.0.0/8"]}}"#, true),
        (r#"{"IpAddress": {"aws:SourceIp": "10.1.2.4"}}"#, false),
        (r#"{"NotIpAddress": {"aws:SourceIp": "10.1.2.0/24"}}"#, false),
        (r#"{"IpAddress": {"aws:SourceIp": "::/0"}}"#, false),
        (r#"{"StringEquals": {"s3:x-amz-acl": "public-read"}}"#, true),
        (r#"{"StringEquals": {"s3:ExistingObjectTag/team": "a"}}"#, true),
        (r#"{"StringEquals": {"s3:ExistingObjectTag/Team": "a"}}"#, false),
        (r#"{"StringEquals": {"s3:RequestObjectTag/two": "2"}}"#, true),
        (r#"{"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["one", "two"]}}"#, true),
        (r#"{"ForAllValues:StringEquals": {"s3:RequestObjectTagKeys": ["one"]}}"#, false),
        (r#"{"ForAnyValue:StringEquals": {"s3:RequestObjectTagKeys": ["one"]}}"#, true),
        (r#"{"StringEquals": {"s3:prefix": "a/b"}, "Bool": {"aws:SecureTransport": true}}"#, false),
    ] {
        for (allows, effect) in [(true, Effect::Allow), (false, Effect::Deny)] {
            let statement = ALLOW.replace(r#"a*""#, &format!(r#"a*", "Condition": {condition}"#));
            let statement = if allows { statement } else { statement.replace("Allow", "Deny") };
            let found = effect_in(&policy(&statement).unwrap(), "GetObject", "bucket/a", &context);
            assert_eq!(found, if expected { effect } else { Effect::NoMatch }, "{condition}");
        }
    }
}

#[test]
fn each_comparison_holds_only_for_its_side_of_the_value() {
    let (uri, headers, identity) = (Uri::from_static("/?prefix=a&max-keys=5"), HeaderMap::new(), user("a"));
    let context = request_context(&uri, &headers, &identity);
    let holds = |operator: &str, key: &str, value: &str| {
        let statement =
            ALLOW.replace(r#"a*""#, &format!(r#"a*", "Condition": {{"{operator}": {{"{key}": "{value}"}}}}"#));
        effect_in(&policy(&statement).unwrap(), "GetObject", "bucket/a", &context) == Effect::Allow
    };
    // The request's value is greater than the first of these, equal to the second, and less than the third.
    let (numbers, dates) = (["4", "5", "6"], ["2026-01-01T11:59:59Z", "2026-01-01T12:00:00Z", "2026-01-01T12:00:01Z"]);
    for (order, expected) in [
        ("Equals", [false, true, false]),
        ("NotEquals", [true, false, true]),
        ("LessThan", [false, false, true]),
        ("LessThanEquals", [false, true, true]),
        ("GreaterThan", [true, false, false]),
        ("GreaterThanEquals", [true, true, false]),
    ] {
        assert_eq!(numbers.map(|it| holds(&format!("Numeric{order}"), "s3:max-keys", it)), expected, "{order}");
        assert_eq!(dates.map(|it| holds(&format!("Date{order}"), "aws:CurrentTime", it)), expected, "{order}");
    }
    assert_eq!(["A", "b"].map(|it| holds("StringNotEqualsIgnoreCase", "s3:prefix", it)), [false, true]);
}

#[test]
fn secure_transport_condition_denies_plaintext() {
    let (uri, headers, identity) = (Uri::from_static("/"), HeaderMap::new(), user("a"));
    let deny = ALLOW.replace("Allow", "Deny");
    let deny = deny.replace(r#"a*""#, r#"a*", "Condition": {"Bool": {"aws:SecureTransport": "false"}}"#);
    let policy = policy(&[ALLOW, &deny].join(",")).unwrap();
    for (secure, expected) in [(true, Effect::Allow), (false, Effect::Deny)] {
        let peer = Some(Peer::new("10.1.2.3".parse().unwrap(), secure));
        let request_context = RequestContext { peer, ..request_context(&uri, &headers, &identity) };
        assert_eq!(effect_in(&policy, "GetObject", "bucket/a", &request_context), expected, "{secure}");
    }
}

#[test]
fn unknown_condition_value_fails_closed() {
    let (uri, headers, identity) = (Uri::from_static("/"), HeaderMap::new(), user("a"));
    let request_context =
        RequestContext { operation: "PutObjectTagging", ..request_context(&uri, &headers, &identity) };
    let statement = ALLOW.replace(r#"a*""#, r#"a*", "Condition": {"StringEquals": {"s3:RequestObjectTag/k": "v"}}"#);
    let effect = |statement: &str| effect_in(&policy(statement).unwrap(), "GetObject", "bucket/a", &request_context);
    assert_eq!(effect(&statement), Effect::NoMatch);
    assert_eq!(effect(&statement.replace("Allow", "Deny")), Effect::Deny);
}

#[test]
fn service_principal_never_matches() {
    let (uri, headers, identity) = (Uri::from_static("/"), HeaderMap::new(), user("a"));
    let context = request_context(&uri, &headers, &identity);
    let conditions = r#""StringEquals": {"aws:SourceAccount": "1"}, "ArnLike": {"aws:SourceArn": "arn:aws:s3:::*"}"#;
    let bare = ALLOW.replace(r#""*""#, r#"{"Service": "logging.s3.amazonaws.com"}"#);
    let full = bare.replace(r#"a*""#, &format!(r#"a*", "Condition": {{{conditions}}}"#));
    for statement in [&bare, &full, &full.replace("logging.s3.amazonaws.com", "*")] {
        let policy = policy(&statement.replace(r#""Service": "*""#, r#""AWS": "*""#)).unwrap();
        assert_eq!(effect_in(&policy, "GetObject", "bucket/a", &context), Effect::NoMatch, "{statement}");
    }
    let others = bare.replace("Allow", "Deny").replace("Principal", "NotPrincipal");
    assert_eq!(effect_in(&policy(&others).unwrap(), "GetObject", "bucket/a", &context), Effect::Deny);
}

#[test]
fn policy_is_public_if_it_allows_any_principal_from_any_address() {
    let public = |condition: &str| policy(&ALLOW.replace(r#"a*""#, &format!(r#"a*"{condition}"#))).unwrap().is_public();
    assert!(public(""));
    assert!(public(r#", "Condition": {"StringEquals": {"s3:prefix": "a"}}"#));
    let from = |network: &str| public(&format!(r#", "Condition": {{"IpAddress": {{"aws:SourceIp": "{network}"}}}}"#));
    assert_eq!(["0.0.0.0/0", "2000::/8", "2001:db8::/31", "fc00::/6"].map(from), [true; 4]);
    assert_eq!(["10.0.0.0/8", "10.0.0.0/32", "2001:db8::/32", "fd00::/8"].map(from), [false; 4]);
    assert!(!policy(&ALLOW.replace("Allow", "Deny")).unwrap().is_public());
    let one = ALLOW.replace(r#""*""#, r#"{"AWS": "arn:aws:iam::000000000000:user/a"}"#);
    assert!(!policy(&one).unwrap().is_public());
}

#[test]
fn wildcards_match_star_and_question_mark() {
    for (pattern, text, expected) in [
        ("*", "", true),
        ("a*b*c", "a-b-b-c", true),
        ("a*b*c", "a-b-b", false),
        ("?", "ä", true),
        ("?", "", false),
        ("a", "ab", false),
        ("**a", "a", true),
        ("*a*a*a*a*a*b", &"a".repeat(200), false),
    ] {
        assert_eq!(wildcard_match(pattern, text, &mut StepBudget::new(drop)), expected, "{pattern} {text}");
    }
}

/// Evaluates a request with these `Referer` headers against two statements: one that allows everything, and one that has `effect`
/// and a condition on `aws:Referer`.
fn effect_with_referers(effect: &str, operator: &str, values: &[String], referers: &[String]) -> Effect {
    let conditional = serde_json::json!({
        "Effect": effect, "Principal": "*", "Action": "*", "Resource": "*", "Condition": {operator: {"aws:Referer": values}}
    });
    let policy = policy(&format!("{ALLOW}, {conditional}")).unwrap();
    let headers = referers.iter().map(|referer| (http::header::REFERER, referer.parse().unwrap())).collect();
    let (uri, identity) = (Uri::from_static("/"), Principal::ANONYMOUS);
    effect_in(&policy, "GetObject", "bucket/a", &request_context(&uri, &headers, &identity))
}

#[test]
fn an_evaluation_that_exceeds_the_step_budget_denies() {
    let (many_values, long_referer) = (vec!["1".to_owned(); 4000], ["a".repeat(15_000)]);
    for (operator, values, referers) in [
        ("StringLike", &[format!("*{}b", "a".repeat(7000))][..], &long_referer[..]),
        ("StringNotLike", &[format!("*{}b", "?".repeat(7000))], &long_referer),
        ("StringEqualsIgnoreCase", &many_values, &long_referer),
        ("NumericEquals", &many_values, &long_referer),
        ("StringEquals", &many_values, &vec!["2".to_owned(); 500]),
    ] {
        for effect in ["Allow", "Deny"] {
            assert_eq!(effect_with_referers(effect, operator, values, referers), Effect::Deny, "{effect} {operator}");
        }
    }
}

#[test]
fn a_large_ordinary_policy_stays_within_the_step_budget() {
    let sites: Vec<_> = (0..500).map(|number| format!("https://*.site{number}.example/*")).collect();
    let referer = [format!("https://www.elsewhere.example/{}", "some/page/".repeat(100))];
    assert_eq!(effect_with_referers("Deny", "StringLike", &sites, &referer), Effect::Allow);
}

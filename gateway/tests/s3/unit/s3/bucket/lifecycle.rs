//! Tests of `s3::bucket::lifecycle`.

use cairn_core::WallTime;
use cairn_gateway::protocol::names;
use cairn_gateway::s3::bucket::lifecycle::{DAY_MILLIS, assign_ids, from_s3, to_s3};
use s3s::dto::{
    AbortIncompleteMultipartUpload, ExpirationStatus, LifecycleExpiration, LifecycleRule as S3Rule,
    LifecycleRuleAndOperator, LifecycleRuleFilter, NoncurrentVersionExpiration, Tag,
};

fn sent() -> S3Rule {
    S3Rule {
        abort_incomplete_multipart_upload: None,
        expiration: Some(LifecycleExpiration { days: Some(7), ..LifecycleExpiration::default() }),
        filter: Some(LifecycleRuleFilter::default()),
        id: Some("rule".into()),
        noncurrent_version_expiration: None,
        noncurrent_version_transitions: None,
        prefix: None,
        status: ExpirationStatus::from_static(ExpirationStatus::ENABLED),
        transitions: None,
    }
}

fn tag(name: &str) -> Tag {
    Tag { key: Some(name.into()), value: Some("v".into()) }
}

fn and(tags: Vec<Tag>) -> Option<LifecycleRuleFilter> {
    let and = LifecycleRuleAndOperator { prefix: Some("p".into()), tags: Some(tags), ..Default::default() };
    Some(LifecycleRuleFilter { and: Some(and), ..LifecycleRuleFilter::default() })
}

fn expiring(expiration: LifecycleExpiration) -> S3Rule {
    S3Rule { expiration: Some(expiration), ..sent() }
}

#[test]
fn rules_round_trip() {
    let prefix = LifecycleRuleFilter { prefix: Some("a/".into()), ..LifecycleRuleFilter::default() };
    let noncurrent = NoncurrentVersionExpiration { newer_noncurrent_versions: Some(3), noncurrent_days: Some(5) };
    let midnight = names::timestamp(WallTime(20_000 * DAY_MILLIS));
    for rule in [
        sent(),
        S3Rule { filter: Some(prefix), ..sent() },
        S3Rule { filter: and(vec![tag("a"), tag("b")]), ..sent() },
        S3Rule { filter: None, prefix: Some(String::new()), ..sent() },
        S3Rule { expiration: None, noncurrent_version_expiration: Some(noncurrent), ..sent() },
        expiring(LifecycleExpiration { date: Some(midnight), ..LifecycleExpiration::default() }),
        expiring(LifecycleExpiration { expired_object_delete_marker: Some(true), ..Default::default() }),
        expiring(LifecycleExpiration { expired_object_delete_marker: Some(false), ..Default::default() }),
        S3Rule {
            abort_incomplete_multipart_upload: Some(AbortIncompleteMultipartUpload { days_after_initiation: Some(1) }),
            status: ExpirationStatus::from_static(ExpirationStatus::DISABLED),
            ..sent()
        },
    ] {
        assert_eq!(to_s3(from_s3(rule.clone()).unwrap()), rule);
    }
}

/// The expected codes were recorded from AWS.
#[test]
fn invalid_rules_are_rejected() {
    let noon = names::timestamp(WallTime(20_000 * DAY_MILLIS + DAY_MILLIS / 2));
    let both = LifecycleRuleFilter { prefix: Some(String::new()), ..and(vec![]).unwrap() };
    let empty = NoncurrentVersionExpiration::default();
    let transition = s3s::dto::Transition::default();
    for (rule, code) in [
        (S3Rule { filter: None, ..sent() }, "MalformedXML"),
        (S3Rule { filter: Some(both), ..sent() }, "MalformedXML"),
        (S3Rule { noncurrent_version_expiration: Some(empty), ..sent() }, "MalformedXML"),
        (S3Rule { status: ExpirationStatus::from("on".to_owned()), ..sent() }, "MalformedXML"),
        (expiring(LifecycleExpiration::default()), "MalformedXML"),
        (
            expiring(LifecycleExpiration {
                days: Some(1),
                expired_object_delete_marker: Some(true),
                ..Default::default()
            }),
            "MalformedXML",
        ),
        (expiring(LifecycleExpiration { days: Some(0), ..Default::default() }), "InvalidArgument"),
        (expiring(LifecycleExpiration { date: Some(noon), ..Default::default() }), "InvalidArgument"),
        (S3Rule { id: Some("x".repeat(256)), ..sent() }, "InvalidArgument"),
        (S3Rule { filter: and(vec![tag("a"), tag("a")]), ..sent() }, "InvalidRequest"),
        (S3Rule { expiration: None, ..sent() }, "InvalidRequest"),
        (S3Rule { transitions: Some(vec![transition]), ..sent() }, "MalformedXML"),
    ] {
        assert_eq!(from_s3(rule.clone()).unwrap_err().code().as_str(), code, "{rule:?}");
    }
}

#[test]
fn rule_ids_are_unique() {
    let named = |ids: &[&str]| {
        let rules = ids.iter().map(|id| from_s3(S3Rule { id: Some((*id).into()), ..sent() }).unwrap());
        let mut rules: Vec<_> = rules.collect();
        assign_ids(rules.iter_mut().map(|rule| &mut rule.id).collect())
            .map(|()| rules.into_iter().map(|rule| rule.id).collect::<Vec<_>>())
    };
    assert_eq!(named(&["", "rule-1", ""]).unwrap(), ["rule-2", "rule-1", "rule-3"]);
    assert_eq!(named(&["a", "a"]).unwrap_err().code().as_str(), "InvalidArgument");
}

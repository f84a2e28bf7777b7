//! Tests of `s3::object::preconditions`.

use core::fmt::Display;

use cairn_core::WallTime;
use cairn_gateway::GatewayError;
use cairn_gateway::s3::object::preconditions::{
    COPY_SOURCE_HEADERS, READ_HEADERS, ReadConditions, for_delete, for_put, parse, range_applies,
};
use cairn_objects::ObjectError;
use cairn_state_machine::operation::EtagCondition;
use http::{HeaderMap, HeaderName};
use s3s::dto::{ETag, ETagCondition as S3Condition, Timestamp, TimestampFormat};

const TAG: &str = "25f9e794323b453885f5181f1b624d0b";

/// Sun, 06 Nov 1994 08:49:37.500 GMT. HTTP dates have whole seconds, so comparisons must ignore the half second.
const MODIFIED: WallTime = WallTime(784_111_777_500);
/// Two seconds later.
const NOW: WallTime = WallTime(784_111_779_500);
const SAME: &str = "Sun, 06 Nov 1994 08:49:37 GMT";
const LATER: &str = "Sun, 06 Nov 1994 08:49:38 GMT";
const EARLIER: &str = "Sun, 06 Nov 1994 08:49:36 GMT";

fn headers(prefix: &str, sent: &[(&str, &dyn Display)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in sent {
        let name = HeaderName::try_from(format!("{prefix}{name}")).unwrap();
        headers.append(name, value.to_string().parse().unwrap());
    }
    headers
}

fn verdict(prefix: &str, sent: &[(&str, &dyn Display)]) -> &'static str {
    let names = if prefix.is_empty() { &READ_HEADERS } else { &COPY_SOURCE_HEADERS };
    let conditions = ReadConditions::from_headers(&headers(prefix, sent), names);
    match conditions.evaluate(&parse(TAG).unwrap(), MODIFIED, NOW) {
        Ok(()) => "200",
        Err(GatewayError::Object(ObjectError::PreconditionFailed)) => "412",
        Err(GatewayError::NotModified { .. }) => "304",
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn read_conditions_follow_rfc_9110() {
    let quoted = format!("\"{TAG}\"");
    let (weak, listed) = (format!("W/{quoted}"), format!("\"x, y\" ,{quoted},\"z\""));
    type Case<'a> = (&'a [(&'a str, &'a dyn Display)], &'a str);
    let cases: &[Case<'_>] = &[
        (&[], "200"),
        (&[("if-match", &quoted)], "200"),
        (&[("if-match", &TAG)], "200"),
        (&[("if-match", &"\"other\"")], "412"),
        (&[("if-match", &"*")], "200"),
        (&[("if-match", &weak)], "412"),
        (&[("if-match", &listed)], "200"),
        (&[("if-match", &"\"x\""), ("if-match", &quoted)], "200"),
        (&[("if-match", &"")], "412"),
        (&[("if-none-match", &quoted)], "304"),
        (&[("if-none-match", &weak)], "304"),
        (&[("if-none-match", &listed)], "304"),
        (&[("if-none-match", &format!("x, {TAG}"))], "304"),
        (&[("if-none-match", &"*")], "304"),
        (&[("if-none-match", &"\"other\"")], "200"),
        (&[("if-none-match", &format!("\"unclosed, {TAG}"))], "200"),
        (&[("if-modified-since", &SAME)], "304"),
        (&[("if-modified-since", &"Sun, 06 Nov 1994 08:49:39 GMT")], "304"),
        (&[("if-modified-since", &"Mon, 07 Nov 1994 08:49:37 GMT")], "200"),
        (&[("if-modified-since", &EARLIER)], "200"),
        (&[("if-modified-since", &"Sunday, 06-Nov-94 08:49:37 GMT")], "304"),
        (&[("if-modified-since", &"Sun Nov  6 08:49:37 1994")], "304"),
        (&[("if-modified-since", &"yesterday")], "200"),
        (&[("if-modified-since", &SAME), ("if-modified-since", &SAME)], "200"),
        (&[("if-unmodified-since", &SAME)], "200"),
        (&[("if-unmodified-since", &EARLIER)], "412"),
        (&[("if-unmodified-since", &"never")], "200"),
        (&[("if-match", &quoted), ("if-unmodified-since", &EARLIER)], "200"),
        (&[("if-none-match", &"\"other\""), ("if-modified-since", &LATER)], "200"),
        (&[("if-none-match", &quoted), ("if-modified-since", &EARLIER)], "304"),
    ];
    for (sent, expected) in cases {
        let description: Vec<_> = sent.iter().map(|(name, value)| format!("{name}: {value}")).collect();
        assert_eq!(verdict("", sent), *expected, "{description:?}");
        assert_eq!(verdict("x-amz-copy-source-", sent), *expected, "copy source: {description:?}");
    }
}

#[test]
fn if_range_requires_exact_match() {
    let quoted = format!("\"{TAG}\"");
    for (sent, applies) in [
        (None, true),
        (Some(quoted.clone()), true),
        (Some(format!("W/{quoted}")), false),
        (Some("\"other\"".into()), false),
        (Some(SAME.into()), true),
        (Some(LATER.into()), false),
    ] {
        let sent = sent.map(|sent| headers("", &[("if-range", &sent)])).unwrap_or_default();
        assert_eq!(range_applies(&sent, &parse(TAG).unwrap(), MODIFIED), applies, "{sent:?}");
    }
}

#[test]
fn foreign_etags_do_not_parse() {
    assert_eq!(parse(&format!("{TAG}-12")).unwrap().parts, Some(12));
    for foreign in ["", "abc", &TAG[1..], &format!("{TAG}-"), &format!("{TAG}-x"), &format!("{TAG}-99999999")] {
        assert_eq!(parse(foreign), None, "{foreign}");
    }
}

#[test]
fn conditions_of_writes_are_translated() {
    let foreign = S3Condition::ETag(ETag::Strong("foreign".into()));
    assert_eq!(for_put(Some(&foreign), None).unwrap().if_match, Some(EtagCondition::OneOf(vec![])));
    assert_eq!(for_put(None, Some(&S3Condition::Any)).unwrap().if_none_match, Some(EtagCondition::Any));
    assert_eq!(for_put(None, Some(&foreign)).unwrap().if_none_match, Some(EtagCondition::OneOf(vec![])));
    assert!(for_put(None, None).unwrap().is_empty());
    let date = Timestamp::parse(TimestampFormat::HttpDate, SAME).unwrap();
    let deleted = for_delete(None, Some(5), Some(&date)).unwrap();
    assert_eq!((deleted.size, deleted.modified), (Some(5), Some(WallTime(784_111_777_000))));
}

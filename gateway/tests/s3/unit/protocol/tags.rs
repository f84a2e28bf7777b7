//! Tests of `protocol::tags`.

use cairn_gateway::protocol::tags::{BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, Tags, from_header, from_tag_set, to_tag_set};
use s3s::S3Result;
use s3s::dto::Tag;

fn pairs(pairs: &[(&str, &str)]) -> Tags {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn set(pairs: &[(&str, &str)]) -> Vec<Tag> {
    to_tag_set(self::pairs(pairs))
}

fn code<T>(result: S3Result<T>) -> Option<String> {
    result.err().map(|error| error.code().as_str().to_owned())
}

#[test]
fn header_is_parsed_as_query() {
    for (text, tags) in [
        ("", &[][..]),
        ("foo=bar&bar", &[("bar", ""), ("foo", "bar")]),
        ("a+b=c%20d&%C3%A4=%3D", &[("a b", "c d"), ("ä", "=")]),
    ] {
        assert_eq!(from_header(text).unwrap(), pairs(tags), "{text}");
    }
    assert_eq!(from_header("%C3%A4=a%2Bb").unwrap(), pairs(&[("ä", "a+b")]));
    for malformed in ["a%2", "a=%zz", "%ff=x", "k=a=b", "=", "=b", "a=1&a=1", "a=1,b=2"] {
        assert_eq!(code(from_header(malformed)).as_deref(), Some("InvalidArgument"), "{malformed}");
    }
}

#[test]
fn invalid_tags_are_rejected() {
    let long = |count: usize| "ä".repeat(count);
    let many: Vec<_> = (0..11).map(|n| (n.to_string(), String::new())).collect();
    let many: Vec<_> = many.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_eq!(from_tag_set(set(&[(&long(128), &long(256))]), OBJECT_TAGS_MAX).unwrap().len(), 1);
    assert_eq!(from_tag_set(set(&many), BUCKET_TAGS_MAX).unwrap().len(), 11);
    for rejected in [
        &[("", "x")][..],
        &[(&*long(129), "")],
        &[("a", &*long(257))],
        &[("a", "1"), ("a", "2")],
        &[("aws:a", "")],
        &[("a", "&")],
        &[("a\u{1}", "")],
    ] {
        assert_eq!(code(from_tag_set(set(rejected), OBJECT_TAGS_MAX)).as_deref(), Some("InvalidTag"), "{rejected:?}");
    }
    assert_eq!(code(from_tag_set(set(&many), OBJECT_TAGS_MAX)).as_deref(), Some("BadRequest"));
    let nameless = vec![Tag { key: None, value: None }];
    assert_eq!(code(from_tag_set(nameless, OBJECT_TAGS_MAX)).as_deref(), Some("MalformedXML"));
}

#[test]
fn header_is_not_parsed_beyond_the_limit() {
    let header = |count: usize| (0..count).map(|number| format!("{number}=a&")).collect::<String>();
    assert_eq!(from_header(&header(OBJECT_TAGS_MAX)).unwrap().len(), OBJECT_TAGS_MAX);
    assert_eq!(code(from_header(&format!("{}%zz", header(OBJECT_TAGS_MAX + 1)))).as_deref(), Some("BadRequest"));
}

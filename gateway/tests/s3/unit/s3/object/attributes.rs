//! Tests of `s3::object::attributes`.

use std::collections::HashMap;

use cairn_gateway::s3::object::attributes::{ObjectHeaders, without_aws_chunked};
use s3s::dto::PutObjectInput;

#[test]
fn aws_chunked_encoding_is_not_stored() {
    for (sent, kept) in [
        ("aws-chunked", None),
        ("aws-chunked,gzip", Some("gzip")),
        ("gzip, aws-chunked", Some("gzip")),
        ("gzip", Some("gzip")),
        ("deflate,aws-chunked ,gzip", Some("deflate, gzip")),
        ("", None),
    ] {
        assert_eq!(without_aws_chunked(sent).as_deref(), kept, "{sent}");
    }
}

#[test]
fn metadata_is_bounded_and_sorted() {
    let metadata = Some(HashMap::from([("b".into(), "2".into()), ("a".into(), "1".into())]));
    let mut input = PutObjectInput { metadata, ..PutObjectInput::default() };
    let object_headers = ObjectHeaders::take(&mut input).unwrap();
    assert_eq!(object_headers.metadata, [("a".into(), "1".into()), ("b".to_owned(), "2".to_owned())]);
    for (value, code) in [(2047, None), (2048, Some("MetadataTooLarge"))] {
        input.metadata = Some(HashMap::from([("a".into(), "x".repeat(value))]));
        let error = ObjectHeaders::take(&mut input).err();
        assert_eq!(error.map(|error| error.code().as_str().to_owned()).as_deref(), code);
    }
}

#[test]
fn tags_are_validated_and_add_weight() {
    let mut input = PutObjectInput { tagging: Some("b=2&a=1".into()), ..PutObjectInput::default() };
    let tagged = ObjectHeaders::take(&mut input).unwrap();
    assert_eq!(tagged.tags, Some(vec![("a".into(), "1".into()), ("b".to_owned(), "2".to_owned())]));
    assert!(tagged.weight() > ObjectHeaders::default().weight());
    input.tagging = Some("a=1&a=2".into());
    assert_eq!(ObjectHeaders::take(&mut input).unwrap_err().code().as_str(), "InvalidArgument");
    input.tagging = Some(String::new());
    assert_eq!(ObjectHeaders::take(&mut input).unwrap().tags, None);
}

//! Tests of `s3::bucket::listing`.

mod xml_writer;

use cairn_gateway::s3::bucket::listing::{common_prefix_of, is_url, page_size};
use s3s::dto::EncodingType;

#[test]
fn marker_under_common_prefix_skips_the_prefix() {
    let common = common_prefix_of;
    assert_eq!(common("a/", "", Some("/")), Some("a/"));
    assert_eq!(common("a/b/", "a/", Some("/")), Some("a/b/"));
    assert_eq!(common("xyxy", "", Some("xyxy")), Some("xyxy"));
    assert_eq!(common("a/b", "", Some("/")), Some("a/"));
    assert_eq!(common("a/b/", "", Some("/")), Some("a/"), "the common prefix of this listing is a/");
    assert_eq!(common("a/b", "a/", Some("/")), None);
    assert_eq!(common("a/", "", None), None);
    assert_eq!(common("a/", "b", Some("/")), None);
}

#[test]
fn sizes_and_encodings_are_checked() {
    assert_eq!(page_size(None).unwrap(), 1000);
    assert_eq!(page_size(Some(0)).unwrap(), 0);
    assert_eq!(page_size(Some(5000)).unwrap(), 1000);
    assert!(page_size(Some(-1)).is_err());
    assert!(is_url(Some(&EncodingType::from("utf".to_owned()))).is_err());
}

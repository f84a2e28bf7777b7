//! Tests of `protocol::names`.

use cairn_core::WallTime;
use cairn_gateway::protocol::names::{bucket, fits_xml, key, timestamp, xml_text};

#[test]
fn time_beyond_year_9999_is_clamped() {
    assert_eq!(timestamp(WallTime(u64::MAX)), timestamp(WallTime::LATEST));
    assert_eq!(cairn_gateway::protocol::error::http_date(WallTime(u64::MAX)), "Fri, 31 Dec 9999 23:59:59 GMT");
}

#[test]
fn invalid_names_map_to_s3_codes() {
    assert_eq!(bucket("A").unwrap_err().code().as_str(), "InvalidBucketName");
    assert_eq!(key("a".repeat(1025)).unwrap_err().code().as_str(), "KeyTooLongError");
}

#[test]
fn invalid_xml_characters_are_replaced() {
    for (text, written) in [
        ("plain \t\r\n\u{7F}\u{85} \u{10FFFF}", "plain \t\r\n\u{7F}\u{85} \u{10FFFF}"),
        ("a\u{1}b\0", "a\u{FFFD}b\u{FFFD}"),
        ("\u{B}\u{FFFF}\u{FFFE}", "\u{FFFD}\u{FFFD}\u{FFFD}"),
    ] {
        assert_eq!(fits_xml(text), text == written);
        assert_eq!(xml_text(text.to_owned()), written);
    }
}

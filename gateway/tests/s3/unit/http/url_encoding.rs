//! Tests of `http::url_encoding`.

use cairn_gateway::http::url_encoding::{decode, encode};

#[test]
fn special_characters_round_trip() {
    for (key, encoded) in [
        ("a/b-c_d.e~f*g", "a/b-c_d.e~f*g"),
        ("a b+c", "a%20b%2Bc"),
        ("\u{1}", "%01"),
        ("ä", "%C3%A4"),
        ("100%", "100%25"),
    ] {
        assert_eq!(encode(key), encoded);
        assert_eq!(decode(encoded).as_deref(), Some(key));
    }
    assert_eq!(decode("a+b").as_deref(), Some("a b"));
    for none in ["%", "%2", "%zz", "%ff"] {
        assert_eq!(decode(none), None, "{none}");
    }
}

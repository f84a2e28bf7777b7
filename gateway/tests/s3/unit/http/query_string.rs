//! Tests of `http::query_string`.

use cairn_gateway::http::query_string::pairs;

#[test]
fn pairs_are_decoded_and_malformed_escapes_rejected() {
    let read = pairs("a=1&&b&c%3D=d+e%20f%C3%A4&=x").unwrap();
    let read: Vec<_> = read.iter().map(|pair| (pair.raw, &*pair.name, &*pair.value)).collect();
    assert_eq!(read, [("a=1", "a", "1"), ("b", "b", ""), ("c%3D=d+e%20f%C3%A4", "c=", "d e fä"), ("=x", "", "x")]);
    for malformed in ["a%2", "a=%", "a=%zz", "a=%FF", "%C3=x"] {
        assert_eq!(pairs(malformed).unwrap_err().code().as_str(), "InvalidURI", "{malformed}");
    }
}

//! Tests of `s3::bucket::continuation_token`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_core::BucketName;
use cairn_gateway::s3::bucket::continuation_token::{KEY, decode, decode_bucket, encode, encode_bucket};
use cairn_metadata::query::ListStart;

#[test]
fn tokens_round_trip_and_invalid_ones_are_rejected() {
    for start in [ListStart::Key("a/ä b".into()), ListStart::CommonPrefix("a/".into())] {
        let token = encode(&start, None);
        assert!(token.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'), "{token}");
        assert_eq!(encode(&decode(&token, None).unwrap(), None), token);
    }
    let name = BucketName::new("photos").unwrap();
    assert_eq!(decode_bucket(&encode_bucket(&name)).unwrap(), name);
    for bad in ["", "!", "AA", &encode_bucket(&name), &BASE64.encode([9, KEY, b'a']), &"A".repeat(3000)] {
        assert!(decode(bad, None).is_err(), "{bad}");
    }
}

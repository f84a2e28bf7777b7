//! Tests of `s3::multipart::upload_part_copy`.

use cairn_gateway::s3::multipart::upload_part_copy::parse_range;

#[test]
fn copy_range_needs_both_ends() {
    assert_eq!(parse_range("bytes=0-0").unwrap(), 0..1);
    assert_eq!(parse_range("bytes=5-9").unwrap(), 5..10);
    for none in [
        "",
        "0-2",
        "bytes=0",
        "bytes=-3",
        "bytes=3-",
        "bytes=hello-world",
        "bytes=0-bar",
        "bytes=0-2,3-5",
        "bytes=4-3",
        "bytes=+1-2",
        "bytes= 1-2",
        "lines=0-1",
        "bytes=0-18446744073709551615",
        "bytes=0-99999999999999999999",
    ] {
        assert_eq!(parse_range(none).unwrap_err().code().as_str(), "InvalidArgument", "{none}");
    }
}

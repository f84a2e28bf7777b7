//! Tests of `s3::object::part`.

use cairn_gateway::s3::object::part::parse_number;

#[test]
fn part_number_must_be_in_range() {
    for (sent, expected) in [(1, Some(1)), (10_000, Some(10_000)), (0, None), (10_001, None), (-1, None)] {
        assert_eq!(parse_number(sent).ok(), expected, "{sent}");
    }
    assert_eq!(parse_number(0).unwrap_err().code().as_str(), "InvalidArgument");
}

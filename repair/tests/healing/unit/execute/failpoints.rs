//! Tests of `execute::failpoints`.

use cairn_repair::execute::failpoints::Failpoint;

#[test]
fn failpoint_names_round_trip() {
    for failpoint in Failpoint::ALL {
        assert_eq!(failpoint.name().parse(), Ok(failpoint));
        failpoint.hit();
    }
    assert!("later".parse::<Failpoint>().is_err());
}

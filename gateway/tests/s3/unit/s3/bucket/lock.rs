//! Tests of `s3::bucket::lock`.

use cairn_gateway::s3::bucket::lock::{from_s3, to_s3};
use s3s::dto::{
    DefaultRetention as S3Retention, ObjectLockConfiguration, ObjectLockEnabled, ObjectLockRetentionMode,
    ObjectLockRule,
};

fn configuration(enabled: &str, mode: &str, days: Option<i32>, years: Option<i32>) -> ObjectLockConfiguration {
    let mode = Some(ObjectLockRetentionMode::from(mode.to_owned()));
    ObjectLockConfiguration {
        object_lock_enabled: Some(ObjectLockEnabled::from(enabled.to_owned())),
        rule: Some(ObjectLockRule { default_retention: Some(S3Retention { days, mode, years }) }),
    }
}

#[test]
fn valid_configuration_round_trips() {
    for valid in [
        configuration("Enabled", "GOVERNANCE", Some(1), None),
        configuration("Enabled", "COMPLIANCE", None, Some(100)),
        ObjectLockConfiguration { rule: None, ..configuration("Enabled", "", None, None) },
    ] {
        assert_eq!(to_s3(&from_s3(Some(valid.clone())).unwrap()), valid);
    }
    for (rejected, code) in [
        (configuration("Disabled", "GOVERNANCE", Some(1), None), "MalformedXML"),
        (configuration("Enabled", "governance", Some(1), None), "MalformedXML"),
        (configuration("Enabled", "GOVERNANCE", Some(1), Some(1)), "MalformedXML"),
        (configuration("Enabled", "GOVERNANCE", None, None), "MalformedXML"),
        (configuration("Enabled", "GOVERNANCE", Some(0), None), "InvalidRetentionPeriod"),
        (configuration("Enabled", "GOVERNANCE", None, Some(-1)), "InvalidRetentionPeriod"),
        (configuration("Enabled", "GOVERNANCE", None, Some(101)), "InvalidRetentionPeriod"),
    ] {
        assert_eq!(from_s3(Some(rejected.clone())).unwrap_err().code().as_str(), code, "{rejected:?}");
    }
}

//! Tests of `s3::bucket::versioning`.

use cairn_gateway::s3::bucket::versioning::from_s3;
use cairn_state_machine::rows::bucket::Versioning;
use s3s::dto::{BucketVersioningStatus, MFADelete, VersioningConfiguration};

#[test]
fn unsupported_versioning_settings_are_rejected() {
    let configuration = |status: Option<&str>, mfa: Option<&str>| VersioningConfiguration {
        status: status.map(|status| BucketVersioningStatus::from(status.to_owned())),
        mfa_delete: mfa.map(|mfa| MFADelete::from(mfa.to_owned())),
    };
    assert_eq!(from_s3(&configuration(Some("Enabled"), None)).unwrap(), Versioning::Enabled);
    assert_eq!(from_s3(&configuration(Some("Suspended"), Some("Disabled"))).unwrap(), Versioning::Suspended);
    for (status, mfa, code) in [
        (Some("Enabled"), Some("Enabled"), "NotImplemented"),
        (Some("Off"), None, "MalformedXML"),
        (None, None, "IllegalVersioningConfigurationException"),
    ] {
        assert_eq!(from_s3(&configuration(status, mfa)).unwrap_err().code().as_str(), code);
    }
}

//! Tests of `recording::log_line`.

use cairn_gateway::recording::log_line::{may_be_secret, plain, quoted};

#[test]
fn a_value_cannot_end_its_field_or_its_line() {
    assert_eq!(quoted(Some("a \"b\"\n")), "\"a %22b%22%0A\"");
    assert_eq!([plain(Some("a b\n")), plain(Some(""))], ["a%20b%0A", "-"]);
}

#[test]
fn credential_parameters_are_recognized() {
    for name in ["X-Amz-Credential", "x-amz-server-side-encryption-customer-key", "Signature", "AWSAccessKeyId"] {
        assert!(may_be_secret(name), "{name}");
    }
    assert!(!may_be_secret("versionId") && !may_be_secret("prefix"));
}

//! The IAM and STS query APIs, through boto3.

use super::script;

#[test]
fn iam_life_cycles() {
    script("iam.py");
}

#[test]
fn query_signatures_and_parameters() {
    script("query_protocol.py");
}

#[test]
fn temporary_credentials() {
    script("sessions.py");
}

#[test]
fn restricted_keys() {
    script("restricted_keys.py");
}

#[test]
fn escalations_are_refused() {
    script("escalations.py");
}

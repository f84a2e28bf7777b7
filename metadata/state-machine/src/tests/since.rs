//! Which version of the function an operation needs.

use cairn_core::BucketId;

use super::{every_operation, lifecycle};
use crate::batch::{FUNCTION_OF_CLASSES, FUNCTION_OF_LIFECYCLES, FUNCTION_OF_NEVER};
use crate::operation::Operation;
use crate::rows::config::BucketConfig;
use crate::rows::lifecycle::Expiration;

#[test]
fn a_class_that_is_no_profile_s_needs_members_who_keep_it() {
    let mut brought = 0;
    for (name, mut operation) in every_operation() {
        let before = operation.since();
        let headers = match &mut operation {
            Operation::PutObject { attributes, .. } => &mut attributes.headers,
            Operation::CreateUpload { headers, .. } => headers,
            _ => continue,
        };
        headers.class = Some("STANDARD_IA".into());
        // What is encrypted needs as much without a class.
        brought += usize::from(before < FUNCTION_OF_CLASSES);
        assert_eq!(operation.since(), FUNCTION_OF_CLASSES, "{name}");
    }
    assert!(brought > 1);
}

#[test]
fn a_rule_by_which_nothing_goes_needs_members_who_know_it() {
    let mut rules = lifecycle();
    let put = |rules| Operation::PutBucketConfig { id: BucketId(1), config: BucketConfig::Lifecycle(rules) };
    assert_eq!(put(rules.clone()).since(), FUNCTION_OF_LIFECYCLES);
    rules[1].expiration = Some(Expiration::Never);
    assert_eq!(put(rules).since(), FUNCTION_OF_NEVER);
}

//! The minimum state machine version of operations.

use cairn_core::BucketId;

use super::{every_operation, lifecycle};
use crate::batch::{FUNCTION_OF_CLASSES, FUNCTION_OF_LIFECYCLES, FUNCTION_OF_NEVER};
use crate::operation::Operation;
use crate::rows::config::BucketConfig;
use crate::rows::lifecycle::Expiration;

#[test]
fn storage_class_without_profile_requires_its_version() {
    let mut brought = 0;
    for (name, mut operation) in every_operation() {
        let before = operation.since();
        let headers = match &mut operation {
            Operation::PutObject { attributes, .. } => &mut attributes.headers,
            Operation::CreateUpload { headers, .. } => headers,
            _ => continue,
        };
        headers.class = Some("STANDARD_IA".into());
        // Encrypted examples already require this version.
        brought += usize::from(before < FUNCTION_OF_CLASSES);
        assert_eq!(operation.since(), FUNCTION_OF_CLASSES, "{name}");
    }
    assert!(brought > 1);
}

#[test]
fn never_expire_rule_requires_its_version() {
    let mut rules = lifecycle();
    let put = |rules| Operation::PutBucketConfig { id: BucketId(1), config: BucketConfig::Lifecycle(rules) };
    assert_eq!(put(rules.clone()).since(), FUNCTION_OF_LIFECYCLES);
    rules[1].expiration = Some(Expiration::Never);
    assert_eq!(put(rules).since(), FUNCTION_OF_NEVER);
}

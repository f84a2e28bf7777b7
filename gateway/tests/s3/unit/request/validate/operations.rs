//! Tests of `request::validate::operations`.

use cairn_gateway::authz::requirements;
use cairn_gateway::request::validate::operations::{COMPLETE_MEMORY_FACTOR, find, names};

#[test]
fn unsupported_operation_is_not_implemented() {
    assert_eq!(find("GetObject").unwrap().name, "GetObject");
    for name in ["CreateSession", "RestoreObject", "PutBucketInventoryConfiguration", ""] {
        assert_eq!(find(name).unwrap_err().code().as_str(), "NotImplemented", "{name}");
    }
}

#[test]
fn memory_factor_covers_parsed_parts() {
    let part = size_of::<s3s::dto::CompletedPart>() as u64;
    assert!(2 * part <= COMPLETE_MEMORY_FACTOR * "<Part/>".len() as u64, "{part} bytes");
}

#[test]
fn every_supported_operation_has_a_requirement() {
    for name in names() {
        assert!(requirements::for_operation(name).is_some(), "{name} would be restricted to root");
    }
    assert_eq!(requirements::for_operation("MadeUp"), None);
}

#[test]
fn operation_names_are_unique() {
    let all: Vec<_> = names().collect();
    for (at, name) in all.iter().enumerate() {
        assert!(!all[..at].contains(name), "{name}");
    }
}

//! Tests of `s3::atomic::sources`.

use cairn_core::units::OBJECT_BYTES_MAX;
use cairn_gateway::s3::atomic::sources::CheckedSources;
use cairn_state_machine::rows::object::Content;
use cairn_state_machine::rows::profile::ProfileId;

#[test]
fn a_commit_checks_no_more_extents_than_the_largest_object_has() {
    let mut sources = CheckedSources::default();
    let content = Content::Ranges(Vec::new());
    assert!(sources.admit(&content, ProfileId(0), OBJECT_BYTES_MAX).unwrap());
    assert!(!sources.admit(&content, ProfileId(0), OBJECT_BYTES_MAX).unwrap());
    assert_eq!(sources.admit(&content, ProfileId(1), 1).unwrap_err().code().as_str(), "CommitTooLarge");
}

//! Tests of `raft::sole_member`.

use cairn_metadata::raft::sole_member::SoleMember;

#[test]
fn write_invalidates_current_and_pending_proof() {
    let sole_member = SoleMember::default();
    assert!(!sole_member.is_proven());
    let generation = sole_member.generation();
    sole_member.invalidate();
    sole_member.prove(generation);
    assert!(!sole_member.is_proven(), "a write happened during the proof");
    sole_member.prove(sole_member.generation());
    assert!(sole_member.is_proven());
    sole_member.invalidate();
    assert!(!sole_member.is_proven());
}

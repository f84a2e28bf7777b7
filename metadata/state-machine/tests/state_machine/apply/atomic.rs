//! Invariant 25: an atomic group has all of its effects or none, and at most once for each token.

use cairn_state_machine::operation::{Atomic, GROUP_MEMBERS_MAX, HistoryChange};
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::commit_token::{CommitToken, CommitTokenRow};
use cairn_state_machine::rows::object::ObjectRow;

use super::history::{put_empty, tag, with_history};
use super::model::all;
use super::*;

pub(super) fn group(bucket: BucketId, token: Option<CommitToken>, members: Vec<Operation>) -> Vec<Operation> {
    [vec![Operation::Atomic(Atomic { bucket, members: members.len() as u16, token })], members].concat()
}

/// The operations of an atomic group that renames the current object at `from` to `to`.
fn rename(harness: &Harness, bucket: BucketId, from: &str, to: &str) -> Vec<Operation> {
    let row = harness.get::<ObjectRow>(&(bucket, key(from))).unwrap();
    let content = NewContent::Shared { bucket, key: key(from), version: row.version, range: None, at: None };
    vec![
        Operation::CheckObject(
            bucket,
            key(from),
            Conditions { revision: Some(row.revision()), ..Conditions::default() },
        ),
        put_with(bucket, to, LENGTH.into(), content, Conditions::default()),
        delete(bucket, from),
    ]
}

/// Returns the outcomes, and asserts that only the session's rows have changed.
#[track_caller]
fn without_effect(harness: &mut Harness, operations: Vec<Operation>) -> Vec<Outcome> {
    let rows = |harness: &Harness| harness.rows.0.clone().split_off(&[Table::Lease as u8][..]);
    let (before, outcomes) = (rows(harness), harness.propose(GATEWAY, operations));
    assert_eq!(rows(harness), before, "{outcomes:?}");
    outcomes
}

#[test]
fn rejection_of_any_member_undoes_the_others() {
    let (mut harness, bucket) = with_history(99, 0);
    ["a", "b", "c"].into_iter().for_each(|name| _ = harness.put(bucket, name));
    let members = [rename(&harness, bucket, "a", "b"), vec![tag(bucket, "c", VersionChoice::Newest, "x")]].concat();
    let token = Some(CommitToken { id: [1; 32].into(), request: [1; 32].into() });
    for member in 0..=members.len() {
        let mut members = members.clone();
        members.insert(member, tag(bucket, "missing", VersionChoice::Newest, "x"));
        let mut expected = vec![Outcome::Rejected(Rejection::DependencyRejected); members.len() + 1];
        expected[0] = Outcome::Rejected(Rejection::MemberRejected { member: member as u64 });
        expected[member + 1] = Outcome::Rejected(Rejection::NoSuchKey);
        assert_eq!(without_effect(&mut harness, group(bucket, token, members)), expected);
    }
    let outcomes = harness.propose(GATEWAY, group(bucket, token, members));
    assert_eq!(outcomes[0], Outcome::Committed { index: harness.index, repeated: false });
}

#[test]
fn malformed_group_is_rejected_entirely() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let (other, put) = (harness.bucket("other"), put_empty(bucket, "a"));
    for operations in [
        group(bucket, None, Vec::new()),
        group(bucket, None, vec![put.clone(); GROUP_MEMBERS_MAX + 1]),
        group(bucket, None, vec![put.clone(); 2])[..2].to_vec(),
        group(bucket, None, vec![put.clone(), put_empty(other, "a")]),
        group(bucket, None, vec![put.clone(), Operation::DeleteBucket { id: other }]),
        group(bucket, None, group(bucket, None, vec![put])),
    ] {
        assert!(is_malformed(&without_effect(&mut harness, operations)[0]));
    }
}

#[test]
fn rename_works_at_full_quota_and_only_on_the_revision_that_it_read() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    harness.one(GATEWAY, Operation::SetQuota(bucket, Quota { bytes: Some(LENGTH.into()), objects: Some(1) }));
    let stale = rename(&harness, bucket, "a", "b");
    let copy = without_effect(&mut harness, group(bucket, None, stale[..2].to_vec()));
    assert!(matches!(rejection(&copy[0]), Some(Rejection::QuotaExceeded { .. })), "{copy:?}");
    harness.one(GATEWAY, tag(bucket, "a", VersionChoice::Newest, "changed"));
    assert_eq!(
        rejection(&without_effect(&mut harness, group(bucket, None, stale))[1]),
        Some(&Rejection::PreconditionFailed)
    );
    harness.propose(GATEWAY, group(bucket, None, rename(&harness, bucket, "a", "b")));
    assert_eq!(["a", "b"].map(|name| harness.get::<ObjectRow>(&(bucket, key(name))).is_some()), [false, true]);
}

#[test]
fn token_replays_the_outcomes_for_at_least_an_hour() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.put(bucket, "a");
    let token = |request| Some(CommitToken { id: [1; 32].into(), request: [request; 32].into() });
    let mut first = harness.propose(GATEWAY, group(bucket, token(1), rename(&harness, bucket, "a", "b")));
    first[0] = Outcome::Committed { index: harness.index, repeated: true };
    let expire = Operation::ExpireCommitTokens(vec![all::<CommitTokenRow>(&harness.rows)[0].0]);
    // The response was lost, and the source is created again before the retry.
    harness.put(bucket, "a");
    let retry = rename(&harness, bucket, "a", "b");
    harness.index.0 += 3600;
    harness.one(REPAIR, expire.clone());
    assert_eq!(without_effect(&mut harness, group(bucket, token(1), retry.clone())), first);
    assert_eq!(
        rejection(&without_effect(&mut harness, group(bucket, token(2), retry))[0]),
        Some(&Rejection::TokenReused)
    );
    harness.index.0 += 3600;
    harness.one(REPAIR, expire);
    assert_eq!(all::<CommitTokenRow>(&harness.rows), []);
}

#[test]
fn change_rows_of_a_group_are_removed_together() {
    let (mut harness, bucket) = with_history(5, 5);
    let of_group = group(bucket, None, (0..150).map(|number| put_empty(bucket, &number.to_string())).collect());
    harness.propose(GATEWAY, [of_group.as_slice(); 5].concat());
    harness.index.0 += 5;
    let mut counts = Vec::new();
    while harness.one(REPAIR, Operation::History(bucket, HistoryChange::Expire { low_on_space: false }))
        == Outcome::Unfinished
    {
        counts.push(all::<ChangeRow>(&harness.rows).len());
        assert!(counts.len() < 10);
    }
    assert!(
        counts.iter().all(|count| count % 150 == 0) && counts.iter().any(|count| (1..750).contains(count)),
        "{counts:?}"
    );
    assert_eq!(all::<ChangeRow>(&harness.rows), []);
}

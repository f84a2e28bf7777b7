//! History, the change feed and jobs count against the quotas of the account and of the user.

use cairn_state_machine::operation::Atomic;
use cairn_state_machine::rows::commit_token::{CommitToken, CommitTokenRow};
use cairn_state_machine::rows::history::SnapshotRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::limit::{HistoryPayers, HistoryUsageRow};

use super::*;
use crate::apply::limits::{ANN, BOB, TENANT, create, put, run, set_quota, signed, usage};

const QUOTA: u64 = 5000;

pub(super) fn tenant_bucket(harness: &mut Harness) -> BucketId {
    let name = BucketName::new("tenant").unwrap();
    let operation = Operation::CreateBucket { name, owner: TENANT.to_string(), lock: None, acl: None };
    let Outcome::BucketCreated(bucket) = harness.one(GATEWAY, operation) else { panic!("no bucket") };
    bucket
}

/// A bucket of the tenant. Of the tenant and two users, only `limited` has a quota.
fn with_quota(limited: EntityId, history: Option<HistorySettings>) -> (Harness, BucketId) {
    let (mut harness, _) = Harness::bootstrapped();
    [ANN, BOB, TENANT].into_iter().for_each(|id| create(&mut harness, id));
    harness.one(GATEWAY, Operation::SetDefaultHistory(history));
    let bucket = tenant_bucket(&mut harness);
    assert_eq!(set_quota(&mut harness, limited, Some(QUOTA), None), Outcome::Done);
    (harness, bucket)
}

/// Repeats a request until a quota refuses it, and returns how often it was accepted.
#[track_caller]
fn until_refused(mut request: impl FnMut(u8) -> Outcome) -> u8 {
    for count in 0..100 {
        if let Outcome::Rejected(rejection) = request(count) {
            assert!(count > 0 && rejection.to_string().contains("quota of 5000 bytes"), "{count}: {rejection}");
            return count;
        }
    }
    panic!("the quota refused nothing");
}

#[test]
fn change_feed_counts_until_it_is_trimmed() {
    for payer in [TENANT, ANN] {
        let (mut harness, bucket) = with_quota(payer, None);
        harness.accept(bucket, HistoryChange::SetFeed(Some(1000)));
        until_refused(|_| run(&mut harness, ANN, put_empty(bucket, "a")));
        assert!(harness.state(bucket).bytes() <= QUOTA);
        harness.accept(bucket, HistoryChange::SetFeed(None));
        harness.expire(bucket, false);
        assert_eq!(rejection(&put(&mut harness, ANN, bucket, "a", 1000)), None);
    }
}

#[test]
fn removed_version_counts_until_its_snapshot_is_deleted() {
    for payer in [TENANT, ANN] {
        let (mut harness, bucket) = with_quota(payer, Some(settings(0, 0)));
        let accepted = until_refused(|count| {
            let outcome = put(&mut harness, ANN, bucket, "a", 1000);
            harness.change(bucket, snapshot(&format!("s{count}"), None));
            assert_eq!(rejection(&run(&mut harness, BOB, delete(bucket, "a"))), None);
            harness.expire(bucket, false);
            outcome
        });
        assert_eq!(accepted, 3);
        harness.accept(bucket, HistoryChange::DeleteSnapshot { name: "s0".into(), administrator: false });
        harness.expire(bucket, false);
        assert_eq!(rejection(&put(&mut harness, ANN, bucket, "a", 1000)), None);
    }
}

#[test]
fn rewind_and_fork_count_against_the_user_who_starts_them() {
    let (mut harness, bucket) = with_quota(ANN, Some(settings(1000, 0)));
    let Outcome::Put { version, .. } = put(&mut harness, BOB, bucket, "a", 1000) else { panic!("not written") };
    let index = harness.index;
    harness.one(GATEWAY, delete(bucket, "a"));
    run(&mut harness, ANN, Operation::History(bucket, rewind(index, false)));
    harness.revert(bucket, &["a"]);
    assert_eq!(usage(&harness, ANN), (1000, 1));
    for (number, refused) in [0, 0, 0, 1].into_iter().enumerate() {
        let start = Operation::History(bucket, fork(&format!("fork-{number}"), Some(index), false));
        let Outcome::JobStarted { bucket, id: step } = run(&mut harness, ANN, start) else { panic!("no job") };
        harness.accept(bucket, HistoryChange::CopyVersion { step, key: key("a"), version });
        assert_eq!(harness.get::<JobRow>(&bucket).unwrap().counts.refused, refused);
    }
    assert_eq!(usage(&harness, ANN), (4000, 4));
}

#[test]
fn requests_that_store_no_data_cannot_add_rows_without_bound() {
    for payer in [TENANT, ANN] {
        let (mut start, bucket) = with_quota(payer, Some(settings(1000, 0)));
        start.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
        put(&mut start, BOB, bucket, "a", 1);

        let mut harness = start.clone();
        until_refused(|count| run(&mut harness, ANN, tag(bucket, "a", VersionChoice::Newest, &count.to_string())));
        harness = start.clone();
        until_refused(|count| run(&mut harness, ANN, Operation::History(bucket, snapshot(&format!("s{count}"), None))));
        harness = start.clone();
        until_refused(|_| match run(&mut harness, ANN, delete(bucket, "a")) {
            Outcome::Deleted { version: Some(marker), .. } => {
                let outcome = run(&mut harness, ANN, delete_version(bucket, "a", VersionChoice::Exactly(marker)));
                assert_eq!(rejection(&outcome), None, "a removal is never refused");
                outcome
            }
            other => other,
        });
        harness = start.clone();
        until_refused(|count| {
            let token = Some(CommitToken { id: [count; 32].into(), request: [0; 32].into() });
            let check = Operation::CheckObject(bucket, key("a"), Conditions::default());
            let group = vec![Operation::Atomic(Atomic { bucket, members: 1, token }), signed(&harness, ANN, check)];
            harness.propose(GATEWAY, group).remove(0)
        });
    }
}

#[test]
fn overwrite_in_an_atomic_group_counts_the_replaced_version() {
    for payer in [TENANT, ANN] {
        let (mut harness, bucket) = with_quota(payer, Some(settings(1000, 0)));
        let Outcome::Put { version, .. } = put(&mut harness, ANN, bucket, "a", 1000) else { panic!("not written") };
        until_refused(|_| {
            let shared = NewContent::Shared { bucket, key: key("a"), version, range: None, at: None };
            let copy = signed(&harness, ANN, put_with(bucket, "b", 1000, shared, Conditions::default()));
            let group = vec![Operation::Atomic(Atomic { bucket, members: 1, token: None }), copy];
            harness.propose(GATEWAY, group).remove(0)
        });
        assert!(usage(&harness, payer).0 + harness.state(bucket).bytes() <= QUOTA);
    }
}

#[test]
fn history_that_fills_a_quota_does_not_stop_an_administrators_rewind() {
    let (mut harness, bucket) = with_quota(TENANT, Some(settings(1000, 1000)));
    put(&mut harness, ANN, bucket, "a", 1000);
    let index = harness.index;
    until_refused(|_| put(&mut harness, ANN, bucket, "a", 1));
    let mut by_owner = harness.clone();
    by_owner.accept(bucket, rewind(index, false));
    assert_eq!(by_owner.revert(bucket, &["a"]).counts.refused, 1);
    until_refused(|count| harness.change(bucket, snapshot(&format!("s{count}"), None)));
    harness.accept(bucket, rewind(index, true));
    assert_eq!(harness.revert(bucket, &["a"]).counts.bytes, 1000);
}

fn edit_all<R: Row>(harness: &mut Harness, mut change: impl FnMut(&mut R)) {
    for (key, value) in harness.rows.0.iter_mut().filter(|(key, _)| key[0] == R::TABLE as u8) {
        let mut row = R::decode(key, value).unwrap();
        change(&mut row);
        *value = row.encode();
    }
}

/// Makes the history look like that of release 0.1.0, which charged no account or user. Only `bucket` may have history.
fn remove_payers(harness: &mut Harness, bucket: BucketId) {
    let mut change_bytes = 0;
    edit_all(harness, |row: &mut ChangeRow| {
        row.payers = None;
        change_bytes += row.bytes();
    });
    edit_all(harness, |row: &mut PastRow| row.payers = None);
    edit_all(harness, |row: &mut SnapshotRow| row.payers = None);
    edit_all(harness, |row: &mut JobRow| row.writer = None);
    let history = HistoryRow { change_bytes, ..harness.state(bucket) };
    harness.rows.0.insert(HistoryRow::key(&bucket), history.encode());
    harness.rows.0.retain(|key, _| key[0] != HistoryUsageRow::TABLE as u8);
}

#[test]
fn history_from_before_the_upgrade_is_released_without_a_refund() {
    let (mut harness, bucket) = with_quota(TENANT, Some(settings(20, 0)));
    let index = harness.index;
    for operation in [put_empty(bucket, "a"), put_empty(bucket, "a"), Operation::History(bucket, rewind(index, false))]
    {
        assert_eq!(rejection(&run(&mut harness, ANN, operation)), None);
    }
    remove_payers(&mut harness, bucket);
    let held = |harness: &Harness| [TENANT, ANN].map(|id| harness.get::<HistoryUsageRow>(&id).map(|row| row.bytes));
    assert_eq!(held(&harness), [None; 2]);
    let unpaid = harness.state(bucket).bytes();
    harness.index.0 += 20;
    run(&mut harness, ANN, delete(bucket, "a"));
    let paid = harness.state(bucket).bytes() - unpaid;
    let job = harness.revert(bucket, &[]);
    assert_eq!(job.writer, None);
    harness.accept(bucket, HistoryChange::DeleteSnapshot { name: job.undo_snapshot().unwrap(), administrator: false });
    harness.expire(bucket, false);
    assert_eq!(harness.state(bucket).bytes(), paid);
    assert_eq!(held(&harness), [Some(paid); 2]);
    harness.expire(bucket, true);
    assert_eq!(held(&harness), [None; 2]);
}

#[test]
fn large_tokens_are_refunded_in_steps() {
    let (mut harness, bucket) = with_quota(BOB, None);
    let payers = Some(HistoryPayers { account: Some(TENANT), user: None });
    let outcomes = vec![Outcome::JobStarted { bucket, id: cairn_state_machine::rows::history::NEWEST }; 200];
    let token = CommitTokenRow { request: [0; 32].into(), index: harness.index, outcomes, payers };
    let keys: Vec<_> = (0..300).map(|hour| (hour, [0; 32].into())).collect();
    harness.rows.0.extend(keys.iter().map(|key| (CommitTokenRow::key(key), token.encode())));
    harness.rows.0.insert(HistoryUsageRow::key(&TENANT), HistoryUsageRow { bytes: 300 * token.bytes() }.encode());
    for expected in [Outcome::Unfinished, Outcome::Done] {
        assert_eq!(harness.one(REPAIR, Operation::ExpireCommitTokens(keys.clone())), expected);
    }
    assert_eq!(harness.get::<HistoryUsageRow>(&TENANT), None);
}

//! The implicit limit of the ledgers, and their overflow.

use cairn_state_machine::operation::{Atomic, ByteRange, HistoryChange};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, USAGE_BYTES_MAX, Usage};
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::limit::LimitScope;
use proptest::prelude::*;

use super::limits::{ANN, create, signed};
use super::*;

const TENANT: EntityId = EntityId(100_000_000_001);
const LEDGERS: [&str; 3] = ["bucket", "account", "user"];

/// A tenant's bucket with history and one object, which a user copies. The tests inflate the ledgers, so they do not check the
/// invariants.
struct Tenant {
    harness: Harness,
    bucket: BucketId,
    source: VersionId,
}

impl Tenant {
    fn new() -> Self {
        let (mut harness, _) = Harness::bootstrapped();
        create(&mut harness, ANN);
        create(&mut harness, TENANT);
        let name = BucketName::new("tenant").unwrap();
        let create = Operation::CreateBucket { name, owner: TENANT.to_string(), lock: None, acl: None };
        let Outcome::BucketCreated(bucket) = harness.one(GATEWAY, create) else { panic!() };
        harness.put(bucket, "source");
        let source = VersionId { index: harness.index, ordinal: 1 };
        let to = Some(HistorySettings { window: 3600, ..HistorySettings::default() });
        let mut tenant = Self { harness, bucket, source };
        tenant.accept(Operation::History(bucket, HistoryChange::Configure { from: None, to, administrator: true }));
        tenant
    }

    fn raise(&mut self, ledger: &str, bytes: u64) {
        let scope = match ledger {
            "bucket" => LimitScope::Bucket(self.bucket),
            "account" => LimitScope::Entity(TENANT),
            _ => LimitScope::Entity(ANN),
        };
        match scope {
            LimitScope::Bucket(id) => self.store(&id, BucketLedgerRow { bytes, ..self.harness.get(&id).unwrap() }),
            LimitScope::Entity(id) => self.store(&id, Usage { bytes, ..self.harness.get(&id).unwrap_or_default() }),
        }
    }

    fn store<R: Row>(&mut self, key: &R::Key, row: R) {
        self.harness.rows.0.insert(R::key(key), row.encode());
    }

    fn content(&self, length: u64) -> NewContent {
        let range = Some(ByteRange { from: 0, length });
        NewContent::Shared { bucket: self.bucket, key: key("source"), version: self.source, range, at: None }
    }

    fn copy(&self, name: &str, length: u64) -> Operation {
        signed(&self.harness, ANN, put_with(self.bucket, name, length, self.content(length), Conditions::default()))
    }

    /// Applies the operations and returns the first outcome. Asserts that a rejection changes no rows except those of sessions.
    fn run(&mut self, operations: Vec<Operation>) -> Outcome {
        let harness = &mut self.harness;
        harness.index.0 += 1;
        let proposals = vec![Proposal { request: Some(harness.request(GATEWAY)), operations, authors: None }];
        let batch =
            Batch { machine_version: STATE_MACHINE_VERSION, time: harness.time(), proposals, confirmed_time: None };
        let Applied { effects, outcomes } = apply(&harness.rows, harness.index, &batch).unwrap();
        let outcome = outcomes[0][0].clone();
        assert!(rejection(&outcome).is_none() || effects.iter().all(|(key, _)| key[0] < Table::Lease as u8));
        harness.rows.apply(effects);
        outcome
    }

    #[track_caller]
    fn accept(&mut self, operation: Operation) -> Outcome {
        let outcome = self.run(vec![operation]);
        assert_eq!(rejection(&outcome), None);
        outcome
    }
}

fn exceeded(ledger: &str) -> Rejection {
    Rejection::UsageLimitExceeded { of: ledger.into() }
}

#[test]
fn copy_that_overflows_a_ledger_is_rejected() {
    for ledger in LEDGERS {
        let mut tenant = Tenant::new();
        tenant.accept(tenant.copy("a", 1));
        tenant.raise(ledger, u64::MAX);
        assert_eq!(tenant.run(vec![tenant.copy("b", 1)]), Outcome::Rejected(Rejection::TooLarge));
        tenant.accept(delete(tenant.bucket, "a"));
    }
}

#[test]
fn fork_at_the_limit_ends_and_lists_the_refused_versions() {
    let mut tenant = Tenant::new();
    tenant.raise("account", USAGE_BYTES_MAX);
    let fork = HistoryChange::Fork { name: BucketName::new("fork").unwrap(), index: None, administrator: true };
    let Outcome::JobStarted { bucket, id } = tenant.accept(Operation::History(tenant.bucket, fork)) else { panic!() };
    let copy = HistoryChange::CopyVersion { step: id, key: key("source"), version: tenant.source };
    tenant.accept(Operation::History(bucket, copy));
    tenant.accept(Operation::History(bucket, HistoryChange::AdvanceJob { step: id, cursor: None }));
    let job = tenant.harness.get::<JobRow>(&bucket).unwrap();
    assert!(job.state == JobState::Finished && job.exceptions[0].1.contains("16 PiB"), "{job:?}");
    assert_eq!(tenant.harness.get(&bucket), Some(BucketLedgerRow::default()));
}

#[test]
fn rewind_over_the_limit_can_only_shrink() {
    let mut tenant = Tenant::new();
    let bucket = tenant.bucket;
    tenant.run(vec![tenant.copy("shrinks", 1), tenant.copy("grows", 9)]);
    let index = tenant.harness.index;
    tenant.run(["shrinks", "grows", "disappears"].map(|name| tenant.copy(name, 5)).to_vec());
    tenant.raise("bucket", 2 * USAGE_BYTES_MAX);
    let rewind = HistoryChange::StartRewind { index, prefix: String::new(), administrator: false };
    let Outcome::JobStarted { id, .. } = tenant.accept(Operation::History(bucket, rewind)) else { panic!() };
    for name in ["shrinks", "grows", "disappears"] {
        let revert = Operation::History(bucket, HistoryChange::RevertKey { step: id, key: key(name) });
        tenant.accept(revert);
    }
    let job = tenant.harness.get::<JobRow>(&bucket).unwrap();
    assert_eq!(job.exceptions, [(key("grows"), exceeded("bucket").to_string())]);
}

#[test]
fn history_at_the_limit_accepts_only_removals() {
    let mut tenant = Tenant::new();
    let bucket = tenant.bucket;
    tenant.store(&bucket, HistoryRow { past_bytes: USAGE_BYTES_MAX, ..tenant.harness.get(&bucket).unwrap() });
    assert_eq!(tenant.run(vec![tenant.copy("a", 1)]), Outcome::Rejected(exceeded("history of the bucket")));
    tenant.accept(delete(bucket, "source"));
}

#[test]
fn ledger_that_would_become_negative_rejects_the_operation() {
    let mut tenant = Tenant::new();
    tenant.raise("bucket", 0);
    assert!(is_malformed(&tenant.run(vec![delete(tenant.bucket, "source")])));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn limit_refuses_exactly_the_growth_beyond_it(
        ledger in prop::sample::select(&LEDGERS[..]),
        start in USAGE_BYTES_MAX - 8..USAGE_BYTES_MAX + 8,
        steps in prop::collection::vec((0..4, 0..2usize, 1..8u64), 1..30),
    ) {
        let mut tenant = Tenant::new();
        let bucket = tenant.bucket;
        let create = signed(&tenant.harness, ANN, create_upload(bucket, "a"));
        let Outcome::UploadCreated(upload) = tenant.accept(create) else { panic!() };
        tenant.run(vec![tenant.copy("a", 4), tenant.copy("b", 4)]);
        tenant.raise(ledger, start);
        let mut used = start;
        // The current sizes of the objects "a" and "b", and of the part.
        let mut sizes = [4, 4, 0];
        for (kind, at, size) in steps {
            let name = ["a", "b"][at];
            let group = Operation::Atomic(Atomic { bucket, members: 1, token: None });
            let (at, size, operations) = match kind {
                0 => (at, size, vec![tenant.copy(name, size)]),
                1 => (at, size, vec![group, tenant.copy(name, size)]),
                2 => (2, size, vec![put_part(bucket, "a", upload, 1, size, tenant.content(size))]),
                _ => (at, 0, vec![delete(bucket, name)]),
            };
            let after = used + size - sizes[at];
            let is_refused = after > used && after > USAGE_BYTES_MAX;
            prop_assert_eq!(rejection(&tenant.run(operations)).cloned(), is_refused.then(|| exceeded(ledger)));
            if !is_refused {
                used = after;
                sizes[at] = size;
            }
        }
    }
}

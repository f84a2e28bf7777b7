//! Random operations on buckets with history, compared with a copy of the version tables at every index.
//!
//! After every entry: a read at each readable index matches the copy taken at that index, the horizon respects the settings, the
//! change rows lead from the previous copy to the current one, and rejected operations had no effect. In the end no row may
//! remain.

use cairn_state_machine::operation::{Atomic, EtagCondition};
use cairn_state_machine::past::is_placeholder;
use cairn_state_machine::rows::change::{VersionSummary, end_of};
use cairn_state_machine::rows::commit_token::CommitToken;
use cairn_state_machine::rows::history::{SnapshotRow, bucket_prefix};
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState, RetirementRow};
use cairn_state_machine::rows::object::OlderVersionRow;
use proptest::prelude::*;

use super::*;

/// The keys include a zero byte, to catch code that confuses the escaped and the plain encoding of a key.
const KEYS: [&str; 4] = ["a", "a\0", "a/b", "\u{10FFFF}"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Put,
    PutIfAbsent,
    CopyFromPast,
    Tag,
    Delete,
    DeleteVersion,
    Group,
    Versioning,
    Configure,
    Feed,
    Snapshot,
    DeleteSnapshot,
    Expire,
    Purge,
    Rewind,
    Restore,
    Fork,
    Cancel,
    DeleteBucket,
    Undelete,
}

/// A client request. `number` selects among the variants of its `kind`, and among the existing versions and log indexes.
#[derive(Debug, Clone, Copy)]
struct Request {
    kind: Kind,
    bucket: usize,
    key: usize,
    number: usize,
}

#[derive(Debug, Clone)]
enum Step {
    Entry(Vec<Request>),
    /// An entry with only a restore, whose result can therefore be checked.
    Restore(Request),
    Wait(u64),
    /// Each running job processes this many keys.
    Work(usize),
}

fn step() -> impl Strategy<Value = Step> {
    use Kind::*;
    let kinds = [
        [Put; 12].as_slice(),
        &[Expire; 6],
        &[Tag, Delete, DeleteVersion, Group].repeat(4),
        &[CopyFromPast, Versioning, Snapshot, DeleteSnapshot, Configure, Rewind, Restore, Undelete].repeat(2),
        &[PutIfAbsent, Feed, Purge, Fork, Cancel, DeleteBucket],
    ];
    let bucket = prop_oneof![5 => Just(0), 1 => 0usize..4];
    let request = (prop::sample::select(kinds.concat()), bucket, 0..KEYS.len(), 0usize..720)
        .prop_map(|(kind, bucket, key, number)| Request { kind, bucket, key, number });
    prop_oneof![
        2 => request.clone().prop_map(|request| Step::Restore(Request { kind: Restore, ..request })),
        8 => prop::collection::vec(request, 1..5).prop_map(Step::Entry),
        1 => (1u64..12).prop_map(Step::Wait),
        1 => (1..=KEYS.len()).prop_map(Step::Work),
    ]
}

/// The versions of a key, newest first.
fn versions(rows: &MapRows, bucket: BucketId, name: &str) -> Vec<ObjectRow> {
    let older =
        all::<OlderVersionRow>(rows).into_iter().filter(|((id, key, _), _)| (*id, key.as_str()) == (bucket, name));
    ObjectRow::get(rows, &(bucket, key(name))).unwrap().into_iter().chain(older.map(|(_, row)| row.0)).collect()
}

fn current(rows: &MapRows, bucket: BucketId, name: &str) -> Option<ObjectRow> {
    ObjectRow::get(rows, &(bucket, key(name))).unwrap().filter(|row| row.object().is_some())
}

struct Model {
    harness: Harness,
    buckets: Vec<BucketId>,
    /// All rows after each entry.
    copies: BTreeMap<LogIndex, MapRows>,
    /// The index of each key's latest purge. The key's state at earlier indexes is undefined.
    purged: BTreeMap<(BucketId, ObjectKey), LogIndex>,
    /// The outcomes of the group that each token committed.
    tokens: BTreeMap<[u8; 32], Vec<Outcome>>,
}

impl Model {
    fn new(versioning: Option<Versioning>) -> Self {
        // Use a tenant's bucket, because only a tenant's history is charged to an account.
        let (mut harness, unpaid) = Harness::bootstrapped();
        harness.one(GATEWAY, Operation::DeleteBucket { id: unpaid });
        let bucket = quotas::tenant_bucket(&mut harness);
        assert_eq!(harness.configure(bucket, Some(settings(10, 4)), false), Outcome::Done);
        harness.propose(
            GATEWAY,
            versioning.map(|versioning| Operation::SetVersioning { id: bucket, versioning }).into_iter().collect(),
        );
        let copies = [(harness.index, harness.rows.clone())].into();
        Self { harness, buckets: vec![bucket], copies, purged: BTreeMap::new(), tokens: BTreeMap::new() }
    }

    fn is_purged(&self, bucket: BucketId, key: &ObjectKey, index: LogIndex) -> bool {
        self.purged.get(&(bucket, key.clone())).is_some_and(|purged| index < *purged)
    }

    /// Appends the operations of a request. New extents go into `stripe`.
    #[expect(clippy::too_many_lines, reason = "one arm per kind of request")]
    fn plan(&mut self, request: Request, stripe: StripeId, operations: &mut Vec<Operation>) {
        let (bucket, number) = (self.buckets[request.bucket % self.buckets.len()], request.number);
        let (name, ordinal, administrator) = (KEYS[request.key], operations.len() as u16, number % 3 > 0);
        let index = *self.copies.keys().nth_back(number / 6 % self.copies.len().min(12)).unwrap();
        let nth = |rows| versions(rows, bucket, name).into_iter().cycle().nth(number % 5);
        let choice = nth(&self.harness.rows).map_or(VersionChoice::Null, |row| VersionChoice::Exactly(row.version));
        let put = |content, conditions| put_with(bucket, name, LENGTH.into(), content, conditions);
        let (extents, history) = (vec![in_stripe(stripe, ordinal)], |change| Operation::History(bucket, change));
        let operation = match request.kind {
            Kind::Put if number % 4 == 1 => {
                let manifest = ManifestId(self.harness.write(GATEWAY));
                operations.push(page(manifest, 0, extents));
                put(NewContent::Manifest(manifest), Conditions::default())
            }
            Kind::Put => put_in(bucket, name, stripe, ordinal),
            Kind::PutIfAbsent => {
                let absent = Conditions { if_none_match: Some(EtagCondition::Any), ..Conditions::default() };
                put(NewContent::Extents(extents), absent)
            }
            Kind::CopyFromPast => {
                let Some(ObjectRow { version, .. }) = nth(&self.copies[&index]) else { return };
                let content = NewContent::Shared { bucket, key: key(name), version, range: None, at: Some(index) };
                put_with(bucket, KEYS[number % KEYS.len()], LENGTH.into(), content, Conditions::default())
            }
            Kind::Tag => tag(bucket, name, choice, &(number % 3).to_string()),
            Kind::Delete => delete(bucket, name),
            Kind::DeleteVersion => delete_version(bucket, name, choice),
            Kind::Group => {
                let token = CommitToken { id: [request.key as u8; 32].into(), request: [0; 32].into() };
                operations.push(Operation::Atomic(Atomic {
                    bucket,
                    members: 3,
                    token: (number % 7 < 3).then_some(token),
                }));
                for digits in [number, number / 5, number / 25] {
                    let kind = [Kind::Put, Kind::Put, Kind::Delete, Kind::PutIfAbsent, Kind::Tag][digits % 5];
                    self.plan(Request { kind, key: digits % KEYS.len(), number: 0, ..request }, stripe, operations);
                }
                return;
            }
            Kind::Versioning => Operation::SetVersioning {
                id: bucket,
                versioning: [Versioning::Enabled, Versioning::Suspended][number % 2],
            },
            Kind::Configure => {
                let limited = HistorySettings { limit: Some(3000), ..settings(30, 2) };
                let choices = [None, Some(settings(0, 0)), Some(settings(6, 6)), Some(settings(30, 3)), Some(limited)];
                let from = self.harness.get::<HistoryRow>(&bucket).and_then(|history| history.settings);
                history(HistoryChange::Configure { from, to: choices[number % 5], administrator })
            }
            Kind::Feed => history(HistoryChange::SetFeed([None, Some(5), Some(20)][number % 3])),
            Kind::Snapshot => history(snapshot(&format!("s{}", request.key / 2), (number % 2 == 1).then_some(index))),
            Kind::DeleteSnapshot => {
                let names = all::<SnapshotNameRow>(&self.harness.rows);
                let Some(((bucket, name), _)) = names.into_iter().cycle().nth(number % 4) else { return };
                Operation::History(bucket, HistoryChange::DeleteSnapshot { name, administrator })
            }
            Kind::Expire => history(HistoryChange::Expire { low_on_space: !administrator }),
            Kind::Purge => history(HistoryChange::PurgeKey(key(name))),
            Kind::Rewind => history(HistoryChange::StartRewind { index, prefix: String::new(), administrator }),
            Kind::Restore => {
                let source = match choice {
                    VersionChoice::Exactly(version) if number % 4 == 0 => RestoreSource::Version(version),
                    _ => RestoreSource::History(index),
                };
                history(restore(name, source, current(&self.harness.rows, bucket, name)))
            }
            Kind::Fork => {
                history(fork(&format!("fork-{}", request.key), (number % 2 == 1).then_some(index), administrator))
            }
            Kind::Cancel => {
                let Some(JobRow { id, .. }) = self.harness.get(&bucket) else { return };
                history(HistoryChange::CancelJob { id, administrator })
            }
            Kind::DeleteBucket => {
                for name in KEYS {
                    let versions = versions(&self.harness.rows, bucket, name).into_iter();
                    operations
                        .extend(versions.map(|row| delete_version(bucket, name, VersionChoice::Exactly(row.version))));
                }
                Operation::DeleteBucket { id: bucket }
            }
            Kind::Undelete => history(HistoryChange::Undelete(BucketName::new("photos").unwrap())),
        };
        operations.push(operation);
    }

    fn requests(&mut self, requests: &[Request]) {
        let stripe = StripeId(self.harness.write(GATEWAY));
        let mut operations = vec![create_stripe(stripe)];
        requests.iter().for_each(|request| self.plan(*request, stripe, &mut operations));
        operations.push(Operation::FinalizeStripe { id: stripe });
        self.entry(operations);
    }

    /// Checks that the key gets the object of the source, and that the bucket keeps every version that it had.
    fn restore(&mut self, request: Request) {
        let (before, name, mut operations) = (self.harness.clone(), KEYS[request.key], Vec::new());
        let stripe = StripeId(self.harness.write(GATEWAY));
        self.plan(request, stripe, &mut operations);
        let Operation::History(bucket, HistoryChange::RestoreKey(change)) = operations[0].clone() else { panic!() };
        if self.entry(operations) != [Outcome::Done] {
            return;
        }
        let (old, new) = (versions(&before.rows, bucket, name), versions(&self.harness.rows, bucket, name));
        let wanted = match change.source {
            RestoreSource::History(index) if self.is_purged(bucket, &change.key, index) => return,
            RestoreSource::History(index) => current(&self.copies[&index], bucket, name),
            RestoreSource::Version(version) => old.iter().find(|row| row.version == version).cloned(),
        };
        assert_eq!(new[0].kind, wanted.unwrap().kind);
        let is_kept = |row: &ObjectRow| row.object().is_none() || new.iter().any(|it| it.version == row.version);
        // `check_past` has compared what history keeps.
        let settings = self.harness.get::<HistoryRow>(&bucket).and_then(|history| history.settings);
        assert!(old.iter().all(is_kept) || settings.is_some_and(|settings| settings.guaranteed > 0));
    }

    fn entry(&mut self, operations: Vec<Operation>) -> Vec<Outcome> {
        let before = self.harness.clone();
        let outcomes = self.harness.propose(GATEWAY, operations.clone());
        self.copies.insert(self.harness.index, self.harness.rows.clone());
        let mut effective: Vec<_> =
            operations.iter().zip(&outcomes).map(|(it, outcome)| rejection(outcome).is_none().then_some(it)).collect();
        for (at, pair) in operations.iter().zip(&outcomes).enumerate() {
            match pair {
                (_, Outcome::JobStarted { bucket, .. }) if !self.buckets.contains(bucket) => self.buckets.push(*bucket),
                (Operation::History(bucket, HistoryChange::PurgeKey(key)), Outcome::Done) => {
                    self.purged.insert((*bucket, key.clone()), self.harness.index);
                }
                (
                    Operation::PutObject { content: NewContent::Shared { bucket, key, at: Some(index), .. }, .. },
                    Outcome::Rejected(Rejection::Conflict),
                ) => assert!(self.is_purged(*bucket, key, *index), "the source of a copy is missing"),
                (Operation::Atomic(Atomic { token, .. }), outcome) => {
                    let members = &outcomes[at + 1..at + 4];
                    assert!(members.iter().all(|member| rejection(member).is_some() == rejection(outcome).is_some()));
                    if let (Some(token), Outcome::Committed { repeated, .. }) = (token, outcome) {
                        let first = self.tokens.insert(*token.id, members.to_vec());
                        assert_eq!(first.as_deref(), repeated.then_some(members));
                        effective[at..at + 4].iter_mut().filter(|_| *repeated).for_each(|it| *it = None);
                    }
                }
                _ => {}
            }
        }
        for bucket in &self.buckets {
            self.check_horizon(*bucket, &before, &effective);
            self.check_feed(*bucket, &before, &effective);
            self.check_past(*bucket);
        }
        self.check_no_other_effects(before, &effective);
        outcomes
    }

    /// Checks that the entry produces the same rows if its rejected and repeated operations are left out.
    fn check_no_other_effects(&self, mut before: Harness, effective: &[Option<&Operation>]) {
        if effective.contains(&None) {
            let nothing = Operation::ExpireCommitTokens(Vec::new());
            before.propose(GATEWAY, effective.iter().map(|it| it.unwrap_or(&nothing).clone()).collect());
            let rows =
                |harness: &Harness| harness.rows.0.clone().into_iter().filter(|(key, _)| key[0] != Table::Slot as u8);
            assert!(rows(&before).eq(rows(&self.harness)), "a rejected operation had an effect");
        }
    }

    /// Checks that the horizon advances only past states that are older than the window or, if a limit or a lack of space forces
    /// it, older than the guaranteed age.
    fn check_horizon(&self, bucket: BucketId, before: &Harness, effective: &[Option<&Operation>]) {
        let Some(HistoryRow { settings: Some(settings), horizon, .. }) = before.get(&bucket) else { return };
        let mut age = if settings.limit.is_some() { settings.guaranteed } else { settings.window };
        for operation in effective.iter().flatten() {
            age = age.min(match operation {
                Operation::History(_, HistoryChange::Configure { to, administrator: true, .. }) => {
                    to.map_or(0, |to| to.guaranteed)
                }
                Operation::History(
                    _,
                    HistoryChange::Configure { .. } | HistoryChange::Expire { low_on_space: true },
                ) => settings.guaranteed,
                _ => age,
            });
        }
        if let Some(after) = self.harness.get::<HistoryRow>(&bucket) {
            // The harness's clock advances one second per index.
            assert!(after.horizon == horizon || (horizon.0..=self.harness.index.0 - age).contains(&after.horizon.0));
        }
    }

    /// Checks that replaying the entry's change rows on the previous objects gives the current objects.
    fn check_feed(&self, bucket: BucketId, before: &Harness, effective: &[Option<&Operation>]) {
        let is_complete =
            |history: HistoryRow| history.records_changes() && history.feed_start() <= end_of(before.index);
        if !self.harness.get(&bucket).is_some_and(is_complete) {
            return;
        }
        let objects = |rows| KEYS.map(|name| current(rows, bucket, name).as_ref().map(VersionSummary::of));
        let mut replayed = objects(&before.rows);
        for (ordinal, operation) in (0..).zip(effective) {
            let change = self.harness.get::<ChangeRow>(&(bucket, VersionId { index: self.harness.index, ordinal }));
            let is_put = matches!(operation, Some(Operation::PutObject { bucket: id, .. }) if *id == bucket);
            assert!(change.is_some() || !is_put, "{operation:?} has no change row");
            if let Some(change) = change {
                replayed[KEYS.iter().position(|name| *name == change.key.as_str()).unwrap()] =
                    change.current().cloned();
            }
        }
        assert_eq!(replayed, objects(&self.harness.rows));
    }

    fn check_past(&self, bucket: BucketId) {
        let Some(HistoryRow { settings: Some(_), horizon, .. }) = self.harness.get(&bucket) else { return };
        let snapshots = all::<SnapshotRow>(&self.harness.rows);
        for (&index, copy) in &self.copies {
            if index >= horizon || snapshots.iter().any(|((id, at, _), _)| (*id, *at) == (bucket, index)) {
                self.compare::<ObjectRow>(bucket, index, copy, |(_, key)| key);
                self.compare::<OlderVersionRow>(bucket, index, copy, |(_, key, _)| key);
            }
        }
    }

    /// Checks that scans, lookups and cursor seeks in the history at `index` match `copy`, the rows that were saved at that
    /// index. Their bounds are the current keys and the keys of `copy`.
    fn compare<R: Row>(&self, bucket: BucketId, index: LogIndex, copy: &MapRows, name: fn(R::Key) -> ObjectKey) {
        let past = PastRows(&self.harness.rows, AsOf { bucket, index, administrator: false });
        let is_defined = |key: &[u8]| !self.is_purged(bucket, &name(R::parse_key(key).unwrap()), index);
        let scan = |rows: &dyn RowSource, from: &[u8], to: &[u8]| {
            let mut found = Vec::new();
            rows.scan(from, Some(to), &mut |key, value| {
                found.extend(is_defined(key).then(|| (Bytes::copy_from_slice(key), value.clone())));
                ControlFlow::Continue(())
            })
            .unwrap();
            found
        };
        let (start, end) = (bucket_prefix(R::TABLE, bucket), bucket_prefix(R::TABLE, BucketId(bucket.0 + 1)));
        let expected = scan(copy, &start, &end);
        assert_eq!(scan(&past, &start, &end), expected, "{:?} at {index}", R::TABLE);
        let keys: Vec<_> = expected.into_iter().chain(scan(past.0, &start, &end)).map(|(key, _)| key).collect();
        let pick = |factor: u64| keys.get((index.0 + self.harness.index.0 * factor) as usize % keys.len().max(1));
        let (Some(one), Some(other)) = (pick(1), pick(3)) else { return };
        assert_eq!(past.get(one).unwrap(), copy.get(one).unwrap(), "{one:?} at {index}");
        assert_eq!(scan(&past, one, other), scan(copy, one, other), "{one:?} to {other:?} at {index}");
        let (mut cursor, target) = (past.cursor(&start, Some(&end)).unwrap(), [other, &[0][..]].concat());
        cursor.next_row().unwrap();
        cursor.seek(&target).unwrap();
        cursor.seek(&start).unwrap();
        let rest = core::iter::from_fn(|| cursor.next_row().unwrap())
            .filter(|(key, value)| is_defined(key) && !is_placeholder(&ObjectRow::decode(key, value).unwrap()));
        assert_eq!(rest.collect::<Vec<_>>(), scan(copy, &target, &end), "after {other:?} at {index}");
    }

    /// Performs one step of each running job as the daemon does. Its cursor is the number of keys that are done.
    fn work(&mut self, keys: usize) {
        for (bucket, job) in
            all::<JobRow>(&self.harness.rows).into_iter().filter(|(_, job)| job.state == JobState::Running)
        {
            let first = job.cursor.first().map_or(0, |done| usize::from(*done));
            let (names, source, step) = (&KEYS[first..KEYS.len().min(first + keys)], job.source(bucket), job.step);
            let (target, before) = (self.copies[&job.index].clone(), self.harness.rows.clone());
            let mut changes = Vec::new();
            for name in names {
                let copy = |row: ObjectRow| HistoryChange::CopyVersion { step, key: key(name), version: row.version };
                match source == bucket {
                    true => changes.push(HistoryChange::RevertKey { step, key: key(name) }),
                    false => changes.extend(versions(&target, source, name).into_iter().map(copy)),
                }
            }
            let cursor = (first + keys < KEYS.len()).then(|| vec![(first + keys) as u8].into());
            changes.push(HistoryChange::AdvanceJob { step, cursor });
            let outcomes = self.entry(changes.into_iter().map(|change| Operation::History(bucket, change)).collect());
            assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
            if self.harness.get::<JobRow>(&bucket).unwrap().counts.refused > job.counts.refused && source == bucket {
                assert!(!job.administrator && self.harness.state(bucket).is_at_limit());
                continue;
            }
            for name in names.iter().filter(|name| !self.is_purged(source, &key(name), job.index)) {
                let (rows, newest) = (&self.harness.rows, |rows| ObjectRow::get(rows, &(bucket, key(name))).unwrap());
                if source != bucket {
                    let copied = |row| ObjectRow { since: None, ..row };
                    let of = |rows, id| versions(rows, id, name).into_iter().map(copied).collect::<Vec<_>>();
                    assert_eq!(of(rows, bucket), of(&target, source), "the fork differs from its source");
                } else if newest(&before) == newest(&self.copies[&job.id.index]) {
                    let object = |rows| current(rows, bucket, name).map(|row| row.kind);
                    assert_eq!(object(rows), object(&target), "{name:?} was not restored");
                } else {
                    assert_eq!(newest(rows), newest(&before), "the rewind overwrote a later change");
                }
            }
        }
    }

    /// Deletes all buckets and snapshots, lets history expire, and asserts that nothing of them remains.
    fn delete_all(mut self) {
        self.work(KEYS.len());
        for bucket in 0..self.buckets.len() {
            self.requests(&[Request { kind: Kind::DeleteBucket, bucket, key: 0, number: 0 }]);
        }
        let harness = &mut self.harness;
        for ((bucket, name), _) in all::<SnapshotNameRow>(&harness.rows) {
            harness.accept(bucket, HistoryChange::DeleteSnapshot { name, administrator: true });
        }
        harness.index.0 += 7200;
        self.buckets.iter().for_each(|bucket| harness.expire(*bucket, false));
        let tokens = all::<cairn_state_machine::rows::commit_token::CommitTokenRow>(&harness.rows)
            .into_iter()
            .map(|(key, _)| key);
        let pending =
            all::<ManifestRow>(&harness.rows).into_iter().filter(|(_, row)| row.state != ManifestState::Retiring);
        let abandon = pending.map(|(manifest, _)| Operation::AbandonManifest { manifest, session: GATEWAY });
        harness.propose(GATEWAY, abandon.chain([Operation::ExpireCommitTokens(tokens.collect())]).collect());
        let retiring = all::<RetirementRow>(&harness.rows).into_iter();
        harness.propose(REPAIR, retiring.map(|(manifest, _)| Operation::RetirePage { manifest, page: 0 }).collect());
        let is_left = |table: &u8| (0x10..0x40).contains(table) && *table != Table::DriveLedger as u8 || *table >= 0x80;
        assert_eq!(harness.rows.0.keys().map(|key| key[0]).filter(is_left).collect::<Vec<_>>(), [0u8; 0]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if std::env::var_os("CAIRN_LONG").is_some() { 2000 } else { 100 }))]

    #[test]
    fn history_matches_a_copy_of_every_index(
        versioning in prop::option::of(Just(Versioning::Enabled)),
        steps in prop::collection::vec(step(), 1..45),
    ) {
        let mut model = Model::new(versioning);
        for step in &steps {
            match step {
                Step::Entry(requests) => model.requests(requests),
                Step::Restore(request) => model.restore(*request),
                Step::Wait(seconds) => model.harness.index.0 += seconds,
                Step::Work(keys) => model.work(*keys),
            }
        }
        model.delete_all();
    }
}

#[test]
fn fork_is_versioned_if_its_own_entry_adds_versions_to_the_source() {
    let mut model = Model::new(None);
    let requests = [(Kind::Fork, 50), (Kind::Put, 0), (Kind::Versioning, 0), (Kind::Put, 0)];
    model.requests(&requests.map(|(kind, number)| Request { kind, bucket: 0, key: 0, number }));
    model.delete_all();
}

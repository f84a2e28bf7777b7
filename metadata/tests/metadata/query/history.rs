//! Moments, diffs, the change feed and listings of the past, on rows that the state machine wrote.

use cairn_core::{ClusterId, DriveId, Geometry, NodeId, SessionId};
use cairn_state_machine::operation::{Atomic, Conditions, HistoryChange, NewContent, NewDrive};
use cairn_state_machine::past::{AsOf, PastRows};
use cairn_state_machine::rows::backup::LogPoint;
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::history::{HistoryRow, HistorySettings};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Batch, Operation, Outcome, Proposal, RequestId, RowSource, STATE_MACHINE_VERSION, apply};

use super::*;

pub(super) const SESSION: SessionId = SessionId(1);
const WINDOW: u64 = 100;

/// The clock advances one second per index.
fn time_of(index: LogIndex) -> WallTime {
    WallTime(1_700_000_000_000 + index.0 * 1000)
}

/// A bucket with history.
pub(super) struct Bucket {
    pub(super) rows: MapRows,
    pub(super) index: LogIndex,
    pub(super) id: BucketId,
}

impl Bucket {
    pub(super) fn new() -> Self {
        let mut bucket = Self { rows: MapRows::default(), index: LogIndex(0), id: BucketId(0) };
        let bootstrap = Operation::Bootstrap {
            cluster: ClusterId(1),
            node: NodeId(1),
            zone: String::new(),
            drives: vec![NewDrive { id: DriveId(1), weight: 1, label: "one".into() }],
            standard: Geometry::standard_for(1),
            access_key: "root".into(),
            encrypted_secret: vec![1].into(),
            voter: 1,
        };
        bucket.commit(vec![
            bootstrap,
            Operation::RegisterSession { id: SESSION, kind: SessionKind::Gateway, node: NodeId(1) },
        ]);
        let settings = HistorySettings { window: WINDOW, ..HistorySettings::default() };
        let create = Operation::CreateBucket {
            name: BucketName::new("photos").unwrap(),
            owner: "root".into(),
            lock: None,
            acl: None,
        };
        let outcomes = bucket.commit(vec![Operation::SetDefaultHistory(Some(settings)), create]);
        let Outcome::BucketCreated(id) = outcomes[1] else { panic!("{outcomes:?}") };
        Self { id, ..bucket }
    }

    pub(super) fn commit(&mut self, operations: Vec<Operation>) -> Vec<Outcome> {
        self.index.0 += 1;
        let number = self.index.0;
        let request = (number > 1).then_some(RequestId { session: SESSION, number, lowest_pending: number });
        let proposals = vec![Proposal { request, operations, authors: None }];
        let batch = Batch {
            machine_version: STATE_MACHINE_VERSION,
            time: time_of(self.index),
            proposals,
            confirmed_time: None,
        };
        let mut applied = apply(&self.rows, self.index, &batch).unwrap();
        self.rows.apply(applied.effects);
        assert!(!applied.outcomes[0].iter().any(|it| matches!(it, Outcome::Rejected(_))), "{:?}", applied.outcomes);
        applied.outcomes.remove(0)
    }

    /// A PUT of an empty object whose ETag is made of `digit`, so that objects with the same digit compare as equal.
    pub(super) fn put(&self, name: &str, digit: u8) -> Operation {
        let (attributes, content) =
            (Attributes::new(0, Etag { md5: [digit; 16], parts: None }), NewContent::Extents(vec![]));
        Operation::PutObject {
            bucket: self.id,
            key: key(name),
            attributes,
            content,
            conditions: Conditions::default(),
            session: SESSION,
        }
    }

    pub(super) fn delete(&self, name: &str, version: VersionChoice) -> Operation {
        Operation::DeleteObject {
            bucket: self.id,
            key: key(name),
            version,
            conditions: Conditions::default(),
            bypass: None,
        }
    }

    fn snapshot(&mut self, name: &str, index: LogIndex) {
        let (name, index) = (name.into(), Some(index));
        let create =
            HistoryChange::CreateSnapshot { name, index, protected: false, administrator: false, scheduled: false };
        self.commit(vec![Operation::History(self.id, create)]);
    }

    /// Expires all changes so far.
    pub(super) fn expire(&mut self) {
        self.index.0 += WINDOW;
        assert_eq!(
            self.commit(vec![Operation::History(self.id, HistoryChange::Expire { low_on_space: false })]),
            [Outcome::Done]
        );
    }

    fn resolve(&self, moment: Moment) -> Result<LogIndex, MomentError> {
        resolve_moment((&self.rows, self.index), self.id, &moment, time_of(self.index))
    }

    /// The entries of all pages, by key.
    fn diff(&self, from: LogIndex, to: LogIndex, prefix: &str, limit: usize) -> Vec<DiffEntry> {
        let mut request =
            DiffRequest { bucket: self.id, from, to, administrator: false, prefix, start_after: None, limit };
        let mut entries = Vec::new();
        loop {
            let page = diff(&self.rows, &request).unwrap();
            assert!(page.entries.len() <= limit);
            entries.extend(page.entries);
            request.start_after = page.next.map(|next| next.to_string().parse().unwrap());
            if request.start_after.is_none() {
                entries.sort_by(|one, other| one.key.cmp(&other.key));
                return entries;
            }
        }
    }
}

/// Lists the keys and the versions of a bucket page by page. Returns all entries of each listing, and its number of pages.
pub(super) fn listings(
    rows: &dyn RowSource,
    bucket: BucketId,
    (prefix, delimiter, limit): (&str, Option<&str>, usize),
) -> ((Vec<ListEntry>, Vec<VersionEntry>), [usize; 2]) {
    let keys = |start_after| list(rows, &ListRequest { bucket, prefix, delimiter, start_after, limit }).unwrap();
    let keys: Vec<_> = core::iter::successors(Some(keys(None)), |page| Some(keys(Some(page.next.clone()?)))).collect();
    let versions =
        |start_after| list_versions(rows, &VersionRequest { bucket, prefix, delimiter, start_after, limit }).unwrap();
    let versions: Vec<_> =
        core::iter::successors(Some(versions(None)), |page| Some(versions(Some(page.next.clone()?)))).collect();
    let pages = [keys.len(), versions.len()];
    (
        (
            keys.into_iter().flat_map(|it| it.entries).collect(),
            versions.into_iter().flat_map(|it| it.entries).collect(),
        ),
        pages,
    )
}

#[test]
fn moments_are_parsed_and_printed() {
    for (text, moment) in [
        ("20231114t221320z", Moment::Time(WallTime(1_700_000_000_000))),
        ("20231114t221320007z", Moment::Time(WallTime(1_700_000_000_007))),
        ("i4711", Moment::Index(LogIndex(4711))),
        ("import-2", Moment::Snapshot("import-2".into())),
    ] {
        assert_eq!((text.parse(), moment.to_string().as_str()), (Ok(moment), text));
    }
    for text in ["", "a--b", "-a", "Upper", "now", "20231314t221320z", "20231114t2213z", "i+1", "i99999999999999999999"]
    {
        assert_eq!(text.parse::<Moment>(), Err(InvalidMoment), "{text}");
    }
}

#[test]
fn moment_resolves_to_the_last_change_until_it_expires() {
    let mut bucket = Bucket::new();
    let mut changes = vec![bucket.index];
    for gap in [0, 0, 5, 1, 17, 0, 2] {
        bucket.index.0 += gap;
        bucket.commit(vec![bucket.put("a", 0), bucket.put("b", 0)]);
        changes.push(bucket.index);
    }
    bucket.snapshot("kept", changes[2]);
    for millis in (time_of(changes[0]).0..=time_of(bucket.index).0).step_by(500) {
        let last = changes.iter().rfind(|index| time_of(**index).0 <= millis);
        assert_eq!(bucket.resolve(Moment::Time(WallTime(millis))).ok().as_ref(), last);
    }
    let (next, horizon) = (LogIndex(bucket.index.0 + 1), changes[7]);
    for moment in [Moment::Index(next), Moment::Time(time_of(next))] {
        assert!(matches!(bucket.resolve(moment), Err(MomentError::Future { .. })));
    }
    let has_work = |bucket: &Bucket, now| {
        let history = HistoryRow::get(&bucket.rows, &bucket.id).unwrap().unwrap();
        history_has_work(&bucket.rows, (bucket.id, &history), time_of(LogIndex(now)), false).unwrap()
    };
    assert_eq!([WINDOW - 1, WINDOW].map(|age| has_work(&bucket, changes[1].0 + age)), [false, true]);
    bucket.expire();
    assert!(!has_work(&bucket, bucket.index.0));
    let oldest = time_of(LogIndex(bucket.index.0 - WINDOW));
    assert_eq!(bucket.resolve(Moment::Time(oldest)).unwrap(), horizon);
    for moment in [Moment::Index(changes[3]), Moment::Time(time_of(changes[2])), Moment::Time(WallTime(oldest.0 - 1))] {
        assert!(
            matches!(bucket.resolve(moment), Err(MomentError::Expired { index, time }) if (index, time) == (horizon, oldest))
        );
    }
    for moment in [Moment::Index(changes[2]), Moment::Snapshot("kept".into())] {
        assert_eq!(bucket.resolve(moment).unwrap(), changes[2]);
    }
    assert!(matches!(bucket.resolve(Moment::Snapshot("other".into())), Err(MomentError::NoSuchSnapshot(_))));
    let (recovered, generation) = (LogPoint { index: horizon, time: time_of(horizon) }, bucket.index);
    let recovery =
        RecoveryRow { generation, recovered, source: String::new(), began: WallTime(0), finished: None, drill: None };
    bucket.rows.apply([(RecoveryRow::key(&()), Some(recovery.encode()))]);
    let undone = bucket.resolve(Moment::Index(LogIndex(horizon.0 + 1)));
    assert!(matches!(undone, Err(MomentError::Lost(index)) if index == horizon));
    assert_eq!(bucket.resolve(Moment::Index(horizon)).unwrap(), horizon);
    bucket.id.0 += 1;
    assert!(matches!(bucket.resolve(Moment::Index(horizon)), Err(MomentError::NoHistory)));
}

#[test]
fn feed_pages_keep_groups_whole_and_report_a_gap() {
    let mut bucket = Bucket::new();
    let read = |bucket: &Bucket, after, prefix| {
        changes((&bucket.rows, bucket.index), &ChangesRequest { bucket: bucket.id, after, prefix, limit: 2 })
    };
    let keys = |page: &ChangesPage| page.changes.iter().map(|(_, change)| change.key.as_str()).collect::<String>();
    let atomic = Operation::Atomic(Atomic { bucket: bucket.id, members: 3, token: None });
    let [a, b, c, d, e] = ["a", "b", "c", "d", "e"].map(|name| bucket.put(name, 0));
    bucket.commit(vec![a, atomic, b, c, d, e]);
    let first = read(&bucket, None, "").unwrap();
    let second = read(&bucket, Some(first.next), "").unwrap();
    assert_eq!((keys(&first), first.more, keys(&second), second.more), ("abcd".into(), true, "e".into(), false));
    assert_eq!(keys(&read(&bucket, None, "c").unwrap()), "c");
    assert!(matches!(read(&bucket, Some(end_of(LogIndex(bucket.index.0 + 1))), ""), Err(ChangesError::Future)));
    bucket.expire();
    assert!(
        matches!(read(&bucket, Some(first.next), ""), Err(ChangesError::Expired { oldest }) if oldest == second.changes[0].0)
    );
    bucket.commit(vec![bucket.put("f", 0)]);
    assert_eq!(keys(&read(&bucket, Some(second.next), "").unwrap()), "f", "a reader that has caught up misses nothing");
    bucket.id.0 += 1;
    assert!(matches!(read(&bucket, None, ""), Err(ChangesError::NoFeed)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Reads the past first within the history window, and then from snapshots, for which the diff must compare all keys.
    #[test]
    fn listings_and_diffs_of_the_past_match_copies(
        names in prop::collection::btree_set(text(1..4), 6),
        entries in prop::collection::vec(prop::collection::vec((0usize..6, 0u8..8), 1..5), 1..12),
        (from, to, limit) in (any::<prop::sample::Index>(), any::<prop::sample::Index>(), 1usize..4),
        prefix in text(0..2),
    ) {
        let (mut bucket, names) = (Bucket::new(), Vec::from_iter(names));
        let (id, mut copies) = (bucket.id, vec![(bucket.index, bucket.rows.clone())]);
        for entry in entries {
            let operations = entry.into_iter().map(|(name, kind)| match (&names[name], kind) {
                (name, 0..4) => bucket.put(name, kind),
                (name, 4) => bucket.delete(name, VersionChoice::Newest),
                (name, 5) => {
                    let row = newest(&bucket.rows, id, &key(name)).unwrap();
                    bucket.delete(name, row.map_or(VersionChoice::Null, |row| VersionChoice::Exactly(row.version)))
                }
                (_, 6) => Operation::SetVersioning { id, versioning: Versioning::Enabled },
                _ => Operation::SetVersioning { id, versioning: Versioning::Suspended },
            });
            bucket.commit(operations.collect());
            copies.push((bucket.index, bucket.rows.clone()));
        }
        let ((from, from_rows), (to, to_rows)) = (from.get(&copies), to.get(&copies));
        let object = |rows: &MapRows, name| newest(rows, id, &key(name)).unwrap().filter(|row| row.object().is_some());
        let expected: Vec<_> = names
            .iter()
            .filter(|name| name.starts_with(&prefix))
            .map(|name| DiffEntry { key: key(name), from: object(from_rows, name), to: object(to_rows, name) })
            .filter(|entry| entry.from.as_ref().map(|row| &row.kind) != entry.to.as_ref().map(|row| &row.kind))
            .collect();
        bucket.snapshot("from", *from);
        bucket.snapshot("to", *to);
        for _ in 0..2 {
            prop_assert_eq!(&bucket.diff(*from, *to, &prefix, limit), &expected);
            let past = PastRows(&bucket.rows, AsOf { bucket: id, index: *from, administrator: false });
            for request in [(&*prefix, None, limit), (&prefix, Some("/"), limit), ("", Some("\0"), limit)] {
                prop_assert_eq!(listings(&past, id, request), listings(from_rows, id, request));
            }
            bucket.expire();
        }
    }
}

#[test]
fn activity_has_the_first_change_of_each_interval_below_a_prefix() {
    let mut bucket = Bucket::new();
    let mut write = |folders: &[&str]| {
        let names = folders.iter().flat_map(|folder| (0..100).map(move |number| format!("{folder}/{number}")));
        bucket.commit(names.map(|name| bucket.put(&name, 1)).collect());
        time_of(bucket.index)
    };
    let times = [write(&["a"]), write(&["b"]), write(&["b", "a"])];
    let found = |prefix, now| {
        let found = cairn_metadata::query::activity(&bucket.rows, bucket.index, bucket.id, prefix, now).unwrap();
        assert!(!found.is_partial);
        found.times
    };
    assert_eq!(found("", times[2]), times);
    assert_eq!(found("a/", times[2]), [times[0], times[2]]);
    assert!(found("c/", times[2]).is_empty());
    assert_eq!(found("a/", WallTime(times[1].0 + WINDOW * 1000)), [times[2]], "the first has left the window");
}

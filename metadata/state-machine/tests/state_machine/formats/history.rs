//! Examples of the rows and operations of history, the change feed and atomic groups.

use cairn_core::{BucketId, BucketName, LogIndex, SessionId, VersionId, WallTime};
use cairn_state_machine::Conditions;
use cairn_state_machine::operation::{Atomic, ByteRange, HistoryChange, NewContent, Operation};
use cairn_state_machine::outcome::Outcome;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::change::{ChangeRow, Current, Event, VersionSummary};
use cairn_state_machine::rows::commit_token::{CommitToken, CommitTokenRow};
use cairn_state_machine::rows::config::{BucketConfig, Ownership};
use cairn_state_machine::rows::history::{
    DeletedBucketRow, HistoryRow, HistorySettings, PastId, PastRow, SnapshotNameRow, SnapshotRow, SnapshotSchedule,
    Sweep,
};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::job::{JobCounts, JobKind, JobRow, JobState};
use cairn_state_machine::rows::limit::{HistoryPayers, HistoryUsageRow};
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::object::{Content, ObjectRow, VersionKind};
use cairn_state_machine::rows::replication::Stamp;

use super::{Examples, attributes, key, locked, object, version, write};

const BUCKET: BucketId = BucketId(9 << 16);
const INDEX: LogIndex = LogIndex(0x1240);
const LATER: VersionId = VersionId { index: LogIndex(0x1250), ordinal: 7 };
const TIME: WallTime = WallTime(1_700_000_000_123);
pub(super) const SETTINGS: Option<HistorySettings> = Some(HistorySettings {
    window: 604_800,
    guaranteed: 86_400,
    limit: Some(1 << 40),
    schedule: Some(SnapshotSchedule { every: 3600, keep: 24, protected: true }),
});

const USER: EntityId = EntityId(1 << 63 | 7);
const PAYERS: Option<HistoryPayers> =
    Some(HistoryPayers { account: Some(EntityId(100_000_000_001)), user: Some(USER) });

pub(crate) fn change() -> ChangeRow {
    let (subject, past) = (VersionSummary::of(&object()), vec![PastId { older: Some(version()), since: LATER }]);
    let (current, author) = (Current::Other(VersionSummary { version: LATER, ..subject.clone() }), Some("AKIA".into()));
    ChangeRow {
        round: None,
        time: TIME.into(),
        event: Event::Delete,
        key: key(),
        subject,
        current,
        past,
        by_rewind: true,
        author,
        group: Some(4),
        replica: None,
        imported: None,
        stamp_time: None,
        payers: None,
        principal: None,
        term: None,
    }
}

pub(crate) fn job() -> JobRow {
    JobRow {
        id: version(),
        kind: JobKind::Rewind { prefix: "a/".into() },
        index: INDEX,
        administrator: true,
        state: JobState::Running,
        started: TIME,
        ended: None,
        step: LATER,
        cursor: vec![1, 2].into(),
        counts: JobCounts { written: 1, bytes: 2, deleted: 3, skipped: 4, refused: 5 },
        exceptions: vec![(key(), "so".into())],
        writer: None,
    }
}

pub(super) fn rows(on: &mut impl Examples) {
    let history = HistoryRow {
        settings: SETTINGS,
        feed: Some(60),
        expired: LATER,
        past_bytes: 1,
        change_bytes: 2,
        snapshots: 3,
        pins: 4,
        sweep: Some(Sweep { next: vec![0x81], repeat: true }),
        ..HistoryRow::new(version(), TIME)
    };
    on.row("history", &BUCKET, history);
    let changed = ObjectRow { since: Some(VersionId { index: INDEX, ordinal: 1 }), ..object() };
    on.row("object_changed", &(BUCKET, key()), changed.clone());
    let id = PastId { older: None, since: changed.revision() };
    on.row(
        "past_newest",
        &(BUCKET, key(), id),
        PastRow { until: LATER, removed: false, row: changed.clone(), payers: None },
    );
    let row =
        ObjectRow { kind: VersionKind::Object { attributes: locked(), content: Content::Ranges(vec![]) }, ..changed };
    on.row(
        "past_older",
        &(BUCKET, key(), PastId { older: Some(version()), ..id }),
        PastRow { until: LATER, removed: true, row, payers: None },
    );
    on.row("change", &(BUCKET, LATER), change());
    on.row(
        "snapshot",
        &(BUCKET, INDEX, "daily".into()),
        SnapshotRow { created: TIME.into(), protected: true, payers: None, lifetime: None },
    );
    on.row("snapshot_name", &(BUCKET, "daily".into()), SnapshotNameRow { index: INDEX });
    let row = bucket();
    let stamp_floor = Some(Stamp::new(TIME, version()));
    on.row("bucket_with_stamp_floor", &BUCKET, BucketRow { stamp_floor, ..row.clone() });
    on.row("change_with_stamp_time", &(BUCKET, version()), ChangeRow { stamp_time: Some(TIME), ..self::change() });
    on.row("bucket_filling", &BUCKET, BucketRow { filling: Some(true), ..row.clone() });
    let configs = vec![BucketConfig::Ownership(Ownership::OwnerPreferred)];
    on.row("deleted_bucket", &BUCKET, DeletedBucketRow { row, deleted: TIME, configs });
    on.row("job_rewind", &BUCKET, job());
    let (kind, state) = (JobKind::Fork { source: BucketId(8 << 16) }, JobState::Cancelled);
    on.row("job_fork", &BUCKET, JobRow { kind, state, ended: Some(TIME), ..job() });
    let outcomes = vec![Outcome::Put { version: LATER, null: true, modified: TIME, foreign_id: None }];
    on.row(
        "commit_token",
        &(472_222, [1; 32].into()),
        CommitTokenRow { request: [2; 32].into(), index: INDEX, outcomes, payers: None },
    );
    on.row("history_usage", &USER, HistoryUsageRow { bytes: 1 << 40 });
    on.row("past_paid", &(BUCKET, key(), id), PastRow { until: LATER, removed: true, row: object(), payers: PAYERS });
    on.row("change_paid", &(BUCKET, LATER), ChangeRow { payers: PAYERS, ..change() });
    let snapshot = SnapshotRow { created: TIME.into(), protected: false, payers: PAYERS, lifetime: None };
    on.row("snapshot_paid", &(BUCKET, INDEX, "daily".into()), snapshot);
    on.row("commit_token_paid", &(472_222, [1; 32].into()), paid_token());
    on.row("job_of_user", &BUCKET, JobRow { writer: Some(USER), ..job() });
}

fn paid_token() -> CommitTokenRow {
    CommitTokenRow { request: [2; 32].into(), index: INDEX, outcomes: vec![Outcome::Done], payers: PAYERS }
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let (name, index, step, administrator) = (|| "daily".to_owned(), Some(INDEX), LATER, true);
    let (bucket, bucket_name) = (BUCKET, || BucketName::new("copy").unwrap());
    let create =
        HistoryChange::CreateSnapshot { name: name(), index, protected: true, administrator, scheduled: false };
    let changes = [
        ("configure_history", HistoryChange::Configure { from: None, to: SETTINGS, administrator }),
        ("set_feed", HistoryChange::SetFeed(Some(60))),
        ("create_snapshot", create),
        ("delete_snapshot", HistoryChange::DeleteSnapshot { name: name(), administrator }),
        ("start_rewind", HistoryChange::StartRewind { index: INDEX, prefix: "a/".into(), administrator }),
        ("fork", HistoryChange::Fork { name: bucket_name(), index, administrator }),
        ("cancel_job", HistoryChange::CancelJob { id: step, administrator }),
        ("undelete", HistoryChange::Undelete(bucket_name())),
        ("purge_key", HistoryChange::PurgeKey(key())),
        ("expire_history", HistoryChange::Expire { low_on_space: true }),
        ("revert_key", HistoryChange::RevertKey { step, key: key() }),
        ("copy_version", HistoryChange::CopyVersion { step, key: key(), version: version() }),
        ("advance_job", HistoryChange::AdvanceJob { step, cursor: Some(vec![1, 2].into()) }),
    ];
    let token = Some(CommitToken { id: [1; 32].into(), request: [2; 32].into() });
    let content = NewContent::Shared { bucket, key: key(), version: version(), range: None, at: index };
    let (conditions, session) = (Conditions::default(), SessionId(5));
    let (manifest, range) = (ManifestId(write(3)), ByteRange { from: 1, length: 2 });
    let others = [
        ("set_default_history", Operation::SetDefaultHistory(SETTINGS)),
        ("atomic", Operation::Atomic(Atomic { bucket, members: 3, token })),
        (
            "check_object",
            Operation::CheckObject(bucket, key(), Conditions { revision: Some(LATER), ..conditions.clone() }),
        ),
        ("expire_commit_tokens", Operation::ExpireCommitTokens(vec![(472_222, [1; 32].into())])),
        (
            "put_from_past",
            Operation::PutObject { bucket, key: key(), attributes: attributes(), content, conditions, session },
        ),
        (
            "add_page_from_past",
            Operation::AddSharedPage { manifest, page: 2, bucket, key: key(), version: version(), range, at: index },
        ),
    ];
    changes.map(|(name, change)| (name, Operation::History(bucket, change))).into_iter().chain(others).collect()
}

/// A bucket's history counters store sums of these sizes, so every later release must compute the same sizes.
#[test]
fn sizes_of_history_rows_are_stable() {
    let past = PastRow { until: LATER, removed: false, row: object(), payers: None };
    assert_eq!((past.bytes(&key()), change().bytes()), (341, 166));
    assert_eq!(
        [ChangeRow { payers: PAYERS, ..change() }.bytes(), paid_token().bytes(), SnapshotRow::BYTES],
        [190, 120, 192]
    );
}

pub(super) fn bucket() -> BucketRow {
    BucketRow {
        round: None,
        is_owner_only: None,
        name: BucketName::new("photos").unwrap(),
        created: TIME,
        owner: "AKIA".into(),
        versioning: Versioning::Off,
        lock: None,
        quota: None,
        access_changed: None,
        rate_limit: None,
        has_offloaded: None,
        stamp_floor: None,
        backup: None,
        allows_remote: None,
        filling: None,
        migration: None,
        id_prefix: None,
    }
}

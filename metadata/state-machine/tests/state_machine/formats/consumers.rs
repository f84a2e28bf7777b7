//! Examples of the rows and operations of targets, consumers and replicas.

use cairn_core::{BucketId, BucketName, LogIndex, VersionId, WallTime};
use cairn_state_machine::Conditions;
use cairn_state_machine::operation::{
    ComparisonStep, ConsumerChange, ConsumerProgress, HistoryChange, Operation, TargetChange, VersionChoice,
};
use cairn_state_machine::rows::change::{ChangeRow, Event};
use cairn_state_machine::rows::config::{BucketCompression, BucketConfig, BucketConfigRow};
use cairn_state_machine::rows::consumer::{
    Comparison, ComparisonCause, ConsumerError, ConsumerRow, Difference, DifferenceKind, FailureRow, ReplicaUpload,
    Rules,
};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::lifecycle::LifecycleFilter;
use cairn_state_machine::rows::notification::{NotificationForm, NotificationRule};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::replica_marker::{MarkerToken, Mismatch, ReplicaMarker, StoredMarker, Witness};
use cairn_state_machine::rows::replication::{Amendment, Origin, Replication, ReplicationRule, Stamp};
use cairn_state_machine::rows::session::{Lease, LeaseRow};
use cairn_state_machine::rows::target::{TargetKind, TargetRow};

use super::history::change;
use super::{Examples, key, object, version};

const TOKEN: MarkerToken = MarkerToken { sequence: 3, random: 4 };
const MARKER: StoredMarker = StoredMarker { name: [5; 16], token: TOKEN };
const BUCKET: BucketId = BucketId(9 << 16);
const TIME: WallTime = WallTime(1_700_000_000_123);
const LATER: VersionId = VersionId { index: LogIndex(0x1250), ordinal: 7 };
const STAMP: Stamp = Stamp::new(TIME, LATER);

pub(crate) fn target() -> TargetRow {
    let (buckets, row) = (vec![photos()], TargetRow::new(TargetKind::S3, "https://b.example/copy".into(), vec![1, 2]));
    TargetRow { buckets, bandwidth: Some(1 << 20), changed: LogIndex(9), users: 1, replica_of: Some(photos()), ..row }
}

fn photos() -> BucketName {
    BucketName::new("photos").unwrap()
}

fn replication() -> Replication {
    let rule = ReplicationRule {
        id: "all".into(),
        enabled: true,
        priority: Some(-1),
        filter: LifecycleFilter { prefix: Some("a/".into()), ..LifecycleFilter::default() },
        arn: "arn:aws:s3:::site".into(),
        target: "site".into(),
        storage_class: Some("COLD".into()),
        deletes: Some(true),
        existing: Some(false),
        kms_objects: Some(true),
        replica_modifications: Some(false),
    };
    Replication { role: "role".into(), rules: vec![rule] }
}

fn differences() -> Vec<Difference> {
    vec![Difference { key: "a/1".into(), kind: DifferenceKind::Extra, repaired: true }]
}

pub(crate) fn consumer() -> ConsumerRow {
    let comparison = Comparison {
        id: LATER,
        cause: ComparisonCause::Verify,
        repair: true,
        started: TIME,
        finished: Some(TIME),
        after: Some("a/2".into()),
        repeat: false,
        compared: 9,
        missing: 1,
        extra: 2,
        different: 3,
        repaired: 4,
        differences: differences(),
        delivered_through: None,
        baseline: None,
    };
    ConsumerRow {
        bucket_name: photos(),
        account: EntityId::DEFAULT_ACCOUNT,
        rules: Rules::Replication(replication().rules),
        created: version(),
        configured: version(),
        cursor: LATER,
        closed: None,
        delivered: 5,
        bytes: 6,
        last_delivery: Some(TIME),
        error: Some(ConsumerError { since: TIME, reason: "timed out".into() }),
        gaps: 7,
        last_gap: Some(TIME),
        failures: 1,
        unlisted_failures: 8,
        retry: Some(LATER),
        comparison: Some(comparison),
        marker: None,
        worker: None,
        uploads: None,
    }
}

fn uploads() -> Vec<ReplicaUpload> {
    vec![ReplicaUpload { key: key(), id: "upload".into(), fingerprint: [6; 32] }]
}

fn failure() -> FailureRow {
    FailureRow { key: key(), position: LATER, time: TIME, reason: "refused".into(), stamp_time: None }
}

pub(super) fn rows(on: &mut impl Examples) {
    on.row("target", &"site".to_owned(), target());
    on.row("consumer", &(BUCKET, "site".to_owned()), consumer());
    let mismatch = Some(Mismatch { index: LogIndex(9), is_foreign: true });
    let marker = Some(ReplicaMarker {
        current: Some(TOKEN),
        pending: vec![TOKEN],
        mismatch,
        witnesses: vec![Witness { key: key(), revision: LATER }],
    });
    on.row("consumer_with_marker", &(BUCKET, "site".to_owned()), ConsumerRow { marker, ..consumer() });
    let by_listings = |pass| Comparison { delivered_through: Some(version()), baseline: Some(LogIndex(9)), ..pass };
    let comparison = consumer().comparison.map(by_listings);
    let claimed =
        ConsumerRow { comparison, worker: Some(cairn_core::SessionId(5)), uploads: Some(uploads()), ..consumer() };
    on.row("consumer_claimed", &(BUCKET, "site".to_owned()), claimed);
    on.row("failure", &FailureRow::id(BUCKET, "site", &key()), failure());
    on.row(
        "failure_with_stamp_time",
        &FailureRow::id(BUCKET, "site", &key()),
        FailureRow { stamp_time: Some(TIME), ..failure() },
    );
    on.row("events_lease", &Lease::Events, LeaseRow { holder: cairn_core::SessionId(5), since: LogIndex(6) });
    let rules = vec![NotificationRule {
        id: "new".into(),
        form: NotificationForm::Topic,
        arn: "arn:cairn:sns::hook:webhook".into(),
        target: "hook".into(),
        events: vec!["s3:ObjectCreated:*".into()],
        prefix: Some("a/".into()),
        suffix: Some(".jpg".into()),
    }];
    let closed = ConsumerRow { rules: Rules::Notification(rules.clone()), closed: Some(LATER), ..consumer() };
    on.row("consumer_closed", &(BUCKET, "hook".to_owned()), ConsumerRow { comparison: None, ..closed });
    for (name, config) in [
        ("bucket_config_notification", BucketConfig::Notification(rules)),
        ("bucket_config_replica_markers", BucketConfig::ReplicaMarkers(vec![MARKER])),
        ("bucket_config_compression", BucketConfig::Compression(BucketCompression { includes_encrypted: true })),
        ("bucket_config_replication", BucketConfig::Replication(replication())),
    ] {
        on.row(name, &(BUCKET, config.kind()), BucketConfigRow { config });
    }
    let history = HistoryRow { consumed: Some(LATER), listened: Some(TIME), ..HistoryRow::new(version(), TIME) };
    on.row("history_with_consumers", &BUCKET, history);
    on.row(
        "change_replica",
        &(BUCKET, LATER),
        ChangeRow { event: Event::TagsRemoved, replica: Some(STAMP), ..change() },
    );
    let amended = Origin::Local(Stamp { amended: Some(Amendment { clock: 7, position: LATER }), ..STAMP });
    for (name, origin) in [
        ("object_replica", Origin::Replica(STAMP)),
        ("object_restamped", Origin::Changed(TIME)),
        ("object_amended", amended),
    ] {
        on.row(name, &(BUCKET, key()), ObjectRow { origin: Some(origin), ..object() });
    }
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let on_target = |change| Operation::Target("site".into(), change);
    let on_consumer = |change| Operation::Consumer(BUCKET, "site".into(), change);
    let progress = ConsumerProgress {
        from: version(),
        gap: true,
        delivered: 1,
        bytes: 2,
        succeeded: vec![key()],
        failed: vec![failure()],
        error: Some("timed out".into()),
        retried: Some(LATER),
        comparison: Some(ComparisonStep {
            id: LATER,
            after: Some("a/2".into()),
            compared: 3,
            differences: differences(),
        }),
        ..ConsumerProgress::new(&consumer())
    };
    let (version, conditions) = (VersionChoice::Newest, Conditions { replica: Some(STAMP), ..Conditions::default() });
    vec![
        ("add_target", on_target(TargetChange::Add(target()))),
        ("replace_target", on_target(TargetChange::Replace(LogIndex(9), target()))),
        ("remove_target", on_target(TargetChange::Remove)),
        ("advance_consumer", on_consumer(ConsumerChange::Advance(Box::new(progress)))),
        ("clear_consumer", on_consumer(ConsumerChange::Clear)),
        ("retry_failures", on_consumer(ConsumerChange::RetryFailures)),
        ("start_comparison", on_consumer(ConsumerChange::Compare { repair: true })),
        ("announce_marker", on_consumer(ConsumerChange::AnnounceMarker(TOKEN))),
        ("found_marker", on_consumer(ConsumerChange::FoundMarker { token: Some(TOKEN), is_explained: true })),
        ("compare_locks", on_consumer(ConsumerChange::CompareLocks)),
        ("set_witnesses", on_consumer(ConsumerChange::SetWitnesses(vec![Witness { key: key(), revision: LATER }]))),
        ("lost_witness", on_consumer(ConsumerChange::LostWitness)),
        ("compare_listings", on_consumer(ConsumerChange::CompareListings { repair: true })),
        ("claim_consumer", on_consumer(ConsumerChange::Claim)),
        ("set_replica_uploads", on_consumer(ConsumerChange::SetUploads(uploads()))),
        ("put_replica_marker", Operation::PutReplicaMarker(BUCKET, MARKER, Some(TOKEN))),
        ("listen", Operation::History(BUCKET, HistoryChange::Listen)),
        ("delete_replica", Operation::DeleteObject { bucket: BUCKET, key: key(), version, conditions, bypass: None }),
    ]
}

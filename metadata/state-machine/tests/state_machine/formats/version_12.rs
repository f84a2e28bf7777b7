//! Examples of what state machine version 12 can newly store.

use cairn_core::{BucketId, BucketName, DriveId, LogIndex, NodeId, VersionId, WallTime};
use cairn_state_machine::batch::RELEASE_0_3_VERSION;
use cairn_state_machine::operation::{
    BackupChange, BucketSettings, MigrationChange, Operation, PackChange, Piece, ProfileChange, Received,
    RecoveryStart, RoundChange, RoundStep, SentVersion, StandbyChange,
};
use cairn_state_machine::rows::alert::AlertSettingsRow;
use cairn_state_machine::rows::backup::{
    BackupFailure, BackupFailureKind, BackupProgress, BackupTarget, BucketBackup, LogPoint,
};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow};
use cairn_state_machine::rows::encryption::DefaultEncryption;
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::logging::{BucketLogging, LogKeyFormat};
use cairn_state_machine::rows::manifest::ManifestId;
use cairn_state_machine::rows::migration::{Finding, MigrationProgress, MigrationReportRow};
use cairn_state_machine::rows::object::{Attributes, Content, Etag, ExtentRange};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::role::{RoleEvent, RoleState, SiteRole};
use cairn_state_machine::rows::standby::{Base, Pairing, PeerAddress, PeerRow, Site, SyncReport, Tokens, Tracking};
use cairn_state_machine::rows::topology::DriveLedgerRow;

use super::{Examples, extent, key};

const BUCKET: BucketId = BucketId(9 << 16);

const POINT: LogPoint = LogPoint { index: LogIndex(7), time: WallTime(1) };

fn configs() -> [(&'static str, BucketConfig); 4] {
    let blocked = DefaultEncryption { blocks_customer_keys: Some(true), ..DefaultEncryption::default() };
    let target_name = BucketName::new("logs").unwrap();
    let logging =
        BucketLogging { target: BUCKET, target_name, prefix: "a/".into(), key_format: LogKeyFormat::Unspecified };
    [
        ("bucket_config_blocked_customer_keys", BucketConfig::Encryption(blocked)),
        ("bucket_config_logging_without_format", BucketConfig::Logging(logging)),
        ("bucket_config_acceleration_suspended", BucketConfig::AccelerationSuspended),
        ("bucket_config_mfa_delete_disabled", BucketConfig::MfaDeleteDisabled),
    ]
}

fn alerts() -> AlertSettingsRow {
    AlertSettingsRow {
        changed: LogIndex(9),
        alerts: [("ntfy".into(), vec![1, 2].into())].into(),
        thresholds: [("backup".into(), 60)].into(),
    }
}

const POSITION: VersionId = VersionId { index: LogIndex(12), ordinal: 1 };
const BASE: Base = Base { local: LogIndex(7), peer: LogIndex(8), peer_bucket: BUCKET };

fn peer() -> PeerRow {
    let report = SyncReport::new(WallTime(1), true, Some("a".into()));
    PeerRow {
        address: PeerAddress { url: "https://b".into(), ca_pem: Some("c".into()) },
        encrypted_key: vec![1].into(),
        report,
    }
}

fn standby_operations() -> Vec<(&'static str, Operation)> {
    let state = RoleState { role: SiteRole::Standby, term: 1 };
    let tokens = Tokens { epoch: 2, current: 3, previous: Some(4), has_diverged: false };
    let site = Site {
        pairing: Pairing::Paired,
        state,
        has_odd_terms: false,
        tokens,
        hold: LogIndex(5),
        keep: 6,
        settings_changed: LogIndex(7),
        forced: None,
        handed_over: None,
    };
    let (fence, change) = (site.fence(), |change| Operation::Standby(Box::new(change)));
    let round = |step| {
        let change =
            RoundChange { bucket: BUCKET, attempt: 2, step, extents: Vec::new(), profile: ProfileId::STANDARD };
        Operation::Receive(fence, Received::Round(Box::new(change)))
    };
    let range = ExtentRange { extent: extent(), offset: 0, length: 1 };
    let object = (Attributes::new(1, Etag { md5: [1; 16], parts: None }), Content::Ranges(vec![range]));
    let version = SentVersion {
        id: ForeignId::new("a").ok(),
        modified: WallTime(1),
        writer: None,
        object: Some(Box::new(object)),
    };
    let settings = Box::new(BucketSettings {
        name: BucketName::new("logs").unwrap(),
        owner: "000000000000".into(),
        created: WallTime(1),
        versioning: Versioning::Enabled,
        lock: None,
        quota: None,
        rate_limit: None,
        history: None,
        feed: Some(60),
        configs: vec![BucketConfig::MfaDeleteDisabled],
        is_owner_only: None,
    });
    vec![
        ("standby_pair", change(StandbyChange::Pair(site, peer()))),
        ("standby_accept", change(StandbyChange::Accept(fence, vec![1].into()))),
        ("standby_role", change(StandbyChange::Role(Some(fence), RoleEvent::Peer(state)))),
        ("standby_set_tokens", change(StandbyChange::SetTokens(fence, tokens))),
        ("standby_hold", change(StandbyChange::Hold(fence, LogIndex(9)))),
        ("standby_track", change(StandbyChange::Track(BUCKET))),
        ("standby_untrack", change(StandbyChange::Untrack(BUCKET))),
        ("standby_put_site_key", change(StandbyChange::PutSiteKey("a".into(), vec![1].into()))),
        ("standby_set_keep", change(StandbyChange::SetKeep(60))),
        ("standby_set_address", change(StandbyChange::SetAddress(peer().address))),
        ("standby_report", change(StandbyChange::Report(peer().report))),
        ("standby_remove", change(StandbyChange::Remove)),
        ("receive_setting", Operation::Receive(fence, Received::Setting(Box::new(Operation::SetDefaultHistory(None))))),
        ("receive_revocation", Operation::Receive(fence, Received::RevokeSessions(EntityId(0), WallTime(1)))),
        ("receive_bucket", Operation::Receive(fence, Received::Bucket(settings.clone()))),
        ("round_begin", round(RoundStep::Begin(Some(BASE), "a".into()))),
        ("round_put", round(RoundStep::Put(key(), Some(POSITION), version.clone()))),
        ("round_amend", round(RoundStep::Amend(key(), POSITION, version))),
        ("round_remove", round(RoundStep::Remove(key(), POSITION))),
        ("round_append", round(RoundStep::Append(ManifestId(extent().write), 0, Piece::Range(range)))),
        ("round_finish", round(RoundStep::Finish(BUCKET, LogIndex(9), Some(settings)))),
        ("round_delete", round(RoundStep::Delete)),
        ("round_abandon", round(RoundStep::Abandon)),
    ]
}

pub(super) fn rows(on: &mut impl Examples) {
    on.row("alert_settings", &(), alerts());
    on.row("peer", &(), peer());
    let tracking = Tracking {
        epoch: Some(1),
        base: Some(BASE),
        round: Some(LogIndex(9)),
        unsent: Some(LogIndex(9)),
        locked_until: Some(WallTime(2)),
        ..Tracking::default()
    };
    on.row(
        "history_tracked",
        &BUCKET,
        HistoryRow { tracking: Some(tracking), ..HistoryRow::new(POSITION, WallTime(1)) },
    );
    let bucket = BucketRow::new(BucketName::new("logs").unwrap(), "a".into(), WallTime(1));
    on.row("bucket_in_round", &BUCKET, BucketRow { round: Some(LogIndex(9)), ..bucket });
    for (name, config) in configs() {
        on.row(name, &(BUCKET, config.kind()), BucketConfigRow { config });
    }
    let (generation, began) = (LogIndex(9), WallTime(2));
    let drill =
        RecoveryRow { generation, recovered: POINT, source: "a".into(), began, finished: None, drill: Some(true) };
    on.row("recovery_drill", &(), drill);
    let ledger = DriveLedgerRow { chunks: 1, bytes: 64, abandoned: Some(LogIndex(9)), ..DriveLedgerRow::default() };
    on.row("drive_ledger_abandoned", &DriveId(3), ledger);
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let version = VersionId { index: LogIndex(12), ordinal: 1 };
    let change = ProfileChange::RenameClass { bucket: BUCKET, key: key(), version, class: "STANDARD_IA".into() };
    let failure = Some(BackupFailure::new(WallTime(1), BackupFailureKind::Displaced, "a".into()));
    let progress = BackupProgress { failure, ..BackupProgress::default() };
    let report = BackupChange::Report { target: BackupTarget::External, configured: LogIndex(9), progress };
    let drill =
        RecoveryStart { node: NodeId(4), recovered: POINT, source: "a".into(), began: WallTime(2), drill: Some(true) };
    let findings = vec![("a".into(), Finding::Conflict("why".into()))];
    let advance = MigrationChange::Advance {
        step: version,
        progress: MigrationProgress::default(),
        report: Some(MigrationReportRow { findings }),
        is_complete: false,
    };
    let others = vec![
        ("migration_conflict", Operation::Migration(BUCKET, advance)),
        ("rename_class", Operation::Profile(change)),
        ("backup_report_displaced", Operation::Backup(report)),
        ("begin_drill", Operation::BeginRecovery(drill)),
        ("set_alerts", Operation::SetAlerts(alerts())),
        ("backup_set_bucket", Operation::Backup(BackupChange::SetBucket(BUCKET, BucketBackup::HoldsBackup))),
        ("backup_allow_remote", Operation::Backup(BackupChange::AllowRemote(BUCKET, true))),
        (
            "pack_skip",
            Operation::Backup(BackupChange::Pack { configured: LogIndex(9), change: PackChange::Skip(vec![extent()]) }),
        ),
        (
            "set_location_with_name",
            Operation::SetLocation(cairn_state_machine::operation::Location {
                node: cairn_core::NodeId(11),
                address: Some("10.0.0.1:7000".into()),
                drives: Vec::new(),
                name: Some("cairn-1".into()),
            }),
        ),
        ("abandon_drive", Operation::AbandonDrive(DriveId(3), LogIndex(9))),
    ];
    [others, standby_operations()].concat()
}

#[test]
fn operations_of_version_12_need_no_upgrade() {
    let puts = configs().map(|(name, config)| (name, Operation::PutBucketConfig { id: BUCKET, config }));
    for (name, operation) in operations().into_iter().chain(puts) {
        assert_eq!(operation.min_version(), RELEASE_0_3_VERSION, "{name}");
    }
}

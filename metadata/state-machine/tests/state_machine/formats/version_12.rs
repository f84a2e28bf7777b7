//! Examples of what state machine version 12 can newly store.

use cairn_core::{BucketId, BucketName, DriveId, LogIndex, NodeId, VersionId, WallTime};
use cairn_state_machine::batch::RELEASE_0_3_VERSION;
use cairn_state_machine::operation::{
    BackupChange, MigrationChange, Operation, PackChange, ProfileChange, RecoveryStart,
};
use cairn_state_machine::rows::alert::AlertSettingsRow;
use cairn_state_machine::rows::backup::{
    BackupFailure, BackupFailureKind, BackupProgress, BackupTarget, BucketBackup, LogPoint,
};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow};
use cairn_state_machine::rows::encryption::DefaultEncryption;
use cairn_state_machine::rows::logging::{BucketLogging, LogKeyFormat};
use cairn_state_machine::rows::migration::{Finding, MigrationProgress, MigrationReportRow};
use cairn_state_machine::rows::recovery::RecoveryRow;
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

pub(super) fn rows(on: &mut impl Examples) {
    on.row("alert_settings", &(), alerts());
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
    let failure = Some(BackupFailure::new(WallTime(1), BackupFailureKind::Displaced, "a".into(), RELEASE_0_3_VERSION));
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
    vec![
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
    ]
}

#[test]
fn nothing_new_is_proposed_before_version_12() {
    let puts = configs().map(|(name, config)| (name, Operation::PutBucketConfig { id: BUCKET, config }));
    for (name, operation) in operations().into_iter().chain(puts) {
        assert_eq!(operation.min_version(), RELEASE_0_3_VERSION, "{name}");
    }
}

#[test]
fn conflict_of_a_migration_is_recognizable_in_version_11_in_any_wording() {
    let conflict = Finding::Conflict("new words".into());
    assert_eq!(conflict.clone().stored_in(RELEASE_0_3_VERSION), conflict);
    assert_eq!(conflict.stored_in(RELEASE_0_3_VERSION - 1), Finding::Failed("new words; resolve it by hand".into()));
}

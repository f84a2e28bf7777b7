//! One of each outcome.

use cairn_core::{BucketId, LogIndex, WallTime};
use cairn_state_machine::outcome::{Outcome, QuotaUnit, Rejection};

use super::{upload, version};

#[expect(clippy::too_many_lines, reason = "one example per outcome")]
pub(super) fn every_outcome() -> Vec<(&'static str, Outcome)> {
    let rejected = Outcome::Rejected;
    let mut all = vec![
        ("done", Outcome::Done),
        ("bucket_created", Outcome::BucketCreated(BucketId(9 << 16))),
        (
            "put",
            Outcome::Put { version: version(), null: true, modified: WallTime(1_700_000_000_123), foreign_id: None },
        ),
        ("deleted", Outcome::Deleted { version: Some(version()), null: false, marker: true, foreign_id: None }),
        ("already_bootstrapped", rejected(Rejection::AlreadyBootstrapped)),
        ("not_bootstrapped", rejected(Rejection::NotBootstrapped)),
        ("no_such_bucket", rejected(Rejection::NoSuchBucket)),
        ("bucket_exists", rejected(Rejection::BucketExists { owner: "AKIA".into() })),
        ("bucket_not_empty", rejected(Rejection::BucketNotEmpty)),
        ("name_taken", rejected(Rejection::NameTaken)),
        ("entity_in_use", rejected(Rejection::EntityInUse { by: "its members".into() })),
        ("limit_exceeded", rejected(Rejection::LimitExceeded { what: "access keys".into(), limit: 10 })),
        ("last_root_key", rejected(Rejection::LastRootKey)),
        ("no_such_key", rejected(Rejection::NoSuchKey)),
        ("no_such_version", rejected(Rejection::NoSuchVersion)),
        ("precondition_failed", rejected(Rejection::PreconditionFailed)),
        ("session_ended", rejected(Rejection::SessionEnded)),
        ("stale_write", rejected(Rejection::StaleWrite)),
        ("drive_not_active", rejected(Rejection::DriveNotActive { positions: vec![0, 31] })),
        ("conflict", rejected(Rejection::Conflict)),
        ("too_large", rejected(Rejection::TooLarge)),
        ("malformed", rejected(Rejection::Malformed { reason: "so".into() })),
        ("drive_in_use", rejected(Rejection::DriveInUse { chunks: 1 })),
        ("unknown", rejected(Rejection::Unknown { what: "node".into() })),
        ("not_due", rejected(Rejection::NotDue { until: LogIndex(77) })),
        ("lease_held", rejected(Rejection::LeaseHeld)),
        ("outside_window", rejected(Rejection::OutsideWindow)),
        ("dependency_rejected", rejected(Rejection::DependencyRejected)),
        ("upload_created", Outcome::UploadCreated(upload())),
        ("part_put", Outcome::PartPut { modified: WallTime(1_700_000_000_123) }),
        ("attributes_updated", Outcome::AttributesUpdated { version: version(), null: true, foreign_id: None }),
        ("no_such_upload", rejected(Rejection::NoSuchUpload)),
        ("part_changed", rejected(Rejection::PartChanged { number: 10_000 })),
        ("quarantined", rejected(Rejection::Quarantined)),
        ("too_many_buckets", rejected(Rejection::TooManyBuckets { limit: 100 })),
        ("is_delete_marker", rejected(Rejection::IsDeleteMarker)),
        ("member_added", Outcome::MemberAdded { member: 61 }),
        ("locked", rejected(Rejection::Locked)),
        ("object_lock_not_enabled", rejected(Rejection::ObjectLockNotEnabled)),
        ("remote_data_not_locked", rejected(Rejection::RemoteDataNotLocked)),
        ("versioning_required", rejected(Rejection::VersioningRequired)),
        (
            "user_quota_exceeded",
            rejected(Rejection::EntityQuotaExceeded { account: false, limit: 5, unit: QuotaUnit::Bytes }),
        ),
        ("usage_limit_exceeded", rejected(Rejection::UsageLimitExceeded { of: "user".into() })),
        ("foreign_upload", rejected(Rejection::ForeignUpload)),
        ("quota_exceeded", rejected(Rejection::QuotaExceeded { limit: 5, unit: QuotaUnit::Objects })),
        ("insufficient_capacity", rejected(Rejection::InsufficientCapacity)),
        ("node_in_use", rejected(Rejection::NodeInUse { what: "so".into() })),
        ("unfinished", Outcome::Unfinished),
        ("snapshot_created", Outcome::SnapshotCreated(LogIndex(77))),
        ("job_started", Outcome::JobStarted { bucket: BucketId(9 << 16), id: version() }),
        ("committed", Outcome::Committed { index: LogIndex(77), repeated: true }),
        ("no_history", rejected(Rejection::NoHistory)),
        ("history_expired", rejected(Rejection::HistoryExpired { oldest: LogIndex(77) })),
        ("history_full", rejected(Rejection::HistoryFull { limit: 5 })),
        ("history_quota_exceeded", rejected(Rejection::HistoryQuotaExceeded { account: true, limit: 5 })),
        ("history_in_use", rejected(Rejection::HistoryInUse)),
        ("administrator_required", rejected(Rejection::AdministratorRequired { action: "so".into() })),
        ("job_running", rejected(Rejection::JobRunning)),
        ("bucket_filling", rejected(Rejection::BucketFilling)),
        ("migrating", rejected(Rejection::Migrating)),
        ("not_migrating", rejected(Rejection::NotMigrating)),
        ("member_rejected", rejected(Rejection::MemberRejected { member: 2 })),
        ("token_reused", rejected(Rejection::TokenReused)),
        ("target_unavailable", rejected(Rejection::TargetUnavailable { name: "hook".into() })),
        ("target_unsuitable", rejected(Rejection::TargetUnsuitable { name: "site".into(), reason: "so".into() })),
        ("superseded", rejected(Rejection::Superseded)),
        ("comparison_running", rejected(Rejection::ComparisonRunning)),
    ];
    all.extend(super::foreign_ids::outcomes());
    all
}

//! One of each outcome.

use cairn_core::{BucketId, LogIndex, WallTime};

use super::{upload, version};
use crate::outcome::{Outcome, QuotaUnit, Rejection};

pub(super) fn every_outcome() -> Vec<(&'static str, Outcome)> {
    let rejected = Outcome::Rejected;
    vec![
        ("done", Outcome::Done),
        ("bucket_created", Outcome::BucketCreated(BucketId(9 << 16))),
        ("put", Outcome::Put { version: version(), null: true, modified: WallTime(1_700_000_000_123) }),
        ("deleted", Outcome::Deleted { version: Some(version()), null: false, marker: true }),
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
        ("attributes_updated", Outcome::AttributesUpdated { version: version(), null: true }),
        ("no_such_upload", rejected(Rejection::NoSuchUpload)),
        ("part_changed", rejected(Rejection::PartChanged { number: 10_000 })),
        ("quarantined", rejected(Rejection::Quarantined)),
        ("too_many_buckets", rejected(Rejection::TooManyBuckets { limit: 100 })),
        ("is_delete_marker", rejected(Rejection::IsDeleteMarker)),
        ("member_added", Outcome::MemberAdded { member: 61 }),
        ("locked", rejected(Rejection::Locked)),
        ("object_lock_not_enabled", rejected(Rejection::ObjectLockNotEnabled)),
        ("versioning_required", rejected(Rejection::VersioningRequired)),
        (
            "user_quota_exceeded",
            rejected(Rejection::EntityQuotaExceeded { account: false, limit: 5, unit: QuotaUnit::Bytes }),
        ),
        ("foreign_upload", rejected(Rejection::ForeignUpload)),
        ("quota_exceeded", rejected(Rejection::QuotaExceeded { limit: 5, unit: QuotaUnit::Objects })),
        ("insufficient_capacity", rejected(Rejection::InsufficientCapacity)),
        ("node_in_use", rejected(Rejection::NodeInUse { what: "so".into() })),
    ]
}

//! One of each outcome.

use cairn_core::{BucketId, LogIndex, WallTime};

use super::{upload, version};
use crate::outcome::{Outcome, QuotaUnit, Refusal};

pub(super) fn every_outcome() -> Vec<(&'static str, Outcome)> {
    let refused = Outcome::Refused;
    vec![
        ("done", Outcome::Done),
        ("bucket_created", Outcome::BucketCreated(BucketId(9 << 16))),
        ("put", Outcome::Put { version: version(), null: true, modified: WallTime(1_700_000_000_123) }),
        ("deleted", Outcome::Deleted { version: Some(version()), null: false, marker: true }),
        ("already_bootstrapped", refused(Refusal::AlreadyFormed)),
        ("not_bootstrapped", refused(Refusal::NotFormed)),
        ("no_such_bucket", refused(Refusal::NoSuchBucket)),
        ("bucket_exists", refused(Refusal::BucketExists { owner: "AKIA".into() })),
        ("bucket_not_empty", refused(Refusal::BucketNotEmpty)),
        ("no_such_key", refused(Refusal::NoSuchKey)),
        ("no_such_version", refused(Refusal::NoSuchVersion)),
        ("precondition_failed", refused(Refusal::PreconditionFailed)),
        ("session_ended", refused(Refusal::SessionEnded)),
        ("stale_write", refused(Refusal::StaleWrite)),
        ("drive_not_active", refused(Refusal::PlaceAnew { positions: vec![0, 31] })),
        ("conflict", refused(Refusal::Changed)),
        ("too_large", refused(Refusal::TooLarge)),
        ("malformed", refused(Refusal::Malformed { reason: "so".into() })),
        ("drive_in_use", refused(Refusal::DriveInUse { chunks: 1 })),
        ("unknown", refused(Refusal::Unknown { what: "node".into() })),
        ("not_due", refused(Refusal::NotDue { until: LogIndex(77) })),
        ("lease_held", refused(Refusal::LeaseHeld)),
        ("outside_window", refused(Refusal::OutsideWindow)),
        ("dependency_rejected", refused(Refusal::Depends)),
        ("upload_created", Outcome::UploadCreated(upload())),
        ("part_put", Outcome::PartPut { modified: WallTime(1_700_000_000_123) }),
        ("attributes_updated", Outcome::Amended { version: version(), null: true }),
        ("no_such_upload", refused(Refusal::NoSuchUpload)),
        ("part_changed", refused(Refusal::PartChanged { number: 10_000 })),
        ("quarantined", refused(Refusal::Quarantined)),
        ("too_many_buckets", refused(Refusal::TooManyBuckets { limit: 100 })),
        ("is_delete_marker", refused(Refusal::Marker)),
        ("member_added", Outcome::Admitted { member: 61 }),
        ("locked", refused(Refusal::Locked)),
        ("object_lock_not_enabled", refused(Refusal::NoLock)),
        ("versioning_required", refused(Refusal::VersioningRequired)),
        ("quota_exceeded", refused(Refusal::QuotaExceeded { most: 5, unit: QuotaUnit::Objects })),
        ("insufficient_capacity", refused(Refusal::InsufficientCapacity)),
        ("node_in_use", refused(Refusal::NodeInUse { what: "so".into() })),
    ]
}

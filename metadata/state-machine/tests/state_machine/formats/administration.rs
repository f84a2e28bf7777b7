//! Examples of guards, quotas and node administration.

use cairn_core::{BucketId, DriveId, LogIndex, NodeId, ObjectKey};
use cairn_state_machine::operation::{Guard, Location, ObjectGuard, Operation, VersionChoice};
use cairn_state_machine::rows::bucket::Quota;
use cairn_state_machine::rows::owner::OwnerRow;

use super::{Examples, limits};

pub(super) fn rows(on: &mut impl Examples) {
    on.row("owner", &"AKIA".to_owned(), OwnerRow { buckets: 3, bucket_limit: Some(100) });
    limits::rows(on);
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let object = Some(Box::new(ObjectGuard::new(ObjectKey::new("k").unwrap(), VersionChoice::Newest, true, None)));
    let guard = Guard {
        decided_at: LogIndex(40),
        access_key: Some("AKIA".into()),
        bucket: Some(BucketId(9 << 16)),
        object,
        entities: vec![cairn_state_machine::rows::identity::EntityId(0)],
    };
    let mut operations = vec![
        ("guarded", guard.protect(Operation::DeleteBucket { id: BucketId(9 << 16) })),
        ("set_quota", Operation::SetQuota(BucketId(9 << 16), Quota { bytes: Some(1 << 40), objects: None })),
        ("set_bucket_limit", Operation::SetBucketLimit("AKIA".into(), Some(100))),
        ("remove_node", Operation::RemoveNode(NodeId(11))),
        ("record_takeover", Operation::RecordTakeover(super::migration::prune_progress().digests)),
        ("set_leader_zone", Operation::SetLeaderZone(Some("east".into()))),
        ("set_zone", Operation::SetZone(NodeId(11), "east".into())),
        ("report_full", Operation::ReportFull(NodeId(11), true)),
        ("set_voter_eligibility", Operation::SetVoterEligibility(NodeId(11), false)),
        (
            "set_location",
            Operation::SetLocation(Location {
                node: NodeId(11),
                name: None,
                address: Some("10.0.0.1:7000".into()),
                drives: vec![(DriveId(1), "/mnt/a".into())],
            }),
        ),
    ];
    operations.extend(limits::operations());
    operations
}

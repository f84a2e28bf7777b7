//! Converts memberships between openraft's types and the stored format.

use std::collections::{BTreeMap, BTreeSet};

use super::format::{Member, MembershipRecord, Position};
use super::type_config::{LogId, Membership, StoredMembership, Voter};

pub(super) fn to_record(membership: &Membership) -> MembershipRecord {
    let voters = membership.get_joint_config().iter().map(|set| set.iter().copied().collect()).collect();
    let members = membership.nodes().map(|(&id, voter)| Member { id, node: voter.node }).collect();
    MembershipRecord { voters, members }
}

pub(super) fn from_record(record: &MembershipRecord) -> Membership {
    let voters: Vec<BTreeSet<u64>> = record.voters.iter().map(|set| set.iter().copied().collect()).collect();
    let members: BTreeMap<u64, Voter> =
        record.members.iter().map(|member| (member.id, Voter { node: member.node })).collect();
    Membership::new(voters, members).expect("the membership was validated when it was decoded")
}

/// The newest applied membership, in openraft's form.
pub(super) fn stored(record: Option<&(Position, MembershipRecord)>) -> StoredMembership {
    match record {
        Some((position, membership)) => StoredMembership::new(Some(LogId::from(*position)), from_record(membership)),
        None => StoredMembership::default(),
    }
}

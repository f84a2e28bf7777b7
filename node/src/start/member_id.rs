//! Obtains a Raft member id for a starting node, or checks that the one on its drives is still valid.

use std::time::Duration;

use cairn_storage_node::RaftMember;
use cairn_storage_node::member_record::MemberStage;

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::peers::PeerNetwork;
use crate::peers::registration::{self, RegistrationError, RegistrationRequest};
use crate::start::member::{MEMBERSHIP_CHECK_INTERVAL, RETRY_INTERVAL};

/// Timeout for the membership check before Raft starts. It is short because the other nodes may need this one for their
/// quorum; the check is repeated later.
const FIRST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Makes sure that `identity` has a member id. If the cluster has removed that member, returns the id that it has assigned instead.
pub(super) async fn resolve_member_id(
    identity: &mut RaftIdentity,
    locked: &LockedDrives,
    peers: &PeerNetwork,
    registration_request: &RegistrationRequest,
    form: bool,
) -> anyhow::Result<Option<u64>> {
    let membership = match identity.membership() {
        // Never bootstrap on drives that are already `Formed`. If those have no membership, they belonged to a storage-only node,
        // so the cluster exists.
        None if form && !locked.is_formed() && locked.generation() == 0 => {
            // Try to register first: the cluster may exist, and this node may have lost its drives. It must not
            // bootstrap a second time.
            match registration::request(&peers.pool, &peers.addresses(), registration_request).await {
                Ok(member) => identity.join(locked, member),
                // A node of a recovered cluster has refused the connection. Wait here until the caller restarts this node.
                Err(RegistrationError::Unavailable(_)) if peers.recovery.is_superseded() => {
                    std::future::pending().await
                }
                Err(RegistrationError::Unavailable(_)) => identity.bootstrap(locked),
                Err(error @ RegistrationError::Rejected(_)) => Err(error.into()),
            }
        }
        None => {
            let member = register(peers, registration_request).await?;
            identity.join(locked, member)
        }
        Some(known) if known.stage == MemberStage::Founding => Ok(known),
        Some(known) => {
            let check = RegistrationRequest { member: Some(known.member), ..registration_request.clone() };
            let addresses = peers.addresses();
            match tokio::time::timeout(FIRST_CHECK_TIMEOUT, registration::request(&peers.pool, &addresses, &check))
                .await
            {
                Ok(Ok(member)) if member == known.member => Ok(known),
                Ok(Ok(member)) => return Ok(Some(member)),
                // Continue with the known id if no member responds: when all nodes start at once, none can respond yet.
                Ok(Err(RegistrationError::Unavailable(_))) | Err(_) => Ok(known),
                Ok(Err(error @ RegistrationError::Rejected(_))) => Err(error.into()),
            }
        }
    };
    membership.map(|_| None)
}

/// Retries the registration until a member decides.
pub(super) async fn register(peers: &PeerNetwork, registration_request: &RegistrationRequest) -> anyhow::Result<u64> {
    peers.recovery.set_without_log();
    let mut last = String::new();
    loop {
        match registration::request(&peers.pool, &peers.addresses(), registration_request).await {
            Ok(member) => return Ok(member),
            Err(RegistrationError::Unavailable(reason)) => {
                if reason != last {
                    tracing::info!(reason, "waiting for the cluster to admit this node");
                    last = reason;
                }
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Completes with a new member id when the cluster reports that the current one is no longer valid.
pub(super) async fn wait_for_new_id(
    peers: &PeerNetwork,
    registration_request: &RegistrationRequest,
    membership: RaftMember,
) -> anyhow::Result<u64> {
    let check = RegistrationRequest { member: Some(membership.member), ..registration_request.clone() };
    loop {
        tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        match registration::request(&peers.pool, &peers.addresses(), &check).await {
            Ok(member) if member == membership.member => {}
            Ok(member) => return Ok(member),
            Err(RegistrationError::Unavailable(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

//! Member registration. A node asks any member of the cluster to register it and assign it a Raft member id. A
//! restarting node uses the same request to check that its id is still valid.
//!
//! ```text
//! node (its id, if any, and its drives) --> any member --> RegisterNode, AddMember --> the id to use
//! ```

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, Class, Pool, ServiceId, Target};
use cairn_core::{DriveId, NodeId};
use cairn_metadata::Client;
use cairn_repair::scan::drive_states;
use cairn_state_machine::operation::NewDrive;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::topology::{DriveRow, NodeRow, VoterRow};
use cairn_state_machine::{Operation, Row, STATE_MACHINE_VERSION_MIN};
use minicbor::{Decode, Encode};

use crate::drives::registry::{DriveRegistry as _, RegistryError, Selection};
use crate::peers::node_info;
use crate::peers::rpc::REGISTER;

/// Why a node that was removed is refused.
pub const REMOVED: &str = "it was removed from the cluster: to add it again, give it empty drives";

const OUTDATED_PEER: &str = "runs a release before 0.3.0, which cannot be in one cluster with this release: upgrade it to 0.3.0 first, as \
    docs/how-to/upgrade.md describes";

/// Long enough to commit a log entry and a membership change.
const TIMEOUT: Duration = Duration::from_secs(12);

/// Enough for a node with dozens of drives and their paths.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegistrationRequest {
    #[n(0)]
    pub node: NodeId,
    /// The current member id, if the node has one.
    #[n(1)]
    pub member: Option<u64>,
    #[n(2)]
    pub zone: String,
    /// The node's drives. Empty if it has no storage role.
    #[n(3)]
    pub drives: Vec<NewDrive>,
    /// The newest state machine version that the node supports.
    #[n(4)]
    pub version_max: u8,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
enum RegistrationResponse {
    #[n(0)]
    Member(#[n(0)] u64),
    #[n(1)]
    Unavailable(#[n(0)] String),
    #[n(2)]
    Rejected(#[n(0)] String),
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum RegistrationError {
    /// No member could process the request. Retry.
    #[error("no node of the cluster could register this node: {0}")]
    Unavailable(String),
    /// The cluster refused the node. An operator must intervene.
    #[error("the cluster refused to admit this node: {0}")]
    Rejected(String),
}

/// Tries each address once, until one member decides. The returned id is committed in the log.
pub async fn request(
    pool: &Pool,
    addresses: &[SocketAddr],
    registration: &RegistrationRequest,
) -> Result<u64, RegistrationError> {
    let is_new = registration.member.is_none();
    let registration = minicbor::to_vec(registration).expect("encoding to memory cannot fail");
    let mut last = RegistrationError::Unavailable("no other node is known".to_owned());
    for &address in addresses {
        if is_new {
            match node_info::request(pool, address).await {
                // An outdated cluster would register this node, and then send entries that the node cannot apply.
                Ok(info) if info.version_max < STATE_MACHINE_VERSION_MIN => {
                    return Err(RegistrationError::Rejected(format!("{address} {OUTDATED_PEER}")));
                }
                Ok(_) => {}
                Err(error) => {
                    last = RegistrationError::Unavailable(format!("{address}: {error}"));
                    continue;
                }
            }
        }
        let call = Call::new(ServiceId::CONTROL, REGISTER, registration.clone());
        let response = match pool.call(Target::Address(address), Class::Control, call, TIMEOUT).await {
            Ok(reply) => minicbor::decode(&reply.head).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        last = match response {
            Ok(RegistrationResponse::Member(member)) => return Ok(member),
            Ok(RegistrationResponse::Rejected(reason)) => return Err(RegistrationError::Rejected(reason)),
            Ok(RegistrationResponse::Unavailable(reason)) | Err(reason) => {
                RegistrationError::Unavailable(format!("{address}: {reason}"))
            }
        };
    }
    Err(last)
}

/// The server side. It declines requests until the metadata is ready.
#[derive(Debug, Default)]
pub struct RegistrationService(OnceLock<Client>);

impl RegistrationService {
    /// Starts serving, with this metadata session.
    pub fn serve(&self, client: Client) {
        assert!(self.0.set(client).is_ok(), "the client is already set");
    }

    pub async fn handle(&self, request: Request) -> Result<Reply, ServiceError> {
        let client = self.0.get().ok_or(Declined::NotReady)?;
        if request.head.len() > REQUEST_BYTES_MAX {
            return Err(Declined::InvalidArguments.into());
        }
        let registration: RegistrationRequest =
            minicbor::decode(&request.head).map_err(|_| Declined::InvalidArguments)?;
        // The sender is authenticated and may register only itself.
        if registration.node != request.from {
            return Err(Declined::InvalidArguments.into());
        }
        let response = match register_member(client, registration).await {
            Ok(member) => RegistrationResponse::Member(member),
            Err(RegistryError::Unavailable(reason)) => RegistrationResponse::Unavailable(reason),
            Err(RegistryError::Rejected(reason)) => RegistrationResponse::Rejected(reason),
        };
        Ok(Reply::head(minicbor::to_vec(&response).expect("encoding to memory cannot fail")))
    }
}

/// Registers the node, and returns its member id: the one that it has if that is still valid, or else a new one.
async fn register_member(client: &Client, registration: RegistrationRequest) -> Result<u64, RegistryError> {
    let (node, member) = (registration.node, registration.member);
    register_node(client, registration).await?;
    if let Some(member) = member {
        let view = client.read().await.map_err(RegistryError::unavailable)?;
        let is_recorded = VoterRow::get(&view, &member).map_err(RegistryError::unavailable)?.is_some();
        drop(view);
        if is_recorded && !client.finish_removal(member).await.map_err(RegistryError::unavailable)? {
            return Ok(member);
        }
    }
    client.admit(node).await.map_err(RegistryError::unavailable)
}

/// Records a node and its new drives. Idempotent.
pub async fn register_node(client: &Client, registration: RegistrationRequest) -> Result<(), RegistryError> {
    let RegistrationRequest { node, zone, drives, version_max, .. } = registration;
    if version_max < STATE_MACHINE_VERSION_MIN {
        return Err(RegistryError::Rejected(format!("it {OUTDATED_PEER}")));
    }
    let rows = client.select(Selection::new(node, drives.iter().map(|drive| drive.id))).await?;
    // `read_stale` is safe here: `select` was a linearizable read, so the local rows are current.
    let cluster = ClusterRow::get(&client.read_stale(), &()).map_err(RegistryError::unavailable)?;
    if let Some(version) = cluster.map(|cluster| cluster.machine_version).filter(|version| *version > version_max) {
        return Err(RegistryError::Rejected(format!(
            "the cluster uses state machine version {version}, but this node supports only up to {version_max}; upgrade this node"
        )));
    }
    let known = drive_states(&rows).map_err(RegistryError::unavailable)?;
    let registered = NodeRow::get(&rows, &node).map_err(RegistryError::unavailable)?.is_some();
    if !registered && drives.iter().any(|drive| known.contains_key(&drive.id)) {
        return Err(RegistryError::Rejected(REMOVED.to_owned()));
    }
    if let Some(reason) = drives.iter().find_map(|drive| ownership_conflict(node, drive.id, known.get(&drive.id)?)) {
        return Err(RegistryError::Rejected(reason));
    }
    // Register only the new drives. If a known drive was declared lost while the node was down, the repair leader returns it to
    // service.
    let drives = drives.into_iter().filter(|drive| !known.contains_key(&drive.id)).collect();
    client.commit(vec![Operation::RegisterNode { node, zone, drives }]).await
}

/// The reason why this node cannot register the drive, if there is one.
fn ownership_conflict(node: NodeId, drive: DriveId, row: &DriveRow) -> Option<String> {
    // A removed drive is no reason to refuse its node: the node may have other drives, and its log may be stored only
    // on this one.
    (row.node != node).then(|| format!("drive {drive} belongs to node {}", row.node))
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};
    use cairn_state_machine::rows::topology::DriveState;

    use super::*;

    #[test]
    fn drive_can_be_registered_only_by_its_owner() {
        let row = |node, state| DriveRow {
            node: NodeId(node),
            weight: 1,
            state,
            since: LogIndex(1),
            changed: WallTime(0),
            label: String::new(),
            class: None,
        };
        for state in [DriveState::Active, DriveState::Draining, DriveState::Lost, DriveState::Removed] {
            assert_eq!(ownership_conflict(NodeId(1), DriveId(7), &row(1, state)), None, "{state:?}");
        }
        assert!(ownership_conflict(NodeId(2), DriveId(7), &row(1, DriveState::Active)).is_some());
    }
}

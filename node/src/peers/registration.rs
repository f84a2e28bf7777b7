//! Member registration. A node asks any member of the cluster to register it and assign it a Raft member id. A
//! restarting node uses the same request to check that its id is still valid.
//!
//! ```text
//! node (its id, if any, and its drives) --> any member --> RegisterNode, AdmitMember --> the id to use
//! ```

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_cluster::service::{Declined, Failure, Reply, Request};
use cairn_cluster::{Call, Class, Pool, ServiceId, Target};
use cairn_core::{DriveId, NodeId};
use cairn_metadata::Client;
use cairn_repair::census::drive_states;
use cairn_state_machine::operation::NewDrive;
use cairn_state_machine::rows::topology::{DriveRow, NodeRow, VoterRow};
use cairn_state_machine::{Operation, Outcome, Row};
use minicbor::{Decode, Encode};

use crate::peers::rpc::ENLIST;

/// Long enough to commit a log entry and a membership change.
const PATIENCE: Duration = Duration::from_secs(12);

/// Enough for a node with dozens of drives and their paths.
const QUESTION_BYTES_MAX: usize = 64 * 1024;

/// A registration request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Question {
    #[n(0)]
    pub node: NodeId,
    /// The current member id, if the node has one.
    #[n(1)]
    pub member: Option<u64>,
    /// The failure domain.
    #[n(2)]
    pub zone: String,
    /// The node's drives. Empty if it has no storage role.
    #[n(3)]
    pub drives: Vec<NewDrive>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
enum Told {
    /// The member id to use.
    #[n(0)]
    Member(#[n(0)] u64),
    /// The metadata is temporarily unavailable.
    #[n(1)]
    Unavailable(#[n(0)] String),
    /// The node is not admitted.
    #[n(2)]
    Refused(#[n(0)] String),
}

/// A registration failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum EnlistError {
    /// No member could process the request. Retry.
    #[error("no node of the cluster could register this node: {0}")]
    Unavailable(String),
    /// The cluster refused the node. An operator must intervene.
    #[error("the cluster refused to admit this node: {0}")]
    Refused(String),
}

/// Tries each address once, until one member decides. The returned id is committed in the log.
pub async fn ask(pool: &Pool, addresses: &[SocketAddr], question: &Question) -> Result<u64, EnlistError> {
    let question = minicbor::to_vec(question).expect("encoding to memory cannot fail");
    let mut last = EnlistError::Unavailable("no other node is known".to_owned());
    for &address in addresses {
        let call = Call::new(ServiceId::CONTROL, ENLIST, question.clone());
        let told = match pool.call(Target::At(address), Class::Control, call, PATIENCE).await {
            Ok(answer) => minicbor::decode(&answer.head).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        last = match told {
            Ok(Told::Member(member)) => return Ok(member),
            Ok(Told::Refused(reason)) => return Err(EnlistError::Refused(reason)),
            Ok(Told::Unavailable(reason)) | Err(reason) => EnlistError::Unavailable(format!("{address}: {reason}")),
        };
    }
    Err(last)
}

/// The server side. It declines requests until the metadata is ready.
#[derive(Debug, Default)]
pub struct Enlisting(OnceLock<Client>);

impl Enlisting {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Starts serving, with this metadata session.
    pub fn serve(&self, client: Client) {
        assert!(self.0.set(client).is_ok(), "the client is already set");
    }

    pub async fn answer(&self, request: Request) -> Result<Reply, Failure> {
        let client = self.0.get().ok_or(Declined::NotReady)?;
        if request.head.len() > QUESTION_BYTES_MAX {
            return Err(Declined::NotUnderstood.into());
        }
        let question: Question = minicbor::decode(&request.head).map_err(|_| Declined::NotUnderstood)?;
        // The sender is authenticated and may register only itself.
        if question.node != request.from {
            return Err(Declined::NotUnderstood.into());
        }
        let told = enlist(client, question).await.unwrap_or_else(Told::Unavailable);
        Ok(Reply::head(minicbor::to_vec(&told).expect("encoding to memory cannot fail")))
    }
}

async fn enlist(client: &Client, question: Question) -> Result<Told, String> {
    let Question { node, member, zone, drives } = question;
    let view = client.read().await.map_err(|error| error.to_string())?;
    let known = drive_states(&view).map_err(|error| error.to_string())?;
    let stands = match member {
        Some(member) => VoterRow::get(&view, &member).map_err(|error| error.to_string())?.is_some(),
        None => false,
    };
    let registered = NodeRow::get(&view, &node).map_err(|error| error.to_string())?.is_some();
    drop(view);
    if !registered && drives.iter().any(|drive| known.contains_key(&drive.id)) {
        return Ok(Told::Refused("it was removed from the cluster: to add it again, give it empty drives".to_owned()));
    }
    if let Some(reason) = drives.iter().find_map(|drive| cannot_come(node, drive.id, known.get(&drive.id)?)) {
        return Ok(Told::Refused(reason));
    }
    // Drives that were declared lost while the node was down are returned to service by the repair coordinator.
    let drives = drives.into_iter().filter(|drive| !known.contains_key(&drive.id)).collect();
    let register = Operation::RegisterNode { node, zone, drives };
    match client.propose(vec![register]).await.map_err(|error| error.to_string())?.first() {
        Some(Outcome::Done) => {}
        Some(Outcome::Refused(refusal)) => return Ok(Told::Refused(refusal.to_string())),
        other => return Err(format!("unexpected outcome of the node registration: {other:?}")),
    }
    match member.filter(|_| stands) {
        Some(member) => Ok(Told::Member(member)),
        None => client.admit(node).await.map(Told::Member).map_err(|error| error.to_string()),
    }
}

/// The reason why this node cannot register the drive, if there is one.
fn cannot_come(node: NodeId, drive: DriveId, row: &DriveRow) -> Option<String> {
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
        };
        for state in [DriveState::Active, DriveState::Draining, DriveState::Lost, DriveState::Removed] {
            assert_eq!(cannot_come(NodeId(1), DriveId(7), &row(1, state)), None, "{state:?}");
        }
        assert!(cannot_come(NodeId(2), DriveId(7), &row(1, DriveState::Active)).is_some());
    }
}

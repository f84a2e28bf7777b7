//! The RPCs by which a storage-only node uses the metadata of a Raft member (`docs/design/cluster.md#members-and-voters`).
//!
//! ```text
//! register   remove the Raft members that the node still has, then record it and its drives
//! select     copy the rows of its drives
//! commit     change its own drives and its address
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, Class, Liveness, Members, Method, Pool, Service, ServiceId};
use cairn_core::ChunkName;
use cairn_core::lock::Mutex;
use cairn_core::{DriveId, NodeId, watch};
use cairn_metadata::{Client, MetadataNode};
use cairn_repair::scan::damage::DamageReport;
use cairn_state_machine::operation::ProfileChange;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{MapRows, Operation, Row, RowError, RowSource};
use futures::future::BoxFuture;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::control::voters;
use crate::drives::registry::{DriveRegistry, RegistryError, Selection};
use crate::peers::registration::{self, RegistrationRequest};
use crate::peers::repair::WireReport;
use crate::peers::rpc::{COMMIT_DRIVES, REGISTER_STORAGE, RELAY_DAMAGE, SELECT_DRIVES};
use crate::peers::view::ClusterView;
use cairn_admin_api::format::counted;

/// Longer than a member waits for a quorum, so that the member's own error arrives before this timeout.
const TIMEOUT: Duration = Duration::from_secs(12);

/// The members that one request tries.
const ATTEMPTS_MAX: usize = 3;

/// Enough for the most drives of a node, with the longest paths.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The client side. It keeps using one member until that fails.
#[derive(Debug)]
pub struct RemoteRegistry {
    pool: Arc<Pool>,
    members: watch::Receiver<Arc<Members>>,
    /// The member that responded last, or the one that follows a member that has failed.
    current: Mutex<Option<SocketAddr>>,
}

impl RemoteRegistry {
    pub fn new(pool: Arc<Pool>, members: watch::Receiver<Arc<Members>>) -> Self {
        Self { current: Mutex::default(), pool, members }
    }

    /// After success, the node is registered and is not a Raft member, so its operation log is no longer needed.
    pub async fn register(&self, request: &RegistrationRequest) -> Result<(), RegistryError> {
        self.call(REGISTER_STORAGE, encode(request), ATTEMPTS_MAX).await.map(|(_, done)| done)
    }

    /// Passes damage on to the repair leader. Returns the member that took it, and the chunks that the metadata still references.
    pub async fn relay_damage(
        &self,
        reports: Vec<DamageReport>,
    ) -> Result<(SocketAddr, Vec<ChunkName>), RegistryError> {
        let request = encode(Vec::from_iter(reports.into_iter().map(WireReport::from)));
        let (member, referenced): (_, Vec<WireReport>) = self.call(RELAY_DAMAGE, request, ATTEMPTS_MAX).await?;
        Ok((member, referenced.into_iter().map(|report| DamageReport::from(report).chunk).collect()))
    }

    async fn call<R: for<'b> Decode<'b, ()>>(
        &self,
        method: Method,
        head: Bytes,
        attempts: usize,
    ) -> Result<(SocketAddr, R), RegistryError> {
        let members = self.members.borrow().clone();
        let alive = members.with_liveness(Liveness::Alive).filter_map(|member| member.info.as_ref());
        let addresses: Vec<_> = alive.filter(|info| info.member.is_some()).map(|info| info.address).collect();
        let mut last = "no node with metadata is reachable".to_owned();
        let current = *self.current.lock();
        // Without a current member, start at the node id, so that nodes choose different ones.
        let first = addresses.iter().position(|it| Some(*it) == current).unwrap_or(self.pool.node().0 as usize);
        for attempt in 0..attempts.min(addresses.len()) {
            let index = first % addresses.len() + attempt;
            let [address, next] = [index, index + 1].map(|index| addresses[index % addresses.len()]);
            let call = Call::new(ServiceId::CONTROL, method, head.clone());
            let reply = self.pool.call(cairn_cluster::Target::Address(address), Class::Control, call, TIMEOUT).await;
            let reason = match reply.map(|reply| minicbor::decode::<Result<R, RegistryError>>(&reply.head)) {
                Ok(Ok(Err(RegistryError::Unavailable(reason)))) => reason,
                Ok(Ok(decided)) => {
                    *self.current.lock() = Some(address);
                    return Ok((address, decided?));
                }
                Ok(Err(error)) => format!("invalid response: {error}"),
                Err(error) => error.to_string(),
            };
            last = format!("{address}: {reason}");
            *self.current.lock() = Some(next);
        }
        Err(RegistryError::Unavailable(last))
    }
}

#[async_trait::async_trait]
impl DriveRegistry for RemoteRegistry {
    async fn select(&self, selection: Selection) -> Result<MapRows, RegistryError> {
        let (_, rows) = self.call::<Vec<(ByteVec, ByteVec)>>(SELECT_DRIVES, encode(selection), ATTEMPTS_MAX).await?;
        Ok(MapRows(rows.into_iter().map(|(key, value)| (Vec::from(key).into(), Vec::from(value).into())).collect()))
    }

    /// Tries only one member. If the first attempt was committed but its reply lost, a retry would be rejected as a conflict.
    async fn commit(&self, operations: Vec<Operation>) -> Result<(), RegistryError> {
        self.call(COMMIT_DRIVES, encode(operations), 1).await.map(|(_, done)| done)
    }
}

fn encode(value: impl Encode<()>) -> Bytes {
    minicbor::to_vec(value).expect("encoding to memory cannot fail").into()
}

fn decode<'b, T: Decode<'b, ()>>(request: &'b Request) -> Result<T, Declined> {
    let head = Some(&request.head).filter(|head| head.len() <= REQUEST_BYTES_MAX);
    head.and_then(|head| minicbor::decode(head).ok()).ok_or(Declined::InvalidArguments)
}

/// The server side, on every Raft member.
#[derive(Debug)]
pub struct StorageNodeService {
    pub client: Client,
    pub raft: MetadataNode,
    pub cluster: ClusterView,
}

impl StorageNodeService {
    async fn register(&self, request: RegistrationRequest) -> Result<(), RegistryError> {
        self.remove_members(request.node).await?;
        registration::register_node(&self.client, request).await
    }

    /// Removes the node's Raft learners, and returns an error so that the node retries. Succeeds only once a linearizable read
    /// shows that the node has no member left.
    ///
    /// A voter is not removed here. The voter reconciler counts a storage-only node as dead, and promotes a replacement first.
    async fn remove_members(&self, node: NodeId) -> Result<(), RegistryError> {
        let view = self.client.read().await.map_err(RegistryError::unavailable)?;
        let mut ids = voters::member_ids(&view, node).map_err(RegistryError::unavailable)?;
        drop(view);
        let members = self.raft.status().members;
        let own = || members.iter().filter(|member| member.node == node);
        if own().any(|member| member.is_voter) {
            let gossip = self.cluster.members.borrow().clone();
            let targets = voters::target_without(node, &self.client, &members, self.cluster.local, &gossip);
            let (before, after) = targets.map_err(RegistryError::unavailable)?;
            return Err(match after < before {
                true => RegistryError::Rejected(format!(
                    "it is a voter, and no other node can replace it: there would be {} instead of {before}. Its log is \
                     unchanged. Restore its roles, add a node with the role `metadata`, or run `cairn raft rm {node} \
                     --allow-fewer-voters` on another node",
                    counted(after, "voter")
                )),
                false => RegistryError::unavailable("its vote has not moved to another node yet"),
            });
        }
        ids.extend(own().map(|member| member.member));
        for &member in &ids {
            self.client.remove_member(member).await.map_err(RegistryError::unavailable)?;
            tracing::info!(%node, member, "removed the Raft member of a node that is now storage-only");
        }
        if ids.is_empty() { Ok(()) } else { Err(RegistryError::unavailable("it is leaving the Raft group")) }
    }

    async fn select(&self, selection: Selection) -> Result<Vec<(ByteVec, ByteVec)>, RegistryError> {
        let rows = self.client.select(selection).await?;
        Ok(rows.0.into_iter().map(|(key, value)| (key.to_vec().into(), value.to_vec().into())).collect())
    }

    async fn commit(&self, sender: NodeId, operations: Vec<Operation>) -> Result<(), RegistryError> {
        let view = self.client.read().await.map_err(RegistryError::unavailable)?;
        for operation in &operations {
            let is_permitted = match operation {
                Operation::Profile(ProfileChange::SetDriveClass { drive, .. }) => is_added(&view, &operations, *drive),
                _ => is_permitted(&view, sender, operation),
            };
            if !is_permitted.map_err(RegistryError::unavailable)? {
                return Err(RegistryError::Rejected("a storage-only node may change only its own drives".to_owned()));
            }
        }
        drop(view);
        self.client.commit(operations).await
    }
}

/// Whether `operations` register `drive` as a new drive. A node may set the class only of such a drive, which lets a replacement
/// drive take the class of the old one.
fn is_added(rows: &impl RowSource, operations: &[Operation], drive: DriveId) -> Result<bool, RowError> {
    let registers = |operation: &Operation| match operation {
        Operation::RegisterDrives { drives, .. } => drives.iter().any(|new| new.id == drive),
        _ => false,
    };
    Ok(operations.iter().any(registers) && DriveRow::get(rows, &drive)?.is_none())
}

fn is_permitted(rows: &impl RowSource, sender: NodeId, operation: &Operation) -> Result<bool, RowError> {
    Ok(match operation {
        Operation::RegisterDrives { node, .. } => *node == sender,
        Operation::SetLocation(location) => location.node == sender,
        Operation::MoveDrive(change) => change.to == sender,
        Operation::SetDriveState { drive, to: DriveState::Lost, .. } => {
            DriveRow::get(rows, drive)?.is_some_and(|row| row.node == sender)
        }
        _ => false,
    })
}

impl Service for StorageNodeService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        Box::pin(async move {
            let response = match request.method {
                REGISTER_STORAGE => {
                    let registration: RegistrationRequest = decode(&request)?;
                    if registration.node != request.from {
                        return Err(Declined::InvalidArguments.into());
                    }
                    encode(self.register(registration).await)
                }
                SELECT_DRIVES => encode(self.select(decode(&request)?).await),
                COMMIT_DRIVES => encode(self.commit(request.from, decode(&request)?).await),
                _ => return Err(Declined::NoMethod.into()),
            };
            Ok(Reply::head(response))
        })
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::{LogIndex, WallTime};

    use super::*;

    #[test]
    fn storage_only_node_may_change_only_its_own_drives() {
        let (owner, drive, mut rows) = (NodeId(1), DriveId(7), MapRows::default());
        let (from, label) = (DriveState::Active, String::new());
        let row = DriveRow {
            node: owner,
            weight: 1,
            state: from,
            since: LogIndex(1),
            changed: WallTime(0),
            label,
            class: None,
        };
        rows.apply([(DriveRow::key(&drive), Some(Row::encode(&row)))]);
        let senders = |operation| [owner, NodeId(2)].map(|sender| is_permitted(&rows, sender, &operation).unwrap());
        assert_eq!(senders(Operation::SetDriveState { drive, from, to: DriveState::Lost }), [true, false]);
        assert_eq!(senders(Operation::RegisterDrives { node: owner, drives: Vec::new() }), [true, false]);
        assert_eq!(senders(Operation::SetDriveState { drive, from, to: DriveState::Removed }), [false, false]);
        assert_eq!(senders(Operation::RemoveNode(owner)), [false, false]);
    }
}

//! RPCs between the repair leader and the other nodes.
//!
//! The repair leader asks every node whether it is serving client requests, so that repair slows down for clients anywhere in the
//! cluster. Nodes report the damaged chunks that they find to the repair leader. A storage-only node does not know the leader, so
//! any member relays its reports.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, Class, Liveness, Service, ServiceId};
use cairn_core::NodeId;
use cairn_metadata::Client;
use cairn_repair::execute::worker::rewrite::{RewriteReport, RewriteTask};
use cairn_repair::execute::worker::{BatchReport, MoveTask};
use cairn_repair::scan::damage::{DamageRecord, DamageSet, Position};
use cairn_repair::scan::relay::{DamagedChunk, RELAY_CHUNKS_MAX};
use cairn_repair::status::jobs::Amount;
use cairn_repair::throttle::peers::WorkerError;
use cairn_repair::{Leadership, RateLimiter, RepairPeers, StatusTracker};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};

use crate::drives::registry::RegistryError;
use crate::peers::move_chunks;
use crate::peers::rpc::{CLIENT_LATENCY, NODE_INFO, RELAY_DAMAGE, REPORT_DAMAGE};
use crate::peers::view::ClusterView;

/// Whether a node is serving client requests, in the form that release 0.2.0 expects: latency histograms of reads and writes.
/// This release ignores the values, and takes any entry to mean yes.
type ClientReport = [BTreeMap<u16, u64>; 2];

fn client_report(has_clients: bool) -> ClientReport {
    [BTreeMap::from_iter(has_clients.then_some((0, 1))), BTreeMap::new()]
}

/// The nodes are polled every second, so a later response would be stale.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct RepairService {
    /// Reports whether this node is the repair leader.
    pub repair_status: StatusTracker,
    /// Knows whether this node has clients.
    pub repair_limiter: Arc<RateLimiter>,
    pub damage: Arc<DamageSet>,
    pub client: Client,
}

impl RepairService {
    /// Records damage that the sender has confirmed by reading the device. Only the repair leader accepts a report.
    fn record_damage(&self, request: &[u8]) -> Result<Reply, ServiceError> {
        let damaged: Vec<DamagedChunk> = minicbor::decode(request).map_err(|_| Declined::InvalidArguments)?;
        if self.repair_status.leadership() != Leadership::Leading {
            return Err(Declined::NotReady.into());
        }
        for (stripe, position, write, index) in damaged {
            // A full set notes that it is truncated, and the sender repeats its reports later. Refusing the batch would have its
            // known chunks surveyed again with every retry.
            self.damage.record((stripe, position), DamageRecord { write, index });
        }
        Ok(Reply::head(Bytes::new()))
    }

    /// Takes a storage-only node's report. Adds the chunks that the rows still reference to this node's damage set, from which
    /// they are reported to the repair leader, and returns those chunks.
    async fn relay_damage(&self, mut damaged: Vec<DamagedChunk>) -> Result<Vec<DamagedChunk>, RegistryError> {
        let reported = DamageSet::default();
        for &(stripe, position, write, index) in &damaged {
            reported.record((stripe, position), DamageRecord { write, index });
        }
        let view = self.client.read().await.map_err(RegistryError::unavailable)?;
        let referenced = reported.current(&view, view.index()).map_err(RegistryError::unavailable)?;
        // As in `record_damage`, a full set refuses nothing.
        referenced.iter().for_each(|(position, found)| _ = self.damage.record(*position, *found));
        damaged.retain(|&(stripe, position, write, _)| {
            referenced.get(&(stripe, position)).is_some_and(|found| found.write == write)
        });
        Ok(damaged)
    }
}

impl Service for RepairService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        async move {
            let response = match request.method {
                CLIENT_LATENCY => {
                    let cluster: ClientReport =
                        minicbor::decode(&request.head).map_err(|_| Declined::InvalidArguments)?;
                    self.repair_limiter.record_remote_clients(cluster != client_report(false));
                    let Amount { chunks, bytes } = self.repair_status.take_collected();
                    minicbor::to_vec((client_report(self.repair_limiter.has_local_clients()), chunks, bytes))
                }
                REPORT_DAMAGE => return self.record_damage(&request.head),
                RELAY_DAMAGE => {
                    let damaged = minicbor::decode::<Vec<DamagedChunk>>(&request.head).ok();
                    let damaged = damaged.filter(|damaged| damaged.len() <= RELAY_CHUNKS_MAX);
                    minicbor::to_vec(self.relay_damage(damaged.ok_or(Declined::InvalidArguments)?).await)
                }
                _ => return Err(Declined::NoMethod.into()),
            };
            Ok(Reply::head(response.expect("encoding to memory cannot fail")))
        }
        .boxed()
    }
}

impl ClusterView {
    /// Returns whether a node has clients, and the chunks and bytes of garbage that it has collected.
    async fn poll_node(&self, node: NodeId, request: Bytes) -> Option<(ClientReport, u64, u64)> {
        let call = Call::new(ServiceId::CONTROL, CLIENT_LATENCY, request);
        match self.pool.call(node, Class::Control, call, POLL_TIMEOUT).await {
            Ok(response) => minicbor::decode(&response.head).ok(),
            Err(error) => {
                tracing::debug!(%node, %error, "cannot poll a peer for its clients");
                None
            }
        }
    }

    /// Returns whether `node` has recorded the damage. If not, the caller retries.
    async fn report_damage(&self, node: NodeId, damaged: &[(Position, DamageRecord)]) -> bool {
        let chunks = damaged.iter().map(|&((stripe, position), found)| (stripe, position, found.write, found.index));
        let request = minicbor::to_vec(chunks.collect::<Vec<DamagedChunk>>()).expect("encoding to memory cannot fail");
        let call = Call::new(ServiceId::CONTROL, REPORT_DAMAGE, request);
        match self.pool.call(node, Class::Control, call, REPORT_TIMEOUT).await {
            Ok(_) => true,
            Err(error) => {
                let chunks = damaged.len();
                tracing::warn!(%node, %error, chunks, "cannot report damaged chunks to the repair leader; will retry");
                false
            }
        }
    }
}

impl RepairPeers for ClusterView {
    fn poll(&self, has_clients: bool) -> BoxFuture<'_, (bool, Amount)> {
        async move {
            let request =
                Bytes::from(minicbor::to_vec(client_report(has_clients)).expect("encoding to memory cannot fail"));
            let members = self.members.borrow().clone();
            let peers =
                members.0.values().filter(|peer| peer.liveness == Liveness::Alive && peer.node != self.local.node);
            let peers = peers.filter(|peer| !peer.is_storage_only());
            let responses = join_all(peers.map(|peer| self.poll_node(peer.node, request.clone()))).await;
            let (mut found_clients, mut collected) = (false, Amount::default());
            for (report, chunks, bytes) in responses.into_iter().flatten() {
                found_clients |= report != client_report(false);
                collected.add(Amount { chunks, bytes });
            }
            (found_clients, collected)
        }
        .boxed()
    }

    fn report_damage<'a>(&'a self, leader: NodeId, damaged: &'a [(Position, DamageRecord)]) -> BoxFuture<'a, bool> {
        // A local repair leader shares the damage set and needs no report.
        async move { leader == self.local.node || self.report_damage(leader, damaged).await }.boxed()
    }

    fn move_chunks<'a>(
        &'a self,
        node: NodeId,
        tasks: &'a [MoveTask],
    ) -> BoxFuture<'a, Result<BatchReport, WorkerError>> {
        move_chunks::call(&self.pool, self.members.clone(), node, tasks).boxed()
    }

    fn rewrite<'a>(&'a self, node: NodeId, task: &'a RewriteTask) -> BoxFuture<'a, Result<RewriteReport, WorkerError>> {
        move_chunks::rewrite(&self.pool, self.members.clone(), node, task).boxed()
    }

    fn is_reachable(&self, node: NodeId) -> BoxFuture<'_, bool> {
        let call = Call::new(ServiceId::CONTROL, NODE_INFO, Bytes::new());
        async move { self.pool.call(node, Class::Control, call, POLL_TIMEOUT).await.is_ok() }.boxed()
    }
}

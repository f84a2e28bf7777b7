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
use cairn_core::{ChunkName, LogIndex, NodeId, StripeId, WriteId};
use cairn_metadata::Client;
use cairn_repair::execute::worker::rewrite::{RewriteReport, RewriteTask};
use cairn_repair::execute::worker::{BatchReport, MoveTask};
use cairn_repair::scan::damage::{DamageReport, DamageSet, ReportKind, is_referenced};
use cairn_repair::scan::sender::MEMBER_BATCH_MAX;
use cairn_repair::status::jobs::Amount;
use cairn_repair::throttle::peers::WorkerError;
use cairn_repair::{Leadership, RateLimiter, RepairPeers, StatusTracker};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};

use crate::drives::registry::RegistryError;
use crate::peers::rpc::{CLIENT_LATENCY, NODE_INFO, RELAY_DAMAGE, REPORT_DAMAGE};
use crate::peers::view::ClusterView;
use crate::peers::{move_chunks, node_info};

/// Whether a node is serving client requests, in the form that release 0.3.0 expects: two maps that were once latency histograms.
/// Any entry means yes.
type ClientReport = [BTreeMap<u16, u64>; 2];

fn client_report(has_clients: bool) -> ClientReport {
    [BTreeMap::from_iter(has_clients.then_some((0, 1))), BTreeMap::new()]
}

/// A [`DamageReport`] on the wire: the chunk's stripe, position and write, and a number for the kind of the report.
#[derive(Debug, Clone, Copy, minicbor::Encode, minicbor::Decode)]
pub struct WireReport(#[n(0)] StripeId, #[n(1)] u8, #[n(2)] WriteId, #[n(3)] LogIndex);

/// The other numbers are the log index of a new report. These two are free, because no stripe exists at so low an index.
const REPEATED: LogIndex = LogIndex(0);
const NEW_WITHOUT_INDEX: LogIndex = LogIndex(1);

impl From<DamageReport> for WireReport {
    fn from(DamageReport { chunk, kind }: DamageReport) -> Self {
        let number = match kind {
            ReportKind::Repeated => REPEATED,
            ReportKind::New { referenced_at: None } => NEW_WITHOUT_INDEX,
            ReportKind::New { referenced_at: Some(index) } => index,
        };
        Self(chunk.stripe, chunk.position, chunk.write, number)
    }
}

impl From<WireReport> for DamageReport {
    fn from(WireReport(stripe, position, write, number): WireReport) -> Self {
        let kind = match number {
            REPEATED => ReportKind::Repeated,
            NEW_WITHOUT_INDEX => ReportKind::New { referenced_at: None },
            index => ReportKind::New { referenced_at: Some(index) },
        };
        Self { chunk: ChunkName { stripe, position, write }, kind }
    }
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
        let damaged: Vec<WireReport> = minicbor::decode(request).map_err(|_| Declined::InvalidArguments)?;
        if self.repair_status.leadership() != Leadership::Leading {
            return Err(Declined::NotReady.into());
        }
        for report in damaged {
            // A full set notes that it is truncated, and the sender repeats its reports later. Refusing the batch would have its
            // known chunks surveyed again with every retry.
            self.damage.record(report.into());
        }
        Ok(Reply::head(Bytes::new()))
    }

    /// Takes a storage-only node's report. Adds the chunks that the rows still reference to this node's damage set, from which
    /// they are reported to the repair leader, and returns those chunks.
    async fn relay_damage(&self, reports: Vec<WireReport>) -> Result<Vec<WireReport>, RegistryError> {
        let view = self.client.read().await.map_err(RegistryError::unavailable)?;
        let mut referenced = Vec::new();
        for report in reports {
            if is_referenced(&view, DamageReport::from(report).chunk).map_err(RegistryError::unavailable)? {
                referenced.push(report);
            }
        }
        for report in &referenced {
            // As in `record_damage`, a full set refuses nothing.
            self.damage.record((*report).into());
        }
        Ok(referenced)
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
                    let damaged = minicbor::decode::<Vec<WireReport>>(&request.head).ok();
                    let damaged = damaged.filter(|damaged| damaged.len() <= MEMBER_BATCH_MAX);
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
    async fn report_damage(&self, node: NodeId, reports: &[DamageReport]) -> bool {
        let encoded = Vec::from_iter(reports.iter().copied().map(WireReport::from));
        let request = minicbor::to_vec(encoded).expect("encoding to memory cannot fail");
        let call = Call::new(ServiceId::CONTROL, REPORT_DAMAGE, request);
        match self.pool.call(node, Class::Control, call, REPORT_TIMEOUT).await {
            Ok(_) => true,
            Err(error) => {
                let chunks = reports.len();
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

    fn report_damage<'a>(&'a self, leader: NodeId, reports: &'a [DamageReport]) -> BoxFuture<'a, bool> {
        // A local repair leader shares the damage set and needs no report.
        async move { leader == self.local.node || self.report_damage(leader, reports).await }.boxed()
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

    fn version_max(&self, node: NodeId) -> BoxFuture<'_, Option<u8>> {
        async move { Some(node_info::request(&self.pool, node).await.ok()?.version_max) }.boxed()
    }
}

#[cfg(test)]
mod tests {
    use cairn_core::SessionId;

    use super::*;

    #[test]
    fn reports_have_the_encoding_of_release_0_3_0() {
        let write = WriteId { session: SessionId(5), counter: 6 };
        let chunk = ChunkName { stripe: StripeId(write), position: 2, write };
        for (kind, number) in [
            (ReportKind::Repeated, 0),
            (ReportKind::New { referenced_at: None }, 1),
            (ReportKind::New { referenced_at: Some(LogIndex(70)) }, 70),
        ] {
            let report = DamageReport { chunk, kind };
            let encoded = minicbor::to_vec((chunk.stripe, chunk.position, write, LogIndex(number))).unwrap();
            assert_eq!(minicbor::to_vec(WireReport::from(report)).unwrap(), encoded);
            assert_eq!(DamageReport::from(minicbor::decode::<WireReport>(&encoded).unwrap()), report);
        }
    }
}

//! Exchanges the gateways' demand for rate limits, from which each one computes its share. A gateway sends nothing while no
//! limited request reaches it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_cluster::service::{Declined, Reply, Request, ServiceError};
use cairn_cluster::{Call, Class, Liveness, Members, Pool, Service, ServiceId};
use cairn_core::task::essential;
use cairn_core::{NodeId, watch};
use cairn_gateway::rate_limit::{ClientRateLimiter, Demand};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join, join_all};

use crate::peers::PeerNetwork;
use crate::peers::rpc::RATE_DEMAND;

/// The interval between reports. It is also their timeout, because the next report supersedes a late one.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Receives and sends reports until the peer network stops.
pub fn start(peers: &PeerNetwork, limiter: &Arc<ClientRateLimiter>) {
    peers.control.rate_demand.set(Arc::new(DemandService(limiter.clone())));
    let reporter = Reporter { limiter: limiter.clone(), pool: peers.pool.clone(), members: peers.members() };
    let stop = peers.stop.clone();
    peers.tasks.spawn(essential("rate demand", async move {
        let round = || join(reporter.report(), tokio::time::sleep(REPORT_INTERVAL));
        while stop.run_until_cancelled(round()).await.is_some() {}
    }));
}

struct DemandService(Arc<ClientRateLimiter>);

impl Service for DemandService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        async move {
            let demand: Vec<Demand> = minicbor::decode(&request.head).map_err(|_| Declined::InvalidArguments)?;
            self.0.record_peer(request.from, Some(demand));
            Ok(Reply::head(Bytes::new()))
        }
        .boxed()
    }
}

cairn_core::opaque_debug!(DemandService);

struct Reporter {
    limiter: Arc<ClientRateLimiter>,
    pool: Arc<Pool>,
    members: watch::Receiver<Arc<Members>>,
}

impl Reporter {
    async fn report(&self) {
        let demand = self.limiter.rebalance();
        if demand.is_empty() {
            return;
        }
        let report = Bytes::from(minicbor::to_vec(demand).expect("encoding to memory cannot fail"));
        let members = self.members.borrow().clone();
        let peers = members.0.values().filter(|peer| peer.liveness != Liveness::Dead && peer.node != self.pool.node());
        let nodes: Vec<NodeId> = peers.filter(|peer| !peer.is_storage_only()).map(|peer| peer.node).collect();
        join_all(nodes.into_iter().map(|node| self.send(node, report.clone()))).await;
    }

    async fn send(&self, node: NodeId, report: Bytes) {
        let call = Call::new(ServiceId::CONTROL, RATE_DEMAND, report);
        if let Err(error) = self.pool.call(node, Class::Control, call, REPORT_INTERVAL).await {
            tracing::debug!(%node, %error, "cannot report the demand for rate limits; the peer keeps an equal share");
            self.limiter.record_peer(node, None);
        }
    }
}

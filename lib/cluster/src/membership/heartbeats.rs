//! Membership by all-to-all heartbeats, the deterministic replacement for [`gossip`](super::gossip) in simulations.
//!
//! It uses the same connections and [failure detector](super::failure_detector), but no randomness. Each heartbeat
//! lists the nodes known to its sender, so one seed address is enough to discover all of them. The number of messages
//! is quadratic in the cluster size, which is why production uses gossip.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::Mutex;
use cairn_core::task::essential;
use cairn_core::{Clock, NodeId, watch};
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use minicbor::{Decode, Encode};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{DetectorConfig, FailureDetector, Members, Membership, NodeInfo, NodeInfoTooLong};
use crate::call::{Call, Target};
use crate::class::Class;
use crate::client::pool::Pool;
use crate::service::{Declined, Method, Reply, Request, Service, ServiceError, ServiceId};

/// Both the request and the response are heartbeats.
const HEARTBEAT: Method = Method(2);

/// The most other nodes listed in one heartbeat.
const LISTED_PEERS_MAX: usize = 256;

#[derive(Debug, Encode, Decode)]
struct Heartbeat {
    #[n(0)]
    generation: u64,
    #[n(1)]
    number: u64,
    #[n(2)]
    info: NodeInfo,
    #[n(3)]
    others: Vec<PeerEntry>,
}

#[derive(Debug, Encode, Decode)]
struct PeerEntry {
    #[n(0)]
    node: NodeId,
    #[n(1)]
    generation: u64,
    #[n(2)]
    info: NodeInfo,
}

#[derive(Debug, Clone)]
pub struct HeartbeatOptions {
    pub node: NodeId,
    /// Must increase at each start.
    pub generation: u64,
    pub seeds: Vec<SocketAddr>,
    /// Also determines the heartbeat interval.
    pub detector_config: DetectorConfig,
    pub info: NodeInfo,
}

struct Shared {
    node: NodeId,
    generation: u64,
    state: Mutex<State>,
    published: watch::Sender<Arc<Members>>,
    clock: Arc<dyn Clock>,
}

cairn_core::opaque_debug!(Shared, node);

struct State {
    detector: FailureDetector,
    number: u64,
    info: NodeInfo,
}

/// Receives heartbeats. Register it under [`ServiceId::MEMBERSHIP`].
#[derive(Debug)]
pub struct HeartbeatService(Arc<Shared>);

impl Shared {
    fn next_heartbeat(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        state.number += 1;
        let others = state.detector.members().0.into_values();
        let others = others.filter_map(|member| {
            let (node, generation) = (member.node, member.generation);
            member.info.map(|info| PeerEntry { node, generation, info })
        });
        let next_heartbeat = Heartbeat {
            generation: self.generation,
            number: state.number,
            info: state.info.clone(),
            others: others.take(LISTED_PEERS_MAX).collect(),
        };
        minicbor::to_vec(next_heartbeat).expect("encoding into memory does not fail")
    }

    fn receive(&self, from: NodeId, bytes: &[u8]) -> Result<(), minicbor::decode::Error> {
        let heartbeat: Heartbeat = minicbor::decode(bytes)?;
        let now = self.clock.elapsed();
        let mut state = self.state.lock();
        state.detector.record_heartbeat(from, heartbeat.generation, heartbeat.number, Some(heartbeat.info), now);
        for other in heartbeat.others.into_iter().take(LISTED_PEERS_MAX) {
            // Second-hand information adds a node to the list but never marks it alive.
            if !state.detector.members().0.contains_key(&other.node) {
                state.detector.record_heartbeat(other.node, other.generation, 0, Some(other.info), now);
            }
        }
        Ok(())
    }

    fn tick(&self) {
        let members = self.state.lock().detector.tick(self.clock.elapsed());
        if let Some(members) = members {
            self.published.replace(Arc::new(members));
        }
    }
}

impl Service for HeartbeatService {
    fn handle(&self, request: Request) -> BoxFuture<'_, Result<Reply, ServiceError>> {
        let response = || {
            if request.method != HEARTBEAT {
                return Err(Declined::NoMethod);
            }
            self.0.receive(request.from, &request.head).map_err(|_| Declined::InvalidArguments)?;
            Ok(Reply::head(self.0.next_heartbeat()))
        };
        std::future::ready(response().map_err(ServiceError::from)).boxed()
    }
}

/// Heartbeats stop when this is dropped.
#[derive(Debug)]
pub struct HeartbeatMembership {
    shared: Arc<Shared>,
    _stopping: DropGuard,
}

/// A [`HeartbeatMembership`] that has not been started yet.
#[derive(Debug)]
pub struct Heartbeats {
    options: HeartbeatOptions,
    service: Arc<HeartbeatService>,
}

impl Heartbeats {
    /// Construction is separate from [`Self::start`] because the listener needs the service first.
    pub fn new(options: HeartbeatOptions, clock: Arc<dyn Clock>) -> Result<Self, NodeInfoTooLong> {
        options.info.encode()?;
        let detector = FailureDetector::new(options.node, options.detector_config);
        let state = Mutex::new(State { detector, number: 0, info: options.info.clone() });
        let published = watch::Sender::default();
        let shared = Shared { node: options.node, generation: options.generation, state, published, clock };
        Ok(Self { options, service: Arc::new(HeartbeatService(Arc::new(shared))) })
    }

    pub fn service(&self) -> Arc<HeartbeatService> {
        self.service.clone()
    }

    pub fn start(self, pool: Arc<Pool>) -> HeartbeatMembership {
        let shared = self.service.0.clone();
        let stopping = CancellationToken::new();
        let sending = beat(shared.clone(), pool, self.options.seeds, self.options.detector_config.interval);
        let stop = stopping.clone();
        tokio::spawn(essential("heartbeats", async move { stop.run_until_cancelled(sending).await }));
        HeartbeatMembership { shared, _stopping: stopping.drop_guard() }
    }
}

/// At each interval, sends a heartbeat to every known node and to every seed address that belongs to none of them.
async fn beat(shared: Arc<Shared>, pool: Arc<Pool>, seeds: Vec<SocketAddr>, period: Duration) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        shared.tick();
        let members = shared.state.lock().detector.members();
        let known: BTreeMap<SocketAddr, NodeId> =
            members.0.values().filter_map(|member| Some((member.info.as_ref()?.address, member.node))).collect();
        let own = shared.state.lock().info.address;
        let unknown = seeds.iter().filter(|seed| **seed != own && !known.contains_key(seed)).map(|seed| (*seed, None));
        let targets = known.iter().map(|(address, node)| (*address, Some(*node))).chain(unknown);
        let calls: Vec<_> = targets
            .map(|(address, node)| {
                let (shared, pool) = (shared.clone(), pool.clone());
                async move {
                    let call = Call::new(ServiceId::MEMBERSHIP, HEARTBEAT, shared.next_heartbeat());
                    match pool.call(Target::Address(address), Class::Control, call, period).await {
                        Ok(response) if node.is_none_or(|node| node == response.from) => {
                            if let Err(error) = shared.receive(response.from, &response.head) {
                                tracing::warn!(from = %response.from, %error, "received a malformed heartbeat");
                            }
                        }
                        Ok(response) => tracing::debug!(%address, found = %response.from, "the address now belongs to a different node"),
                        Err(error) => tracing::debug!(%address, %error, "failed to send heartbeat"),
                    }
                }
            })
            .collect();
        join_all(calls).await;
        shared.tick();
    }
}

impl Membership for HeartbeatMembership {
    fn members(&self) -> Arc<Members> {
        self.shared.published.borrow().clone()
    }

    fn watch(&self) -> watch::Receiver<Arc<Members>> {
        self.shared.published.subscribe()
    }

    fn announce(&self, info: NodeInfo) -> Result<(), NodeInfoTooLong> {
        info.encode()?;
        self.shared.state.lock().info = info;
        Ok(())
    }
}

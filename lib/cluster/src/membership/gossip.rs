//! Membership by gossip. chitchat spreads heartbeats and node info, and the [failure detector](super::failure_detector)
//! evaluates them.
//!
//! chitchat's messages are sent as RPCs over authenticated connections (`gossip/transport.rs`). Its own failure
//! detector is used only to select gossip peers. It has its own random number generator, so simulations use
//! [`heartbeats`](super::heartbeats) instead.

mod transport;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::task::essential;
use cairn_core::{Clock, ClusterId, NodeId, watch};
use chitchat::{Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, spawn_chitchat};
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::{DetectorConfig, FailureDetector, Members, Membership, NodeInfo, NodeInfoTooLong};
use crate::client::pool::Pool;
use transport::PoolTransport;
pub use transport::{GossipService, Inbox};

/// The chitchat key for a node's info. The value is hex-encoded because chitchat stores text.
const NODE_INFO_KEY: &str = "node_info";

/// Gossip failed to start, so the process cannot join the cluster.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    #[error(transparent)]
    NodeInfo(#[from] NodeInfoTooLong),
    #[error("cannot start gossip: {0}")]
    Start(String),
}

#[derive(Debug, Clone)]
pub struct GossipOptions {
    /// Required by chitchat, although connections are already restricted to one cluster.
    pub cluster: ClusterId,
    /// A number that must increase at each start of this node, or peers will ignore the node. It is a counter rather than a
    /// timestamp, because the wall clock may be set back.
    pub generation: u64,
    /// The advertised address of the listener, as in `info`.
    pub address: SocketAddr,
    /// Addresses of other nodes. One reachable seed is sufficient.
    pub seeds: Vec<SocketAddr>,
    /// Also determines the gossip interval.
    pub detector_config: DetectorConfig,
    pub info: NodeInfo,
}

/// Gossip stops when this is dropped. [`Self::stop`] also waits for it to finish.
pub struct GossipMembership {
    node: NodeId,
    members: watch::Receiver<Arc<Members>>,
    info: watch::Sender<NodeInfo>,
    contacts: watch::Sender<Vec<SocketAddr>>,
    stopping: CancellationToken,
    watcher_task: tokio::task::JoinHandle<()>,
}

cairn_core::opaque_debug!(GossipMembership, node);

impl GossipMembership {
    /// The [`GossipService`] that feeds `inbox` must be registered with the listener at `options.address`.
    pub async fn start(
        options: GossipOptions,
        pool: Arc<Pool>,
        inbox: Inbox,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, GossipError> {
        let node = pool.node();
        let info = encode_hex(&options.info)?;
        let GossipOptions { cluster, generation, address, seeds, detector_config, .. } = options;
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(node.to_string(), generation, address),
            cluster_id: cluster.to_string(),
            gossip_interval: detector_config.interval,
            listen_addr: address,
            seed_nodes: seeds.iter().filter(|seed| **seed != address).map(ToString::to_string).collect(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: f64::from(detector_config.phi),
                sampling_window_size: 100,
                max_interval: detector_config.silence_max(),
                initial_interval: detector_config.interval,
                dead_node_grace_period: detector_config.forget,
            },
            marked_for_deletion_grace_period: detector_config.forget,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let transport = PoolTransport::new(pool, address, inbox, detector_config.interval);
        let initial = vec![(NODE_INFO_KEY.to_owned(), info)];
        let chitchat = spawn_chitchat(config, initial, &transport).await;
        let chitchat = chitchat.map_err(|error| GossipError::Start(error.to_string()))?;
        let (published, members) = watch::channel(Arc::default());
        let (info, announced) = watch::channel(options.info);
        let stopping = CancellationToken::new();
        let (contacts, requested) = watch::channel(Vec::new());
        let detector = FailureDetector::new(node, detector_config);
        let watcher = Watcher { chitchat, detector, announced, requested, published, clock };
        let watcher_task =
            tokio::spawn(essential("gossip", watcher.run(detector_config.interval / 2, stopping.clone())));
        Ok(Self { node, members, info, contacts, stopping, watcher_task })
    }

    /// A channel for further addresses to contact, because the seeds cannot be changed after the start. Each address written to
    /// it gets one round of gossip.
    pub fn contacts(&self) -> watch::Sender<Vec<SocketAddr>> {
        self.contacts.clone()
    }

    pub async fn stop(mut self) {
        self.stopping.cancel();
        if let Err(error) = (&mut self.watcher_task).await {
            tracing::error!(%error, "membership task failed");
        }
    }
}

impl Drop for GossipMembership {
    fn drop(&mut self) {
        self.stopping.cancel();
    }
}

impl Membership for GossipMembership {
    fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    fn watch(&self) -> watch::Receiver<Arc<Members>> {
        self.members.clone()
    }

    fn announce(&self, info: NodeInfo) -> Result<(), NodeInfoTooLong> {
        encode_hex(&info)?;
        self.info.replace(info);
        Ok(())
    }
}

fn encode_hex(info: &NodeInfo) -> Result<String, NodeInfoTooLong> {
    let bytes = info.encode()?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

fn decode_hex(text: &str) -> Option<NodeInfo> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
    let pair = |pair: &[u8; 2]| Some(digit(pair[0])? << 4 | digit(pair[1])?);
    if !text.len().is_multiple_of(2) || text.len() > 2 * super::NODE_INFO_BYTES_MAX {
        return None;
    }
    let bytes: Option<Vec<u8>> = text.as_bytes().as_chunks().0.iter().map(pair).collect();
    NodeInfo::decode(&bytes?)
}

/// Feeds chitchat's state to the failure detector, several times per heartbeat interval.
struct Watcher {
    chitchat: ChitchatHandle,
    detector: FailureDetector,
    announced: watch::Receiver<NodeInfo>,
    requested: watch::Receiver<Vec<SocketAddr>>,
    published: watch::Sender<Arc<Members>>,
    clock: Arc<dyn Clock>,
}

impl Watcher {
    async fn run(mut self, period: Duration, stopping: CancellationToken) {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while stopping.run_until_cancelled(ticks.tick()).await.is_some() {
            if self.requested.has_changed() {
                for &address in self.requested.borrow_and_update().iter() {
                    if let Err(error) = self.chitchat.gossip(address) {
                        tracing::debug!(%error, "gossip has stopped");
                    }
                }
            }
            let chitchat = self.chitchat.chitchat();
            let mut chitchat = chitchat.lock().await;
            self.poll_state(&mut chitchat);
        }
        if let Err(error) = self.chitchat.shutdown().await {
            tracing::debug!(%error, "gossip had already stopped");
        }
    }

    fn poll_state(&mut self, chitchat: &mut Chitchat) {
        if self.announced.has_changed() {
            let info = encode_hex(&self.announced.borrow_and_update());
            chitchat.self_node_state().set(NODE_INFO_KEY, info.expect("the length was checked by announce"));
        }
        let now = self.clock.elapsed();
        for (id, state) in chitchat.node_states() {
            let Ok(node) = id.node_id.parse() else {
                tracing::warn!(id = &*id.node_id, "ignoring gossip about an invalid node id");
                continue;
            };
            let info = state.get(NODE_INFO_KEY).and_then(decode_hex);
            self.detector.record_heartbeat(node, id.generation_id, state.heartbeat().into(), info, now);
        }
        if let Some(members) = self.detector.tick(now) {
            self.published.replace(Arc::new(members));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_info_round_trips_as_hex() {
        let info = NodeInfo::at("127.0.0.1:1".parse().unwrap());
        let text = encode_hex(&info).unwrap();
        assert_eq!(decode_hex(&text), Some(info));
        for bad in [&text[1..], "zz", "", "é0"] {
            assert_eq!(decode_hex(bad), None, "{bad}");
        }
    }
}

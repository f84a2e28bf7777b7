//! Communication with the other nodes: connections, failure detection, Raft messages and remote drives. A standalone
//! server uses none of it.
//!
//! ```text
//! inbound (listener): local chunks | Raft | gossip | control RPCs
//! outbound (pool):    remote drives | Raft | gossip | control RPCs
//! ```
//!
//! `rpc` lists the control RPCs. Each has its client and its server in one file.

pub(crate) mod certificates;
pub mod duplicate;
pub(crate) mod formation;
pub(crate) mod forward;
mod leave;
pub(crate) mod links;
pub(crate) mod move_chunks;
pub(crate) mod node_info;
pub mod raft_transport;
pub(crate) mod rate_demand;
pub(crate) mod recovery;
pub(crate) mod registration;
pub(crate) mod remote_drives;
pub(crate) mod repair;
pub(crate) mod rpc;
pub mod secret_manager;
pub mod seeds;
pub(crate) mod view;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::membership::gossip::{GossipMembership, GossipOptions, GossipService};
use cairn_cluster::membership::heartbeats::{HeartbeatMembership, HeartbeatOptions, Heartbeats};
use cairn_cluster::membership::{DriveSummary, Members};
use cairn_cluster::{
    ChunkService, DetectorConfig, HealthReads, Listener, ListenerMetrics, ListenerOptions, Liveness, Membership,
    Network, NodeInfo, Pool, ServiceId, Services,
};
use cairn_core::task::essential;
use cairn_core::{Clock, ClusterId, Drives, Entropy, NodeId, watch};
use cairn_repair::{LivenessMap, NodeLiveness, StatusTracker};
use cairn_storage_node::MemberRecord;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::drives::generation::RecordWriter;
use crate::peers::formation::PeerState;
use crate::peers::leave::Departures;
use crate::peers::node_info::NodeInfoService;
use crate::peers::raft_transport::{RaftClient, RaftServer};
use crate::peers::recovery::RecoveryService;
use crate::peers::rpc::ControlService;
use crate::peers::secret_manager::PeerSecretManager;
use crate::peers::seeds::Seeds;

/// How nodes discover each other and detect failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipProtocol {
    Gossip,
    /// All-to-all heartbeats in a deterministic order, for simulations.
    Heartbeats,
}

impl MembershipProtocol {
    fn health_reads(self) -> HealthReads {
        match self {
            Self::Gossip => HealthReads::Threads,
            // A simulation must not depend on the scheduling of threads.
            Self::Heartbeats => HealthReads::Inline,
        }
    }
}

#[derive(Debug)]
enum RunningProtocol {
    Gossip(GossipMembership),
    Heartbeats(HeartbeatMembership),
}

impl RunningProtocol {
    /// Adds the membership protocol's service to the listener, and starts the listener and the protocol.
    async fn start(
        options: &PeerOptions,
        mut listener: ListenerOptions,
        pool: &Arc<Pool>,
        network: &dyn Network,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
    ) -> anyhow::Result<(Listener, Self)> {
        let cannot_listen = || format!("cannot listen for other nodes on {}", options.listen);
        let PeerOptions { cluster, node, detector_config, .. } = *options;
        let (generation, info) = (options.record.starts, options.info.clone());
        match options.protocol {
            MembershipProtocol::Gossip => {
                let (service, inbox) = GossipService::new();
                listener.services = listener.services.with(ServiceId::MEMBERSHIP, service);
                let listener = Listener::start(listener, network, entropy).await.with_context(cannot_listen)?;
                let (address, seeds) = (info.address, options.seeds.addresses());
                let gossip = GossipOptions { cluster, generation, address, seeds, detector_config, info };
                Ok((listener, Self::Gossip(GossipMembership::start(gossip, pool.clone(), inbox, clock).await?)))
            }
            MembershipProtocol::Heartbeats => {
                let seeds = options.seeds.addresses();
                let heartbeats =
                    Heartbeats::new(HeartbeatOptions { node, generation, seeds, detector_config, info }, clock)?;
                listener.services = listener.services.with(ServiceId::MEMBERSHIP, heartbeats.service());
                let listener = Listener::start(listener, network, entropy).await.with_context(cannot_listen)?;
                Ok((listener, Self::Heartbeats(heartbeats.start(pool.clone()))))
            }
        }
    }

    fn membership(&self) -> &dyn Membership {
        match self {
            Self::Gossip(membership) => membership,
            Self::Heartbeats(membership) => membership,
        }
    }
}

#[derive(Debug)]
pub struct PeerOptions {
    pub protocol: MembershipProtocol,
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The node's generation, and the number of times that it has started.
    pub record: MemberRecord,
    pub records: RecordWriter,
    pub listen: SocketAddr,
    pub seeds: Seeds,
    pub detector_config: DetectorConfig,
    /// What this node announces, including the address at which other nodes reach it.
    pub info: NodeInfo,
    pub local_drives: Arc<Drives>,
    /// The memory budget for requests from other nodes.
    pub memory_bytes: usize,
    /// The newest state machine version that this node supports.
    pub version_max: u8,
}

/// The listener, the connection pool and the membership protocol of a node.
#[derive(Debug)]
pub struct PeerNetwork {
    pub pool: Arc<Pool>,
    pub raft_client: Arc<RaftClient>,
    pub raft_server: Arc<RaftServer>,
    pub recovery: Arc<RecoveryService>,
    pub control: Arc<ControlService>,
    pub node_info: Arc<NodeInfoService>,
    seeds: Seeds,
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
    listener: Listener,
    running: RunningProtocol,
    /// The members according to gossip, except that a node is marked as suspect while it opens its drives, or once it has
    /// announced its shutdown.
    members: watch::Receiver<Arc<Members>>,
    starts: u64,
    info: NodeInfo,
}

impl PeerNetwork {
    pub async fn start(
        options: PeerOptions,
        secrets: Arc<PeerSecretManager>,
        network: Arc<dyn Network>,
        (clock, entropy): (Arc<dyn Clock>, Arc<dyn Entropy>),
    ) -> anyhow::Result<Self> {
        if options.protocol == MembershipProtocol::Gossip {
            let temporary_id = NodeId(entropy.next_u64().max(1));
            let keys = secrets.keys().for_generation(options.record.generation);
            let pool = Pool::new(temporary_id, keys, network.clone(), entropy.clone());
            duplicate::check(&pool, options.node, options.seeds.addresses().into_iter().collect()).await?;
        }
        let keys = secrets.keys().for_generation(options.record.generation);
        let pool = Pool::new(options.node, keys.clone(), network.clone(), entropy.clone());
        let raft_server = Arc::new(RaftServer::default());
        let node_info =
            NodeInfoService::new(clock.clone(), network.transport_security(), raft_server.clone(), options.version_max);
        let (records, drives) = ((options.record, options.records.clone()), options.local_drives.clone());
        let control = Arc::new(ControlService {
            membership: PeerState::Member(options.cluster).encoded(),
            registration: Arc::default(),
            recovery: RecoveryService::new(options.cluster, records, keys.clone(), raft_server.clone(), drives),
            admin: Arc::default(),
            repair: Arc::default(),
            moves: Arc::default(),
            rate_demand: Arc::default(),
            storage_nodes: Arc::default(),
            node_info: node_info.clone(),
            pool: pool.clone(),
            departures: Arc::default(),
            secrets,
        });
        let health_reads = options.protocol.health_reads();
        let services = Services::default()
            .with(ServiceId::CHUNKS, ChunkService::new(options.local_drives.clone(), &*entropy, health_reads))
            .with(ServiceId::RAFT, raft_server.clone())
            .with(ServiceId::CONTROL, control.clone());
        let (node, address, memory_bytes) = (options.node, options.listen, options.memory_bytes);
        let listener = ListenerOptions { node, keys, address, services, memory_bytes, links: pool.links() };
        let (listener, running) = RunningProtocol::start(&options, listener, &pool, &*network, clock, entropy).await?;
        let (sender, members) = watch::channel(running.membership().members());
        node_info.serve(node, options.info.address, members.clone());
        let peers = Self {
            raft_client: RaftClient::new(pool.clone()),
            pool,
            raft_server,
            recovery: control.recovery.clone(),
            control,
            node_info,
            seeds: options.seeds,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
            listener,
            running,
            members,
            starts: options.record.starts,
            info: options.info,
        };
        peers.spawn_tasks(peers.control.departures.clone(), sender);
        Ok(peers)
    }

    /// Starts the background tasks. `sender` is the sending end of [`Self::members`].
    fn spawn_tasks(&self, departures: Arc<Departures>, sender: watch::Sender<Arc<Members>>) {
        let Self { tasks, stop, running, seeds, members, pool, .. } = self;
        tasks.spawn(essential("departures", departures.merge(running.membership().watch(), sender, stop.clone())));
        if let (RunningProtocol::Gossip(gossip), true) = (running, seeds.can_change()) {
            let contacting = contact_seeds(seeds.clone(), self.info.address, members.clone(), gossip.contacts());
            tasks.spawn(essential("seed contacts", stop.clone().run_until_cancelled_owned(contacting)));
        }
        let tracking = remote_drives::track_addresses(pool.clone(), members.clone(), stop.clone());
        tasks.spawn(essential("peer addresses", tracking));
        tasks.spawn(essential("recovery service", self.recovery.clone().run(stop.clone())));
    }

    pub fn listener_metrics(&self) -> ListenerMetrics {
        self.listener.metrics()
    }

    pub fn members(&self) -> watch::Receiver<Arc<Members>> {
        self.members.clone()
    }

    /// Notifies all peers that this node is shutting down, so that they stop waiting for it.
    pub async fn announce_shutdown(&self) {
        let members = self.members.borrow().clone();
        leave::announce_shutdown(&self.pool, self.starts, &members).await;
    }

    /// Watches the liveness of all nodes, in the form that repair uses. Also requests a reconciliation scan whenever a node has
    /// started, because it may have been restored from a snapshot without ever being reported as down.
    pub fn liveness(&self, repair: StatusTracker) -> watch::Receiver<LivenessMap> {
        let mut members = self.members();
        let (sender, liveness) = watch::channel(liveness_of(&members.borrow_and_update(), self.pool.node()));
        let (local, stop) = (self.pool.node(), self.stop.clone());
        let mut known_starts = starts_of(&members.borrow());
        self.tasks.spawn(essential("liveness", async move {
            while let Some(Ok(())) = stop.run_until_cancelled(members.changed()).await {
                let current = members.borrow_and_update().clone();
                sender.replace(liveness_of(&current, local));
                let starts = starts_of(&current);
                if !starts.is_subset(&known_starts) {
                    repair.request_scan();
                }
                known_starts = starts;
            }
        }));
        liveness
    }

    pub fn info(&self) -> NodeInfo {
        self.info.clone()
    }

    /// The addresses to try for a request to any node with metadata: live members first, then seeds.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let members = self.members.borrow().clone();
        let alive = || members.with_liveness(Liveness::Alive).filter_map(|member| member.info.as_ref());
        let mut addresses: Vec<SocketAddr> = alive().map(|info| info.address).collect();
        for seed in self.seeds.addresses() {
            if seed != self.info.address && !addresses.contains(&seed) {
                addresses.push(seed);
            }
        }
        addresses.retain(|address| !alive().any(|info| info.storage_only && info.address == *address));
        addresses
    }

    pub fn announce_member(&mut self, member: u64) -> anyhow::Result<()> {
        self.info.member = Some(member);
        Ok(self.running.membership().announce(self.info.clone())?)
    }

    /// Announces that the drives are open.
    pub fn announce_drives(&mut self, drives: &Drives) -> anyhow::Result<()> {
        (self.info.drives, self.info.loading) = (drive_summaries(drives), false);
        Ok(self.running.membership().announce(self.info.clone())?)
    }

    /// Stops the background tasks and the listener. Call it after everything that uses the network has stopped.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        if let RunningProtocol::Gossip(membership) = self.running {
            membership.stop().await;
        }
        self.listener.stop().await;
    }
}

/// Keeps gossiping with the seed addresses at which no live member is known. This reconnects a cluster in which the addresses of
/// all nodes have changed.
async fn contact_seeds(
    seeds: Seeds,
    local: SocketAddr,
    members: watch::Receiver<Arc<Members>>,
    contacts: watch::Sender<Vec<SocketAddr>>,
) {
    // Contact only a few seeds in each round, because a message to a machine that is down occupies the gossip transport until it
    // times out.
    const PER_ROUND: usize = 4;
    for round in 0..usize::MAX {
        tokio::time::sleep(2 * GOSSIP_INTERVAL).await;
        let (members, mut unknown) = (members.borrow().clone(), seeds.addresses());
        let alive = members.with_liveness(Liveness::Alive).filter_map(|member| Some(member.info.as_ref()?.address));
        let known: Vec<SocketAddr> = alive.chain([local]).collect();
        unknown.retain(|seed| !known.contains(seed));
        let first = (round * PER_ROUND).checked_rem(unknown.len()).unwrap_or(0);
        contacts.replace(unknown.iter().cycle().skip(first).take(PER_ROUND.min(unknown.len())).copied().collect());
    }
}

/// The nodes that have opened their drives, each with its start counter.
fn starts_of(members: &Members) -> BTreeSet<(NodeId, u64)> {
    members.0.values().filter(|member| !member.is_loading()).map(|member| (member.node, member.generation)).collect()
}

fn liveness_of(members: &Members, local: NodeId) -> LivenessMap {
    let convert = |convert| match convert {
        Liveness::Alive => NodeLiveness::Alive,
        Liveness::Suspect => NodeLiveness::Suspect,
        Liveness::Dead => NodeLiveness::Dead,
    };
    let others = members.0.values().map(|member| (member.node, convert(member.liveness)));
    others.chain([(local, NodeLiveness::Alive)]).collect()
}

pub fn drive_summaries(drives: &Drives) -> Vec<DriveSummary> {
    let summary = |drive| {
        let health = drives.get(drive).ok()?.health();
        Some(DriveSummary { drive, writable: health.writable.is_ok(), available_bytes: health.available_bytes })
    };
    drives.ids().into_iter().filter_map(summary).collect()
}

pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(500);

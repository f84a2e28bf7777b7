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
mod leave;
pub(crate) mod node_info;
pub mod raft_transport;
pub(crate) mod registration;
pub(crate) mod remote_drives;
pub(crate) mod repair;
pub(crate) mod rpc;
pub mod secret_manager;
pub(crate) mod view;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::membership::gossip::{GossipMembership, GossipOptions, GossipService};
use cairn_cluster::membership::heartbeats::{HeartbeatMembership, HeartbeatOptions, Heartbeats};
use cairn_cluster::membership::{DriveSummary, Members};
use cairn_cluster::{
    ChunkService, Detection, Listener, ListenerMeter, ListenerOptions, Membership, Network, Pool, Profile, ServiceId,
    Services, Standing,
};
use cairn_core::{Clock, ClusterId, Drives, Entropy, NodeId, follow};
use cairn_repair::{NodeStanding, Standings};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::peers::leave::Leaving;
use crate::peers::node_info::Introducing;
use crate::peers::raft_transport::{RaftCalls, RaftPeers};
use crate::peers::registration::Enlisting;
use crate::peers::rpc::{Control, DeferredService};
use crate::peers::secret_manager::Doorkeeper;

/// How nodes discover each other and detect failures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hearing {
    Gossip,
    /// All-to-all heartbeats in a deterministic order, for simulations.
    Heartbeats,
}

/// The running membership protocol.
#[derive(Debug)]
enum Hearer {
    Gossip(GossipMembership),
    Heartbeats(HeartbeatMembership),
}

impl Hearer {
    fn membership(&self) -> &dyn Membership {
        match self {
            Self::Gossip(membership) => membership,
            Self::Heartbeats(membership) => membership,
        }
    }
}

/// The options of `PeerNetwork::start`.
#[derive(Debug)]
pub struct TiesOptions {
    pub hearing: Hearing,
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The number of times that this node has started.
    pub generation: u64,
    /// The address on which other nodes reach this one.
    pub listen: SocketAddr,
    /// Peer addresses of some other nodes.
    pub seeds: Vec<SocketAddr>,
    /// The timeouts of the failure detector.
    pub detection: Detection,
    /// What this node announces. The address is set from the listener.
    pub profile: Profile,
    /// The local drives, which are served to other nodes.
    pub own_drives: Arc<Drives>,
}

/// The listener, the connection pool and the membership protocol of a node.
#[derive(Debug)]
pub struct Ties {
    /// Connections to other nodes.
    pub pool: Arc<Pool>,
    /// Sends Raft messages.
    pub peers: Arc<RaftPeers>,
    /// Receives Raft messages.
    pub raft: Arc<RaftCalls>,
    /// Serves registration requests.
    pub enlisting: Arc<Enlisting>,
    /// Serves the requests that the admin API forwards between nodes.
    pub admin: Arc<DeferredService>,
    /// Serves the requests of repair.
    pub repair: Arc<DeferredService>,
    /// Serves node info requests.
    pub introducing: Arc<Introducing>,
    /// The configured seeds, without this node's own address.
    pub seeds: Vec<SocketAddr>,
    /// Cancelled at shutdown.
    pub stop: CancellationToken,
    pub tasks: TaskTracker,
    listener: Listener,
    hearer: Hearer,
    /// The members, with those that announced their shutdown marked as suspect.
    members: follow::Receiver<Arc<Members>>,
    generation: u64,
    profile: Profile,
}

impl Ties {
    /// Starts the listener and the membership protocol.
    pub async fn start(
        options: TiesOptions,
        doorkeeper: Arc<Doorkeeper>,
        network: Arc<dyn Network>,
        (clock, entropy): (Arc<dyn Clock>, Arc<dyn Entropy>),
    ) -> anyhow::Result<Self> {
        let keys = doorkeeper.keys();
        let pool = Pool::new(options.node, keys.clone(), network.clone(), entropy.clone());
        let (raft, enlisting) = (Arc::new(RaftCalls::default()), Enlisting::new());
        let (admin, repair) = (Arc::<DeferredService>::default(), Arc::<DeferredService>::default());
        let (introducing, leaving) = (Introducing::new(clock.clone(), network.privacy()), Arc::new(Leaving::default()));
        let control = Control {
            enlisting: enlisting.clone(),
            admin: admin.clone(),
            repair: repair.clone(),
            introducing: introducing.clone(),
            leaving: leaving.clone(),
            doorkeeper,
        };
        let services = Services::default()
            .with(ServiceId::CHUNKS, ChunkService::new(options.own_drives, &*entropy))
            .with(ServiceId::RAFT, raft.clone())
            .with(ServiceId::CONTROL, Arc::new(control));
        let listening = |services| ListenerOptions { node: options.node, keys, address: options.listen, services };
        let listen = async |services| {
            let listener = Listener::start(listening(services), &*network, entropy).await;
            listener.with_context(|| format!("cannot listen for other nodes on {}", options.listen))
        };
        let (listener, hearer, profile) = match options.hearing {
            Hearing::Gossip => {
                let (gossip, inbox) = GossipService::new();
                let listener = listen(services.with(ServiceId::MEMBERSHIP, gossip)).await?;
                let profile = Profile { address: listener.address(), ..options.profile };
                let gossip = GossipOptions {
                    cluster: options.cluster,
                    generation: options.generation,
                    address: listener.address(),
                    seeds: options.seeds.clone(),
                    detection: options.detection,
                    profile: profile.clone(),
                };
                let membership = GossipMembership::start(gossip, pool.clone(), inbox, clock).await?;
                (listener, Hearer::Gossip(membership), profile)
            }
            Hearing::Heartbeats => {
                let profile = Profile { address: options.listen, ..options.profile };
                let beating = HeartbeatOptions {
                    node: options.node,
                    generation: options.generation,
                    seeds: options.seeds.clone(),
                    detection: options.detection,
                    profile: profile.clone(),
                };
                let heartbeats = Heartbeats::new(beating, clock)?;
                let listener = listen(services.with(ServiceId::MEMBERSHIP, heartbeats.service())).await?;
                (listener, Hearer::Heartbeats(heartbeats.start(pool.clone())), profile)
            }
        };
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let (seen, members) = follow::follow(hearer.membership().members());
        tasks.spawn(leaving.keep(hearer.membership().watch(), seen, stop.clone()));
        introducing.serve(options.node, listener.address(), members.clone());
        tasks.spawn(remote_drives::keep_addresses(pool.clone(), members.clone(), stop.clone()));
        let peers = RaftPeers::new(pool.clone());
        let seeds = options.seeds.into_iter().filter(|seed| *seed != listener.address()).collect();
        let generation = options.generation;
        Ok(Self {
            pool,
            peers,
            raft,
            enlisting,
            admin,
            repair,
            introducing,
            seeds,
            stop,
            tasks,
            listener,
            hearer,
            members,
            generation,
            profile,
        })
    }

    /// The counters of inbound requests.
    pub fn meter(&self) -> ListenerMeter {
        self.listener.meter()
    }

    /// Watches the members and their liveness.
    pub fn members(&self) -> follow::Receiver<Arc<Members>> {
        self.members.clone()
    }

    /// Notifies all peers that this node is shutting down, so that they stop waiting for it.
    pub async fn say_farewell(&self) {
        let members = self.members.borrow().clone();
        leave::say_farewell(&self.pool, self.generation, &members).await;
    }

    /// Watches the liveness of all nodes, in the form that repair uses.
    pub fn standings(&self) -> follow::Receiver<Standings> {
        let mut members = self.members();
        let (told, standings) = follow::follow(standings_of(&members.borrow_and_update(), self.pool.node()));
        let (me, stop) = (self.pool.node(), self.stop.clone());
        self.tasks.spawn(async move {
            while let Some(Ok(())) = stop.run_until_cancelled(members.changed()).await {
                told.replace(standings_of(&members.borrow_and_update(), me));
            }
        });
        standings
    }

    /// What this node announces.
    pub fn profile(&self) -> Profile {
        self.profile.clone()
    }

    /// The addresses to try for a request to any node: live members first, then seeds.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let members = self.members.borrow().clone();
        let alive = members.with(Standing::Alive).filter_map(|member| Some(member.profile.as_ref()?.address));
        let mut addresses: Vec<SocketAddr> = alive.collect();
        for seed in &self.seeds {
            if !addresses.contains(seed) {
                addresses.push(*seed);
            }
        }
        addresses
    }

    /// Announces this node's Raft member id.
    pub fn announce_member(&mut self, member: u64) -> anyhow::Result<()> {
        self.profile.member = Some(member);
        Ok(self.hearer.membership().announce(self.profile.clone())?)
    }

    /// Stops the background tasks and the listener. Call it after everything that uses the network has stopped.
    pub async fn stop(self) {
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        if let Hearer::Gossip(membership) = self.hearer {
            membership.stop().await;
        }
        self.listener.stop().await;
    }
}

/// The liveness of all nodes, including the local one.
fn standings_of(members: &Members, me: NodeId) -> Standings {
    let standing = |standing| match standing {
        Standing::Alive => NodeStanding::Alive,
        Standing::Suspect => NodeStanding::Suspect,
        Standing::Dead => NodeStanding::Dead,
    };
    let others = members.0.values().map(|member| (member.node, standing(member.standing)));
    others.chain([(me, NodeStanding::Alive)]).collect()
}

/// The drive summaries that a node announces in gossip.
pub fn summaries(drives: &Drives) -> Vec<DriveSummary> {
    let summary = |drive| {
        let health = drives.get(drive).ok()?.health();
        Some(DriveSummary { drive, writable: health.writable.is_ok(), available_bytes: health.available_bytes })
    };
    drives.ids().into_iter().filter_map(summary).collect()
}

pub const GOSSIP_EVERY: Duration = Duration::from_millis(500);

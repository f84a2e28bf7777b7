//! The node info RPC, used by joining nodes and by diagnostics. A node responds from local state, so this works before
//! its log is open.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_cluster::service::{Declined, Reply, ServiceError};
use cairn_cluster::{Call, CallError, Class, Liveness, Members, Pool, ServiceId, Target, TransportSecurity};
use cairn_core::task::{TaskPanic, recent_panics};
use cairn_core::{Clock, DriveId, Drives, NodeId, watch};
use cairn_jobs::Jobs;
use cairn_metadata::{MetadataStatus, SnapshotProgress};
use minicbor::{Decode, Encode};

use crate::drives::local::LocalDrives;
use crate::drives::report::StorageReport;
use crate::inspection::Inspector;
use crate::memory_monitor::MemoryMonitor;
use crate::peers::certificates::Certificates;
use crate::peers::certificates::ExpiryTimes;
use crate::peers::raft_transport::RaftServer;
use crate::peers::rpc::NODE_INFO;

/// Short, because the response needs no I/O.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The limit on the nodes listed in one response.
const NODES_MAX: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NodeInfoResponse {
    #[n(0)]
    pub version: String,
    /// Its wall clock, in milliseconds since the Unix epoch.
    #[n(1)]
    pub wall_ms: u64,
    /// The node itself, followed by the peers that it knows.
    #[n(2)]
    pub nodes: Vec<KnownNode>,
    /// Whether it has finished starting and is not shutting down.
    #[n(3)]
    #[cbor(default)]
    pub ready: bool,
    /// Whether it encrypts connections to other nodes.
    #[n(4)]
    #[cbor(default)]
    pub transport_security: TransportSecurity,
    #[n(5)]
    #[cbor(default)]
    pub certificates: ExpiryTimes,
    /// The drives that the node can write to now. `None` while it is starting, and on a storage-only node.
    #[n(6)]
    pub writable_drives: Option<BTreeSet<DriveId>>,
    /// Its drives that have returned damaged chunks, and how many.
    #[n(7)]
    #[cbor(default)]
    pub damaged: BTreeMap<DriveId, u64>,
    /// Whether it has no open log, and so cannot vote.
    #[n(8)]
    #[cbor(default)]
    pub without_log: bool,
    /// The snapshot that the node is receiving from the Raft leader.
    #[n(9)]
    pub snapshot: Option<SnapshotProgress>,
    /// Where the node keeps its metadata: the admin API's `MetadataLocation` as JSON.
    #[n(10)]
    pub metadata_location: Option<String>,
    /// The newest state machine version that the node supports.
    #[n(11)]
    pub version_max: u8,
    /// `None` while it is starting.
    #[n(12)]
    pub storage: Option<StorageReport>,
    #[n(30)]
    #[cbor(default)]
    pub panics: Vec<TaskPanic>,
    /// The name of each background job that is stuck, and the reason.
    #[n(31)]
    #[cbor(default)]
    pub stuck_jobs: Vec<(String, String)>,
    /// Set if the node has outgrown its memory budget. The text is worded to follow the node's name.
    #[n(20)]
    pub memory_warning: Option<String>,
    /// A description of the divergence, if the node has stopped serving because its metadata has diverged.
    #[n(21)]
    pub diverged: Option<String>,
    /// On the leader, the nodes whose metadata differs from its own.
    #[n(22)]
    #[cbor(default)]
    pub diverged_nodes: BTreeSet<NodeId>,
    /// The unresolved error of the last flush or scrub of the node's metadata.
    #[n(23)]
    pub metadata_error: Option<String>,
    /// The index of the log entry that the node cannot apply.
    #[n(24)]
    pub halted_at: Option<u64>,
    /// Set if it has ignored the root key in its settings. The text is worded to follow the node's name.
    #[n(25)]
    pub root_key_warning: Option<String>,
    /// Its latest `Inspection` as JSON.
    #[n(32)]
    pub inspection: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct KnownNode {
    #[n(0)]
    pub node: NodeId,
    #[n(1)]
    pub address: String,
    #[n(2)]
    pub alive: bool,
    /// The highest start counter that gossip has shown for a peer.
    #[n(3)]
    pub starts: Option<u64>,
}

/// The server side. It is created before the listener and receives its data as the node starts.
#[derive(Debug)]
pub struct NodeInfoService {
    clock: Arc<dyn Clock>,
    nodes: OnceLock<(KnownNode, watch::Receiver<Arc<Members>>)>,
    ready: AtomicBool,
    has_log: AtomicBool,
    diverged: OnceLock<String>,
    jobs: OnceLock<Jobs>,
    memory: OnceLock<Arc<MemoryMonitor>>,
    root_key_warning: OnceLock<Option<String>>,
    inspector: OnceLock<Arc<Inspector>>,
    raft: Arc<RaftServer>,
    transport_security: TransportSecurity,
    version_max: u8,
    local: OnceLock<(Certificates, Option<Arc<Drives>>, Arc<LocalDrives>)>,
}

impl NodeInfoService {
    pub fn new(
        clock: Arc<dyn Clock>,
        transport_security: TransportSecurity,
        raft: Arc<RaftServer>,
        version_max: u8,
    ) -> Arc<Self> {
        let (nodes, local) = (OnceLock::new(), OnceLock::new());
        Arc::new(Self {
            clock,
            nodes,
            ready: AtomicBool::new(false),
            has_log: AtomicBool::new(false),
            diverged: OnceLock::new(),
            jobs: OnceLock::new(),
            memory: OnceLock::new(),
            root_key_warning: OnceLock::new(),
            inspector: OnceLock::new(),
            raft,
            transport_security,
            version_max,
            local,
        })
    }

    /// Starts responding, with these members.
    pub fn serve(&self, node: NodeId, address: SocketAddr, members: watch::Receiver<Arc<Members>>) {
        let local_node = KnownNode { node, address: address.to_string(), alive: true, starts: None };
        assert!(self.nodes.set((local_node, members)).is_ok(), "the members are already set");
    }

    /// Adds certificate expiry and drive health to the responses. `drives` are those that the node writes to, if any.
    pub fn set_local_state(&self, certificates: Certificates, drives: Option<Arc<Drives>>, local: Arc<LocalDrives>) {
        assert!(self.local.set((certificates, drives, local)).is_ok(), "the local state is already set");
    }

    pub fn set_jobs(&self, jobs: Jobs) {
        assert!(self.jobs.set(jobs).is_ok(), "the jobs are already set");
    }

    pub fn set_memory(&self, memory: Arc<MemoryMonitor>) {
        assert!(self.memory.set(memory).is_ok(), "the memory monitor is already set");
    }

    pub fn set_root_key_warning(&self, warning: Option<String>) {
        assert!(self.root_key_warning.set(warning).is_ok(), "the root key's warning is already set");
    }

    pub fn set_inspector(&self, inspector: Arc<Inspector>) {
        assert!(self.inspector.set(inspector).is_ok(), "the inspector is already set");
    }

    pub fn set_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::Release);
    }

    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    pub fn set_diverged(&self, seen: String) {
        assert!(self.diverged.set(seen).is_ok(), "the divergence is already set");
    }

    pub fn set_has_log(&self, has_log: bool) {
        self.has_log.store(has_log, Ordering::Release);
    }

    pub fn handle(&self) -> Result<Reply, ServiceError> {
        let (local_node, members) = self.nodes.get().ok_or(Declined::NotReady)?;
        let members = members.borrow().clone();
        let others = members.0.values().filter_map(|member| {
            let address = member.info.as_ref()?.address.to_string();
            Some(KnownNode {
                node: member.node,
                address,
                alive: member.liveness == Liveness::Alive,
                starts: Some(member.generation),
            })
        });
        let metadata = self.raft.node().ok().map(|node| node.status());
        let response = NodeInfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            version_max: self.version_max,
            wall_ms: self.clock.wall().as_millis(),
            nodes: std::iter::once(local_node.clone()).chain(others).take(NODES_MAX).collect(),
            storage: self.local.get().map(|(.., local)| local.report(self.raft.node().ok().as_ref())),
            ready: self.is_ready(),
            transport_security: self.transport_security,
            certificates: self.local.get().map(|(certificates, ..)| certificates.expiry()).unwrap_or_default(),
            writable_drives: self.local.get().and_then(|(_, drives, _)| Some(drives.as_ref()?.writable())),
            damaged: self.local.get().map(|(.., local)| local.damaged()).unwrap_or_default(),
            panics: recent_panics(),
            stuck_jobs: self.jobs.get().map(Jobs::stuck).unwrap_or_default(),
            memory_warning: self.memory.get().and_then(|memory| memory.warning()),
            root_key_warning: self.root_key_warning.get().cloned().flatten(),
            inspection: self
                .inspector
                .get()
                .map(|inspector| serde_json::to_string(&inspector.latest()).expect("an inspection is serializable")),
            metadata_location: self
                .local
                .get()
                .and_then(|(.., local)| local.metadata().location())
                .map(|location| serde_json::to_string(&location).expect("the location is serializable")),
            diverged: self.diverged.get().cloned(),
            diverged_nodes: metadata.as_ref().map(MetadataStatus::diverged_nodes).unwrap_or_default(),
            metadata_error: metadata.as_ref().and_then(|status| status.run_error.clone()),
            halted_at: self.raft.node().ok().and_then(|node| Some(node.halted()?.index.0)),
            without_log: !self.has_log.load(Ordering::Acquire),
            snapshot: self.raft.incoming_snapshot(),
        };
        Ok(Reply::head(minicbor::to_vec(&response).expect("encoding to memory cannot fail")))
    }
}

pub async fn request(pool: &Pool, target: impl Into<Target>) -> Result<NodeInfoResponse, CallError> {
    request_with_timeout(pool, target.into(), TIMEOUT).await
}

pub async fn request_with_timeout(
    pool: &Pool,
    target: Target,
    timeout: Duration,
) -> Result<NodeInfoResponse, CallError> {
    let call = Call::new(ServiceId::CONTROL, NODE_INFO, bytes::Bytes::new());
    let response = pool.call(target, Class::Control, call, timeout).await?;
    minicbor::decode(&response.head).map_err(|_| CallError::Declined(target, Declined::InvalidArguments))
}

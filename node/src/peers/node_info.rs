//! The node info RPC, used by joining nodes and by diagnostics. A node responds from local state, so this works before
//! its log is open.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, CallError, Class, Members, Pool, Privacy, ServiceId, Standing, Target};
use cairn_core::{Clock, DriveId, Drives, NodeId, follow};
use minicbor::{Decode, Encode};

use crate::drives::local::OwnDrives;
use crate::peers::certificates::Certificates;
use crate::peers::certificates::Ends;
use crate::peers::rpc::INTRODUCE;

/// Short, because the response needs no I/O.
const PATIENCE: Duration = Duration::from_secs(5);

/// The most nodes listed in one response.
const NODES_MAX: usize = 256;

/// A node's description of itself.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Introduction {
    /// The release that it runs.
    #[n(0)]
    pub version: String,
    /// Its wall clock, in milliseconds since the Unix epoch.
    #[n(1)]
    pub wall_ms: u64,
    /// The node itself, followed by the peers that it knows.
    #[n(2)]
    pub nodes: Vec<Known>,
    /// Whether it has finished starting and is not shutting down.
    #[n(3)]
    #[cbor(default)]
    pub ready: bool,
    /// Whether it encrypts connections to other nodes.
    #[n(4)]
    #[cbor(default)]
    pub privacy: Privacy,
    /// When its certificates expire.
    #[n(5)]
    #[cbor(default)]
    pub certificates: Ends,
    /// The drives that it can write to now. `None` while it is starting.
    #[n(6)]
    pub writes_to: Option<BTreeSet<DriveId>>,
    /// Its drives that have returned damaged chunks, and how many.
    #[n(7)]
    #[cbor(default)]
    pub damaged: BTreeMap<DriveId, u64>,
    /// Whether it has no open log, and so cannot vote.
    #[n(8)]
    #[cbor(default)]
    pub without_log: bool,
}

/// A node in a response.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Known {
    #[n(0)]
    pub node: NodeId,
    /// Its peer address.
    #[n(1)]
    pub address: String,
    /// Whether it is reachable.
    #[n(2)]
    pub alive: bool,
}

/// The server side. It is created before the listener and receives its data as the node starts.
#[derive(Debug)]
pub struct Introducing {
    clock: Arc<dyn Clock>,
    known: OnceLock<(Known, follow::Receiver<Arc<Members>>)>,
    ready: AtomicBool,
    has_log: AtomicBool,
    privacy: Privacy,
    own: OnceLock<(Certificates, Arc<Drives>, Arc<OwnDrives>)>,
}

impl Introducing {
    pub fn new(clock: Arc<dyn Clock>, privacy: Privacy) -> Arc<Self> {
        let (known, own) = (OnceLock::new(), OnceLock::new());
        Arc::new(Self { clock, known, ready: AtomicBool::new(false), has_log: AtomicBool::new(false), privacy, own })
    }

    /// Starts responding, with these members.
    pub fn serve(&self, node: NodeId, address: SocketAddr, members: follow::Receiver<Arc<Members>>) {
        let me = Known { node, address: address.to_string(), alive: true };
        assert!(self.known.set((me, members)).is_ok(), "the members are already set");
    }

    /// Adds certificate expiry and drive health to the responses.
    pub fn show(&self, certificates: Certificates, drives: Arc<Drives>, own: Arc<OwnDrives>) {
        assert!(self.own.set((certificates, drives, own)).is_ok(), "the local state is already set");
    }

    /// Sets whether the node reports itself as ready.
    pub fn be_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::Release);
    }

    /// Records whether the node's log is open.
    pub fn set_has_log(&self, has_log: bool) {
        self.has_log.store(has_log, Ordering::Release);
    }

    pub fn answer(&self) -> Result<Reply, Failure> {
        let (me, members) = self.known.get().ok_or(Declined::NotReady)?;
        let members = members.borrow().clone();
        let others = members.0.values().filter_map(|member| {
            let address = member.profile.as_ref()?.address.to_string();
            Some(Known { node: member.node, address, alive: member.standing == Standing::Alive })
        });
        let introduction = Introduction {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            wall_ms: self.clock.wall().as_millis(),
            nodes: std::iter::once(me.clone()).chain(others).take(NODES_MAX).collect(),
            ready: self.ready.load(Ordering::Acquire),
            privacy: self.privacy,
            certificates: self.own.get().map(|(certificates, ..)| certificates.ends()).unwrap_or_default(),
            writes_to: self.own.get().map(|(_, drives, _)| drives.writable()),
            damaged: self.own.get().map(|(.., own)| own.damaged()).unwrap_or_default(),
            without_log: !self.has_log.load(Ordering::Acquire),
        };
        Ok(Reply::head(minicbor::to_vec(&introduction).expect("encoding to memory cannot fail")))
    }
}

/// Requests the info of a node, given its id or its address.
pub async fn ask(pool: &Pool, whom: impl Into<Whom>) -> Result<Introduction, CallError> {
    ask_within(pool, whom.into(), PATIENCE).await
}

/// Like `request`, with a custom timeout.
pub async fn ask_within(pool: &Pool, Whom(target): Whom, timeout: Duration) -> Result<Introduction, CallError> {
    let call = Call::new(ServiceId::CONTROL, INTRODUCE, bytes::Bytes::new());
    let response = pool.call(target, Class::Control, call, timeout).await?;
    minicbor::decode(&response.head).map_err(|_| CallError::Declined(target, Declined::NotUnderstood))
}

/// A node id or a peer address.
#[derive(Debug, Clone, Copy)]
pub struct Whom(Target);

impl From<SocketAddr> for Whom {
    fn from(address: SocketAddr) -> Self {
        Self(Target::At(address))
    }
}

impl From<NodeId> for Whom {
    fn from(node: NodeId) -> Self {
        Self(Target::Node(node))
    }
}

//! Who is there: asked by whoever has the secret and is no member yet, or looks whether all nodes agree. What a node answers here it knows
//! by itself, so it answers before it has a log, too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, CallError, Class, Members, Pool, Privacy, ServiceId, Standing, Target};
use cairn_core::{Clock, DriveId, Drives, NodeId, follow};
use minicbor::{Decode, Encode};

use crate::admin::status::certificates::{Certificates, Ends};
use crate::drives::local::OwnDrives;
use crate::peers::rpc::INTRODUCE;

/// How long a node is given. It has nothing to look up.
const PATIENCE: Duration = Duration::from_secs(5);

/// Nodes that are named at most.
const NODES_MAX: usize = 256;

/// What a node says when it is asked who is there.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Introduction {
    /// The release that it runs.
    #[n(0)]
    pub version: String,
    /// What its calendar says, in milliseconds since 1970.
    #[n(1)]
    pub wall_ms: u64,
    /// Itself and whom it has heard of.
    #[n(2)]
    pub nodes: Vec<Known>,
    /// Whether it follows the log and does its part.
    #[n(3)]
    #[cbor(default)]
    pub ready: bool,
    /// Whether it encrypts what it says to others.
    #[n(4)]
    #[cbor(default)]
    pub privacy: Privacy,
    /// When its certificates end.
    #[n(5)]
    #[cbor(default)]
    pub certificates: Ends,
    /// The drives that it would write to now. Nothing from an earlier release.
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

/// A node that is known.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Known {
    /// Which.
    #[n(0)]
    pub node: NodeId,
    /// Where it listens.
    #[n(1)]
    pub address: String,
    /// Whether it is heard of.
    #[n(2)]
    pub alive: bool,
}

/// The answering end. It is behind the listener before anybody was heard of.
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
    /// One that knows nobody yet.
    pub fn new(clock: Arc<dyn Clock>, privacy: Privacy) -> Arc<Self> {
        let (known, own) = (OnceLock::new(), OnceLock::new());
        Arc::new(Self { clock, known, ready: AtomicBool::new(false), has_log: AtomicBool::new(false), privacy, own })
    }

    /// From now on these are named.
    pub fn serve(&self, node: NodeId, address: SocketAddr, members: follow::Receiver<Arc<Members>>) {
        let me = Known { node, address: address.to_string(), alive: true };
        assert!(self.known.set((me, members)).is_ok(), "one process is one node");
    }

    /// From now on it says when these end, and which of these drives take data from it.
    pub fn show(&self, certificates: Certificates, drives: Arc<Drives>, own: Arc<OwnDrives>) {
        assert!(self.own.set((certificates, drives, own)).is_ok(), "one process shows one face");
    }

    /// From now on it does its part, until it says otherwise.
    pub fn be_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::Release);
    }

    /// Records whether the node's log is open.
    pub fn set_has_log(&self, has_log: bool) {
        self.has_log.store(has_log, Ordering::Release);
    }

    /// Answers.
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
        Ok(Reply::head(minicbor::to_vec(&introduction).expect("encoding into memory does not fail")))
    }
}

/// Asks whoever is at an address, or a node.
pub async fn ask(pool: &Pool, whom: impl Into<Whom>) -> Result<Introduction, CallError> {
    ask_within(pool, whom.into(), PATIENCE).await
}

/// The same with a given timeout.
pub async fn ask_within(pool: &Pool, Whom(target): Whom, timeout: Duration) -> Result<Introduction, CallError> {
    let call = Call::new(ServiceId::CONTROL, INTRODUCE, bytes::Bytes::new());
    match pool.call(target, Class::Control, call, timeout).await {
        Ok(answer) => minicbor::decode(&answer.head).map_err(|_| CallError::Declined(target, Declined::NotUnderstood)),
        // An earlier release has let us in, and cannot say more.
        Err(CallError::Declined(_, Declined::NoMethod)) => Ok(Introduction {
            version: String::new(),
            wall_ms: 0,
            nodes: Vec::new(),
            ready: true,
            privacy: Privacy::Open,
            certificates: Ends::default(),
            writes_to: None,
            damaged: BTreeMap::new(),
            without_log: false,
        }),
        Err(error) => Err(error),
    }
}

/// Who is asked.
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

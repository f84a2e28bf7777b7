//! Starts a cluster node.
//!
//! ```text
//! open drives -> peer network -> member id: bootstrap, register or validate
//!             -> log and Raft under that id -> catch up -> reconcile drives -> repair and gateway
//! ```
//!
//! No step depends on the wall clock or decides anything about another node. A node that was removed from Raft while it
//! was down learns that from any member, discards its log and rejoins under a new id.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::{Detection, Network, Profile};
use cairn_core::ClusterId;
use cairn_core::follow;
use cairn_gateway::GatewayConfig;
use cairn_iam::SecretCipher;
use cairn_metadata::{Client, NodeFailure, ProposeError, SessionPolicy, Standing, StartError};
use cairn_oplog::{OpLogError, Orders, Refusal};
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::session::SessionKind;
use cairn_storage_node::Membership;
use cairn_storage_node::enlistment::Progress;
use futures::future::LocalBoxFuture;

use crate::config::cluster_secret::ClusterSecret;
use crate::config::credentials::Credentials;
use crate::control::voters;
use crate::drives::local::OwnDrives;
use crate::drives::locked::Rooms;
use crate::drives::raft_identity::Part;
use crate::drives::topology;
use crate::environment::Parts;
use crate::peers::registration::{self, EnlistError, Question};
use crate::peers::remote_drives::RemoteDrives;
use crate::peers::secret_manager::Doorkeeper;
use crate::peers::view::Me;
use crate::peers::view::Outlook;
use crate::peers::{Hearing, Ties, TiesOptions, summaries};
use crate::runtime::metadata_store::{Core, Seat};
use crate::runtime::restart;
use crate::runtime::root_key;
use crate::runtime::root_key::RootKeySources;
use crate::runtime::startup::{Opened, Phase, Startup};
use crate::runtime::{Assembly, Ground, Intake};

/// The delay between attempts to register or to open a session.
const ASK_EVERY: Duration = Duration::from_millis(500);

/// How often a node that cannot read the log checks that its member id is still valid.
const DOUBT_EVERY: Duration = Duration::from_secs(5);

/// Timeout for the membership check before Raft starts. It is short because the other nodes may need this one for their
/// quorum; the check is repeated later.
const FIRST_DOUBT: Duration = Duration::from_secs(2);

/// How long a node with an unusable log tries to obtain a new member id.
const OTHER_ID_MAX: Duration = Duration::from_secs(60);

/// The minimum parity assumed when the log is laid out on a node's drives: that of STANDARD on six drives.
const PARITY: u8 = 2;

/// The roles of a node, apart from the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Roles {
    /// Stores chunks on its drives.
    pub storage: bool,
    /// Can be promoted to Raft voter.
    pub metadata: bool,
    /// Runs repair while it holds the repair lease.
    pub repair: bool,
}

/// The options of `NodeRuntime::join`.
#[derive(Debug)]
pub struct MemberOptions {
    /// The drive directories.
    pub dirs: Vec<PathBuf>,
    pub cluster: ClusterId,
    pub secret: ClusterSecret,
    /// The secrets that authenticate peers.
    pub doorkeeper: Arc<Doorkeeper>,
    /// Bootstraps the cluster if this node is not a member and no seed can register it.
    pub form: bool,
    /// The address on which other nodes reach this one.
    pub listen: SocketAddr,
    /// Peer addresses of some other nodes.
    pub seeds: Vec<SocketAddr>,
    /// The S3 address, which is announced in gossip.
    pub s3: Option<SocketAddr>,
    /// Whether S3 is served over TLS.
    pub tls: bool,
    /// The failure domain.
    pub zone: String,
    pub roles: Roles,
    /// The timeouts of the failure detector.
    pub detection: Detection,
    /// Session lifetime and renewal intervals.
    pub sessions: SessionPolicy,
    /// The highest supported state machine version. Only upgrade tests lower it.
    pub function: u8,
    pub hearing: Hearing,
    /// Receives the phase of the start.
    pub startup: Arc<Startup>,
    /// The network to the other nodes.
    pub network: Arc<dyn Network>,
    /// The root key from the environment, if it is set.
    pub demanded: Option<Credentials>,
    /// The key in `credentials.json`. It is used if the environment sets none and the log has no root key that can be
    /// decrypted.
    pub first_key: Option<Credentials>,
}

impl Assembly {
    /// Starts a cluster node. Returns once it has caught up with the log and all components run. Without a quorum it
    /// keeps waiting.
    pub fn join(
        parts: Parts,
        options: MemberOptions,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> LocalBoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(Self::join_others(parts, options, repair, gateway))
    }

    async fn join_others(
        parts: Parts,
        options: MemberOptions,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let open = || Rooms::open_node(&parts, &options.dirs, options.cluster, &options.secret);
        let rooms = restart::patiently(open).await?;
        let mut part = Part::begin(&rooms)?;
        // Redundancy spans the cluster, so a node starts as long as one of its drives works.
        let own = Arc::new(OwnDrives::open(&parts, &rooms, &[], rooms.dirs().len() + rooms.failing().len() - 1)?);
        // The listener gets a separate set with only local drives, so that a peer's request is never forwarded.
        let (drives, served) = (own.stores(), own.stores());
        let mut ties = tie(&parts, &options, &rooms, &part, served).await?;
        let core = follow(&parts, &options, &rooms, &mut part, &mut ties, (&own, &drives)).await?;
        let sources = RootKeySources { demanded: options.demanded.clone(), saved: options.first_key.clone() };
        let credentials = root_key::settle(&parts, &core, &rooms, sources, options.zone.clone()).await?;
        part.arrived(&rooms)?;
        rooms.mark_formed()?;
        let client = patiently(|| core.node.client(SessionKind::Gateway)).await?;
        let notices =
            if options.roles.storage { topology::agree(&client, &rooms, &part, &ties.pool).await? } else { Vec::new() };
        topology::record_location(&client, &rooms, Some(ties.profile().address)).await;
        ties.enlisting.serve(client.clone());
        keep_ties(&ties, &core, &client, &drives, options.roles.metadata).await?;
        let outlook = outlook(&options, &ties, &core);
        let log_drives = super::log_drives(&rooms, &core, &client, Some(PARITY));
        let ground = Ground {
            core,
            own,
            log_drives,
            drives,
            ties: Some(ties),
            intake: if options.roles.storage { Intake::OfNode(part.enlistment()) } else { Intake::Closed },
            outlook: Some(outlook),
            client,
            credentials,
            notices,
        };
        let mut assembly = Self::roles(&parts, &rooms, ground, options.roles.repair.then_some(repair), gateway).await?;
        let member = Some(assembly.core.identity.voter.0);
        assembly.question = Some(Question { member, ..question(&options, &rooms) });
        Ok(assembly)
    }

    /// Completes when the cluster reports that this member was removed, for example during a partition. After a restart
    /// the node rejoins under a new id, or learns that it was removed permanently.
    ///
    /// A removed member receives no Raft messages, so the check runs only while reads fail.
    pub async fn dismissed(&self) -> NodeFailure {
        let (Some(ties), Some(question)) = (&self.ties, &self.question) else { return std::future::pending().await };
        loop {
            tokio::time::sleep(DOUBT_EVERY).await;
            let read = tokio::time::timeout(DOUBT_EVERY, self.client.read()).await;
            if read.is_ok_and(|read| read.is_ok()) {
                continue;
            }
            match registration::ask(&ties.pool, &ties.addresses(), question).await {
                Ok(member) if Some(member) == question.member => {}
                Err(EnlistError::Unavailable(_)) => {}
                Ok(_) => {
                    return NodeFailure::Log("this node's Raft member was removed while it was unreachable".to_owned());
                }
                Err(error) => return NodeFailure::Log(error.to_string()),
            }
        }
    }
}

/// The registration request of a node without a member id.
fn question(options: &MemberOptions, rooms: &Rooms) -> Question {
    Question {
        node: rooms.node(),
        member: None,
        zone: options.zone.clone(),
        drives: if options.roles.storage {
            rooms.dirs().iter().map(|dir| topology::new_drive(dir)).collect()
        } else {
            Vec::new()
        },
    }
}

async fn tie(
    parts: &Parts,
    options: &MemberOptions,
    rooms: &Rooms,
    part: &Part,
    own_drives: Arc<cairn_core::Drives>,
) -> anyhow::Result<Ties> {
    let profile = Profile {
        s3: options.s3,
        tls: options.tls,
        zone: options.zone.clone(),
        drives: summaries(&own_drives),
        member: None,
        may_vote: options.roles.metadata,
        ..Profile::at(options.listen)
    };
    let tying = TiesOptions {
        hearing: options.hearing,
        cluster: options.cluster,
        node: rooms.node(),
        generation: part.generation(),
        listen: options.listen,
        seeds: options.seeds.clone(),
        detection: options.detection,
        profile,
        own_drives,
    };
    let shared = (parts.clock.clone(), parts.entropy.clone());
    Ties::start(tying, options.doorkeeper.clone(), options.network.clone(), shared).await
}

/// Starts Raft under the node's member id and waits until it has caught up. Rejoins under a new id if necessary.
async fn follow(
    parts: &Parts,
    options: &MemberOptions,
    rooms: &Rooms,
    part: &mut Part,
    ties: &mut Ties,
    (own, drives): (&Arc<OwnDrives>, &Arc<cairn_core::Drives>),
) -> anyhow::Result<Core> {
    let question = question(options, rooms);
    if part.membership().is_none() && !options.form {
        options.startup.enter(Phase::Admission);
    }
    let mut membership = settle_part(part, rooms, ties, &question, options.form).await?;
    loop {
        ties.announce_member(membership.member)?;
        let seat = Seat {
            member: membership.member,
            standing: match membership.progress {
                Progress::Founding => Standing::Founder,
                Progress::Joining => Standing::Newcomer,
                Progress::Member => Standing::Member,
            },
            formed: membership.progress == Progress::Member,
            parity: PARITY,
            peers: ties.peers.clone(),
            lone: false,
            sessions: options.sessions,
            function: options.function,
        };
        let core = match Core::start(parts, rooms, seat, Orders::default()).await {
            Ok(core) => core,
            // The other nodes have the data. The old log is discarded only after a quorum has assigned a new id.
            Err(error) if is_forgotten(&error) || rows_are_lost(&error) => {
                let (member, why) = (membership.member, format!("{error:#}"));
                tracing::warn!(
                    member,
                    why,
                    "this node's log or metadata is unusable; requesting a new member id from the cluster"
                );
                options.startup.enter(Phase::Admission);
                // Without a quorum, exit: the next start inspects the drives again, and the missing ones may have
                // returned.
                let told = tokio::time::timeout(OTHER_ID_MAX, ask_until_told(ties, &question)).await;
                let member = told.map_err(|_| error.context(unusable_log_advice(&options.dirs)))??;
                membership = part.join(rooms, member)?;
                continue;
            }
            Err(error) => return Err(error),
        };
        ties.raft.serve(core.node.clone());
        ties.introducing.set_has_log(true);
        options.startup.enter(Phase::Quorum(Arc::new(Opened {
            node: core.node.clone(),
            outlook: outlook(options, ties, &core),
            drives: drives.clone(),
            own: own.clone(),
            sealer: SecretCipher::new(rooms.secret().expose()),
            clock: parts.clock.clone(),
        })));
        let given_up = given_up(ties, &question, membership);
        tokio::select! {
            biased;
            ready = core.node.ready() => match ready {
                Ok(()) => return Ok(core),
                // The first node bootstraps the cluster next. For any other node this is an error.
                Err(StartError::NotFormed) if membership.progress == Progress::Founding => return Ok(core),
                Err(error) => return Err(error.into()),
            },
            member = given_up => {
                let member = member?;
                tracing::warn!(old = membership.member, new = member, "this node was removed from Raft while it was down; rejoining under a new member id");
                options.startup.enter(Phase::Opening);
                ties.introducing.set_has_log(false);
                ties.raft.close();
                core.stop().await?;
                membership = part.join(rooms, member)?;
            }
        }
    }
}

/// The next step for a node that exits because it cannot use its log and no quorum readmits it. The cause is printed after it.
fn unusable_log_advice(dirs: &[PathBuf]) -> String {
    let dirs: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    format!(
        "this node cannot use its log, and no quorum has readmitted it. Check that none of its drives ({}) is missing or \
         unmounted, start the voters that are down, and start this node again. Cause",
        dirs.join(", ")
    )
}

/// Whether the log is missing, has an unreadable entry, or is on too few drives to be written. The member can then no
/// longer honor its votes and acknowledgments, so its id must not be used again.
fn is_forgotten(error: &anyhow::Error) -> bool {
    let lost = |cause: &(dyn std::error::Error + 'static)| match cause.downcast_ref() {
        Some(OpLogError::Refused { refusal, .. }) => is_lost(refusal),
        Some(OpLogError::Unreadable { .. }) => true,
        _ => matches!(
            cause.downcast_ref(),
            Some(StartError::Forgotten { .. } | StartError::ReadOnly { .. } | StartError::Stopped(NodeFailure::Log(_)))
        ),
    };
    error.chain().any(lost)
}

/// Whether the log is missing, damaged on all drives, or possibly newest on drives that are missing. Those drives may
/// return, but the other nodes have the entries now.
fn is_lost(refusal: &Refusal) -> bool {
    match refusal {
        Refusal::LogLost { .. } | Refusal::TooManyMissing { .. } => true,
        Refusal::Hole { missing, .. } | Refusal::Damaged { missing, .. } => missing.is_empty(),
        _ => false,
    }
}

/// Whether no local copy of the LSM store is readable.
fn rows_are_lost(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| matches!(cause.downcast_ref(), Some(StartError::Rows(_))))
}

/// Determines the member id to start with.
async fn settle_part(
    part: &mut Part,
    rooms: &Rooms,
    ties: &Ties,
    question: &Question,
    form: bool,
) -> anyhow::Result<Membership> {
    match part.membership() {
        None if form => {
            // Try to register first: the cluster may exist, and this node may have lost its drives. It must not
            // bootstrap a second time.
            match registration::ask(&ties.pool, &ties.addresses(), question).await {
                Ok(member) => part.join(rooms, member),
                Err(EnlistError::Unavailable(_)) => part.found(rooms),
                Err(error @ EnlistError::Refused(_)) => Err(error.into()),
            }
        }
        None => {
            let member = ask_until_told(ties, question).await?;
            part.join(rooms, member)
        }
        Some(known) if known.progress == Progress::Founding => Ok(known),
        Some(known) => {
            let asked = Question { member: Some(known.member), ..question.clone() };
            let addresses = ties.addresses();
            match tokio::time::timeout(FIRST_DOUBT, registration::ask(&ties.pool, &addresses, &asked)).await {
                Ok(Ok(member)) if member == known.member => Ok(known),
                Ok(Ok(member)) => part.join(rooms, member),
                // If all nodes are starting at once, none can respond yet.
                Ok(Err(EnlistError::Unavailable(_))) | Err(_) => Ok(known),
                Ok(Err(error @ EnlistError::Refused(_))) => Err(error.into()),
            }
        }
    }
}

/// Retries the registration until a member decides.
async fn ask_until_told(ties: &Ties, question: &Question) -> anyhow::Result<u64> {
    let mut last = String::new();
    loop {
        match registration::ask(&ties.pool, &ties.addresses(), question).await {
            Ok(member) => return Ok(member),
            Err(EnlistError::Unavailable(reason)) => {
                if reason != last {
                    tracing::info!(reason, "waiting for the cluster to admit this node");
                    last = reason;
                }
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

/// Completes with a new member id when the cluster reports that the current one is no longer valid.
async fn given_up(ties: &Ties, question: &Question, membership: Membership) -> anyhow::Result<u64> {
    let asked = Question { member: Some(membership.member), ..question.clone() };
    loop {
        tokio::time::sleep(DOUBT_EVERY).await;
        match registration::ask(&ties.pool, &ties.addresses(), &asked).await {
            Ok(member) if member == membership.member => {}
            Ok(member) => return Ok(member),
            Err(EnlistError::Unavailable(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Starts the remote drive task and the voter reconciler, and waits for the first poll of the remote drives.
async fn keep_ties(
    ties: &Ties,
    core: &Core,
    client: &Client,
    drives: &Arc<cairn_core::Drives>,
    may_vote: bool,
) -> anyhow::Result<()> {
    let remote = RemoteDrives {
        pool: ties.pool.clone(),
        drives: drives.clone(),
        client: client.clone(),
        members: ties.members(),
    };
    let (looked, mut first) = follow::follow(false);
    ties.tasks.spawn(remote.keep(looked, ties.stop.clone()));
    first.wait_for(|looked| *looked).await.context("the remote drive task stopped")?;
    let me = me(core, may_vote);
    ties.tasks.spawn(voters::look_after(core.node.clone(), client.clone(), me, ties.members(), ties.stop.clone()));
    Ok(())
}

fn outlook(options: &MemberOptions, ties: &Ties, core: &Core) -> Outlook {
    Outlook {
        me: me(core, options.roles.metadata),
        profile: ties.profile(),
        members: ties.members(),
        pool: ties.pool.clone(),
        doorkeeper: options.doorkeeper.clone(),
        answered: ties.meter(),
    }
}

fn me(core: &Core, may_vote: bool) -> Me {
    Me { node: core.identity.node, member: core.identity.voter.0, may_vote }
}

/// Retries while the metadata is unavailable, for example during an election.
async fn patiently<T>(attempt: impl AsyncFn() -> Result<T, ProposeError>) -> Result<T, ProposeError> {
    loop {
        match attempt().await {
            Err(ProposeError::Unavailable(reason)) => {
                tracing::info!(reason, "waiting for the metadata to become available")
            }
            other => return other,
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

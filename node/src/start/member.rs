//! Starts a cluster node.
//!
//! ```text
//! open drives -> peer network -> member id: bootstrap, register or validate
//!             -> log and Raft under that id -> catch up -> reconcile drives -> repair and gateway
//! ```
//!
//! No step needs a correct wall clock or decides anything about another node. A node that was removed from Raft while it was down
//! learns that from any member. Unless its log has diverged, it discards the log and rejoins under a new id. A node that learns
//! of a newer generation starts over, and adopts that generation if it may.

mod raft;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::{DetectorConfig, Network, NodeInfo};
use cairn_core::ClusterId;
use cairn_core::task::essential;
use cairn_core::watch;
use cairn_gateway::GatewayConfig;
use cairn_metadata::{Client, ProposeError, SessionPolicy};
use cairn_repair::RepairConfig;
use cairn_state_machine::rows::session::SessionKind;
use cairn_storage_node::member_record::MemberStage;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;

use self::raft::RaftStart;
use crate::config::cluster_secret::ClusterSecret;
use crate::config::node::MetadataDriveSettings;
use crate::control::storage_nodes::StorageNodeService;
use crate::control::voters;
use crate::drives::generation::RecordWriter;
use crate::drives::local::LocalDrives;
use crate::drives::locked::{LockedDrives, retry_while_locked};
use crate::drives::names::registered_nodes;
use crate::drives::raft_identity::RaftIdentity;
use crate::drives::topology;
use crate::drives::witness::WitnessFile;
use crate::environment::Environment;
use crate::metadata_store::{MIN_PARITY, MetadataStore};
use crate::peers::duplicate::{self, AlreadyRunning};
use crate::peers::recovery::NewerGeneration;
use crate::peers::registration::{self, RegistrationError, RegistrationRequest};
use crate::peers::remote_drives::RemoteDrives;
use crate::peers::secret_manager::PeerSecretManager;
use crate::peers::seeds::Seeds;
use crate::peers::view::ClusterView;
use crate::peers::view::LocalNode;
use crate::peers::{MembershipProtocol, PeerNetwork, PeerOptions, drive_summaries};
use crate::recovery::fencing;
use crate::start::decision::member::{self as decide, Generation};
use crate::start::diverged;
use crate::start::failure::StartFailure;
use crate::start::phase::{Phase, Startup};
use crate::start::root_key;
use crate::start::root_key::{RootKey, RootKeySources};
use crate::start::undo_start;
use crate::start::{CoreComponents, DriveAddition, NodeRuntime};

/// The delay between attempts to register or to open a session.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How often a node that cannot read the log checks that its member id is still valid.
pub(crate) const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long the drives may take to open before the node joins gossip without them. A faster start is announced once,
/// which saves a round of gossip.
const QUICK_OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a new node waits for the peers that were starting with it.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Roles {
    pub gateway: bool,
    pub storage: bool,
    /// Can be promoted to Raft voter.
    pub metadata: bool,
    /// Runs repair while it holds the repair lease.
    pub repair: bool,
}

impl Roles {
    pub const ALL: Self = Self { gateway: true, storage: true, metadata: true, repair: true };
    pub const STORAGE_ONLY: Self = Self { gateway: false, storage: true, metadata: false, repair: false };

    pub fn is_storage_only(self) -> bool {
        self == Self::STORAGE_ONLY
    }
}

#[derive(Debug)]
pub struct MemberOptions {
    pub dirs: Vec<PathBuf>,
    pub metadata_drives: MetadataDriveSettings,
    /// The directory for the witness. Without one, a log that has lost its write quorum is discarded.
    pub witness_dir: Option<PathBuf>,
    pub cluster: ClusterId,
    pub secret: ClusterSecret,
    pub peer_secrets: Arc<PeerSecretManager>,
    /// Bootstraps the cluster if this node is not a member and no seed can register it.
    pub form: bool,
    pub listen: SocketAddr,
    /// The address at which other nodes reach this one.
    pub advertised: SocketAddr,
    pub seeds: Seeds,
    /// A new node waits briefly until this many nodes have registered, so that the first objects are spread over all of them.
    pub expected_nodes: usize,
    /// The S3 address, which is announced in gossip.
    pub s3: Option<SocketAddr>,
    pub tls: bool,
    pub zone: String,
    pub roles: Roles,
    pub detector_config: DetectorConfig,
    pub sessions: SessionPolicy,
    /// The highest supported state machine version. Only upgrade tests lower it.
    pub state_machine_version: u8,
    pub protocol: MembershipProtocol,
    pub startup: Arc<Startup>,
    pub network: Arc<dyn Network>,
    pub root_key: RootKeySources,
}

impl NodeRuntime {
    /// Starts a cluster node. Returns once it has caught up with the log and all components run. Without a quorum it
    /// keeps waiting.
    pub fn join(
        env: Environment,
        options: MemberOptions,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> LocalBoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(Self::start_member(env, options, repair, gateway))
    }

    async fn start_member(
        env: Environment,
        options: MemberOptions,
        repair: RepairConfig,
        gateway: GatewayConfig,
    ) -> anyhow::Result<Self> {
        let mut has_reopened = false;
        let (locked, identity, local_drives, peers, drives, mut store, joined) = loop {
            let (mut locked, mut identity) = lock_drives(&env, &options).await?;
            if let Some(dir) = &options.witness_dir {
                let witness = WitnessFile::for_member(env.files.clone(), dir, locked.node());
                locked = locked.with_witness_file(witness);
            }
            let (local_drives, mut peers) = open_drives_and_network(&env, &options, &locked, &identity).await?;
            let drives = local_drives.stores();
            let raft = RaftStart {
                env: &env,
                options: &options,
                locked: &locked,
                request: registration_request(&options, &locked),
                has_reopened,
                identity: &mut identity,
                peers: &mut peers,
                local_drives: &local_drives,
                drives: &drives,
            };
            match Box::pin(raft.run()).await {
                Ok(Some(store)) => {
                    let joining = finish_joining(&env, &options, &locked, &mut identity, &peers, (&store, &drives));
                    let joined = tokio::select! {
                        biased;
                        failure = store.node.failed() => Err(StartFailure::Stopped(failure)),
                        joined = peers.recovery.unless_superseded(Box::pin(joining)) => joined.unwrap_or_else(|newer| Err(newer.into())),
                    };
                    match joined {
                        Err(failure) if failure.starts_over() => stop_raft(&options, &peers, store).await?,
                        Err(failure) => {
                            return Err(undo_start(failure.into(), Some(store), Some(peers), &local_drives).await);
                        }
                        Ok(joined) => break (locked, identity, local_drives, peers, drives, store, joined),
                    }
                }
                Ok(None) => has_reopened = true,
                Err(failure) if failure.starts_over() => {}
                Err(failure) => return Err(undo_start(failure.into(), None, Some(peers), &local_drives).await),
            }
            options.startup.enter(Phase::Opening);
            peers.stop().await;
            local_drives.close().await?;
        };
        let Joined { client, root_key, notices, view } = joined;
        delete_earlier_logs(&locked, &mut store);
        let log_drives = super::log_drives(&env, &locked, &store, &client, Some(MIN_PARITY));
        let components = CoreComponents {
            store,
            local_drives,
            log_drives,
            drives,
            peers: Some(peers),
            drive_addition: if options.roles.storage {
                DriveAddition::Member(identity.record())
            } else {
                DriveAddition::Disabled
            },
            cluster_view: Some(view),
            client,
            root_key,
            notices,
        };
        let mut runtime =
            Self::start_services(&env, &locked, components, options.roles.repair.then_some(repair), gateway).await?;
        let member = Some(runtime.store.identity.voter.0);
        runtime.registration = Some(RegistrationRequest { member, ..registration_request(&options, &locked) });
        Ok(runtime)
    }

    /// Completes when the cluster reports that this member was removed, for example during a partition. After a restart
    /// the node rejoins under a new id, or learns that it was removed permanently. Also completes when the node meets a newer
    /// generation.
    ///
    /// A removed member receives no Raft messages, so its reads fail. The membership is therefore checked only while they do.
    pub async fn removed(&self) -> Removal {
        let (Some(peers), Some(registration_request)) = (&self.peers, &self.registration) else {
            return std::future::pending().await;
        };
        tokio::select! {
            biased;
            newer = peers.recovery.superseded() => Removal::Superseded(newer),
            removal = self.check_membership(peers, registration_request) => removal,
        }
    }

    /// The reason, if the node has met a newer generation and must restart.
    pub(crate) fn newer_generation(&self) -> Option<NewerGeneration> {
        self.peers.as_ref()?.recovery.superseded().now_or_never()
    }

    async fn check_membership(&self, peers: &PeerNetwork, registration_request: &RegistrationRequest) -> Removal {
        loop {
            tokio::time::sleep(MEMBERSHIP_CHECK_INTERVAL).await;
            let read = tokio::time::timeout(MEMBERSHIP_CHECK_INTERVAL, self.client.read()).await;
            if read.is_ok_and(|read| read.is_ok()) {
                peers.recovery.withdraw_consent().await;
                continue;
            }
            match registration::request(&peers.pool, &peers.addresses(), registration_request).await {
                Ok(member) if Some(member) == registration_request.member => {}
                Err(RegistrationError::Unavailable(_)) => {}
                Ok(_) => return Removal::MemberRemoved,
                Err(error) => return Removal::Refused(error),
            }
        }
    }
}

/// Why a member that was serving must restart.
#[derive(Debug, thiserror::Error)]
pub enum Removal {
    #[error(transparent)]
    Superseded(NewerGeneration),
    #[error("this node's Raft member was removed while it was unreachable")]
    MemberRemoved,
    #[error(transparent)]
    Refused(RegistrationError),
}

struct Joined {
    client: Client,
    root_key: RootKey,
    notices: Vec<String>,
    view: ClusterView,
}

/// The steps of a start that need a quorum, after Raft has caught up.
async fn finish_joining(
    env: &Environment,
    options: &MemberOptions,
    locked: &LockedDrives,
    identity: &mut RaftIdentity,
    peers: &PeerNetwork,
    (store, drives): (&MetadataStore, &Arc<cairn_core::Drives>),
) -> Result<Joined, StartFailure> {
    if !diverged::check_start_counter(locked, identity, peers).await? {
        return Err(StartFailure::ForgottenStarts);
    }
    peers.recovery.withdraw_consent().await;
    let is_joining = identity.membership().is_some_and(|it| it.stage == MemberStage::Joining);
    let sources = RootKeySources { is_cluster: true, is_joining, ..options.root_key.clone() };
    let founder = root_key::Founder { zone: options.zone.clone(), stores_chunks: options.roles.storage };
    let root_key = root_key::resolve(env, store, locked, sources, founder).await?;
    identity.mark_joined(locked)?;
    locked.mark_formed()?;
    if let Some(witness) = locked.witness() {
        witness.enable();
    }
    let client =
        retry_while_unavailable(|| store.node.client(SessionKind::Gateway)).await.map_err(anyhow::Error::from)?;
    let notices = if options.roles.storage {
        topology::reconcile_member(&client, locked, identity, &peers.pool).await.map_err(anyhow::Error::from)?
    } else {
        Vec::new()
    };
    topology::record_location(env, &client, locked, Some(peers.info().address)).await;
    peers.control.registration.serve(client.clone());
    let view = cluster_view(options, peers, store);
    let storage_nodes = StorageNodeService { client: client.clone(), raft: store.node.clone(), cluster: view.clone() };
    peers.control.storage_nodes.set(Arc::new(storage_nodes));
    let deadline = tokio::time::Instant::now() + FORMATION_TIMEOUT;
    wait_for_nodes(&client, options.expected_nodes, 0, deadline).await?;
    start_peer_tasks(peers, store, &client, drives, options).await?;
    // Wait for three voters, unless fewer nodes can vote. `expected_nodes` includes storage-only nodes, which never vote, so cap
    // it at the number of Raft members.
    let candidates = options.expected_nodes.min(store.node.status().members.len());
    wait_for_nodes(&client, options.expected_nodes, if candidates < 3 { 0 } else { 3 }, deadline).await?;
    Ok(Joined { client, root_key, notices, view })
}

/// Locks the drives, counts this start in their member record, and adopts a newer generation if the node may.
pub(crate) async fn lock_drives(
    env: &Environment,
    options: &MemberOptions,
) -> anyhow::Result<(LockedDrives, RaftIdentity)> {
    let open = || {
        let locked = LockedDrives::open_node(env, &options.dirs, options.cluster, &options.secret)?;
        if options.roles.is_storage_only() {
            Ok(locked)
        } else {
            locked.with_metadata_drives(env, &options.metadata_drives)
        }
    };
    let locked = retry_while_locked(open).await?;
    duplicate::require_not_refused(env, locked.node())?;
    locked.load_faults(env, true);
    let mut identity = RaftIdentity::load(env, &locked)?;
    loop {
        let newer = match decide::generation(identity.record(), options.roles.is_storage_only()) {
            Generation::Current => break,
            Generation::Adopt(newer) => newer,
            Generation::AdoptIfEmpty(newer) => {
                let metadata = Box::pin(fencing::metadata_at_stake(env, &locked, identity.record())).await?;
                decide::check_own_metadata(newer, metadata)?;
                newer
            }
        };
        fencing::adopt(&locked, &mut identity, newer)?;
    }
    Ok((locked, identity))
}

pub(crate) fn registration_request(options: &MemberOptions, locked: &LockedDrives) -> RegistrationRequest {
    RegistrationRequest {
        node: locked.node(),
        member: None,
        zone: options.zone.clone(),
        drives: if options.roles.storage {
            locked.dirs().iter().map(|dir| topology::new_drive(dir)).collect()
        } else {
            Vec::new()
        },
        version_max: options.state_machine_version,
    }
}

/// Opens the drives and starts the peer network. If the drives open slowly, the network starts first and announces that the node
/// is loading, so that its drives are not declared lost meanwhile.
pub(crate) async fn open_drives_and_network(
    env: &Environment,
    options: &MemberOptions,
    locked: &LockedDrives,
    identity: &RaftIdentity,
) -> anyhow::Result<(Arc<LocalDrives>, PeerNetwork)> {
    // Redundancy spans the cluster, so a node starts as long as one of its drives works.
    let failing_max = locked.dirs().len() + locked.unusable().len() - 1;
    let mut opening = std::pin::pin!(LocalDrives::open(env, locked, &[], failing_max));
    // The listener gets a separate set with only local drives, so that a peer's request is never forwarded.
    if let Ok(opened) = tokio::time::timeout(QUICK_OPEN_TIMEOUT, &mut opening).await {
        let local_drives = opened?;
        let peers = start_peer_network(env, options, locked, identity, local_drives.stores(), false).await?;
        return Ok((Arc::new(local_drives), peers));
    }
    let served = cairn_core::Drives::new([]);
    let mut peers = start_peer_network(env, options, locked, identity, served.clone(), true).await?;
    let local_drives = opening.await?;
    local_drives.fill(&served);
    peers.announce_drives(&served)?;
    Ok((Arc::new(local_drives), peers))
}

async fn start_peer_network(
    env: &Environment,
    options: &MemberOptions,
    locked: &LockedDrives,
    identity: &RaftIdentity,
    served_drives: Arc<cairn_core::Drives>,
    loading: bool,
) -> anyhow::Result<PeerNetwork> {
    let info = NodeInfo {
        s3: options
            .s3
            .map(|s3| if s3.ip().is_unspecified() { (options.advertised.ip(), s3.port()).into() } else { s3 }),
        tls: options.tls,
        zone: options.zone.clone(),
        drives: drive_summaries(&served_drives),
        member: None,
        may_vote: options.roles.metadata,
        loading,
        storage_only: options.roles.is_storage_only(),
        ..NodeInfo::at(options.advertised)
    };
    let peer_options = PeerOptions {
        protocol: options.protocol,
        cluster: options.cluster,
        node: locked.node(),
        record: identity.record(),
        records: RecordWriter::new(locked, env.writer_mode),
        listen: options.listen,
        seeds: options.seeds.clone(),
        detector_config: options.detector_config,
        info,
        local_drives: served_drives,
        memory_bytes: env.memory.peer_requests as usize,
        version_max: options.state_machine_version,
    };
    let shared = (env.clock.clone(), env.entropy.clone());
    let started = PeerNetwork::start(peer_options, options.peer_secrets.clone(), options.network.clone(), shared).await;
    if let Some(refusal) = started.as_ref().err().and_then(|error| error.downcast_ref::<AlreadyRunning>()) {
        refusal.record(env);
    }
    started
}

async fn stop_raft(options: &MemberOptions, peers: &PeerNetwork, store: MetadataStore) -> anyhow::Result<()> {
    options.startup.enter(Phase::Opening);
    peers.node_info.set_has_log(false);
    peers.raft_server.close();
    store.stop().await
}

/// Waits until enough nodes have recorded their address and enough of them vote, or until the deadline.
async fn wait_for_nodes(
    client: &Client,
    nodes: usize,
    voters: usize,
    deadline: tokio::time::Instant,
) -> anyhow::Result<()> {
    while nodes > 0 && tokio::time::Instant::now() < deadline {
        let rows = registered_nodes(&client.read_stale())?;
        let started = rows.iter().filter(|(_, row)| row.address.is_some()).count();
        if started >= nodes && rows.iter().filter(|(_, row)| row.voter.is_some()).count() >= voters {
            break;
        }
        tokio::time::sleep(RETRY_INTERVAL / 5).await;
    }
    Ok(())
}

/// Starts the remote drive task and the voter reconciler, and waits for the first poll of the remote drives.
async fn start_peer_tasks(
    peers: &PeerNetwork,
    store: &MetadataStore,
    client: &Client,
    drives: &Arc<cairn_core::Drives>,
    options: &MemberOptions,
) -> anyhow::Result<()> {
    let remote = RemoteDrives {
        pool: peers.pool.clone(),
        drives: drives.clone(),
        client: client.clone(),
        members: peers.members(),
    };
    let (polled, mut first_poll) = watch::channel(false);
    peers.tasks.spawn(essential("remote drives", remote.run(polled, peers.stop.clone())));
    first_poll.wait_for(|polled| *polled).await.context("the remote drive task stopped")?;
    let local = local_node(store, options.roles.metadata);
    peers.tasks.spawn(essential(
        "voter reconciler",
        voters::reconcile(
            store.node.clone(),
            client.clone(),
            peers.pool.clone(),
            local,
            peers.members(),
            options.detector_config.grace,
            peers.stop.clone(),
        ),
    ));
    Ok(())
}

fn cluster_view(options: &MemberOptions, peers: &PeerNetwork, store: &MetadataStore) -> ClusterView {
    ClusterView {
        local: local_node(store, options.roles.metadata),
        info: peers.info(),
        members: peers.members(),
        pool: peers.pool.clone(),
        peer_secrets: options.peer_secrets.clone(),
        listener_metrics: peers.listener_metrics(),
    }
}

fn local_node(store: &MetadataStore, may_vote: bool) -> LocalNode {
    LocalNode { node: store.identity.node, member: store.identity.voter.0, may_vote }
}

/// Retries while the metadata is unavailable, for example during an election.
async fn retry_while_unavailable<T>(attempt: impl AsyncFn() -> Result<T, ProposeError>) -> Result<T, ProposeError> {
    loop {
        match attempt().await {
            Err(ProposeError::Unavailable(reason)) => {
                tracing::info!(reason, "waiting for the metadata to become available")
            }
            other => return other,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Deletes the log of an earlier member id from each data drive that was absent or unwritable when the node rejoined, so that the
/// drive can hold the current log. The member must have caught up, which proves that the cluster has removed its earlier ids.
fn delete_earlier_logs(locked: &LockedDrives, store: &mut MetadataStore) {
    for dir in locked.writable_dirs() {
        let drive = dir.identity().drive;
        if store.foreign.contains(&drive) {
            match dir.delete_log() {
                Ok(()) => _ = store.foreign.remove(&drive),
                Err(error) => tracing::warn!(%drive, %error, "cannot delete the log of an earlier member id"),
            }
        }
    }
}

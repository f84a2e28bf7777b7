//! The mode of a cluster node with metadata, and what it shares with a storage-only node.

mod storage_only;

use std::cell::Cell;
use std::io::Write;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::{DetectorConfig, Network};
use cairn_core::task::essential;
use cairn_metadata::SessionPolicy;

use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::node::{NodeConfig, Role, StorageOnlyCreator, Timeouts};
use crate::config::node_tls::NodeTlsConfig;
use crate::config::peer_secrets::OutdatedSecret;
use crate::config::peers_file;
use crate::config::state_dir::{self, RunningNode, ignore_disk_full, nodes_path, record_node};
use crate::drives::markers::drill;
use crate::environment::Environment;
use crate::fault_injection::clock_skew::SkewedClock;
use crate::peers::secret_manager::PeerSecretManager;
use crate::peers::seeds::{Advertised, Seeds};
use crate::peers::{GOSSIP_INTERVAL, MembershipProtocol};
use crate::process::Process;
use crate::process::find_cluster::{self, FoundCluster};
use crate::process::main_loop::{self, Components, Mode};
use crate::process::restart::StopReason;
use crate::process::service_manager;
use crate::start::NodeRuntime;
use crate::start::failure::StartFailure;
use crate::start::halted;
use crate::start::member::{MemberOptions, Roles};
use crate::start::phase::{Phase, Startup};
use crate::start::root_key::RootKeySources;
use crate::terminal;

#[derive(Debug)]
pub struct NodeOptions {
    /// Bootstraps the cluster if neither this node nor any seed is a member yet.
    pub form: bool,
    /// Starts even if the configured cluster secret does not decrypt the access keys.
    pub accept_new_secret: bool,
    /// For tests: seconds to add to the wall clock.
    pub clock_ahead: u64,
    /// For tests: the highest state machine version that this node supports.
    pub state_machine_version: u8,
    /// Shuts down when standard input closes.
    pub exit_on_stdin_close: bool,
}

impl Default for NodeOptions {
    fn default() -> Self {
        let state_machine_version = cairn_state_machine::STATE_MACHINE_VERSION;
        Self {
            form: false,
            accept_new_secret: false,
            clock_ahead: 0,
            state_machine_version,
            exit_on_stdin_close: false,
        }
    }
}

/// Runs until a shutdown signal or an unrecoverable failure.
pub async fn run(config: NodeConfig, options: NodeOptions) -> anyhow::Result<()> {
    let mut process = Process::new(config)?;
    let is_storage_only = process.config.is_storage_only();
    anyhow::ensure!(!(is_storage_only && options.form), StorageOnlyCreator);
    process.interrupt.on_stdin_close = options.exit_on_stdin_close;
    process.env.clock = SkewedClock::wrap(process.env.clock.clone(), Duration::from_secs(options.clock_ahead));
    process.open().await?;
    process.begin_not_ready()?;
    let finding = Box::pin(Cluster::find(&process.config, &process.env, &process.startup, &options));
    let cluster = tokio::select! {
        biased;
        result = process.interrupt.received() => return result,
        found = finding => found?,
    };
    if is_storage_only {
        main_loop::run(&mut process, &mut storage_only::StorageOnly { cluster }).await?;
    } else {
        main_loop::run(&mut process, &mut Member { cluster, options }).await?;
    }
    Ok(())
}

/// The cluster that the node belongs to, and how the node reaches it.
struct Cluster {
    file: ClusterFile,
    is_saved: Cell<bool>,
    /// See [`FoundCluster::expected_nodes`]. Only the first start waits for these nodes.
    expected_nodes: usize,
    seeds: Seeds,
    own_address: Advertised,
    network: Arc<dyn Network>,
    peer_secrets: Arc<PeerSecretManager>,
    state_machine_version: u8,
}

impl Cluster {
    async fn find(
        config: &NodeConfig,
        env: &Environment,
        startup: &Startup,
        options: &NodeOptions,
    ) -> anyhow::Result<Self> {
        let network = open_network(config, env)?;
        let seeds = Seeds::resolve(config.peer_addresses()).await;
        let own_address = match config.advertised() {
            Some(name) => Advertised::Configured(Seeds::resolve(vec![name]).await),
            None => Advertised::Routed { peers: seeds.clone(), listen: config.peer_listen_address() },
        };
        let FoundCluster { file, is_saved, expected_nodes } =
            find_cluster::run(config, env, &seeds, &own_address, &network, startup).await?;
        Ok(Self {
            peer_secrets: PeerSecretManager::new(&file, Some(config.cluster_file_path()), env.entropy.clone()),
            file,
            is_saved: Cell::new(is_saved),
            expected_nodes,
            seeds,
            own_address,
            network,
            state_machine_version: options.state_machine_version,
        })
    }

    /// Saves the cluster file if it is new. Call it only after a member has accepted the secret.
    fn save(&self, config: &NodeConfig) -> anyhow::Result<()> {
        if self.is_saved.replace(true) { Ok(()) } else { save_cluster_file(config, &self.file) }
    }

    /// Completes when the node's secret or address is no longer valid.
    async fn stop_reason(&self, advertised: SocketAddr) -> StopReason {
        let keys = self.peer_secrets.keys();
        tokio::select! {
            () = keys.outdated() => StopReason::Exit(Err(OutdatedSecret.into())),
            address = self.own_address.changed(advertised) => {
                StopReason::Restart(format!("this node's address changed from {advertised} to {address}"))
            }
        }
    }

    /// Waits until the node's own address is known.
    async fn member_options(&self, config: &NodeConfig, s3: Option<SocketAddr>) -> MemberOptions {
        let advertised = self.own_address.current().await;
        let roles = Roles {
            gateway: config.has_role(Role::Gateway),
            storage: config.has_role(Role::Storage),
            metadata: config.has_role(Role::Metadata),
            repair: config.has_role(Role::Repair),
        };
        MemberOptions {
            dirs: config.drives.clone(),
            metadata_drives: config.metadata_drive_settings(),
            witness_dir: Some(config.state.clone()),
            cluster: self.file.cluster,
            secret: self.file.secret.clone(),
            peer_secrets: self.peer_secrets.clone(),
            form: false,
            listen: config.peer_listen_address(),
            advertised,
            seeds: self.seeds.clone(),
            expected_nodes: 0,
            s3,
            tls: config.tls.is_some(),
            zone: config.zone.clone(),
            roles,
            detector_config: DetectorConfig::new(GOSSIP_INTERVAL, config.timeouts.grace()),
            sessions: session_policy(&config.timeouts),
            state_machine_version: self.state_machine_version,
            protocol: MembershipProtocol::Gossip,
            startup: Arc::default(),
            network: self.network.clone(),
            root_key: RootKeySources::default(),
        }
    }
}

struct Member {
    cluster: Cluster,
    options: NodeOptions,
}

impl Mode for Member {
    async fn start_and_serve(
        &mut self,
        process: &mut Process,
    ) -> Result<Option<(Components, StopReason)>, StartFailure> {
        process.startup.enter(Phase::Opening);
        process.begin_not_ready()?;
        let Some((runtime, advertised)) = Box::pin(self.join(process)).await? else { return Ok(None) };
        process.startup.enter(Phase::Setup);
        self.cluster.save(&process.config)?;
        // On a new node, the state directory may not have existed until now.
        runtime.store.log.refresh_witness().await;
        let Some(runtime) = process.apply_setup(runtime).await? else { return Ok(None) };
        process.end_not_ready().await;
        let _peers_file = runtime.members().map(|members| peers_file::maintain(process.config.state.clone(), members));
        announce_ready(process, &runtime, advertised)?;
        let servers = process.start_servers(&runtime)?;
        let reason = Box::pin(process.serve(&runtime, servers, self.cluster.stop_reason(advertised))).await;
        Ok(Some((Components::Full(runtime), reason)))
    }
}

impl Member {
    /// Returns the started node and the address that it advertises, or `None` after a shutdown request.
    async fn join(&mut self, process: &mut Process) -> anyhow::Result<Option<(NodeRuntime, SocketAddr)>> {
        let _printing = process.startup.clone().print_slow_phases();
        let is_saved = self.cluster.is_saved.get();
        let keys = self.cluster.peer_secrets.keys();
        let mut stalled = pin!(explain_stalled_formation(is_saved));
        let options = tokio::select! {
            biased;
            result = process.interrupt.received() => return result.map(|()| None),
            options = self.cluster.member_options(&process.config, process.listeners.s3_address) => options,
        };
        let options = MemberOptions {
            form: std::mem::take(&mut self.options.form),
            expected_nodes: std::mem::take(&mut self.cluster.expected_nodes),
            startup: process.startup.clone(),
            root_key: RootKeySources {
                is_secret_unconfirmed: !is_saved && !self.options.accept_new_secret,
                warns_if_guessable: true,
                ..process.root_key_sources()
            },
            ..options
        };
        let advertised = options.advertised;
        let mut joining =
            NodeRuntime::join(process.env.clone(), options, process.config.repair(), process.gateway.config.clone());
        let mut has_halted = false;
        let result = loop {
            tokio::select! {
                biased;
                result = process.interrupt.received() => break result,
                () = keys.outdated() => return Err(OutdatedSecret.into()),
                runtime = &mut joining => return Ok(Some((runtime?, advertised))),
                // Announce a halted node too, so that commands find it and a service manager does not restart it.
                node = process.startup.halted(), if !has_halted => {
                    has_halted = true;
                    let running = RunningNode { peer: Some(advertised), ..process.running_node(node) };
                    announce(&process.config, running, None, halted::ANNOUNCEMENT)?;
                }
                never = &mut stalled => match never {},
            }
        };
        drop(joining);
        process.startup.close_log().await;
        result.map(|()| None)
    }
}

fn open_network(config: &NodeConfig, env: &Environment) -> anyhow::Result<Arc<dyn Network>> {
    if let Some(drive) = drill::find_marked(&*env.files, &config.drives) {
        terminal::notice(format_args!("{} belongs to a drill, so this node contacts no other", drive.display()));
        return Ok(drill::network(config.peer_listen_address().ip()));
    }
    let Some(tls) = config.node_tls.as_ref().map(NodeTlsConfig::open).transpose()? else {
        return Ok(TcpNetwork::shared());
    };
    // Runs for the lifetime of the process.
    tokio::spawn(essential("certificate reload", tls.clone().reload_periodically()));
    Ok(tls.network())
}

/// Prints advice if a new cluster stalls: if its creator loses its drives while it is the only voter, the others wait forever.
async fn explain_stalled_formation(has_served: bool) -> std::convert::Infallible {
    tokio::time::sleep(Duration::from_secs(45)).await;
    if !has_served {
        terminal::notice(
            "the cluster has no quorum; start its other nodes. If it was still being formed when a node lost its drives, and \
             has never served a request, stop all nodes and erase their drives to form it again",
        );
    }
    std::future::pending().await
}

fn save_cluster_file(config: &NodeConfig, cluster: &ClusterFile) -> anyhow::Result<()> {
    let path = config.cluster_file_path();
    for dir in [&*config.state].into_iter().chain(path.parent()) {
        key_files::create_directory(dir, 0o700).with_context(|| dir.display().to_string())?;
    }
    // Take the lock, because nodes on one machine may share the cluster file.
    let _lock = state_dir::lock(&config.state).with_context(|| config.state.display().to_string())?;
    match ClusterFile::read_if_present(&path)? {
        None => Ok(cluster.write(&path)?),
        Some(other) if other.cluster == cluster.cluster => Ok(()),
        Some(_) => anyhow::bail!("{} belongs to another cluster: use a different --state", path.display()),
    }
}

/// Renews a session at least six times within its timeout, so that one lost renewal does not end it.
fn session_policy(timeouts: &Timeouts) -> SessionPolicy {
    let term = Duration::from_secs(timeouts.session_seconds);
    let default = SessionPolicy::default();
    SessionPolicy {
        timeout: term,
        renew_interval_max: default.renew_interval_max.min(term / 6),
        renew_interval_min: default.renew_interval_min.min(term / 12),
    }
}

/// Records the node in the state directory and prints that it is ready.
fn announce_ready(process: &Process, runtime: &NodeRuntime, advertised: SocketAddr) -> anyhow::Result<()> {
    let running = RunningNode { peer: Some(advertised), ..process.running_node(runtime.node()) };
    let serves = if running.s3.is_empty() { "runs".to_owned() } else { format!("serves S3 on {}", running.s3) };
    announce(&process.config, running, Some(runtime.credentials()), &serves)?;
    let console = process.listeners.console.as_ref().map(|console| console.banner_line(process.config.tls.is_some()));
    print_notices(console.into_iter().chain([runtime.memory().banner_line()]), runtime.notices());
    if crate::config::host::is_image() {
        print_notices(crate::config::host::image_hints(&process.config.state), &[]);
    }
    Ok(())
}

fn announce(config: &NodeConfig, running: RunningNode, key: Option<&Credentials>, serves: &str) -> anyhow::Result<()> {
    let dir = &config.state;
    let id = running.id.clone();
    let name = running.peer.map_or_else(|| id.clone(), |peer| peer.to_string());
    ignore_disk_full(dir, record_node(dir, running, key)).with_context(|| nodes_path(dir).display().to_string())?;
    service_manager::ready(format_args!("Node {name} {serves}"));
    print_notices(Some(format!("node {id} {serves}")), &[]);
    Ok(())
}

fn print_notices(heading: impl IntoIterator<Item = String>, notices: &[String]) {
    let mut out = std::io::stdout().lock();
    let mut lines = heading.into_iter().chain(notices.iter().map(|notice| format!("  note  {notice}")));
    // Ignore errors: the parent process may have closed the pipe.
    if let Err(error) = lines.try_for_each(|line| writeln!(out, "{line}")).and_then(|()| out.flush()) {
        tracing::debug!(%error, "cannot write to standard output");
    }
}

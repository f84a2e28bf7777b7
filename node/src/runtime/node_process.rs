//! The main loop of a cluster node: starts it, serves until shutdown, and restarts in process after a
//! recoverable failure or a change of its address.

mod storage_only;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::{DetectorConfig, Network};
use cairn_core::NodeId;
use cairn_core::task::essential;
use cairn_gateway::GatewayConfig;
use cairn_metadata::SessionPolicy;
use futures::future::join;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::net::unix::pipe;

use crate::config::cluster_file::ClusterFile;
use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::master_keys;
use crate::config::node::{NodeConfig, Role, Timeouts};
use crate::config::node_tls::NodeTlsConfig;
use crate::config::peer_secrets::OutdatedSecret;
use crate::config::peers_file;
use crate::config::state_dir::{self, RunningNode, ignore_disk_full, nodes_path, record_node};
use crate::config::tls::{self, TlsConfig};
use crate::drives::drill;
use crate::environment::Environment;
use crate::fault_injection::clock_skew::SkewedClock;
use crate::metrics;
use crate::peers::secret_manager::PeerSecretManager;
use crate::peers::seeds::{Advertised, Seeds};
use crate::peers::{GOSSIP_INTERVAL, MembershipProtocol};
use crate::runtime::NodeRuntime;
use crate::runtime::console::{ConsoleListener, ConsoleServer, OtherAddresses};
use crate::runtime::find_cluster::{self, FoundCluster};
use crate::runtime::halted;
use crate::runtime::member::{MemberOptions, Roles};
use crate::runtime::not_ready;
use crate::runtime::restart::{self, RestartPolicy};
use crate::runtime::root_key::RootKeySources;
use crate::runtime::service_manager;
use crate::runtime::standalone::ShutdownSignal;
use crate::runtime::startup::{Phase, Startup};
use crate::runtime::startup_setup;
use crate::terminal;

/// How long to retry an address that is in use, and the delay between attempts.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(50);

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
pub async fn run(mut config: NodeConfig, args: NodeOptions) -> anyhow::Result<()> {
    let mut signals = ShutdownSignal::install()?;
    config.require_keys_outside_drives()?;
    if config.is_storage_only() {
        return Box::pin(storage_only::run(config, args, signals)).await;
    }
    let master_keys = master_keys::open(config.master_keys.as_deref(), config.vault.as_ref(), &config.all_drives())?;
    let env_root_key = config.root_key()?;
    let mut setup = startup_setup::load(&config)?;
    let s3_address = config.has_role(Role::Gateway).then(|| config.s3_address());
    let mut listener = listen(s3_address, "serve S3").await?;
    let s3 = listener.as_ref().map(TcpListener::local_addr).transpose()?;
    let metrics_listener = listen(config.metrics, "serve metrics").await?;
    let others = OtherAddresses { s3: s3_address.zip(s3), peer: Some(config.peer_listen_address()) };
    let mut console = ConsoleListener::bind(&config.console, others, bind).await?;
    let mut env = Environment::real(&config)?;
    env.clock = SkewedClock::wrap(env.clock, Duration::from_secs(args.clock_ahead));
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let network = open_network(&config, &env)?;
    let access_log = config.access_log.open()?;
    let traces = config.otlp.start()?;
    let mut input = pin!(stdin_closed(args.exit_on_stdin_close));
    let startup = Arc::<Startup>::default();
    let serve_not_ready = |s3: &Option<TcpListener>, console: &Option<ConsoleListener>| {
        let console = console.as_ref().map(|console| &console.listener);
        not_ready::spawn(s3.as_ref(), console, metrics_listener.as_ref(), tls.as_ref(), &startup)
    };
    let mut not_ready = serve_not_ready(&listener, &console)?;
    let (seeds, own_address, FoundCluster { file: cluster, mut is_saved, mut expected_nodes }) = tokio::select! {
        biased;
        () = signals.received() => return Ok(()),
        result = &mut input => return Ok(result?),
        found = Box::pin(find_peers(&config, &env, &network, &startup)) => found?,
    };
    let peer_secrets = PeerSecretManager::new(&cluster, Some(config.cluster_file_path()), env.entropy.clone());
    let keys = peer_secrets.keys();
    let mut restart_policy = RestartPolicy::default();
    let mut form = args.form;
    loop {
        let gateway = GatewayConfig {
            master_keys: master_keys.clone(),
            console: console.as_ref().map(|console| console.public_address(tls.is_some())),
            tls: tls.clone(),
            ..config.gateway()
        };
        let gateway = config.access_log.apply(access_log.as_ref(), gateway);
        let gateway = GatewayConfig { sampler: traces.as_ref().map(|traces| traces.sampler()), ..gateway };
        startup.enter(Phase::Opening);
        if not_ready.is_empty() {
            not_ready = serve_not_ready(&listener, &console)?;
        }
        let printing = startup.clone().print_slow_phases();
        let starting = async {
            let options = MemberOptions {
                state_machine_version: args.state_machine_version,
                form: std::mem::take(&mut form),
                expected_nodes: std::mem::take(&mut expected_nodes),
                startup: startup.clone(),
                root_key: RootKeySources {
                    from_env: env_root_key.clone(),
                    saved: Credentials::saved_in(&config.state),
                    is_secret_unconfirmed: !is_saved && !args.accept_new_secret,
                    ..RootKeySources::default()
                },
                ..member_options(&config, &cluster, (s3, own_address.current().await), &seeds, &peer_secrets, &network)
            };
            let advertised = options.advertised;
            tokio::select! {
                runtime = NodeRuntime::join(env.clone(), options, config.repair(), gateway) => anyhow::Ok((runtime?, advertised)),
                Err(error) = announce_if_halted(&config, &startup, s3, advertised) => Err(error),
            }
        };
        let (runtime, advertised) = tokio::select! {
            biased;
            () = signals.received() => {
                startup.close_log().await;
                return Ok(());
            }
            result = &mut input => return Ok(result?),
            () = keys.outdated() => return Err(OutdatedSecret.into()),
            started = Box::pin(starting) => started?,
            never = explain_stalled_formation(is_saved) => match never {},
        };
        drop(printing);
        startup.enter(Phase::Setup);
        if !std::mem::replace(&mut is_saved, true) {
            save_cluster_file(&config, &cluster)?;
        }
        let applying = Box::pin(startup_setup::apply(runtime, &mut setup, signals.received()));
        let Some(runtime) = applying.await? else { return Ok(()) };
        not_ready.shutdown().await;
        let _peers = runtime.members().map(|members| peers_file::maintain(config.state.clone(), members));
        // Record the address before serving: a client that gets a response may run a command next.
        announce_ready(&config, &runtime, (s3, advertised), console.as_ref())?;
        let serving =
            listener.as_ref().map(restart::duplicate_listener).transpose()?.map(|listener| runtime.serve(listener));
        let console_server = console.as_ref().map(|console| console.serve(&runtime)).transpose()?;

        let mut new_address = None;
        let (result, failure, aborted) = {
            let metrics = runtime.metrics(console_server.as_ref());
            let mut metrics_server = pin!(metrics::listener::serve_if_enabled(metrics_listener.as_ref(), metrics));
            let (result, failure): (anyhow::Result<()>, _) = tokio::select! {
                () = signals.received() => (Ok(()), None),
                result = &mut input => (result.context("standard input"), None),
                () = keys.outdated() => (Err(OutdatedSecret.into()), None),
                failure = runtime.failed() => (Ok(()), Some(failure)),
                removed = runtime.removed() => (Ok(()), Some(removed)),
                address = own_address.changed(advertised) => {
                    new_address = Some(address);
                    (Ok(()), None)
                }
                never = runtime.keep_root_key_saved(&config.state) => match never {},
                never = runtime.record_metrics_history(&config.state) => match never {},
                never = &mut metrics_server => match never {},
            };
            let is_exiting = failure.is_none() && new_address.is_none();
            if is_exiting {
                service_manager::stopping();
                // Close the sockets, so that new connections are refused instead of queued.
                (listener, console) = (None, None);
            }
            let shutdown = runtime.begin_shutdown(serving, is_exiting, signals.received());
            let aborted = tokio::select! {
                (aborted, ()) = join(shutdown, ConsoleServer::stop(console_server)) => aborted,
                never = &mut metrics_server => match never {},
            };
            (result, failure, aborted)
        };
        if aborted > 0 {
            terminal::notice(format_args!("closed {aborted} connections whose requests did not finish in time"));
        }
        config.drives.extend(runtime.added_drives());
        if let Some(newer) = runtime.newer_generation().filter(|_| failure.is_some()) {
            terminal::notice(format_args!("{newer}; restarting"));
            anyhow::ensure!(restart::stopped_completely(runtime.stop()).await, "the node could not be restarted");
            continue;
        }
        if let Some(address) = new_address {
            terminal::notice(format_args!("this node's address changed from {advertised} to {address}; restarting"));
            anyhow::ensure!(restart::stopped_completely(runtime.stop()).await, "the node could not be restarted");
            continue;
        }
        let Some(cause) = failure else {
            let stopped = runtime.stop().await;
            result?;
            return stopped;
        };
        if !restart::stopped_completely(runtime.stop()).await || !restart_policy.should_restart(&cause) {
            return Err(cause.into());
        }
        terminal::notice(format_args!("{cause}; restarting with the working drives"));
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

async fn find_peers(
    config: &NodeConfig,
    env: &Environment,
    network: &Arc<dyn Network>,
    startup: &Startup,
) -> anyhow::Result<(Seeds, Advertised, FoundCluster)> {
    let seeds = Seeds::resolve(config.peer_addresses()).await;
    let own_address = match config.advertised() {
        Some(name) => Advertised::Configured(Seeds::resolve(vec![name]).await),
        None => Advertised::Routed { peers: seeds.clone(), listen: config.peer_listen_address() },
    };
    let found = find_cluster::run(config, env, (&seeds, &own_address), network, startup).await?;
    Ok((seeds, own_address, found))
}

/// The creator of a cluster is its only voter for a moment. If its drives are lost then, the others wait forever.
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
    // Nodes on one machine may share the file.
    let _lock = state_dir::lock(&config.state).with_context(|| config.state.display().to_string())?;
    match ClusterFile::read_if_present(&path)? {
        None => Ok(cluster.write(&path)?),
        Some(other) if other.cluster == cluster.cluster => Ok(()),
        Some(_) => anyhow::bail!("{} belongs to another cluster: use a different --state", path.display()),
    }
}

/// Binds `address`, if it is set. `purpose` completes the error message.
async fn listen(address: Option<SocketAddr>, purpose: &str) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    let bound = bind(address).await;
    Ok(Some(bound.with_context(|| format!("cannot {purpose} on {address}"))?))
}

/// Binds an address, retrying while it is in use: a killed predecessor releases it only after all its threads have
/// exited.
async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let deadline = tokio::time::Instant::now() + BIND_TIMEOUT;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(BIND_RETRY_DELAY).await;
            }
            bound => return bound,
        }
    }
}

/// If `enabled`, completes when standard input closes. It must be a pipe, because a blocking read on a thread would
/// delay the exit.
async fn stdin_closed(enabled: bool) -> io::Result<()> {
    if !enabled {
        return std::future::pending().await;
    }
    let input = io::stdin().as_fd().try_clone_to_owned()?;
    let mut input = pipe::Receiver::from_owned_fd(input)?;
    while input.read(&mut [0; 64]).await? > 0 {}
    Ok(())
}

fn member_options(
    config: &NodeConfig,
    cluster: &ClusterFile,
    (s3, advertised): (Option<SocketAddr>, SocketAddr),
    seeds: &Seeds,
    peer_secrets: &Arc<PeerSecretManager>,
    network: &Arc<dyn Network>,
) -> MemberOptions {
    let roles = Roles {
        gateway: config.has_role(Role::Gateway),
        storage: config.has_role(Role::Storage),
        metadata: config.has_role(Role::Metadata),
        repair: config.has_role(Role::Repair),
    };
    MemberOptions {
        dirs: config.drives.clone(),
        metadata_drives: config.metadata_drive_settings(),
        cluster: cluster.cluster,
        secret: cluster.secret.clone(),
        peer_secrets: peer_secrets.clone(),
        form: false,
        listen: config.peer_listen_address(),
        advertised,
        seeds: seeds.clone(),
        expected_nodes: 0,
        s3,
        tls: config.tls.is_some(),
        zone: config.zone.clone(),
        roles,
        detector_config: DetectorConfig::new(GOSSIP_INTERVAL, config.timeouts.grace()),
        sessions: session_policy(&config.timeouts),
        state_machine_version: cairn_state_machine::STATE_MACHINE_VERSION,
        protocol: MembershipProtocol::Gossip,
        startup: Arc::default(),
        network: network.clone(),
        root_key: RootKeySources::default(),
    }
}

/// A session is renewed at least six times per term, so that one lost renewal does not end it.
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
fn announce_ready(
    config: &NodeConfig,
    runtime: &NodeRuntime,
    (s3, advertised): (Option<SocketAddr>, SocketAddr),
    console: Option<&ConsoleListener>,
) -> anyhow::Result<()> {
    let running = running_node(config, runtime.node(), s3, advertised);
    let serves = if s3.is_some() { format!("serves S3 on {}", running.s3) } else { "runs".to_owned() };
    announce(config, running, Some(runtime.credentials()), &serves)?;
    let console = console.map(|console| console.banner_line(config.tls.is_some()));
    print_notices(console.into_iter().chain([runtime.memory().banner_line()]), runtime.notices());
    Ok(())
}

/// Lets commands find a node that has halted, and keeps a service manager from restarting it.
async fn announce_if_halted(
    config: &NodeConfig,
    startup: &Startup,
    s3: Option<SocketAddr>,
    advertised: SocketAddr,
) -> anyhow::Result<()> {
    let node = startup.halted().await;
    announce(config, running_node(config, node, s3, advertised), None, halted::ANNOUNCEMENT)
}

fn running_node(config: &NodeConfig, node: NodeId, s3: Option<SocketAddr>, advertised: SocketAddr) -> RunningNode {
    RunningNode {
        id: node.to_string(),
        pid: std::process::id(),
        s3: s3.map(|address| tls::endpoint(address, config.tls.is_some())).unwrap_or_default(),
        certificate: config.tls.as_ref().map(|tls| tls.certificate.clone()),
        peer: Some(advertised),
        metrics: None,
    }
}

fn announce(config: &NodeConfig, running: RunningNode, key: Option<&Credentials>, serves: &str) -> anyhow::Result<()> {
    let (dir, id) = (&config.state, running.id.clone());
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

//! The main loop of `cairn node`: starts a cluster node, serves until shutdown, and restarts in process after a
//! recoverable failure.

use std::convert::Infallible;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::{DetectorConfig, Network};
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_gateway::GatewayConfig;
use cairn_gateway::tls::Tls;
use cairn_journal::WriterMode;
use cairn_journal::files::real::RealFs;
use cairn_lsm::{BTreeMemtableFactory, MemtableFactory, SledMemtableFactory};
use cairn_metadata::SessionPolicy;
use cairn_repair::RepairConfig;
use futures::future::join;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::net::unix::pipe;

use crate::config::access_log::AccessLogConfig;
use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::console::ConsoleSettings;
use crate::config::credentials::Credentials;
use crate::config::master_keys;
use crate::config::node::{NodeConfig, Role, Timeouts};
use crate::config::node_tls::NodeTlsConfig;
use crate::config::peer_secrets::OutdatedSecret;
use crate::config::peers_file;
use crate::config::state_dir::{RunningNode, ignore_disk_full, nodes_path, record_node};
use crate::config::tls::{self, TlsConfig};
use crate::environment::Environment;
use crate::fault_injection::clock_skew::SkewedClock;
use crate::metrics;
use crate::peers::secret_manager::PeerSecretManager;
use crate::peers::{GOSSIP_INTERVAL, MembershipProtocol};
use crate::runtime::NodeRuntime;
use crate::runtime::console::{ConsoleListener, ConsoleServer, OtherAddresses};
use crate::runtime::member::{MemberOptions, Roles};
use crate::runtime::not_ready;
use crate::runtime::restart::{self, RestartPolicy};
use crate::runtime::standalone::ShutdownSignal;
use crate::runtime::startup::Startup;
use crate::terminal;

/// How long to retry an address that is in use, and the delay between attempts.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A grace period shorter than this indicates a development cluster.
const DEV_GRACE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct NodeOptions {
    pub config: PathBuf,
    /// Overrides `master_keys` in the configuration file.
    pub master_keys: Option<PathBuf>,
    /// Overrides `access_log` in the configuration file.
    pub access_log: AccessLogConfig,
    /// Overrides `console` in the configuration file.
    pub console: ConsoleSettings,
    /// Bootstraps the cluster if neither this node nor any seed is a member yet.
    pub form: bool,
    /// For tests: seconds to add to the wall clock.
    pub clock_ahead: u64,
    /// For tests: the highest state machine version that this node supports.
    pub state_machine_version: u8,
    /// Shuts down when standard input closes.
    pub exit_on_stdin_close: bool,
}

/// Memtables are in memory, or in sled on machines with little memory.
fn memtables(config: &NodeConfig) -> anyhow::Result<Arc<dyn MemtableFactory>> {
    Ok(match &config.memtable_dir {
        None => Arc::new(BTreeMemtableFactory),
        Some(directory) => Arc::new(SledMemtableFactory::discard_and_open(directory.clone())?),
    })
}

/// Runs until a shutdown signal or an unrecoverable failure.
pub async fn run(args: NodeOptions) -> anyhow::Result<()> {
    let mut signals = ShutdownSignal::install()?;
    let mut config = NodeConfig::read(&args.config)?;
    config.require_keys_outside_drives()?;
    let cluster = ClusterFile::read_if_present(&config.cluster)?;
    let cluster = cluster.ok_or_else(|| ClusterFileError::Missing { path: config.cluster.clone() })?;
    let master_keys = args.master_keys.as_deref().or(config.master_keys.as_deref());
    let master_keys = master_keys::open(master_keys, config.vault.as_ref(), &config.drives)?;
    let env_root_key = Credentials::from_environment()?;
    let mut listener = listen(config.s3.filter(|_| config.has_role(Role::Gateway)), "serve S3").await?;
    let s3 = listener.as_ref().map(TcpListener::local_addr).transpose()?;
    let metrics_listener = listen(config.metrics, "serve metrics").await?;
    let others = OtherAddresses { s3: config.s3.zip(s3), peer: Some(config.listen) };
    let mut console = ConsoleListener::bind(&args.console.clone().or(config.console.clone()), others, bind).await?;
    let env = Environment {
        files: Arc::new(RealFs),
        memtables: memtables(&config)?,
        index_cache_mib: config.index_cache_mib,
        clock: SkewedClock::wrap(SystemClock::start(), Duration::from_secs(args.clock_ahead)),
        entropy: SystemEntropy::shared(),
        writer_mode: WriterMode::Thread,
        log_retention: config.log_retention,
    };
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let network = match config.node_tls.as_ref().map(NodeTlsConfig::open).transpose()? {
        None => TcpNetwork::shared(),
        Some(tls) => {
            // Runs for the lifetime of the process.
            tokio::spawn(tls.clone().reload_periodically());
            tls.network()
        }
    };
    let peer_secrets = PeerSecretManager::new(&cluster, Some(config.cluster.clone()), env.entropy.clone());
    let keys = peer_secrets.keys();
    config.access_log = args.access_log.clone().or(config.access_log);
    let access_log = config.access_log.open()?;
    let mut restart_policy = RestartPolicy::default();
    let mut form = args.form;
    let mut input = pin!(stdin_closed(args.exit_on_stdin_close));
    loop {
        let gateway = GatewayConfig {
            master_keys: master_keys.clone(),
            console: console.as_ref().map(|console| console.public_address(tls.is_some())),
            ..gateway_config(&config, tls.clone())
        };
        let gateway = config.access_log.apply(access_log.as_ref(), gateway);
        let options = MemberOptions {
            state_machine_version: args.state_machine_version,
            ..member_options(
                &config,
                &cluster,
                std::mem::take(&mut form),
                (s3, &peer_secrets, &network),
                env_root_key.clone(),
            )
        };
        let (startup, printing) = (options.startup.clone(), options.startup.clone().print_slow_phases());
        let starting = NodeRuntime::join(env.clone(), options, repair_config(&config.timeouts), gateway);
        let runtime = tokio::select! {
            biased;
            () = signals.received() => return Ok(()),
            result = &mut input => return Ok(result?),
            () = keys.outdated() => return Err(OutdatedSecret.into()),
            runtime = starting => runtime?,
            never = serve_not_ready(listener.as_ref(), tls.clone(), startup.clone()) => match never {},
            never = serve_not_ready(console.as_ref().map(|it| &it.listener), tls.clone(), startup) => match never {},
        };
        drop(printing);
        let _peers =
            config.state.clone().zip(runtime.members()).map(|(dir, members)| peers_file::maintain(dir, members));
        // Record the address before serving: a client that gets a response may run a command next.
        announce_ready(&config, &runtime, s3, console.as_ref())?;
        let serving =
            listener.as_ref().map(restart::duplicate_listener).transpose()?.map(|listener| runtime.serve(listener));
        let console_server = console.as_ref().map(|console| console.serve(&runtime)).transpose()?;

        let (result, failure, aborted) = {
            let metrics = runtime.metrics(console_server.as_ref());
            let mut metrics_server = pin!(metrics::listener::serve_if_enabled(metrics_listener.as_ref(), metrics));
            let (result, failure): (anyhow::Result<()>, _) = tokio::select! {
                () = signals.received() => (Ok(()), None),
                result = &mut input => (result.context("standard input"), None),
                () = keys.outdated() => (Err(OutdatedSecret.into()), None),
                failure = runtime.failed() => (Ok(()), Some(failure)),
                removed = runtime.removed() => (Ok(()), Some(removed)),
                never = runtime.keep_root_key_saved(config.state.as_deref()) => match never {},
                never = runtime.record_metrics_history(config.state.as_deref()) => match never {},
                never = &mut metrics_server => match never {},
            };
            if failure.is_none() {
                // Close the sockets, so that new connections are refused instead of queued.
                (listener, console) = (None, None);
            }
            let shutdown = runtime.begin_shutdown(serving, failure.is_none(), signals.received());
            let aborted = tokio::select! {
                (aborted, ()) = join(shutdown, ConsoleServer::stop(console_server)) => aborted,
                never = &mut metrics_server => match never {},
            };
            (result, failure, aborted)
        };
        if aborted > 0 {
            terminal::notice(format_args!("closed {aborted} connections whose requests did not finish in time"));
        }
        let Some(cause) = failure else {
            let stopped = runtime.stop().await;
            result?;
            return stopped;
        };
        config.drives.extend(runtime.added_drives());
        if !restart::stopped_completely(runtime.stop()).await || !restart_policy.should_restart(&cause) {
            return Err(cause.into());
        }
        terminal::notice(format_args!("{cause}; restarting with the working drives"));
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

fn gateway_config(config: &NodeConfig, tls: Option<Arc<Tls>>) -> GatewayConfig {
    let drain_delay = Duration::from_secs(config.timeouts.shutdown_delay_seconds);
    GatewayConfig {
        signature_v2: config.signature_v2,
        trusted_proxies: crate::config::trusted_proxy::networks(&config.trusted_proxies),
        tls,
        drain_delay,
        ..GatewayConfig::default()
    }
}

async fn serve_not_ready(listener: Option<&TcpListener>, tls: Option<Arc<Tls>>, startup: Arc<Startup>) -> Infallible {
    match listener {
        Some(listener) => not_ready::serve_not_ready(listener, tls, startup).await,
        None => std::future::pending().await,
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
    form: bool,
    (s3, peer_secrets, network): (Option<SocketAddr>, &Arc<PeerSecretManager>, &Arc<dyn Network>),
    env_root_key: Option<Credentials>,
) -> MemberOptions {
    let roles = Roles {
        storage: config.has_role(Role::Storage),
        metadata: config.has_role(Role::Metadata),
        repair: config.has_role(Role::Repair),
    };
    MemberOptions {
        dirs: config.drives.clone(),
        cluster: cluster.cluster,
        secret: cluster.secret.clone(),
        peer_secrets: peer_secrets.clone(),
        form,
        listen: config.listen,
        seeds: config.seeds.clone(),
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
        env_root_key,
        saved_root_key: config.state.as_deref().and_then(Credentials::saved_in),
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

/// A development cluster uses shorter intervals throughout.
fn repair_config(timeouts: &Timeouts) -> RepairConfig {
    let default = if timeouts.grace() < DEV_GRACE_MAX { RepairConfig::for_dev() } else { RepairConfig::default() };
    RepairConfig {
        unseen_node_grace: timeouts.grace(),
        critical_reshape_delay: Duration::from_secs(timeouts.reencode_degraded_seconds),
        reshape_delay: Duration::from_secs(timeouts.reencode_all_seconds),
        ..default
    }
}

/// Records the node in the state directory and prints that it is ready.
fn announce_ready(
    config: &NodeConfig,
    runtime: &NodeRuntime,
    s3: Option<SocketAddr>,
    console: Option<&ConsoleListener>,
) -> anyhow::Result<()> {
    let (node, endpoint) = (runtime.node(), s3.map(|address| tls::endpoint(address, config.tls.is_some())));
    if let Some(dir) = &config.state {
        let running = RunningNode {
            id: node.to_string(),
            pid: std::process::id(),
            s3: endpoint.clone().unwrap_or_default(),
            certificate: config.tls.as_ref().map(|tls| tls.certificate.clone()),
        };
        ignore_disk_full(dir, record_node(dir, running, runtime.credentials()))
            .with_context(|| nodes_path(dir).display().to_string())?;
    }
    let serves = endpoint.map_or_else(|| "runs".to_owned(), |endpoint| format!("serves S3 on {endpoint}"));
    let mut out = std::io::stdout().lock();
    // Ignore errors: the parent process may have closed the pipe.
    let written = writeln!(out, "node {node} {serves}").and_then(|()| {
        console.iter().try_for_each(|console| writeln!(out, "{}", console.banner_line(config.tls.is_some())))?;
        runtime.notices().iter().try_for_each(|notice| writeln!(out, "  note  {notice}"))?;
        out.flush()
    });
    if let Err(error) = written {
        tracing::debug!(%error, "cannot write to standard output");
    }
    Ok(())
}

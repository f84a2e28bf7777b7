//! The main loop of `cairn node`: starts a cluster node, serves until shutdown, and restarts in process after a
//! recoverable failure.

use crate::runtime::not_ready;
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
use cairn_cluster::{Detection, Network};
use cairn_core::clock::SystemClock;
use cairn_core::entropy::SystemEntropy;
use cairn_gateway::GatewayConfig;
use cairn_gateway::tls::Tls;
use cairn_journal::Shell;
use cairn_journal::files::real::RealFiles;
use cairn_lsm::{MemoryOverlays, Overlays, SledOverlays};
use cairn_metadata::SessionPolicy;
use cairn_repair::RepairConfig;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::net::unix::pipe;

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::credentials::Credentials;
use crate::config::master_keys;
use crate::config::node::{NodeConfig, Patience, Role};
use crate::config::node_tls::NodeTlsConfig;
use crate::config::peer_secrets::Outdated;
use crate::config::peers_file;
use crate::config::state_dir::{RunningNode, nodes_path, tell_node, unless_full};
use crate::config::tls::{self, TlsConfig};
use crate::console;
use crate::environment::Parts;
use crate::fault_injection::clock_skew::WrongClock;
use crate::metrics;
use crate::peers::secret_manager::Doorkeeper;
use crate::peers::{GOSSIP_EVERY, Hearing};
use crate::runtime::Assembly;
use crate::runtime::member::{MemberOptions, Roles};
use crate::runtime::restart::{self, Again};
use crate::runtime::standalone::Ending;
use crate::runtime::startup::Startup;

/// How long to retry an address that is in use, and the delay between attempts.
const ADDRESS_PATIENCE: Duration = Duration::from_secs(5);
const ADDRESS_REST: Duration = Duration::from_millis(50);

/// A grace period shorter than this indicates a development cluster.
const HASTY: Duration = Duration::from_secs(60);

/// The options of `cairn node`.
#[derive(Debug)]
pub struct NodeOptions {
    /// The configuration file.
    pub config: PathBuf,
    /// Overrides `master_keys` in the configuration file.
    pub master_keys: Option<PathBuf>,
    /// Bootstraps the cluster if neither this node nor any seed is a member yet.
    pub form: bool,
    /// For tests: seconds to add to the wall clock.
    pub clock_ahead: u64,
    /// For tests: the highest state machine version that this node supports.
    pub function: u8,
    /// Shuts down when standard input closes.
    pub until_input_ends: bool,
}

/// Memtables are in memory, or in sled on machines with little memory.
fn overlays(config: &NodeConfig) -> anyhow::Result<Arc<dyn Overlays>> {
    Ok(match &config.memtable_dir {
        None => Arc::new(MemoryOverlays),
        Some(directory) => Arc::new(SledOverlays::discard_and_open(directory.clone())?),
    })
}

/// Runs until a shutdown signal or an unrecoverable failure.
pub async fn run(args: NodeOptions) -> anyhow::Result<()> {
    let mut ending = Ending::listen()?;
    let mut config = NodeConfig::read(&args.config)?;
    config.require_keys_outside_drives()?;
    let cluster = ClusterFile::read_if_present(&config.cluster)?;
    let cluster = cluster.ok_or_else(|| ClusterFileError::Missing { path: config.cluster.clone() })?;
    let master_keys = args.master_keys.as_deref().or(config.master_keys.as_deref());
    let master_keys = master_keys::read(master_keys, &config.drives)?;
    let demanded = Credentials::from_environment()?;
    let mut listener = listen(config.s3.filter(|_| config.has(Role::Gateway)), "serve S3").await?;
    let s3 = listener.as_ref().map(TcpListener::local_addr).transpose()?;
    let measured = listen(config.metrics, "serve metrics").await?;
    let parts = Parts {
        files: Arc::new(RealFiles),
        overlays: overlays(&config)?,
        index_cache_mib: config.index_cache_mib,
        clock: WrongClock::over(SystemClock::start(), Duration::from_secs(args.clock_ahead)),
        entropy: SystemEntropy::shared(),
        shell: Shell::Thread,
        log_retention: config.log_retention,
    };
    let tls = config.tls.as_ref().map(TlsConfig::open).transpose()?;
    let network = match config.node_tls.as_ref().map(NodeTlsConfig::open).transpose()? {
        None => TcpNetwork::shared(),
        Some(tls) => {
            // Runs for the lifetime of the process.
            tokio::spawn(tls.clone().keep());
            tls.network()
        }
    };
    let doorkeeper = Doorkeeper::new(&cluster, Some(config.cluster.clone()), parts.entropy.clone());
    let keys = doorkeeper.keys();
    let mut again = Again::default();
    let mut form = args.form;
    let mut input = pin!(input_ends(args.until_input_ends));
    loop {
        let gateway = GatewayConfig { master_keys: master_keys.clone(), ..gateway_config(&config, tls.clone()) };
        let options = MemberOptions {
            function: args.function,
            ..member_options(
                &config,
                &cluster,
                std::mem::take(&mut form),
                (s3, &doorkeeper, &network),
                demanded.clone(),
            )
        };
        let (startup, printing) = (options.startup.clone(), options.startup.clone().print_slow_phases());
        let starting = Assembly::join(parts.clone(), options, repair_config(&config.timeouts), gateway);
        let assembly = tokio::select! {
            biased;
            () = ending.asked() => return Ok(()),
            ended = &mut input => return Ok(ended?),
            () = keys.outdated() => return Err(Outdated.into()),
            assembly = starting => assembly?,
            never = turn_away(listener.as_ref(), tls.clone(), startup) => match never {},
        };
        drop(printing);
        let _peers = config.state.clone().zip(assembly.members()).map(|(dir, members)| peers_file::keep(dir, members));
        // Record the address before serving: a client that gets a response may run a command next.
        tell(&config, &assembly, s3)?;
        let serving = listener.as_ref().map(restart::another).transpose()?.map(|listener| assembly.serve(listener));

        let (ended, failure, cut) = {
            let mut telling = pin!(metrics::listener::told(measured.as_ref(), assembly.metrics()));
            let (ended, failure): (anyhow::Result<()>, _) = tokio::select! {
                () = ending.asked() => (Ok(()), None),
                ended = &mut input => (ended.context("standard input"), None),
                () = keys.outdated() => (Err(Outdated.into()), None),
                failure = assembly.failed() => (Ok(()), Some(failure)),
                dismissed = assembly.dismissed() => (Ok(()), Some(dismissed)),
                never = &mut telling => match never {},
            };
            if failure.is_none() {
                // Close the socket, so that new connections are refused instead of queued.
                listener = None;
            }
            let cut = tokio::select! {
                cut = assembly.begin_shutdown(serving, failure.is_none(), ending.asked()) => cut,
                never = &mut telling => match never {},
            };
            (ended, failure, cut)
        };
        if cut > 0 {
            console::notice(format_args!("closed {cut} connections whose requests did not finish in time"));
        }
        let Some(cause) = failure else {
            let stopped = assembly.stop().await;
            ended?;
            return stopped;
        };
        config.drives.extend(assembly.taken_in());
        if !restart::roles_end(assembly.stop()).await || !again.after(&cause) {
            return Err(cause.into());
        }
        console::notice(format_args!("{cause}; restarting with the working drives"));
    }
}

/// Binds `address`, if it is set. `purpose` completes the error message.
async fn listen(address: Option<SocketAddr>, what: &str) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    let bound = bind(address).await;
    Ok(Some(bound.with_context(|| format!("cannot {what} on {address}"))?))
}

/// Binds an address, retrying while it is in use: a killed predecessor releases it only after all its threads have
/// exited.
async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let until = tokio::time::Instant::now() + ADDRESS_PATIENCE;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tokio::time::Instant::now() < until => {
                tokio::time::sleep(ADDRESS_REST).await;
            }
            bound => return bound,
        }
    }
}

fn gateway_config(config: &NodeConfig, tls: Option<Arc<Tls>>) -> GatewayConfig {
    let drain_delay = Duration::from_secs(config.timeouts.shutdown_delay_seconds);
    GatewayConfig { signature_v2: config.signature_v2, tls, drain_delay, ..GatewayConfig::default() }
}

async fn turn_away(listener: Option<&TcpListener>, tls: Option<Arc<Tls>>, startup: Arc<Startup>) -> Infallible {
    match listener {
        Some(listener) => not_ready::turn_away(listener, tls, startup).await,
        None => std::future::pending().await,
    }
}

/// If `enabled`, completes when standard input closes. It must be a pipe, because a blocking read on a thread would
/// delay the exit.
async fn input_ends(asked: bool) -> io::Result<()> {
    if !asked {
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
    (s3, doorkeeper, network): (Option<SocketAddr>, &Arc<Doorkeeper>, &Arc<dyn Network>),
    demanded: Option<Credentials>,
) -> MemberOptions {
    let roles = Roles {
        storage: config.has(Role::Storage),
        metadata: config.has(Role::Metadata),
        repair: config.has(Role::Repair),
    };
    MemberOptions {
        dirs: config.drives.clone(),
        cluster: cluster.cluster,
        secret: cluster.secret.clone(),
        doorkeeper: doorkeeper.clone(),
        form,
        listen: config.listen,
        seeds: config.seeds.clone(),
        s3,
        tls: config.tls.is_some(),
        zone: config.zone.clone(),
        roles,
        detection: Detection::new(GOSSIP_EVERY, config.timeouts.grace()),
        sessions: session_policy(&config.timeouts),
        function: cairn_state_machine::FUNCTION_VERSION,
        hearing: Hearing::Gossip,
        startup: Arc::default(),
        network: network.clone(),
        demanded,
        first_key: config.state.as_deref().and_then(Credentials::saved_in),
    }
}

/// A session is renewed at least six times per term, so that one lost renewal does not end it.
fn session_policy(timeouts: &Patience) -> SessionPolicy {
    let term = Duration::from_secs(timeouts.session_seconds);
    let usual = SessionPolicy::default();
    SessionPolicy {
        term,
        renew_at_least: usual.renew_at_least.min(term / 6),
        renew_at_most: usual.renew_at_most.min(term / 12),
    }
}

/// A development cluster uses shorter intervals throughout.
fn repair_config(timeouts: &Patience) -> RepairConfig {
    let usual = if timeouts.grace() < HASTY { RepairConfig::for_dev() } else { RepairConfig::default() };
    RepairConfig {
        unheard_grace: timeouts.grace(),
        reshape_exposed_after: Duration::from_secs(timeouts.reencode_degraded_seconds),
        reshape_rest_after: Duration::from_secs(timeouts.reencode_all_seconds),
        ..usual
    }
}

/// Records the node in the state directory and prints that it is ready.
fn tell(config: &NodeConfig, assembly: &Assembly, s3: Option<SocketAddr>) -> anyhow::Result<()> {
    let (node, endpoint) = (assembly.node(), s3.map(|address| tls::endpoint(address, config.tls.is_some())));
    if let Some(dir) = &config.state {
        let running = RunningNode {
            id: node.to_string(),
            pid: std::process::id(),
            s3: endpoint.clone().unwrap_or_default(),
            certificate: config.tls.as_ref().map(|tls| tls.certificate.clone()),
        };
        unless_full(dir, tell_node(dir, running, assembly.credentials()))
            .with_context(|| nodes_path(dir).display().to_string())?;
    }
    let serves = endpoint.map_or_else(|| "runs".to_owned(), |endpoint| format!("serves S3 on {endpoint}"));
    let mut out = std::io::stdout().lock();
    // Ignore errors: the parent process may have closed the pipe.
    let said = writeln!(out, "node {node} {serves}").and_then(|()| {
        assembly.notices().iter().try_for_each(|notice| writeln!(out, "  note  {notice}"))?;
        out.flush()
    });
    if let Err(error) = said {
        tracing::debug!(%error, "cannot write to standard output");
    }
    Ok(())
}

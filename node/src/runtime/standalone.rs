//! What a standalone `cairn server` and `cairn dev` share: binding addresses, the startup banner, serving and graceful shutdown.

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;

use cairn_apply::Setup;
use cairn_core::NodeId;
use futures::future::join;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::task::AbortOnDropHandle;

use crate::config::console::ConsoleSettings;
use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::state_dir::{RunningNode, ignore_disk_full, nodes_path, read_nodes, spare_nodes_path, write_nodes};
use crate::config::tls;
use crate::metrics;
use crate::runtime::NodeRuntime;
use crate::runtime::console::{ConsoleListener, ConsoleServer, OtherAddresses};
use crate::runtime::restart::{self, Failed, StopReason};
use crate::runtime::service_manager;
use crate::runtime::startup_setup;
use crate::terminal;

/// An address or the state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The address is in use or not local.
    #[error("cannot listen on {address}: {source}")]
    Listen { address: SocketAddr, source: std::io::Error },
    /// The state directory cannot be created or written.
    #[error("{path}: {source}")]
    Directory { path: PathBuf, source: std::io::Error },
}

/// SIGINT and SIGTERM. The handlers are installed first, so that a signal sent right after the banner still causes a
/// graceful shutdown.
#[derive(Debug)]
pub struct ShutdownSignal {
    interrupt: Signal,
    terminate: Signal,
}

impl ShutdownSignal {
    pub fn install() -> std::io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The sockets and the state directory of a server. They outlive in-process restarts.
#[derive(Debug)]
pub struct Endpoints {
    /// The S3 listener. `None` during shutdown, so that new connections are refused instead of queued.
    pub listener: Option<TcpListener>,
    pub address: SocketAddr,
    /// The metrics listener and its address, if enabled.
    pub metrics: Option<(TcpListener, SocketAddr)>,
    pub console: Option<ConsoleListener>,
    /// Whether the banner has a link that logs in to the console as root. A production server must not write one to its log.
    pub prints_login_link: bool,
    /// The state directory, which receives the root key and the address.
    pub state: PathBuf,
}

impl Endpoints {
    /// Binds the S3 address and, if they are enabled, those of the metrics and the console.
    pub async fn bind(
        listen: SocketAddr,
        metrics: Option<SocketAddr>,
        console: &ConsoleSettings,
        state: &Path,
    ) -> anyhow::Result<Self> {
        let (listener, address) = bind(listen).await?;
        let metrics = match metrics {
            Some(metrics) => Some(bind(metrics).await?),
            None => None,
        };
        let others = OtherAddresses { s3: Some((listen, address)), peer: None };
        let console = ConsoleListener::bind(console, others, TcpListener::bind).await?;
        Ok(Self {
            listener: Some(listener),
            address,
            metrics,
            console,
            prints_login_link: false,
            state: state.to_owned(),
        })
    }

    /// Creates the state directory with mode 0700.
    pub fn create_state_dir(&self) -> Result<(), EndpointError> {
        let created = key_files::create_directory(&self.state, 0o700);
        created.map_err(|source| EndpointError::Directory { path: self.state.clone(), source })
    }
}

impl Drop for Endpoints {
    /// Removes `nodes.json` only now, so that commands still find the address during an in-process restart.
    fn drop(&mut self) {
        let is_own = |nodes: Vec<RunningNode>| nodes.iter().any(|node| node.pid == std::process::id());
        if read_nodes(&self.state).is_ok_and(is_own)
            && let Err(error) = std::fs::rename(nodes_path(&self.state), spare_nodes_path(&self.state))
        {
            tracing::warn!(%error, "cannot remove nodes.json");
        }
    }
}

/// Writes `nodes.json`, in which commands find the server.
pub(super) fn record(
    state: &Path,
    node: NodeId,
    address: SocketAddr,
    certificate: Option<PathBuf>,
) -> Result<(), EndpointError> {
    let s3 = tls::endpoint(address, certificate.is_some());
    let entry =
        RunningNode { id: node.to_string(), pid: std::process::id(), s3, certificate, peer: None, metrics: None };
    ignore_disk_full(state, write_nodes(state, &[entry]))
        .map_err(|source| EndpointError::Directory { path: nodes_path(state), source })
}

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), EndpointError> {
    let failed = |source| EndpointError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// Prints a line if the handle is not dropped within a second. A task of its own, because opening drives blocks the caller.
pub fn print_if_slow() -> AbortOnDropHandle<()> {
    service_manager::status("Opening the drives and replaying the log");
    AbortOnDropHandle::new(tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        terminal::print("Cairn is starting: opening the drives and replaying the log");
    }))
}

/// Serves until a shutdown signal or a failure that requires a restart. `drives` describes the drives in the banner.
/// After a failure the sockets stay open, and new connections wait for the restart.
pub async fn serve(
    runtime: NodeRuntime,
    endpoints: &mut Endpoints,
    signals: &mut ShutdownSignal,
    setup: &mut Setup,
    drives: &str,
    warnings: &[String],
) -> anyhow::Result<StopReason> {
    let Endpoints { listener, address, metrics, console, prints_login_link, state } = endpoints;
    let (address, state) = (*address, state.as_path());
    if Credentials::read(state).ok().flatten().as_ref() != Some(runtime.credentials()) {
        runtime.credentials().write(state)?;
    }
    let Some(runtime) = Box::pin(startup_setup::apply(runtime, setup, signals.received())).await? else {
        return Ok(StopReason::Signal);
    };
    let safety: Vec<String> = match runtime.admin.status().cluster().await {
        Ok(status) => cairn_admin_api::format::safety::banner_lines(&status.verdict()).collect(),
        Err(error) => vec![format!("  safety       unknown: {error}")],
    };
    let certificate = runtime.gateway().tls().map(|tls| tls.files().certificate.clone());
    let endpoint = tls::endpoint(address, certificate.is_some());
    record(state, runtime.node(), address, certificate)?;
    // Serve only after the address is recorded: a client that gets a response may run a command next.
    let serving =
        listener.as_ref().map(restart::duplicate_listener).transpose()?.map(|listener| runtime.serve(listener));
    let console_server = console.as_ref().map(|console| console.serve(&runtime)).transpose()?;
    let metrics_endpoint = metrics.as_ref().map(|(_, address)| *address);
    let banner = Banner {
        state,
        endpoint: &endpoint,
        address,
        metrics_endpoint,
        console: console.as_ref(),
        login_link: *prints_login_link,
        drives,
        safety: &safety,
    };
    print_banner(&banner, &runtime, warnings);
    service_manager::ready(format_args!("Serving S3 on {endpoint}"));

    let (failure, aborted) = {
        let metrics_endpoint = metrics.as_ref().map(|(listener, _)| listener);
        let metrics = runtime.metrics(console_server.as_ref());
        let mut metrics_server = pin!(metrics::listener::serve_if_enabled(metrics_endpoint, metrics));
        let failure = tokio::select! {
            () = signals.received() => None,
            failure = runtime.failed() => Some(failure),
            never = runtime.keep_root_key_saved(state) => match never {},
            never = runtime.record_metrics_history(state) => match never {},
            never = &mut metrics_server => match never {},
        };
        terminal::notice("waiting for running requests to finish");
        if failure.is_none() {
            service_manager::stopping();
            (*listener, *console) = (None, None);
        }
        let shutdown = runtime.begin_shutdown(serving, failure.is_none(), signals.received());
        let aborted = tokio::select! {
            (aborted, ()) = join(shutdown, ConsoleServer::stop(console_server)) => aborted,
            never = &mut metrics_server => match never {},
        };
        (failure, aborted)
    };
    if aborted > 0 {
        terminal::notice(format_args!("closed {aborted} connections whose requests did not finish in time"));
    }
    let added_drives = runtime.added_drives();
    match &failure {
        None => runtime.stop().await?,
        Some(_) if restart::stopped_completely(runtime.stop()).await => {}
        Some(cause) => return Err(cause.clone().into()),
    }
    Ok(failure.map_or(StopReason::Signal, |cause| StopReason::Failed(Failed { cause, added_drives })))
}

struct Banner<'a> {
    state: &'a Path,
    endpoint: &'a str,
    address: SocketAddr,
    metrics_endpoint: Option<SocketAddr>,
    console: Option<&'a ConsoleListener>,
    login_link: bool,
    drives: &'a str,
    safety: &'a [String],
}

fn print_banner(banner: &Banner<'_>, runtime: &NodeRuntime, warnings: &[String]) {
    let &Banner { state, endpoint, address, metrics_endpoint, console, login_link, drives, safety } = banner;
    let standard = runtime.standard_geometry();
    terminal::print(format_args!("Cairn {} serves S3 on {endpoint}", env!("CARGO_PKG_VERSION")));
    terminal::print(format_args!("  drives       {}{drives}", runtime.drive_count()));
    terminal::print(format_args!("  coding       {standard}; `cairn status` shows how many drives may fail"));
    safety.iter().for_each(terminal::print);
    terminal::print(runtime.memory().banner_line());
    if let Some(metrics_endpoint) = metrics_endpoint {
        terminal::print(format_args!("  metrics      http://{metrics_endpoint}/metrics"));
    }
    if let Some(console) = console {
        terminal::print(console.banner_line(runtime.gateway().tls().is_some()));
        if login_link {
            let link = console.root_link(runtime).unwrap_or_else(|error| format!("unavailable: {error}"));
            terminal::print(format_args!("  login link   {link}"));
        }
    }
    let key = runtime.credentials();
    if std::io::stdout().is_terminal() {
        terminal::print(format_args!("  access key   {}", key.access_key));
        terminal::print(format_args!("  secret key   {}", key.secret_key));
    } else {
        terminal::print(format_args!("  credentials  {}", Credentials::path_in(state).display()));
    }
    for notice in runtime.notices().iter().chain(warnings) {
        terminal::print(format_args!("  note         {notice}"));
    }
    if !address.ip().is_loopback() && runtime.gateway().tls().is_none() {
        terminal::print(format_args!(
            "  WARNING      {address} is not loopback and there is no TLS: traffic can be read on the network"
        ));
    }
    terminal::print("");
    terminal::print(format_args!("eval \"$(cairn env --dir {})\"", state.display()));
    terminal::print(format_args!("aws --endpoint-url {endpoint} --region us-east-1 s3 mb s3://stones"));
    terminal::print(format_args!("aws --endpoint-url {endpoint} --region us-east-1 s3 cp README.md s3://stones/"));
    terminal::print("");
    terminal::print(format_args!(
        "Press Ctrl-C to stop. Run `cairn status --dir {}` to check redundancy.",
        state.display()
    ));
}

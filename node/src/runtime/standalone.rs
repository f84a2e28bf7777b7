//! What `cairn server` and `cairn dev` share: binding addresses, the startup banner, serving and graceful shutdown.

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;

use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::task::AbortOnDropHandle;

use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::state_dir::{RunningNode, ignore_disk_full, nodes_path, read_nodes, spare_nodes_path, write_nodes};
use crate::config::tls;
use crate::console;
use crate::metrics;
use crate::runtime::NodeRuntime;
use crate::runtime::restart::{self, Failed, StopReason};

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
    /// The state directory, which receives the root key and the address.
    pub state: PathBuf,
}

impl Endpoints {
    /// Binds the S3 address and, if it is set, the metrics address.
    pub async fn bind(listen: SocketAddr, metrics: Option<SocketAddr>, state: &Path) -> Result<Self, EndpointError> {
        let (listener, address) = bind(listen).await?;
        let metrics = match metrics {
            Some(metrics) => Some(bind(metrics).await?),
            None => None,
        };
        Ok(Self { listener: Some(listener), address, metrics, state: state.to_owned() })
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

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), EndpointError> {
    let failed = |source| EndpointError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let bound = listener.local_addr().map_err(failed)?;
    Ok((listener, bound))
}

/// Prints a line if the handle is not dropped within a second. A task of its own, because opening drives blocks the caller.
pub fn print_if_slow() -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        console::print("Cairn is starting: opening the drives and replaying the log");
    }))
}

/// Serves until a shutdown signal or a failure that requires a restart. `drives` describes the drives in the banner.
/// After a failure the sockets stay open, and new connections wait for the restart.
pub async fn serve(
    runtime: NodeRuntime,
    endpoints: &mut Endpoints,
    signals: &mut ShutdownSignal,
    drives: &str,
    warnings: &[String],
) -> anyhow::Result<StopReason> {
    let Endpoints { listener, address, metrics, state } = endpoints;
    let (address, state) = (*address, state.as_path());
    if Credentials::read(state).ok().flatten().as_ref() != Some(runtime.credentials()) {
        runtime.credentials().write(state)?;
    }
    let certificate = runtime.gateway().tls().map(|tls| tls.files().certificate.clone());
    let endpoint = tls::endpoint(address, certificate.is_some());
    let entry =
        RunningNode { id: runtime.node().to_string(), pid: std::process::id(), s3: endpoint.clone(), certificate };
    ignore_disk_full(state, write_nodes(state, &[entry]))
        .map_err(|source| EndpointError::Directory { path: nodes_path(state), source })?;
    // Serve only after the address is recorded: a client that gets a response may run a command next.
    let serving =
        listener.as_ref().map(restart::duplicate_listener).transpose()?.map(|listener| runtime.serve(listener));
    let metrics_endpoint = metrics.as_ref().map(|(_, address)| *address);
    print_banner(&Banner { state, endpoint: &endpoint, address, metrics_endpoint, drives }, &runtime, warnings);

    let (failure, aborted) = {
        let metrics_endpoint = metrics.as_ref().map(|(listener, _)| listener);
        let mut metrics_server = pin!(metrics::listener::serve_if_enabled(metrics_endpoint, runtime.metrics()));
        let failure = tokio::select! {
            () = signals.received() => None,
            failure = runtime.failed() => Some(failure),
            never = runtime.keep_root_key_saved(Some(state)) => match never {},
            never = &mut metrics_server => match never {},
        };
        console::notice("waiting for running requests to finish");
        if failure.is_none() {
            *listener = None;
        }
        let aborted = tokio::select! {
            aborted = runtime.begin_shutdown(serving, failure.is_none(), signals.received()) => aborted,
            never = &mut metrics_server => match never {},
        };
        (failure, aborted)
    };
    if aborted > 0 {
        console::notice(format_args!("closed {aborted} connections whose requests did not finish in time"));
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
    drives: &'a str,
}

fn print_banner(banner: &Banner<'_>, runtime: &NodeRuntime, warnings: &[String]) {
    let &Banner { state, endpoint, address, metrics_endpoint, drives } = banner;
    let standard = runtime.standard_geometry();
    console::print(format_args!("Cairn {} serves S3 on {endpoint}", env!("CARGO_PKG_VERSION")));
    console::print(format_args!("  drives       {} {drives}", runtime.drive_count()));
    console::print(format_args!("  coding       {standard}: any {} of them may be lost", standard.m()));
    if let Some(metrics_endpoint) = metrics_endpoint {
        console::print(format_args!("  metrics      http://{metrics_endpoint}/metrics"));
    }
    let key = runtime.credentials();
    if std::io::stdout().is_terminal() {
        console::print(format_args!("  access key   {}", key.access_key));
        console::print(format_args!("  secret key   {}", key.secret_key));
    } else {
        console::print(format_args!("  credentials  {}", Credentials::path_in(state).display()));
    }
    for notice in runtime.notices().iter().chain(warnings) {
        console::print(format_args!("  note         {notice}"));
    }
    if !address.ip().is_loopback() && runtime.gateway().tls().is_none() {
        console::print(format_args!(
            "  WARNING      {address} is not loopback and there is no TLS: traffic can be read on the network"
        ));
    }
    console::print("");
    console::print(format_args!("eval \"$(cairn env --dir {})\"", state.display()));
    console::print(format_args!("aws --endpoint-url {endpoint} --region us-east-1 s3 mb s3://stones"));
    console::print(format_args!("aws --endpoint-url {endpoint} --region us-east-1 s3 cp README.md s3://stones/"));
    console::print("");
    console::print(format_args!(
        "Press Ctrl-C to stop. Run `cairn status --dir {}` to check redundancy.",
        state.display()
    ));
}

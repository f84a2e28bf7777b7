//! A process that is a whole machine, from the moment that its roles run: serves until it is told to end, and ends in order.

use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;

use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::task::AbortOnDropHandle;

use crate::config::credentials::Credentials;
use crate::config::key_files;
use crate::config::state_dir::{RunningNode, nodes_path, read_nodes, spare_nodes_path, unless_full, write_nodes};
use crate::config::tls;
use crate::console;
use crate::metrics;
use crate::runtime::Assembly;
use crate::runtime::restart::{self, Ended, Failed};

/// Why a process cannot take its place, beside what its parts say.
#[derive(Debug, thiserror::Error)]
pub enum PlaceError {
    /// The address is taken, or not this machine's.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Which address.
        address: SocketAddr,
        /// Why not.
        source: std::io::Error,
    },
    /// The directory cannot be made or written to.
    #[error("{path}: {source}")]
    Directory {
        /// Which directory.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
}

/// What tells a process to end. Listened for from its first moment: whoever reads the greeting may ask it to end.
#[derive(Debug)]
pub struct Ending {
    interrupt: Signal,
    terminate: Signal,
}

impl Ending {
    /// Listens from now on.
    pub fn listen() -> std::io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits until somebody asks.
    pub async fn asked(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Where a process serves and what it tells about itself.
#[derive(Debug)]
pub struct Place {
    /// Takes connections. None once the process is about to end: who connects then is refused, and does not wait for nobody.
    pub listener: Option<TcpListener>,
    /// Its address.
    pub address: SocketAddr,
    /// Where metrics are told, and under which address, if anywhere.
    pub metrics: Option<(TcpListener, SocketAddr)>,
    /// The directory that the root key and the address are written to.
    pub state: PathBuf,
}

impl Place {
    /// Takes an address for S3, and another one for metrics where they are to be told.
    pub async fn take(listen: SocketAddr, metrics: Option<SocketAddr>, state: &Path) -> Result<Self, PlaceError> {
        let (listener, address) = bind(listen).await?;
        let metrics = match metrics {
            Some(metrics) => Some(bind(metrics).await?),
            None => None,
        };
        Ok(Self { listener: Some(listener), address, metrics, state: state.to_owned() })
    }

    /// Makes its directory, for its owner alone.
    pub fn make_directory(&self) -> Result<(), PlaceError> {
        let made = key_files::create_directory(&self.state, 0o700);
        made.map_err(|source| PlaceError::Directory { path: self.state.clone(), source })
    }
}

impl Drop for Place {
    /// Not sooner: while the roles start again, commands find the address, and wait there as clients do.
    fn drop(&mut self) {
        let is_own = |nodes: Vec<RunningNode>| nodes.iter().any(|node| node.pid == std::process::id());
        if read_nodes(&self.state).is_ok_and(is_own)
            && let Err(error) = std::fs::rename(nodes_path(&self.state), spare_nodes_path(&self.state))
        {
            tracing::warn!(%error, "nodes.json could not be removed");
        }
    }
}

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), PlaceError> {
    let failed = |source| PlaceError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let taken = listener.local_addr().map_err(failed)?;
    Ok((listener, taken))
}

/// Prints a line if the handle is not dropped within a second. A task of its own, because opening drives blocks the caller.
pub fn print_if_slow() -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        console::print("Cairn is starting: opening the drives and replaying the log");
    }))
}

/// Serves until it is told to end, or fails in a way that only another start mends. `drives` says where they are. After a failure the
/// place stays taken: who connects waits for the next start.
pub async fn serve(
    assembly: Assembly,
    place: &mut Place,
    ending: &mut Ending,
    drives: &str,
    warnings: &[String],
) -> anyhow::Result<Ended> {
    let Place { listener, address, metrics, state } = place;
    let (address, state) = (*address, state.as_path());
    if Credentials::read(state).ok().flatten().as_ref() != Some(assembly.credentials()) {
        assembly.credentials().write(state)?;
    }
    let certificate = assembly.gateway().tls().map(|tls| tls.files().certificate.clone());
    let endpoint = tls::endpoint(address, certificate.is_some());
    let here =
        RunningNode { id: assembly.node().to_string(), pid: std::process::id(), s3: endpoint.clone(), certificate };
    unless_full(state, write_nodes(state, &[here]))
        .map_err(|source| PlaceError::Directory { path: nodes_path(state), source })?;
    // Only now: whoever has had an answer may run a command next.
    let serving = listener.as_ref().map(restart::another).transpose()?.map(|listener| assembly.serve(listener));
    let measured = metrics.as_ref().map(|(_, address)| *address);
    greet(&Greeting { state, endpoint: &endpoint, address, measured, drives }, &assembly, warnings);

    let (failure, cut) = {
        let measured = metrics.as_ref().map(|(listener, _)| listener);
        let mut telling = pin!(metrics::listener::told(measured, assembly.metrics()));
        let failure = tokio::select! {
            () = ending.asked() => None,
            failure = assembly.failed() => Some(failure),
            never = &mut telling => match never {},
        };
        console::notice("letting running requests finish");
        if failure.is_none() {
            *listener = None;
        }
        let cut = tokio::select! {
            cut = assembly.take_leave(serving, failure.is_none(), ending.asked()) => cut,
            never = &mut telling => match never {},
        };
        (failure, cut)
    };
    if cut > 0 {
        console::notice(format_args!("{cut} connections were cut: their requests took too long"));
    }
    let taken_in = assembly.taken_in();
    match &failure {
        None => assembly.stop().await?,
        Some(_) if restart::roles_end(assembly.stop()).await => {}
        Some(cause) => return Err(cause.clone().into()),
    }
    Ok(failure.map_or(Ended::Asked, |cause| Ended::Failed(Failed { cause, taken_in })))
}

/// Where things are that a person is told of.
struct Greeting<'a> {
    state: &'a Path,
    endpoint: &'a str,
    address: SocketAddr,
    measured: Option<SocketAddr>,
    drives: &'a str,
}

fn greet(greeting: &Greeting<'_>, assembly: &Assembly, warnings: &[String]) {
    let &Greeting { state, endpoint, address, measured, drives } = greeting;
    let standard = assembly.standard();
    console::print(format_args!("Cairn {} serves S3 on {endpoint}", env!("CARGO_PKG_VERSION")));
    console::print(format_args!("  drives       {} {drives}", assembly.drive_count()));
    console::print(format_args!("  coding       {standard}: any {} of them may be lost", standard.m()));
    if let Some(measured) = measured {
        console::print(format_args!("  metrics      http://{measured}/metrics"));
    }
    let key = assembly.credentials();
    if std::io::stdout().is_terminal() {
        console::print(format_args!("  access key   {}", key.access_key));
        console::print(format_args!("  secret key   {}", key.secret_key));
    } else {
        console::print(format_args!("  credentials  {}", Credentials::path_in(state).display()));
    }
    for notice in assembly.notices().iter().chain(warnings) {
        console::print(format_args!("  note         {notice}"));
    }
    if !address.ip().is_loopback() && assembly.gateway().tls().is_none() {
        console::print(format_args!(
            "  WARNING      {address} is not loopback and there is no TLS: whoever shares the network can read along"
        ));
    }
    console::print("");
    console::print(format_args!("eval \"$(cairn env --dir {})\"", state.display()));
    console::print(format_args!("aws --endpoint-url {endpoint} --region us-east-1 s3 mb s3://stones"));
    console::print(format_args!("aws --endpoint-url {endpoint} --region us-east-1 s3 cp README.md s3://stones/"));
    console::print("");
    console::print(format_args!(
        "Ctrl-C stops it. `cairn status --dir {}` says whether the data is safe.",
        state.display()
    ));
}

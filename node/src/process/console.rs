//! Binds the console's address, and serves the console with a running node.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cairn_console::{Console, ConsoleConfig};
use cairn_core::task::essential;
use cairn_gateway::ConsoleAddress;
use cairn_iam::Principal;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::console::{ConsoleListen, ConsoleSettings, default_address, default_address_warning};
use crate::config::tls;
use crate::process::restart;
use crate::start::NodeRuntime;
use crate::terminal;
use crate::threads::client_runtime;

/// How long running requests may delay a shutdown. It is short because a browser can keep a download open indefinitely.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The other addresses of the process.
#[derive(Debug, Clone, Copy)]
pub struct OtherAddresses {
    /// The S3 address as configured, and as bound.
    pub s3: Option<(SocketAddr, SocketAddr)>,
    /// The peer address, which is bound later than the console's.
    pub peer: Option<SocketAddr>,
}

/// The console's socket. It outlives in-process restarts.
#[derive(Debug)]
pub struct ConsoleListener {
    pub listener: TcpListener,
    address: SocketAddr,
    /// Whether browsers reach the console at the host that they use for S3.
    has_s3_host: bool,
    config: ConsoleConfig,
}

impl ConsoleListener {
    /// Returns `None` if there is to be no console. Call it after binding the S3 and metrics addresses, so that the console's
    /// default port cannot take one of those ports.
    pub async fn bind(
        settings: &ConsoleSettings,
        region: Option<String>,
        OtherAddresses { s3, peer }: OtherAddresses,
        bind_explicit: impl AsyncFnOnce(SocketAddr) -> io::Result<TcpListener>,
    ) -> anyhow::Result<Option<Self>> {
        settings.validate()?;
        let listener = match (settings.listen, s3) {
            (Some(ConsoleListen::Off), _) | (None, None) => return Ok(None),
            (Some(ConsoleListen::At(address)), _) => {
                bind_explicit(address).await.with_context(|| format!("cannot serve the console on {address}"))?
            }
            (None, Some((configured, _))) => match bind_default(configured, peer).await {
                Ok(listener) => listener,
                Err(error) => {
                    terminal::notice(default_address_warning(format_args!("{error:#}")));
                    return Ok(None);
                }
            },
        };
        let (address, s3) = (listener.local_addr()?, s3.map(|(_, bound)| bound));
        let config = ConsoleConfig {
            region,
            is_standalone: false,
            url: settings.url.clone(),
            s3_url: settings.s3_url.clone(),
            s3_port: s3.map(|s3| s3.port()),
            host_name: Some(cairn_platform::network::host_name()),
        };
        let has_s3_host = address.ip().is_unspecified() || s3.is_some_and(|s3| s3.ip() == address.ip());
        Ok(Some(Self { listener, address, has_s3_host, config }))
    }

    /// Where a client of the S3 endpoint finds the console.
    pub fn public_address(&self, tls: bool) -> ConsoleAddress {
        if self.has_s3_host && self.config.url.is_none() {
            ConsoleAddress::Port(self.address.port())
        } else {
            ConsoleAddress::Url(self.url(tls))
        }
    }

    /// A URL that works in a browser on this machine.
    fn url(&self, tls: bool) -> String {
        let mut address = self.address;
        if address.ip().is_unspecified() {
            // Use the IPv4 loopback: a wildcard socket accepts IPv4 too, and containers often publish ports only for IPv4.
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        self.config.url.as_ref().map_or_else(|| format!("{}/", tls::endpoint(address, tls)), ToString::to_string)
    }

    pub fn banner_line(&self, tls: bool) -> String {
        banner_line(&tls::endpoint(self.address, tls), self.config.url.as_ref())
    }

    /// A link that logs in with the root key, once.
    pub fn root_link(&self, runtime: &NodeRuntime) -> anyhow::Result<String> {
        let (rows, key) = (runtime.client().read_stale(), &runtime.credentials().access_key);
        let root = Principal::load((&rows, rows.index()), key, None, cairn_objects::transfer::charge)?;
        let (token, _) = runtime.directory.login_link(&root)?;
        Ok(format!("{}login?token={token}", self.url(runtime.gateway().tls().is_some())))
    }

    pub fn serve(&self, runtime: &NodeRuntime) -> io::Result<ConsoleServer> {
        let (cluster, clock) = (runtime.store.identity.cluster, runtime.admin.status().clock.clone());
        let config =
            ConsoleConfig { is_standalone: runtime.admin.status().cluster_view.is_none(), ..self.config.clone() };
        let console = Arc::new(Console::new(config, cluster, runtime.directory.clone(), clock));
        let (listener, stop) = (restart::duplicate_listener(&self.listener)?, CancellationToken::new());
        let serving = runtime.gateway().serve_frontend(listener, console.clone(), stop.clone().cancelled_owned());
        Ok(ConsoleServer {
            console,
            stop,
            task: AbortOnDropHandle::new(client_runtime().spawn(essential("console listener", serving))),
        })
    }
}

/// The line of a startup banner with the bound address and the configured URL.
pub fn banner_line(endpoint: &str, url: Option<&cairn_console::PublicUrl>) -> String {
    format!("  console      {endpoint}/{}", url.map(|url| format!(" (open {url})")).unwrap_or_default())
}

async fn bind_default(s3: SocketAddr, peer: Option<SocketAddr>) -> anyhow::Result<TcpListener> {
    let address = default_address(s3)?;
    anyhow::ensure!(peer.is_none_or(|peer| peer.port() != address.port()), "{address} has the port for other nodes");
    TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))
}

/// A console that serves in the background.
#[derive(Debug)]
pub struct ConsoleServer {
    console: Arc<Console>,
    stop: CancellationToken,
    task: AbortOnDropHandle<usize>,
}

impl ConsoleServer {
    pub fn console(&self) -> Arc<Console> {
        self.console.clone()
    }

    /// Stops a server, if there is one. Requests that do not finish in time are aborted.
    pub async fn stop(server: Option<Self>) {
        let Some(Self { stop, task, .. }) = server else { return };
        stop.cancel();
        if let Ok(Err(error)) = tokio::time::timeout(STOP_TIMEOUT, task).await {
            tracing::error!(%error, "the console task failed");
        }
    }
}

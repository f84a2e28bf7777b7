//! The HTTP sockets of a process. They outlive in-process restarts.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use crate::config::node::{NodeConfig, Role};
use crate::process::console::{ConsoleListener, OtherAddresses};

/// How long a cluster node retries an address that is in use: a killed predecessor releases it only after all its threads have exited.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_RETRY_DELAY: Duration = Duration::from_millis(50);

/// A loopback port that does not refuse a connection within this time is in use.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Listeners {
    pub s3: Option<TcpListener>,
    pub s3_address: Option<SocketAddr>,
    pub metrics: Option<TcpListener>,
    pub metrics_address: Option<SocketAddr>,
    pub console: Option<ConsoleListener>,
}

impl Listeners {
    /// Binds the addresses that the settings and roles enable.
    pub async fn bind(config: &NodeConfig) -> anyhow::Result<Self> {
        let timeout = if config.is_cluster_node() { BIND_TIMEOUT } else { Duration::ZERO };
        let mut listeners = Self::default();
        if config.has_role(Role::Gateway) {
            let address = config.s3_address();
            let is_port_optional = config.is_temporary && config.listen.is_none();
            let bound = if is_port_optional { bind_preferred(address).await } else { bind(address, timeout).await };
            let listener =
                bound.with_context(|| format!("cannot serve S3 on {address} (--listen selects another address)"))?;
            listeners.s3_address = Some(listener.local_addr()?);
            listeners.s3 = Some(listener);
        }
        if let Some(address) = config.metrics {
            let listener =
                bind(address, timeout).await.with_context(|| format!("cannot serve metrics on {address}"))?;
            listeners.metrics_address = Some(listener.local_addr()?);
            listeners.metrics = Some(listener);
        }
        if !config.is_storage_only() {
            let others = OtherAddresses {
                s3: listeners.s3_address.map(|bound| (config.s3_address(), bound)),
                peer: config.is_cluster_node().then(|| config.peer_listen_address()),
            };
            listeners.console =
                ConsoleListener::bind(&config.console, config.region.clone(), others, async |address| {
                    bind(address, timeout).await
                })
                .await?;
        }
        Ok(listeners)
    }
}

/// Binds this port if it is free, and otherwise any.
async fn bind_preferred(address: SocketAddr) -> io::Result<TcpListener> {
    // Probe the port first. On macOS, binding succeeds even if another server listens on all interfaces, and would take over that
    // server's local clients.
    let is_refused = matches!(tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await, Ok(Err(_)));
    if is_refused && let Ok(listener) = TcpListener::bind(address).await {
        return Ok(listener);
    }
    TcpListener::bind((address.ip(), 0)).await
}

async fn bind(address: SocketAddr, timeout: Duration) -> io::Result<TcpListener> {
    let deadline = Instant::now() + timeout;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                tokio::time::sleep(BIND_RETRY_DELAY).await;
            }
            bound => return bound,
        }
    }
}

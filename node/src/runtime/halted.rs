//! A node that cannot apply a log entry, because that panics, stays up and names the entry (ADR 0105).
//!
//! It responds with 503. A cluster node also keeps its log open for a recovery, and serves its chunks. Every start tries the entry again.

use std::sync::Arc;

use cairn_admin_api::api::node::halted_remedy;
use cairn_core::NodeId;
use cairn_gateway::tls::Tls;
use cairn_metadata::{ApplyPanic, NodeFailure};

use crate::config::tls;
use crate::runtime::metadata_store::{MetadataStore, apply_panic};
use crate::runtime::not_ready;
use crate::runtime::service_manager;
use crate::runtime::standalone::{self, Endpoints, ShutdownSignal};
use crate::runtime::startup::{Phase, Startup};
use crate::terminal;

/// In the line that a halted node prints in place of its banner.
pub const ANNOUNCEMENT: &str = "has halted";

pub(super) fn enter(startup: &Startup, node: NodeId, panic: &ApplyPanic) {
    terminal::notice(format_args!("this node {ANNOUNCEMENT}, because {panic}. {}", halted_remedy(panic.index.0)));
    startup.enter(Phase::Halted { node, index: panic.index });
}

/// Runs the rest of a standalone server's start. If an entry has panicked, or does so meanwhile, stops the store and fails with that.
pub(super) async fn unless_halted<T>(
    store: MetadataStore,
    starting: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let panic = match store.node.halted() {
        Some(panic) => panic.clone(),
        None => match (starting.await, store.node.status().failure) {
            (Err(_), Some(NodeFailure::Panicked(panic))) => panic,
            (started, _) => return started,
        },
    };
    store.stop().await?;
    Err(NodeFailure::Panicked(panic).into())
}

/// What a standalone server needs in order to stay up without its metadata.
#[derive(Debug)]
pub struct Standby {
    pub node: NodeId,
    pub tls: Option<Arc<Tls>>,
    /// The arguments that `cairn recover` needs, if they are not those of the server.
    pub settings: Option<String>,
}

impl Standby {
    /// If an entry's panic has caused `error`, responds with 503 until a shutdown signal. Otherwise returns the error.
    pub async fn hold(
        &self,
        error: anyhow::Error,
        endpoints: &Endpoints,
        signals: &mut ShutdownSignal,
    ) -> anyhow::Result<()> {
        let Some(panic) = apply_panic(&error) else { return Err(error) };
        let startup = Arc::<Startup>::default();
        enter(&startup, self.node, panic);
        if let Some(settings) = &self.settings {
            terminal::notice(format_args!(
                "the whole command is `cairn recover --before {} {settings}`",
                panic.index.0
            ));
        }
        let certificate = self.tls.as_ref().map(|tls| tls.files().certificate.clone());
        standalone::record(&endpoints.state, self.node, endpoints.address, certificate)?;
        let console = endpoints.console.as_ref().map(|console| &console.listener);
        let metrics = endpoints.metrics.as_ref().map(|(listener, _)| listener);
        let _serving = not_ready::spawn(endpoints.listener.as_ref(), console, metrics, self.tls.as_ref(), &startup)?;
        terminal::print(format_args!(
            "Cairn {ANNOUNCEMENT} on {}",
            tls::endpoint(endpoints.address, self.tls.is_some())
        ));
        service_manager::ready(startup.phase().message());
        signals.received().await;
        Ok(())
    }
}

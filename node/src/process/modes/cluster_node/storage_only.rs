//! The mode of a storage-only node. It serves its chunks before the cluster has confirmed its registration.

use std::convert::Infallible;

use super::{Cluster, announce, print_notices};
use crate::config::node::NodeConfig;
use crate::config::peers_file;
use crate::config::state_dir::RunningNode;
use crate::metrics;
use crate::process::Process;
use crate::process::main_loop::{Components, Mode};
use crate::process::restart::StopReason;
use crate::process::service_manager;
use crate::start::failure::StartFailure;
use crate::start::phase::Phase;
use crate::start::storage_only::{StorageNode, Unregistered};

pub(super) struct StorageOnly {
    pub cluster: Cluster,
}

impl Mode for StorageOnly {
    async fn start_and_serve(
        &mut self,
        process: &mut Process,
    ) -> Result<Option<(Components, StopReason)>, StartFailure> {
        process.startup.enter(Phase::Opening);
        let options = tokio::select! {
            biased;
            result = process.interrupt.received() => return Ok(result.map(|()| None)?),
            options = self.cluster.member_options(&process.config, None) => options,
        };
        let advertised = options.advertised;
        let (node, unregistered) = tokio::select! {
            biased;
            result = process.interrupt.received() => return Ok(result.map(|()| None)?),
            started = StorageNode::start(process.env.clone(), options) => started?,
        };
        process.end_not_ready().await;
        let running = RunningNode { peer: Some(advertised), ..process.running_node(node.node()) };
        let reason = tokio::select! {
            result = process.interrupt.received() => StopReason::Exit(result),
            () = process.env.faults.reopen_requested() => StopReason::drive_cleared(),
            reason = self.cluster.stop_reason(advertised) => reason,
            Err(failure) = Box::pin(self.serve(&process.config, &node, unregistered, running)) => match failure {
                StartFailure::Superseded(newer) => StopReason::Restart(newer.to_string()),
                failure => StopReason::Exit(Err(failure.into())),
            },
            never = metrics::listener::serve_if_enabled(process.listeners.metrics.as_ref(), node.metrics()) => match never {},
        };
        process.begin_not_ready()?;
        if matches!(reason, StopReason::Exit(_)) {
            service_manager::stopping();
        }
        Ok(Some((Components::StorageOnly(Box::new(node)), reason)))
    }
}

impl StorageOnly {
    /// Registers the node, and maintains its registration until the cluster refuses it.
    async fn serve(
        &self,
        config: &NodeConfig,
        node: &StorageNode,
        unregistered: Unregistered,
        running: RunningNode,
    ) -> Result<Infallible, StartFailure> {
        let announce_ready = || announce(config, running.clone(), None, "stores chunks");
        let maintain_peers_file = || peers_file::maintain(config.state.clone(), node.members());
        // Write to the state directory only once the cluster file is saved, because the directory might not exist before.
        let was_saved = self.cluster.is_saved.get();
        let is_announced = was_saved && node.is_ready();
        let peers_file = was_saved.then(maintain_peers_file);
        if is_announced {
            announce_ready()?;
        }
        let notices = node.register(unregistered).await?;
        self.cluster.save(config)?;
        let _peers_file = peers_file.unwrap_or_else(maintain_peers_file);
        if !is_announced {
            announce_ready()?;
        }
        print_notices([node.memory().banner_line()], &notices);
        tokio::select! {
            error = node.maintain() => Err(error),
            never = node.record_metrics_history(&config.state) => match never {},
        }
    }
}

//! The main loop of a storage-only node. It ignores the settings of the gateway and the console.

use std::pin::pin;
use std::sync::Arc;

use anyhow::Context as _;
use cairn_core::task::essential;
use tokio_util::task::AbortOnDropHandle;

use super::{
    NodeOptions, announce, find_peers, listen, member_options, open_network, print_notices, save_cluster_file,
    stdin_closed,
};
use crate::config::node::{NodeConfig, StorageOnlyCreator};
use crate::config::peer_secrets::OutdatedSecret;
use crate::config::peers_file;
use crate::config::state_dir::RunningNode;
use crate::environment::Environment;
use crate::metrics;
use crate::peers::recovery::NewerGeneration;
use crate::peers::secret_manager::PeerSecretManager;
use crate::runtime::find_cluster::FoundCluster;
use crate::runtime::member::MemberOptions;
use crate::runtime::standalone::ShutdownSignal;
use crate::runtime::startup::{Phase, Startup};
use crate::runtime::storage_node::StorageNode;
use crate::runtime::{not_ready, restart, service_manager};
use crate::terminal;

/// Runs until a shutdown signal, or until the cluster refuses the node.
pub(super) async fn run(mut config: NodeConfig, args: NodeOptions, mut signals: ShutdownSignal) -> anyhow::Result<()> {
    anyhow::ensure!(!args.form, StorageOnlyCreator);
    let metrics_listener = listen(config.metrics, "serve metrics").await?;
    let env = Environment::real(&config)?;
    let network = open_network(&config, &env)?;
    let startup = Arc::<Startup>::default();
    let mut interrupt = pin!(async {
        tokio::select! {
            () = signals.received() => Ok(()),
            result = stdin_closed(args.exit_on_stdin_close) => result.context("standard input"),
        }
    });
    let serve_not_ready = || {
        let (listener, startup) = (metrics_listener.as_ref().map(restart::duplicate_listener), startup.clone());
        let serve = |listener| async move { not_ready::serve_not_ready(&listener, None, startup).await };
        anyhow::Ok(
            listener
                .transpose()?
                .map(|listener| AbortOnDropHandle::new(tokio::spawn(essential("listener", serve(listener))))),
        )
    };
    let mut not_ready = serve_not_ready()?;
    let (seeds, own_address, FoundCluster { file: cluster, mut is_saved, .. }) = tokio::select! {
        biased;
        result = &mut interrupt => return result,
        found = Box::pin(find_peers(&config, &env, &network, &startup)) => found?,
    };
    let peer_secrets = PeerSecretManager::new(&cluster, Some(config.cluster_file_path()), env.entropy.clone());
    let keys = peer_secrets.keys();
    loop {
        startup.enter(Phase::Opening);
        let starting = async {
            let advertised = own_address.current().await;
            let options = member_options(&config, &cluster, (None, advertised), &seeds, &peer_secrets, &network);
            let options = MemberOptions { state_machine_version: args.state_machine_version, ..options };
            anyhow::Ok((StorageNode::start(env.clone(), options).await?, advertised))
        };
        let ((node, unregistered), advertised) = tokio::select! {
            biased;
            result = &mut interrupt => return result,
            started = Box::pin(starting) => started?,
        };
        drop(not_ready);
        let running = RunningNode {
            id: node.node().to_string(),
            pid: std::process::id(),
            s3: String::new(),
            certificate: None,
            peer: Some(advertised),
            metrics: metrics_listener.as_ref().map(|listener| listener.local_addr()).transpose()?,
        };
        let serving = async {
            let announce_ready = || announce(&config, running.clone(), None, "stores chunks");
            // The state directory may not exist before the cluster file is saved.
            let is_announced = is_saved && node.is_ready();
            let mut _peers = is_saved.then(|| peers_file::maintain(config.state.clone(), node.members()));
            if is_announced {
                announce_ready()?;
            }
            let notices = node.register(unregistered).await?;
            // A member has accepted the secret now.
            if !std::mem::replace(&mut is_saved, true) {
                save_cluster_file(&config, &cluster)?;
                _peers = Some(peers_file::maintain(config.state.clone(), node.members()));
            }
            if !is_announced {
                announce_ready()?;
            }
            print_notices([node.memory().banner_line()], &notices);
            tokio::select! {
                error = node.maintain() => Err(error),
                never = node.record_metrics_history(&config.state) => match never {},
            }
        };
        let result = tokio::select! {
            result = &mut interrupt => result.map(|()| None),
            () = keys.outdated() => Err(OutdatedSecret.into()),
            result = Box::pin(serving) => result,
            address = own_address.changed(advertised) => Ok(Some(address)),
            never = metrics::listener::serve_if_enabled(metrics_listener.as_ref(), node.metrics()) => match never {},
        };
        not_ready = serve_not_ready()?;
        let reason = match result {
            Ok(Some(address)) => format!("this node's address changed from {advertised} to {address}"),
            Err(error) if error.is::<NewerGeneration>() => error.to_string(),
            result => {
                service_manager::stopping();
                let stopped = node.stop().await;
                return result.and(stopped);
            }
        };
        terminal::notice(format_args!("{reason}; restarting"));
        config.drives.extend(node.added_drives());
        anyhow::ensure!(restart::stopped_completely(node.stop()).await, "the node could not be restarted");
    }
}

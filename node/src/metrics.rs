//! Prometheus metrics: gateway traffic, the process, and the cluster status.
//!
//! Values are collected on each scrape. Cluster-wide metrics (stripes, objects, drives, nodes) come from the repair leader, so
//! every node reports the same values: aggregate them with `max`, not `sum`. Traffic, drive engine and `process_*` metrics are
//! per process. `docs/reference/metrics.md` lists every metric.

mod background;
mod backup;
mod buckets;
mod capacity;
mod certificates;
mod clock;
mod degraded;
mod engines;
mod jobs;
pub mod listener;
mod lsm;
mod members;
mod memory;
pub mod not_serving;
mod peers;
mod process;
mod register;
mod status;
pub mod storage_only;
mod transfers;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::api::status::ClusterStatus;
use cairn_console::Console;
use cairn_gateway::Gateway;
use cairn_journal::files::real;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use tokio::time::timeout;

use self::listener::MetricsSource;
use crate::status::{StatusService, engine, quorum, raft};

/// Timeout for the cluster status. Prometheus gives up after ten seconds by default, and the other metrics matter most
/// when the status is slow.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct Metrics {
    source: Arc<StatusService>,
    gateway: Gateway,
    console: Option<Arc<Console>>,
}

impl Metrics {
    pub fn new(source: Arc<StatusService>, gateway: Gateway, console: Option<Arc<Console>>) -> Self {
        Self { source, gateway, console }
    }

    async fn status(&self) -> Result<ClusterStatus, String> {
        let response = timeout(STATUS_TIMEOUT, self.source.cluster()).await;
        response
            .map(|status| status.map_err(|error| error.to_string()))
            .unwrap_or_else(|_| Err(format!("no status within {} s", STATUS_TIMEOUT.as_secs())))
    }

    async fn register_status(&self, cairn: &mut Registry, ready: bool) {
        let status = if ready { self.status().await } else { Err("the node is not ready".to_owned()) };
        // Without a status, omit the cluster-wide metrics: zeros would be mistaken for measurements.
        register::gauge(
            cairn,
            "status_known",
            "Whether the cluster status was available for this scrape",
            u64::from(status.is_ok()),
        );
        status::needs_attention(cairn, status.as_ref().ok());
        match status {
            Ok(status) => {
                status::register(cairn, &status);
                backup::register(cairn, &status.backups);
                transfers::register(cairn, &status.transfers);
                let help = "Access keys that cannot be decrypted with the cluster secret";
                register::gauge(cairn, "access_keys_undecryptable", help, status.undecryptable_access_keys);
            }
            Err(error) => tracing::debug!(error, "omitting the cluster status from the metrics"),
        }
        if !ready && let Ok(Some(Ok(report))) = timeout(STATUS_TIMEOUT, quorum::report_if_lost(&self.source)).await {
            status::problems(cairn, report.problems);
        }
    }
}

impl MetricsSource for Metrics {
    async fn text(&self) -> String {
        let mut registry = Registry::default();
        process::register(&mut registry);
        let cairn = registry.sub_registry_with_prefix("cairn");
        self.gateway.metrics().register(cairn);
        self.gateway.register_record_metrics(cairn);
        let logins = self.gateway.sso_logins().into_iter().map(|(protocol, result, count)| {
            (vec![("protocol", protocol.to_owned()), ("result", result.to_owned())], count)
        });
        register::counters(cairn, "sso_logins", "Single sign-on logins by protocol and result", logins);
        if let Some(console) = &self.console {
            console.register_metrics(cairn);
        }
        let ready = self.gateway.ready().await.is_ok();
        register::gauge(cairn, "ready", "Whether this node is ready to serve requests", u64::from(ready));
        self.register_status(cairn, ready).await;
        // The rows of a node that is not ready may be outdated.
        let traffic = &self.gateway.metrics().buckets;
        if ready && let Err(error) = buckets::register(cairn, &self.source.client.read_stale(), traffic) {
            tracing::warn!(%error, "omitting the metrics of buckets");
        }
        background::register(cairn, &self.source.jobs.statuses());
        engines::register(cairn, &engine::of_all(&self.source.local_drives));
        capacity::register_reserves(cairn, &self.source.local_drives.opened());
        register::counter(cairn, "disk_syncs", "Syncs of files and directories", real::syncs());
        let metadata = self.source.node.status();
        let (version, supported) = (metadata.state_machine_version, self.source.node.version_max());
        register::gauge(cairn, "state_machine_version", "The state machine version in use", version.into());
        let help = "The newest state machine version that this node supports";
        register::gauge(cairn, "state_machine_version_supported", help, supported.into());
        lsm::register(cairn, &metadata);
        lsm::register_location(cairn, &self.source.local_drives.metadata().location().unwrap_or_default());
        memory::register(cairn, &self.source.memory);
        waits::register(cairn);
        let raft = raft::status(&self.source.node);
        members::register(cairn, &raft.members);
        clock::register(cairn, raft.clock);
        certificates::register(cairn, self.source.certificates.expiry(), self.source.clock.wall());
        if let Some(vault) = &self.gateway.master_keys().external {
            register::counter(
                cairn,
                "vault_requests",
                "Requests to Vault for keys that were not cached",
                vault.requests(),
            );
            let help = "Keys that could not be obtained because Vault was unavailable or denied access";
            register::counter(cairn, "vault_failures", help, vault.failures());
        }
        if let Some(cluster_view) = &self.source.cluster_view {
            peers::register(cairn, cluster_view.listener_metrics.counts());
        }
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }

    async fn probe_ready(&self) -> Result<(), String> {
        self.gateway.probe_ready().await
    }
}

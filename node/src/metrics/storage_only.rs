//! The metrics and the readiness of a storage-only node. It knows only its process and its drives.

use std::sync::Arc;

use cairn_cluster::{ListenerMetrics, Members};
use cairn_core::{Clock, watch};
use cairn_jobs::Jobs;
use cairn_journal::files::real;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use super::listener::MetricsSource;
use super::{background, capacity, certificates, engines, memory, peers, process, register};
use crate::config::peers_file;
use crate::drives::local::LocalDrives;
use crate::memory_monitor::MemoryMonitor;
use crate::peers::certificates::Certificates;
use crate::peers::node_info::NodeInfoService;
use crate::status::engine;

#[derive(Debug, Clone)]
pub struct StorageMetrics {
    pub local_drives: Arc<LocalDrives>,
    pub jobs: Jobs,
    pub memory: Arc<MemoryMonitor>,
    pub node_info: Arc<NodeInfoService>,
    pub members: watch::Receiver<Arc<Members>>,
    pub listener: ListenerMetrics,
    pub certificates: Certificates,
    pub clock: Arc<dyn Clock>,
}

impl MetricsSource for StorageMetrics {
    async fn text(&self) -> String {
        let mut registry = Registry::default();
        process::register(&mut registry);
        let cairn = registry.sub_registry_with_prefix("cairn");
        let ready = u64::from(self.node_info.is_ready());
        register::gauge(cairn, "ready", "Whether this node is ready to serve requests", ready);
        background::register(cairn, &self.jobs.statuses());
        engines::register(cairn, &engine::of_all(&self.local_drives));
        capacity::register_reserves(cairn, &self.local_drives.opened());
        register::counter(cairn, "disk_syncs", "Syncs of files and directories", real::syncs());
        memory::register(cairn, &self.memory);
        super::waits::register(cairn);
        certificates::register(cairn, self.certificates.expiry(), self.clock.wall());
        peers::register(cairn, self.listener.counts());
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }

    async fn probe_ready(&self) -> Result<(), String> {
        let drives = self.local_drives.opened();
        if !drives.is_empty() && drives.iter().all(|drive| drive.is_hung()) {
            return Err("all drives of this node hang".to_owned());
        }
        let reason = "this storage-only node is not registered yet, or is still a Raft member";
        if self.node_info.is_ready() { Ok(()) } else { Err(reason.to_owned()) }
    }

    fn admin_api_advice(&self) -> Option<String> {
        let endpoints = peers_file::endpoints(&self.members.borrow());
        Some(format!("this node is storage-only and serves no admin API: {}", peers_file::advice(&endpoints)))
    }
}

//! What Prometheus is told: the gateway's traffic, the process, and all that `cairn status` knows, as numbers.
//!
//! Everything is gathered when it is asked for. What belongs to the cluster (stripes, objects, drives, nodes) is the answer
//! of the node that counts, so every node tells the same: whoever has several takes the greatest, not the sum. What belongs
//! to a process (traffic, the engines of its drives, `process_*`) is its own. `docs/operations/metrics.md` lists all names.
//!
//! - [`listener`]: who may ask; [`table`]: numbers with labels
//! - [`safety`], [`exposure`], [`engines`], [`members`], [`peers`], [`certificates`], [`process`], [`runs`]: what is told

pub mod capacity;
pub mod certificates;
pub mod degraded;
pub mod engines;
pub mod jobs;
pub mod listener;
pub mod lsm;
pub mod members;
pub mod peers;
pub mod process;
pub mod safety;
pub mod table;

use std::sync::Arc;
use std::time::Duration;

use cairn_gateway::Gateway;
use cairn_journal::files::real;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use crate::admin::Admin;
use crate::admin::raft;
use crate::admin::status::Status;

/// How long the node that counts may take to answer. Whoever scrapes waits for ten seconds as a rule, and must hear what is
/// wrong when most is.
const STATUS_PATIENCE: Duration = Duration::from_secs(5);

/// Tells metrics.
#[derive(Debug, Clone)]
pub struct Metrics {
    admin: Arc<Admin>,
    gateway: Gateway,
}

impl Metrics {
    /// Of this process.
    pub fn new(admin: Arc<Admin>, gateway: Gateway) -> Self {
        Self { admin, gateway }
    }

    /// All of them, in the text format of OpenMetrics, which Prometheus reads.
    pub async fn text(&self) -> String {
        let mut registry = Registry::default();
        process::register(&mut registry);
        let cairn = registry.sub_registry_with_prefix("cairn");
        self.gateway.traffic().register(cairn);
        let ready = self.gateway.ready().await.is_ok();
        table::number(cairn, "ready", "Whether requests can be answered", u64::from(ready));
        let status = if ready { self.status().await } else { Err("nothing can be read now".to_owned()) };
        // Without it nothing is said of the data: a number that nobody counted would be believed.
        table::number(cairn, "status_known", "Whether the node that counts has answered", u64::from(status.is_ok()));
        match status {
            Ok(status) => {
                safety::register(cairn, &status);
                let help = "Access keys that cannot be decrypted with the cluster secret";
                table::number(cairn, "access_keys_undecryptable", help, status.undecryptable_access_keys);
            }
            Err(error) => tracing::debug!(error, "metrics without a status"),
        }
        engines::register(cairn, &self.admin.engines());
        capacity::register_reserves(cairn, &self.admin.own.opened());
        table::total(cairn, "disk_syncs", "Times that a file or a directory was synced to its disk", real::syncs());
        crate::metrics::lsm::register(cairn, &self.admin.node.status());
        members::register(cairn, &raft::look(&self.admin.node).members);
        certificates::register(cairn, self.admin.certificates.ends(), self.admin.clock.wall());
        if let Some(outlook) = &self.admin.outlook {
            peers::register(cairn, outlook.answered.counts());
        }
        let mut text = String::new();
        encode(&mut text, &registry).expect("a string takes whatever is written to it");
        text
    }

    async fn status(&self) -> Result<Status, String> {
        let answered = tokio::time::timeout(STATUS_PATIENCE, self.admin.status()).await;
        answered.unwrap_or_else(|_| Err(format!("no status within {} s", STATUS_PATIENCE.as_secs())))
    }

    /// Whether requests can be answered, and if not, why, for whoever may send some by the answer.
    pub async fn tell_ready(&self) -> Result<(), String> {
        self.gateway.tell_ready().await
    }
}

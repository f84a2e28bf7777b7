//! Verifies reported chunk faults and forwards confirmed damage to the repair leader. Runs on every node.

mod forwarder;
mod verifier;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Drives};
use cairn_metadata::Client;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::forwarder::DamageForwarder;
use self::verifier::FaultVerifier;
use crate::scan::damage::DamageSet;
use crate::scan::faults::FaultQueue;
use crate::throttle::peers::RepairPeers;

#[derive(Debug, Clone)]
pub struct ReportingDeps {
    pub client: Client,
    pub drives: Arc<Drives>,
    pub faults: Arc<FaultQueue>,
    pub damage: Arc<DamageSet>,
    pub clock: Arc<dyn Clock>,
    /// The other nodes, if any.
    pub peers: Option<Arc<dyn RepairPeers>>,
}

#[derive(Debug)]
pub struct DamageReporter {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl DamageReporter {
    /// Starts the tasks, which pause for `interval` between rounds.
    pub fn start(deps: ReportingDeps, interval: Duration) -> Self {
        let stop = CancellationToken::new();
        let mut tasks = vec![tokio::spawn(FaultVerifier::new(deps.clone(), interval, stop.clone()).run())];
        if let Some(peers) = deps.peers {
            let forwarder = DamageForwarder::new(deps.client, deps.damage, peers, deps.clock);
            tasks.push(tokio::spawn(forwarder.run(interval, stop.clone())));
        }
        Self { stop, tasks }
    }

    /// Stops the tasks immediately. Pending reports are dropped; later reads or scrubs repeat them.
    pub async fn stop(self) {
        self.stop.cancel();
        for task in self.tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a damage reporting task panicked or was aborted");
            }
        }
    }
}

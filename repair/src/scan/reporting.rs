//! Verifies reported chunk faults and forwards confirmed damage to the repair leader. Runs on every node.

mod forwarder;
mod verifier;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Drives};
use cairn_metadata::Client;

use self::forwarder::DamageForwarder;
use self::verifier::FaultVerifier;
use crate::scan::damage::DamageSet;
use crate::scan::faults::FaultQueue;
use crate::tasks::Tasks;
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
    tasks: Tasks,
}

impl DamageReporter {
    /// Starts the tasks, which pause for `interval` between rounds.
    pub fn start(deps: ReportingDeps, interval: Duration) -> Self {
        let mut tasks = Tasks::default();
        let stop = tasks.stop.clone();
        tasks.spawn("fault verification", deps.clone(), move |deps| {
            FaultVerifier::new(deps, interval, stop.clone()).run()
        });
        if let Some(peers) = deps.peers.clone() {
            let stop = tasks.stop.clone();
            tasks.spawn("damage forwarding", deps, move |deps| {
                DamageForwarder::new(deps.client, deps.damage, peers.clone(), deps.clock).run(interval, stop.clone())
            });
        }
        Self { tasks }
    }

    /// Stops the tasks immediately. Pending reports are dropped; later reads or scrubs repeat them.
    pub async fn stop(self) {
        self.tasks.stop.cancel();
        self.tasks.join().await;
    }
}

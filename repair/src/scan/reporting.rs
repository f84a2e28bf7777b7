//! Verifies reported chunk faults and forwards confirmed damage to the repair leader. Runs on every node.

mod verifier;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Drives};
use cairn_jobs::Runner;
use cairn_metadata::Client;

use self::verifier::FaultVerifier;
use crate::scan::damage::DamageSet;
use crate::scan::faults::FaultQueue;
use crate::scan::sender::send_to_leader;
use crate::status::jobs::RepairJobs;
use crate::throttle::peers::RepairPeers;

#[derive(Debug, Clone)]
pub struct ReportingDeps {
    pub client: Client,
    pub drives: Arc<Drives>,
    pub faults: Arc<FaultQueue>,
    pub damage: Arc<DamageSet>,
    /// The repair jobs of this node.
    pub jobs: RepairJobs,
    pub clock: Arc<dyn Clock>,
    /// The other nodes, if any.
    pub peers: Option<Arc<dyn RepairPeers>>,
}

#[derive(Debug)]
pub struct DamageReporter {
    runner: Runner,
}

impl DamageReporter {
    /// Starts the tasks, which begin a round at most once per `interval`.
    pub fn start(deps: ReportingDeps, interval: Duration) -> Self {
        let runner = Runner::default();
        let stop = runner.stop_token();
        runner.spawn_helper("fault verification", deps.clone(), move |deps| {
            FaultVerifier::new(deps, interval, stop.clone()).run()
        });
        if let Some(peers) = deps.peers.clone() {
            let stop = runner.stop_token();
            runner.spawn_helper("damage forwarding", deps, move |deps| {
                let (peers, stop) = (peers.clone(), stop.clone());
                async move {
                    stop.run_until_cancelled(send_to_leader(&deps.damage, &deps.client, &*peers, interval)).await;
                }
            });
        }
        Self { runner }
    }

    /// Stops the tasks immediately. Reports that are lost with the process are repeated by later reads or scrubs.
    pub async fn stop(self) {
        self.runner.stop().await;
    }
}

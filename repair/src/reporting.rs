//! Verifies reported chunk faults and forwards confirmed damage to the repair leader. Runs on every node.

mod examining;
mod telling;

use std::sync::Arc;
use std::time::Duration;

use cairn_core::{Clock, Drives};
use cairn_metadata::Client;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::examining::Examiner;
use self::telling::Teller;
use crate::damage::Damage;
use crate::faults::FaultQueue;
use crate::pace::elsewhere::Elsewhere;

/// The dependencies of damage reporting.
#[derive(Debug, Clone)]
pub struct ReportingParts {
    /// A metadata client.
    pub client: Client,
    /// The chunk stores of all drives.
    pub drives: Arc<Drives>,
    /// Faults reported by readers.
    pub faults: Arc<FaultQueue>,
    /// Confirmed damage.
    pub damage: Arc<Damage>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The other nodes, if any.
    pub elsewhere: Option<Arc<dyn Elsewhere>>,
}

/// A handle to the reporting tasks.
#[derive(Debug)]
pub struct Reporting {
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Reporting {
    /// Starts the tasks, which pause for `interval` between rounds.
    pub fn start(parts: ReportingParts, rest: Duration) -> Self {
        let stop = CancellationToken::new();
        let mut tasks = vec![tokio::spawn(Examiner::new(parts.clone(), rest, stop.clone()).run())];
        if let Some(others) = parts.elsewhere {
            let teller = Teller::new(parts.client, parts.damage, others, parts.clock);
            tasks.push(tokio::spawn(teller.run(rest, stop.clone())));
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

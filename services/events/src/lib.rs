//! Data that leaves a cluster: notifications and replication. Start with [`Supervisor`].
//!
//! ```text
//! change rows -+-> notify ----> publish -> webhook, NATS, Kafka
//!              +-> replicate -> s3 ------> another S3 server
//! ```
//! [`Targets`] opens the external servers. Each worker keeps its progress in a row, so a crash repeats work but loses none.

mod alert;
pub mod backoff;
mod consumers;
mod error;
mod notify;
mod owners;
mod properties;
mod publish;
mod replicate;
mod settings;
mod supervisor;
mod target;
pub mod window;

use std::sync::Arc;

use cairn_core::share::FairSemaphore;
use cairn_core::{Clock, ClusterId, Entropy};
use cairn_jobs::{Runner, catalog};
use cairn_metadata::Client;
use cairn_objects::ObjectStore;

use self::consumers::Consumers;
pub use self::error::WorkerError;
pub use self::owners::NodeRoles;
pub use self::properties::Properties;
pub use self::publish::WebhookSink;
pub use self::replicate::is_replication_source;
pub use self::supervisor::{Assignment, Supervisor, Transfer, Work};
pub use self::target::{Target, TargetError, TargetSettings, Targets};

pub fn start(runner: &Runner, deps: &Deps) {
    runner.spawn(catalog::NOTIFICATION, deps, |deps| Supervisor::new(Consumers::Notification, deps));
    runner.spawn(catalog::REPLICATION, deps, |deps| Supervisor::new(Consumers::Replication, deps));
}

/// What the supervisors and their workers use.
#[derive(Debug, Clone)]
pub struct Deps {
    /// Has the gateway's session, which holds the lease and claims consumers.
    pub client: Client,
    pub objects: Arc<ObjectStore>,
    pub targets: Arc<Targets>,
    /// The memory, shared by all workers, for the transfers that a [`window`] runs in addition to its guaranteed ones. One permit
    /// stands for [`window::PERMIT_BYTES`].
    pub window_pool: FairSemaphore,
    /// `None` on a standalone server.
    pub roles: Option<Arc<dyn NodeRoles>>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub cluster: ClusterId,
    /// The gateway's region, if it has one.
    pub region: Option<String>,
}

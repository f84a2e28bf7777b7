//! Data that leaves or enters a cluster: notifications, replication and migration. Start with [`EventsDaemon`].
//!
//! ```text
//! change rows -+-> notify ----> publish -> webhook, NATS, Kafka
//!              +-> replicate -> s3 ------> another S3 server
//! objects <------- migrate <--- s3 <------ another S3 server
//! ```
//! [`Targets`] opens the external servers. Each worker keeps its progress in a row, so a crash repeats work but loses none.

pub mod backoff;
mod daemon;
mod error;
pub mod migrate;
mod notify;
mod properties;
mod publish;
mod read_through;
mod replicate;
mod settings;
mod target;

use std::sync::Arc;

use cairn_core::{Clock, ClusterId, Entropy};
use cairn_metadata::Client;
use cairn_objects::ObjectStore;

pub use self::daemon::EventsDaemon;
pub use self::properties::Properties;
pub use self::publish::WebhookSink;
pub use self::read_through::ReadThrough;
pub use self::target::{Target, TargetError, TargetSettings, Targets};

/// What the daemon and its workers use.
#[derive(Debug, Clone)]
pub struct Deps {
    /// Has the gateway's session, which holds the lease.
    pub client: Client,
    pub objects: Arc<ObjectStore>,
    pub targets: Arc<Targets>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub cluster: ClusterId,
    /// The gateway's region, if it has one.
    pub region: Option<String>,
}

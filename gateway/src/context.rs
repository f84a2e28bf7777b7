//! The shared state that S3 operations use.

use std::sync::Arc;

use cairn_core::{Clock, ClusterId};
use cairn_metadata::Client;
use cairn_objects::ObjectStore;
use cairn_state_machine::rows::lifecycle::Day;

/// The services and settings that are available to every S3 operation.
#[derive(Debug)]
pub struct Context {
    /// Reads and writes object data.
    pub objects: ObjectStore,
    /// Reads and changes metadata.
    pub client: Client,
    /// The source of time.
    pub clock: Arc<dyn Clock>,
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The user id of root, which owns everything that no other user owns.
    pub owner: String,
    /// The gateway's region. `None` accepts any region.
    pub region: Option<String>,
    /// The length of a day in lifecycle rules.
    pub lifecycle_day: Day,
}

//! The shared state that S3 operations use.

use std::sync::Arc;

use cairn_core::Clock;
use cairn_metadata::Client;
use cairn_objects::ObjectStore;
use cairn_state_machine::rows::lifecycle::Day;
use hmac::Hmac;
use sha2::Sha256;

use crate::authz::read_through::Sources;

#[derive(Debug)]
pub struct Context {
    pub objects: Arc<ObjectStore>,
    pub sources: Sources,
    pub client: Client,
    pub clock: Arc<dyn Clock>,
    /// The gateway's region. `None` accepts any region.
    pub region: Option<String>,
    /// The length of a day in lifecycle rules.
    pub lifecycle_day: Day,
    /// Hashes idempotency tokens. Its key is the cluster secret.
    pub token_mac: Hmac<Sha256>,
}

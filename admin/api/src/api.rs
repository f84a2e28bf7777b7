//! Request and response types, one module for each noun.

/// Implements `Display` for a fieldless enum, using the name that it has in JSON.
macro_rules! display_as_json {
    ($name:ident) => {
        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                let name = serde_json::to_value(self).map_err(|_| core::fmt::Error)?;
                f.pad(name.as_str().ok_or(core::fmt::Error)?)
            }
        }
    };
}

pub mod alert;
pub mod audit;
pub mod backup;
pub mod bucket;
pub mod certificate;
pub mod clients;
pub mod clock;
pub mod console;
pub mod consumer;
pub mod drain;
pub mod drive;
pub mod durability;
pub mod history;
pub mod identity;
pub mod jobs;
pub mod kms;
pub mod limit;
pub mod log;
pub mod metadata;
pub mod metrics;
pub mod migration;
pub mod node;
pub mod placement;
pub mod problem;
pub mod profile;
pub mod quarantine;
pub mod quorum;
pub mod raft;
pub mod rebalance;
pub mod recovery;
pub mod repair;
pub mod report;
pub mod secret;
pub mod space;
pub mod sso;
pub mod standby;
pub mod status;
pub mod target;
pub mod trace;
pub mod unreadable;
pub mod upgrade;
pub mod verdict;
pub mod website;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The longest that a request with a `wait` parameter blocks. It is shorter than the client's timeout.
pub const WAIT_SECONDS_MAX: u64 = 20;

/// A request without parameters, or a response without content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Empty {}

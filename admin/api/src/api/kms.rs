//! Master keys: which ones the nodes have, what they protect, and the rewrap that moves data keys from one to another.

use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The master keys of every node that serves S3.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KmsStatus {
    /// One entry for each gateway, and for each node that did not respond.
    pub nodes: Vec<NodeKeys>,
}

impl KmsStatus {
    /// Whether all responding gateways have the same keys, in any order, and all or none of them use Vault.
    pub fn is_uniform(&self) -> bool {
        let responding = || self.nodes.iter().filter(|node| node.problem.is_none());
        responding().zip(responding().skip(1)).all(|(a, b)| {
            a.keys.len() == b.keys.len()
                && a.keys.iter().all(|key| b.keys.contains(key))
                && a.vault.is_some() == b.vault.is_some()
        })
    }
}

/// The master keys of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeKeys {
    /// Its address, or else its id.
    pub node: String,
    /// The key for requests that name none.
    pub default_key: Option<String>,
    /// The keys from its key file.
    pub keys: Vec<FileKey>,
    /// Why the node can no longer read its key file. The node keeps the keys in memory, but could not start again.
    pub file_problem: Option<String>,
    /// The address of its Vault server.
    pub vault: Option<String>,
    /// Why it cannot use its default key in Vault.
    pub vault_problem: Option<String>,
    /// The latest rewrap that it has run since it started.
    pub rewrap: Option<Rewrap>,
    /// Why it did not respond, or could not carry out the request. The other fields are then empty.
    pub problem: Option<String>,
}

/// A master key from a key file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileKey {
    /// Its name.
    pub name: String,
    /// A short hash of the key.
    pub fingerprint: String,
}

/// What one master key protects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeyUsage {
    /// The name of the key.
    pub name: String,
    /// Its version in Vault; null for a key from a key file.
    pub vault_version: Option<u32>,
    /// The number of object versions, including the copies that bucket history keeps.
    pub versions: u64,
    /// The number of multipart uploads in progress.
    pub uploads: u64,
    /// How many of the versions and uploads use a key that differs from the responding node's key of the same name.
    pub undecryptable: u64,
}

/// Selects the data keys to rewrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanRewrapRequest {
    /// The old master key.
    pub from: String,
    /// The new master key. If it equals `from`, the data keys move to the latest version of that key in Vault.
    pub to: String,
}

/// What still depends on the old master key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RewrapPlan {
    /// The version of the new key in Vault; null for a key from a key file.
    pub vault_version: Option<u32>,
    /// The number of object versions to rewrap.
    pub versions: u64,
    /// The number of multipart uploads to rewrap.
    pub uploads: u64,
    /// The nodes whose default key is the old key.
    pub default_of_nodes: Vec<String>,
    /// The first 100 buckets whose default encryption names the old key.
    pub default_of_buckets: Vec<String>,
    /// Whether nothing depends on the old key.
    pub old_key_unused: bool,
}

/// Starts a rewrap.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartRewrapRequest {
    /// The old master key.
    pub from: String,
    /// The new master key. If it equals `from`, the data keys move to the latest version of that key in Vault.
    pub to: String,
    /// The most data keys to rewrap per second.
    pub keys_per_second: NonZeroU32,
}

/// Polls a rewrap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RewrapRequest {
    /// How many seconds to wait for it to finish, at most 20.
    #[serde(default)]
    pub wait: u64,
}

/// The progress of a rewrap. It is running while `result` and `failure` are null.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rewrap {
    /// The old master key.
    pub from: String,
    /// The new master key.
    pub to: String,
    /// The number of data keys that have been rewrapped.
    pub rewrapped: u64,
    /// An estimate of the number that remain; null until they have been counted.
    pub remaining: Option<u64>,
    /// The number of data keys that the old master key could not unwrap.
    pub unreadable: u64,
    /// What still depends on the old key at the end.
    pub result: Option<RewrapPlan>,
    /// Why it ended early.
    pub failure: Option<String>,
}

impl Rewrap {
    pub fn is_finished(&self) -> bool {
        self.result.is_some() || self.failure.is_some()
    }
}

impl cairn_jobs::Report for Rewrap {
    fn is_finished(&self) -> bool {
        Self::is_finished(self)
    }

    fn fail(&mut self, reason: String) {
        self.failure = Some(reason);
    }
}

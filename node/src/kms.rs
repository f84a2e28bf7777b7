//! The master keys of the gateways. Keys never travel between nodes: each node reports which keys it has, and proves that it has
//! a key by unwrapping a test key.

pub mod rewrap;
pub mod usage;

use std::sync::Arc;
use std::time::Duration;

use cairn_admin_api::Empty;
use cairn_admin_api::api::kms::{FileKey, KmsStatus, NodeKeys};
use cairn_admin_api::api::node::Node;
use cairn_core::Clock;
use cairn_jobs::Jobs;
use cairn_objects::encryption::KeyManager;
use cairn_objects::encryption::key_service::ExternalKeys;
use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use self::rewrap::LatestRewrap;
use crate::api_error::{Result, conflict, unavailable};
use crate::config::master_keys;
use crate::peers::forward;
use crate::peers::rpc::MASTER_KEYS;
use crate::status::nodes::{NodeDirectory, id_of};
use crate::trail::record_request;

/// Short, because `cairn status` waits for it.
const VAULT_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The timeout of a request to another node. It is longer than that node waits for Vault, so that its error is reported.
const RPC_TIMEOUT: Duration = Duration::from_secs(8);

/// What one node is asked to do before it describes its keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRequest {
    Describe,
    /// Checks that Vault responds, and that the key file can still be read.
    CheckVault,
    Reload,
    StopRewrap,
    /// Unwraps a test key. It also empties the cache, so that the node stops writing with an earlier version of a key in Vault.
    Verify {
        master: String,
        wrapped_key: Vec<u8>,
    },
}

pub struct Kms {
    keys: KeyManager,
    nodes: NodeDirectory,
    clock: Arc<dyn Clock>,
    jobs: Jobs,
    rewrap: LatestRewrap,
}

cairn_core::opaque_debug!(Kms, keys);

pub async fn get(kms: Arc<Kms>, _: Empty) -> Result<KmsStatus> {
    kms.broadcast(&NodeRequest::CheckVault).await
}

pub async fn reload(kms: Arc<Kms>, _: Empty) -> Result<KmsStatus> {
    record_request(&kms.nodes.client, "ReloadMasterKeys", "that the master keys be read again").await;
    kms.broadcast(&NodeRequest::Reload).await
}

pub async fn stop_rewrap(kms: Arc<Kms>, _: Empty) -> Result<KmsStatus> {
    record_request(&kms.nodes.client, "StopRewrap", "that the rewraps stop").await;
    kms.broadcast(&NodeRequest::StopRewrap).await
}

impl Kms {
    pub fn new(keys: KeyManager, nodes: NodeDirectory, clock: Arc<dyn Clock>, jobs: Jobs) -> Self {
        Self { keys, nodes, clock, jobs, rewrap: LatestRewrap::default() }
    }

    async fn broadcast(&self, request: &NodeRequest) -> Result<KmsStatus> {
        let (nodes, mut calls) = (self.nodes.list().await?, Vec::new());
        for node in &nodes {
            calls.push(async move {
                let failed = |problem: String| NodeKeys { problem: Some(problem), ..NodeKeys::default() };
                let keys = self.call(node, request).await.unwrap_or_else(|error| Some(failed(error.to_string())))?;
                Some(NodeKeys { node: node.name().to_owned(), ..keys })
            });
        }
        Ok(KmsStatus { nodes: join_all(calls).await.into_iter().flatten().collect() })
    }

    async fn call(&self, node: &Node, request: &NodeRequest) -> Result<Option<NodeKeys>> {
        let id = id_of(node)?;
        match self.nodes.cluster.as_ref().filter(|cluster| cluster.local.node != id) {
            None => self.execute(request.clone()).await,
            Some(_) if node.storage_only => Ok(None),
            Some(_) if !node.is_alive() => Err(unavailable("it is down")),
            Some(cluster) => {
                forward::call(&cluster.pool, id, MASTER_KEYS, request, RPC_TIMEOUT).await.map_err(unavailable)
            }
        }
    }

    /// Runs a request on this node. Returns `None` if the node does not serve S3, and so needs no keys.
    pub async fn execute(&self, request: NodeRequest) -> Result<Option<NodeKeys>> {
        if self.nodes.cluster.as_ref().is_some_and(|cluster| cluster.info.s3.is_none()) {
            return Ok(None);
        }
        let (keys, mut file_problem, mut vault_problem) = (self.keys.master_keys(), None, None);
        let read_file = || {
            let path = keys.path.clone();
            tokio::task::spawn_blocking(move || master_keys::read(path.as_deref(), &[]))
        };
        match request {
            NodeRequest::Describe => {}
            NodeRequest::CheckVault => {
                file_problem = read_file().await?.err().map(|error| error.to_string());
                if let Some(external) = &keys.external {
                    vault_problem = check_vault(external).await.err().map(|error| error.to_string());
                }
            }
            NodeRequest::Reload => {
                self.clear_cache();
                keys.replace(&read_file().await?.map_err(conflict)?).map_err(conflict)?;
                tracing::info!(?keys, "reloaded the master keys");
            }
            NodeRequest::StopRewrap => self.rewrap.stop().await,
            NodeRequest::Verify { master, wrapped_key } => {
                self.clear_cache();
                let test =
                    Encryption { holder: KeyHolder::Named, master: Some(master), wrapped_key: wrapped_key.into() };
                self.keys.unwrap_key(Some(&test), None).await.map_err(conflict)?;
            }
        }
        let mut described = Vec::new();
        for key in keys.local().iter() {
            described.push(FileKey { name: key.name.clone(), fingerprint: key.wrapping.fingerprint() });
        }
        Ok(Some(NodeKeys {
            default_key: keys.default_name(),
            keys: described,
            vault: keys.external.as_ref().map(|external| external.service().address().to_owned()),
            file_problem,
            vault_problem,
            rewrap: self.rewrap.progress(),
            ..NodeKeys::default()
        }))
    }

    fn clear_cache(&self) {
        if let Some(external) = &self.keys.master_keys().external {
            external.clear_cache();
        }
    }
}

/// Checks Vault by having it generate a data key under the default master key, and decrypt it again. Bypasses the cache.
async fn check_vault(external: &ExternalKeys) -> Result<()> {
    let (Some(name), service) = (&external.default_key, external.service()) else { return Ok(()) };
    let round_trip = async {
        let generated = service.generate(name).await?;
        service.decrypt(name, &generated.ciphertext).await
    };
    match tokio::time::timeout(VAULT_CHECK_TIMEOUT, round_trip).await {
        Ok(result) => result.map(drop).map_err(unavailable),
        Err(_) => Err(unavailable(format!("{} did not respond within {VAULT_CHECK_TIMEOUT:?}", service.address()))),
    }
}

//! Holds this node's peer secrets and serves the RPC that rotates them.
//!
//! A change is written to the cluster file before it is acknowledged, so a node that crashes during a rotation restarts
//! with a secret that its peers accept.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_cluster::service::{Declined, Reply, ServiceError};
use cairn_cluster::{Call, CallError, Class, Keyring, Pool, ServiceId};
use cairn_core::lock::Mutex;
use cairn_core::{ClusterId, Entropy, NodeId};
use cairn_iam::SecretCipher;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::cluster_secret::ClusterSecret;
use crate::config::peer_secrets::{Fingerprint, PeerSecrets};
use crate::peers::rpc::PEER_SECRETS;

/// Long enough to write and sync a small file.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// The associated data of an encrypted secret. Part of the wire format.
const ASSOCIATED_DATA: &str = "the next secret between nodes";

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum SecretRequest {
    /// Change nothing.
    #[n(0)]
    Get,
    /// Also accept this secret, which is encrypted with the previous one.
    #[n(1)]
    Accept(#[n(0)] ByteVec),
    /// Retire every secret but this one.
    #[n(2)]
    RetireOthers(#[n(0)] Fingerprint),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SecretState {
    /// The accepted secrets, newest first.
    #[n(0)]
    pub secrets: Vec<Fingerprint>,
    /// During a rotation, the newest secret encrypted with the previous one.
    #[n(1)]
    pub newest: Option<ByteVec>,
    /// The reason if the request failed.
    #[n(2)]
    pub error_message: Option<String>,
}

#[derive(Debug)]
pub struct PeerSecretManager {
    cluster: ClusterId,
    /// The cluster file. `None` in a simulation.
    file: Option<PathBuf>,
    secrets: Mutex<PeerSecrets>,
    keys: Arc<Keyring>,
    entropy: Arc<dyn Entropy>,
}

impl PeerSecretManager {
    pub fn new(cluster: &ClusterFile, file: Option<PathBuf>, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        let keys = Keyring::new(cluster.peer_secrets.keys(cluster.cluster));
        Arc::new(Self {
            cluster: cluster.cluster,
            file,
            secrets: Mutex::new(cluster.peer_secrets.clone()),
            keys,
            entropy,
        })
    }

    pub fn keys(&self) -> Arc<Keyring> {
        self.keys.clone()
    }

    pub fn state(&self) -> SecretState {
        let secrets = self.secrets.lock();
        let newest = secrets.previous().map(|previous| {
            let text = zeroize::Zeroizing::new(hex::encode(secrets.newest().expose()));
            let encrypted = SecretCipher::new(previous.expose()).encrypt(ASSOCIATED_DATA, &text, &*self.entropy);
            ByteVec::from(encrypted.expect("64 characters are within the size limit"))
        });
        SecretState { secrets: secrets.fingerprints(), newest, error_message: None }
    }

    /// Applies a change to the file, and then in memory.
    fn update(&self, modify: impl FnOnce(&mut PeerSecrets)) -> Result<(), ClusterFileError> {
        let mut secrets = self.secrets.lock();
        match &self.file {
            // Several nodes on one machine may share the file, and another one may have changed it already.
            Some(file) => *secrets = ClusterFile::update(file, |file| modify(&mut file.peer_secrets))?.peer_secrets,
            None => modify(&mut secrets),
        }
        self.keys.replace(secrets.keys(self.cluster));
        Ok(())
    }

    /// Starts a rotation by generating a new secret. Does nothing unless `after` is the only accepted secret, because another
    /// rotation has then begun since the caller looked, and some nodes may not have finished it.
    pub fn start_rotation(&self, after: Fingerprint) -> Result<(), ClusterFileError> {
        let next = ClusterSecret::generate(&*self.entropy);
        self.update(|secrets| {
            if secrets.fingerprints() == [after] {
                secrets.accept(next);
            }
        })
    }

    /// Executes a request. Blocks on file I/O.
    pub fn execute(&self, request: SecretRequest) -> SecretState {
        let error_message = match request {
            SecretRequest::Get => None,
            SecretRequest::Accept(encrypted) => match self.decrypt(&encrypted) {
                Some(next) => self.update(|secrets| secrets.accept(next)).err().map(|error| error.to_string()),
                None => Some("the new secret is not encrypted with a secret that this node accepts".to_owned()),
            },
            SecretRequest::RetireOthers(only) => {
                let mut known = false;
                let changed = self.update(|secrets| known = secrets.retire_others(only, self.cluster));
                match changed {
                    Err(error) => Some(error.to_string()),
                    Ok(()) if !known => Some("this node does not have the secret to keep".to_owned()),
                    Ok(()) => None,
                }
            }
        };
        SecretState { error_message, ..self.state() }
    }

    fn decrypt(&self, encrypted: &[u8]) -> Option<ClusterSecret> {
        let secrets = self.secrets.lock().clone();
        let decrypt_with =
            |secret: &ClusterSecret| SecretCipher::new(secret.expose()).decrypt(ASSOCIATED_DATA, encrypted).ok();
        let text = secrets.accepted().iter().find_map(decrypt_with)?;
        let mut bytes = [0; 32];
        hex::decode_to_slice(&*text, &mut bytes).ok()?;
        Some(ClusterSecret::from_bytes(bytes))
    }

    pub async fn handle(self: &Arc<Self>, header: &[u8]) -> Result<Reply, ServiceError> {
        let request = minicbor::decode(header).map_err(|_| Declined::InvalidArguments)?;
        let this = self.clone();
        let state = tokio::task::spawn_blocking(move || this.execute(request)).await.map_err(|_| Declined::NotReady)?;
        Ok(Reply::head(minicbor::to_vec(&state).expect("encoding to memory cannot fail")))
    }
}

pub async fn request(pool: &Pool, node: NodeId, request: &SecretRequest) -> Result<SecretState, CallError> {
    let head = minicbor::to_vec(request).expect("encoding to memory cannot fail");
    let response = pool.call(node, Class::Control, Call::new(ServiceId::CONTROL, PEER_SECRETS, head), TIMEOUT).await?;
    minicbor::decode(&response.head).map_err(|_| CallError::Declined(node.into(), Declined::InvalidArguments))
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    fn manager(seed: u64) -> Arc<PeerSecretManager> {
        let file = ClusterFile::new(ClusterId(5), ClusterSecret::from_bytes([1; 32]));
        PeerSecretManager::new(&file, None, SeededEntropy::new(seed))
    }

    #[test]
    fn new_secret_is_distributed_encrypted_with_the_previous_one() {
        let (one, two, third) = (manager(1), manager(2), manager(3));
        let first = one.state();
        assert_eq!(first.newest, None, "no rotation is in progress");
        one.start_rotation(first.secrets[0]).unwrap();
        let started = one.state();
        one.start_rotation(first.secrets[0]).unwrap();
        assert_eq!(one.state().secrets, started.secrets, "a rotation in progress is not restarted");
        let encrypted = started.newest.unwrap();
        assert_eq!(two.execute(SecretRequest::Accept(encrypted.clone())).secrets, started.secrets);
        // Once both have retired the old secret, nothing encrypted with it is accepted.
        for secret_manager in [&one, &two] {
            let kept = secret_manager.execute(SecretRequest::RetireOthers(started.secrets[0]));
            assert_eq!((kept.secrets, kept.error_message), (vec![started.secrets[0]], None));
        }
        one.start_rotation(first.secrets[0]).unwrap();
        assert_eq!(one.state().secrets, [started.secrets[0]], "a stale caller starts no rotation");
        third.start_rotation(first.secrets[0]).unwrap();
        let late = two.execute(SecretRequest::Accept(third.state().newest.unwrap()));
        assert!(late.error_message.is_some() && late.secrets == [started.secrets[0]]);
        assert!(
            one.execute(SecretRequest::RetireOthers(started.secrets[1])).error_message.is_some(),
            "a retired secret is not accepted again"
        );
    }
}

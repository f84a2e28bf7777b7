//! Holds this node's peer secrets and serves the RPC that rotates them.
//!
//! A change is written to the cluster file before it is acknowledged, so a node that crashes during a rotation restarts
//! with a secret that its peers accept.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, CallError, Class, Keyring, Pool, ServiceId};
use cairn_core::{ClusterId, Entropy, NodeId};
use cairn_iam::SecretCipher;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::cluster_secret::ClusterSecret;
use crate::config::peer_secrets::{Fingerprint, Passes};
use crate::peers::rpc::PASS;

/// Long enough to write and sync a small file.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(10);

/// The associated data of an encrypted secret. Part of the wire format.
const SEALED_AS: &str = "the next secret between nodes";

/// A request about a node's peer secrets.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Ask {
    /// Change nothing.
    #[n(0)]
    Look,
    /// Also accept this secret, which is encrypted with the previous one.
    #[n(1)]
    Take(#[n(0)] ByteVec),
    /// Retire every secret but this one.
    #[n(2)]
    Keep(#[n(0)] Fingerprint),
}

/// A node's secrets after a request.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Accepts {
    /// The accepted secrets, newest first.
    #[n(0)]
    pub secrets: Vec<Fingerprint>,
    /// During a rotation, the newest secret encrypted with the previous one.
    #[n(1)]
    pub newest: Option<ByteVec>,
    /// The reason if the request failed.
    #[n(2)]
    pub problem: Option<String>,
}

/// The peer secrets of this process.
#[derive(Debug)]
pub struct Doorkeeper {
    cluster: ClusterId,
    /// The cluster file. `None` in a simulation.
    file: Option<PathBuf>,
    passes: Mutex<Passes>,
    keys: Arc<Keyring>,
    entropy: Arc<dyn Entropy>,
}

impl Doorkeeper {
    pub fn new(cluster: &ClusterFile, file: Option<PathBuf>, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        let keys = Keyring::new(cluster.passes.keys(cluster.cluster));
        Arc::new(Self { cluster: cluster.cluster, file, passes: Mutex::new(cluster.passes.clone()), keys, entropy })
    }

    /// The keyring for connection handshakes.
    pub fn keys(&self) -> Arc<Keyring> {
        self.keys.clone()
    }

    /// The current state.
    pub fn accepts(&self) -> Accepts {
        let passes = self.passes.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = passes.before().map(|before| {
            let text = zeroize::Zeroizing::new(hex::encode(passes.newest().expose()));
            let sealed = SecretCipher::new(before.expose()).encrypt(SEALED_AS, &text, &*self.entropy);
            ByteVec::from(sealed.expect("64 characters are within the size limit"))
        });
        Accepts { secrets: passes.fingerprints(), newest, problem: None }
    }

    /// Applies a change to the file, and then in memory.
    fn change(&self, act: impl FnOnce(&mut Passes)) -> Result<(), ClusterFileError> {
        let mut passes = self.passes.lock().unwrap_or_else(PoisonError::into_inner);
        match &self.file {
            // Several nodes on one machine may share the file, and another one may have changed it already.
            Some(file) => *passes = ClusterFile::update(file, |file| act(&mut file.passes))?.passes,
            None => act(&mut passes),
        }
        self.keys.replace(passes.keys(self.cluster));
        Ok(())
    }

    /// Starts a rotation by generating a new secret, if `after` is the only accepted one. Otherwise another rotation
    /// has progressed further than the caller saw, and some nodes may not have finished it.
    pub fn begin(&self, after: Fingerprint) -> Result<(), ClusterFileError> {
        let next = ClusterSecret::draw(&*self.entropy);
        self.change(|passes| {
            if passes.fingerprints() == [after] {
                passes.take(next);
            }
        })
    }

    /// Executes a request. Blocks on file I/O.
    pub fn act(&self, ask: Ask) -> Accepts {
        let problem = match ask {
            Ask::Look => None,
            Ask::Take(sealed) => match self.open(&sealed) {
                Some(next) => self.change(|passes| passes.take(next)).err().map(|error| error.to_string()),
                None => Some("the new secret is not encrypted with a secret that this node accepts".to_owned()),
            },
            Ask::Keep(only) => {
                let mut known = false;
                let changed = self.change(|passes| known = passes.keep(only, self.cluster));
                match changed {
                    Err(error) => Some(error.to_string()),
                    Ok(()) if !known => Some("this node does not have the secret to keep".to_owned()),
                    Ok(()) => None,
                }
            }
        };
        Accepts { problem, ..self.accepts() }
    }

    fn open(&self, sealed: &[u8]) -> Option<ClusterSecret> {
        let passes = self.passes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let opened = |secret: &ClusterSecret| SecretCipher::new(secret.expose()).decrypt(SEALED_AS, sealed).ok();
        let text = passes.accepted().iter().find_map(opened)?;
        let mut bytes = [0; 32];
        hex::decode_to_slice(&*text, &mut bytes).ok()?;
        Some(ClusterSecret::from_bytes(bytes))
    }

    /// Serves a request from another node.
    pub async fn answer(self: &Arc<Self>, question: &[u8]) -> Result<Reply, Failure> {
        let ask = minicbor::decode(question).map_err(|_| Declined::NotUnderstood)?;
        let this = self.clone();
        let accepts = tokio::task::spawn_blocking(move || this.act(ask)).await.map_err(|_| Declined::NotReady)?;
        Ok(Reply::head(minicbor::to_vec(&accepts).expect("encoding to memory cannot fail")))
    }
}

/// Sends a request to another node.
pub async fn ask(pool: &Pool, node: NodeId, ask: &Ask) -> Result<Accepts, CallError> {
    let head = minicbor::to_vec(ask).expect("encoding to memory cannot fail");
    let answer = pool.call(node, Class::Control, Call::new(ServiceId::CONTROL, PASS, head), PATIENCE).await?;
    minicbor::decode(&answer.head).map_err(|_| CallError::Declined(node.into(), Declined::NotUnderstood))
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    fn keeper(seed: u64) -> Arc<Doorkeeper> {
        let file = ClusterFile::begin(ClusterId(5), ClusterSecret::from_bytes([1; 32]));
        Doorkeeper::new(&file, None, SeededEntropy::new(seed))
    }

    #[test]
    fn new_secret_is_distributed_encrypted_with_the_previous_one() {
        let (one, two, stranger) = (keeper(1), keeper(2), keeper(3));
        let first = one.accepts();
        assert_eq!(first.newest, None, "no rotation is in progress");
        one.begin(first.secrets[0]).unwrap();
        let begun = one.accepts();
        one.begin(first.secrets[0]).unwrap();
        assert_eq!(one.accepts().secrets, begun.secrets, "a rotation in progress is not restarted");
        let sealed = begun.newest.unwrap();
        assert_eq!(two.act(Ask::Take(sealed.clone())).secrets, begun.secrets);
        // Once both have retired the old secret, nothing encrypted with it is accepted.
        for keeper in [&one, &two] {
            let kept = keeper.act(Ask::Keep(begun.secrets[0]));
            assert_eq!((kept.secrets, kept.problem), (vec![begun.secrets[0]], None));
        }
        one.begin(first.secrets[0]).unwrap();
        assert_eq!(one.accepts().secrets, [begun.secrets[0]], "a stale caller starts no rotation");
        stranger.begin(first.secrets[0]).unwrap();
        let late = two.act(Ask::Take(stranger.accepts().newest.unwrap()));
        assert!(late.problem.is_some() && late.secrets == [begun.secrets[0]]);
        assert!(one.act(Ask::Keep(begun.secrets[1])).problem.is_some(), "a retired secret is not accepted again");
    }
}

//! Which secrets this node accepts from others, and how it is told of another one. What it says it will do it has written down before
//! (`src/node/cluster_file.rs`): a node that is killed in between comes back as one that others still know.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_cluster::service::{Declined, Failure, Reply};
use cairn_cluster::{Call, CallError, Class, Keyring, Pool, ServiceId};
use cairn_core::{ClusterId, Entropy, NodeId};
use cairn_gateway::SecretSealer;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};

use crate::config::cluster_file::{ClusterFile, ClusterFileError};
use crate::config::cluster_secret::ClusterSecret;
use crate::config::peer_secrets::{Fingerprint, Passes};
use crate::peers::rpc::PASS;

/// How long a node is given. It writes a small file.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(10);

/// Under which name a secret travels sealed.
const SEALED_AS: &str = "the next secret between nodes";

/// What a node is asked.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Ask {
    /// What it accepts.
    #[n(0)]
    Look,
    /// To accept one more: sealed with the one before.
    #[n(1)]
    Take(#[n(0)] ByteVec),
    /// To accept this one alone.
    #[n(2)]
    Keep(#[n(0)] Fingerprint),
}

/// What it accepts then.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Accepts {
    /// The newest first.
    #[n(0)]
    pub secrets: Vec<Fingerprint>,
    /// Where there are two, the newest, sealed with the other.
    #[n(1)]
    pub newest: Option<ByteVec>,
    /// Why it did not do what it was asked.
    #[n(2)]
    pub problem: Option<String>,
}

/// Keeps the secrets of this process.
#[derive(Debug)]
pub struct Doorkeeper {
    cluster: ClusterId,
    /// Where they are written down. Nowhere in a simulation.
    file: Option<PathBuf>,
    passes: Mutex<Passes>,
    keys: Arc<Keyring>,
    entropy: Arc<dyn Entropy>,
}

impl Doorkeeper {
    /// With what stands in the cluster's file.
    pub fn new(cluster: &ClusterFile, file: Option<PathBuf>, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        let keys = Keyring::new(cluster.passes.keys(cluster.cluster));
        Arc::new(Self { cluster: cluster.cluster, file, passes: Mutex::new(cluster.passes.clone()), keys, entropy })
    }

    /// What connections are opened with.
    pub fn keys(&self) -> Arc<Keyring> {
        self.keys.clone()
    }

    /// What is accepted now.
    pub fn accepts(&self) -> Accepts {
        let passes = self.passes.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = passes.before().map(|before| {
            let text = zeroize::Zeroizing::new(hex::encode(passes.newest().expose()));
            let sealed = SecretSealer::new(before.expose()).seal(SEALED_AS, &text, &*self.entropy);
            ByteVec::from(sealed.expect("64 letters are no long secret"))
        });
        Accepts { secrets: passes.fingerprints(), newest, problem: None }
    }

    /// Changes what is accepted: in the file, and then here.
    fn change(&self, act: impl FnOnce(&mut Passes)) -> Result<(), ClusterFileError> {
        let mut passes = self.passes.lock().unwrap_or_else(PoisonError::into_inner);
        match &self.file {
            // Several nodes of one machine may share the file, and another one may have been told before.
            Some(file) => *passes = ClusterFile::update(file, |file| act(&mut file.passes))?.passes,
            None => act(&mut passes),
        }
        self.keys.replace(passes.keys(self.cluster));
        Ok(())
    }

    /// Draws another secret in the place of this one. Not if there are two already, or another one is accepted by now: then somebody else's
    /// change has come further than whoever asks for this has seen, and some nodes may not have come to its end.
    pub fn begin(&self, after: Fingerprint) -> Result<(), ClusterFileError> {
        let next = ClusterSecret::draw(&*self.entropy);
        self.change(|passes| {
            if passes.fingerprints() == [after] {
                passes.take(next);
            }
        })
    }

    /// Does what is asked. Files are written: not on a thread that others wait for.
    pub fn act(&self, ask: Ask) -> Accepts {
        let problem = match ask {
            Ask::Look => None,
            Ask::Take(sealed) => match self.open(&sealed) {
                Some(next) => self.change(|passes| passes.take(next)).err().map(|error| error.to_string()),
                None => Some("the secret is not sealed with one that this node accepts".to_owned()),
            },
            Ask::Keep(only) => {
                let mut known = false;
                let changed = self.change(|passes| known = passes.keep(only, self.cluster));
                match changed {
                    Err(error) => Some(error.to_string()),
                    Ok(()) if !known => Some("it does not know the secret that is to stay".to_owned()),
                    Ok(()) => None,
                }
            }
        };
        Accepts { problem, ..self.accepts() }
    }

    fn open(&self, sealed: &[u8]) -> Option<ClusterSecret> {
        let passes = self.passes.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let opened = |secret: &ClusterSecret| SecretSealer::new(secret.expose()).open(SEALED_AS, sealed).ok();
        let text = passes.accepted().iter().find_map(opened)?;
        let mut bytes = [0; 32];
        hex::decode_to_slice(&*text, &mut bytes).ok()?;
        Some(ClusterSecret::from_bytes(bytes))
    }

    /// Answers another node.
    pub async fn answer(self: &Arc<Self>, question: &[u8]) -> Result<Reply, Failure> {
        let ask = minicbor::decode(question).map_err(|_| Declined::NotUnderstood)?;
        let this = self.clone();
        let accepts = tokio::task::spawn_blocking(move || this.act(ask)).await.map_err(|_| Declined::NotReady)?;
        Ok(Reply::head(minicbor::to_vec(&accepts).expect("encoding into memory does not fail")))
    }
}

/// Asks another node.
pub async fn ask(pool: &Pool, node: NodeId, ask: &Ask) -> Result<Accepts, CallError> {
    let head = minicbor::to_vec(ask).expect("encoding into memory does not fail");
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
    fn a_secret_is_handed_on_under_the_one_before() {
        let (one, two, stranger) = (keeper(1), keeper(2), keeper(3));
        let first = one.accepts();
        assert_eq!(first.newest, None, "there is nothing to hand on");
        one.begin(first.secrets[0]).unwrap();
        let begun = one.accepts();
        one.begin(first.secrets[0]).unwrap();
        assert_eq!(one.accepts().secrets, begun.secrets, "a change that is under way goes on");
        let sealed = begun.newest.unwrap();
        assert_eq!(two.act(Ask::Take(sealed.clone())).secrets, begun.secrets);
        // Both keep it alone, and then what was sealed with the old one says nothing any more.
        for keeper in [&one, &two] {
            let kept = keeper.act(Ask::Keep(begun.secrets[0]));
            assert_eq!((kept.secrets, kept.problem), (vec![begun.secrets[0]], None));
        }
        one.begin(first.secrets[0]).unwrap();
        assert_eq!(one.accepts().secrets, [begun.secrets[0]], "who has seen the old one is late");
        stranger.begin(first.secrets[0]).unwrap();
        let late = two.act(Ask::Take(stranger.accepts().newest.unwrap()));
        assert!(late.problem.is_some() && late.secrets == [begun.secrets[0]]);
        assert!(one.act(Ask::Keep(begun.secrets[1])).problem.is_some(), "an old one is not taken back");
    }
}

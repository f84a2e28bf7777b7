//! The keys that authenticate connections.
//!
//! There is normally one accepted key. During secret rotation there are two, so that no node is disconnected. Retired
//! keys are kept only to report to a peer that its secret is out of date.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cairn_core::{NodeId, watch};
use tokio_util::sync::CancellationToken;
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::{ConnectionKey, HandshakeRejection, Local};

/// After this many consecutive inconclusive connection attempts, this node concludes that it has missed a secret rotation. An
/// attempt is inconclusive if the peer rejects one key as retired and closes silently on the others. An overloaded peer also
/// closes silently, but is very unlikely to do so only for the newer key this many times in a row.
const INCONCLUSIVE_ATTEMPTS_MAX: u32 = 16;

/// The subkey that authenticates the hello and its response. It cannot produce the proof, so it alone cannot open a connection.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct HandshakeKey(pub(super) [u8; 32]);

impl HandshakeKey {
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the key material so that it can be persisted.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl PartialEq for HandshakeKey {
    /// Compares in constant time.
    fn eq(&self, other: &Self) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(other.0)
    }
}

impl Eq for HandshakeKey {}

cairn_core::opaque_debug!(HandshakeKey);

#[derive(Debug, Clone)]
pub struct Keys {
    /// Newest first, which is the order in which they are tried.
    pub accepted: Vec<ConnectionKey>,
    /// Keys that are accepted from clients that do not know the cluster's id yet. They are never used for outgoing connections.
    pub discovery: Vec<ConnectionKey>,
    pub retired: Vec<HandshakeKey>,
}

impl Keys {
    /// The keys with which a client may authenticate.
    pub(crate) fn incoming(&self) -> impl Iterator<Item = &ConnectionKey> {
        self.accepted.iter().chain(&self.discovery)
    }
}

/// The current connection keys of a process, shared by its client and its server, and the cluster generation that it belongs to.
#[derive(Debug)]
pub struct Keyring {
    keys: watch::Sender<Arc<Keys>>,
    outdated: CancellationToken,
    /// Inconclusive attempts since a key was last accepted; see `INCONCLUSIVE_ATTEMPTS_MAX`.
    inconclusive_attempts: Arc<AtomicU32>,
    /// `None` in a process that belongs to no generation.
    generation: Option<u64>,
    /// The highest generation that a peer has shown, if it is newer than `generation`.
    superseded_by: watch::Sender<Option<u64>>,
}

impl Keyring {
    pub fn new(keys: Keys) -> Arc<Self> {
        assert!(!keys.accepted.is_empty(), "at least one key must be accepted");
        let keys = watch::Sender::new(Arc::new(keys));
        Arc::new(Self {
            keys,
            outdated: CancellationToken::new(),
            inconclusive_attempts: Arc::default(),
            generation: None,
            superseded_by: watch::Sender::new(None),
        })
    }

    /// The same keys, for a node of `generation`. A keyring's generation is fixed, so that a task that outlives an in-process
    /// restart cannot reach the nodes of a newer generation.
    pub fn for_generation(&self, generation: u64) -> Arc<Self> {
        Arc::new(Self {
            keys: self.keys.clone(),
            outdated: self.outdated.clone(),
            inconclusive_attempts: self.inconclusive_attempts.clone(),
            generation: Some(generation),
            superseded_by: watch::Sender::new(None),
        })
    }

    pub(crate) fn local(&self, node: NodeId) -> Local {
        Local { node, generation: self.generation }
    }

    /// Records the peer's generation if a handshake was rejected because that generation is newer than this node's.
    pub(crate) fn observe(&self, rejection: HandshakeRejection) {
        let HandshakeRejection::Generation { responder, initiator } = rejection else { return };
        let newer = Some(responder.max(initiator));
        self.superseded_by.send_if_modified(|known| {
            let is_news = newer > self.generation.max(*known);
            *known = if is_news { newer } else { *known };
            is_news
        });
    }

    /// The newer generation that an authenticated peer has shown, if any.
    pub fn superseded_by(&self) -> Option<u64> {
        *self.superseded_by.borrow()
    }

    /// Waits until [`Self::superseded_by`] is set.
    pub async fn superseded(&self) -> u64 {
        let newer = self.superseded_by.subscribe().wait_for(Option::is_some).await;
        newer.ok().flatten().expect("the keyring outlives this wait")
    }

    /// Replaces the keys. Connections that use a removed key close after their current response.
    pub fn replace(&self, keys: Keys) {
        assert!(!keys.accepted.is_empty(), "at least one key must be accepted");
        self.keys.replace(Arc::new(keys));
        self.mark_accepted();
    }

    pub(crate) fn current(&self) -> Arc<Keys> {
        self.keys.borrow().clone()
    }

    /// Waits until `key` is no longer accepted.
    pub(crate) async fn wait_until_retired(&self, key: &HandshakeKey) {
        let mut keys = self.keys.subscribe();
        // `self` owns the sender, so the channel cannot close.
        let waited = keys.wait_for(|keys| !keys.incoming().any(|accepted| accepted.handshake_key == *key)).await;
        waited.map(drop).expect("the keyring outlives this wait");
    }

    /// Records that a peer accepted one of the keys.
    pub(crate) fn mark_accepted(&self) {
        self.inconclusive_attempts.store(0, Ordering::Relaxed);
    }

    /// Records a failed connection attempt in which the peer rejected keys as retired. `all` is whether it rejected every key
    /// that way, or else closed silently on some.
    pub(crate) fn mark_retired(&self, all: bool) {
        if all || self.inconclusive_attempts.fetch_add(1, Ordering::Relaxed) + 1 >= INCONCLUSIVE_ATTEMPTS_MAX {
            self.outdated.cancel();
        }
    }

    /// Completes when this process finds that it has missed a secret rotation.
    pub async fn outdated(&self) {
        self.outdated.cancelled().await;
    }
}

impl From<ConnectionKey> for Arc<Keyring> {
    fn from(key: ConnectionKey) -> Self {
        Keyring::new(Keys { accepted: vec![key], discovery: Vec::new(), retired: Vec::new() })
    }
}

//! Which secrets open connections. Usually one; two while a cluster changes its secret, so that no node is cut off in between. And those that
//! did once: they are recognised, so that whoever comes with one can be told so, and good for nothing else.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cairn_core::follow;
use tokio_util::sync::CancellationToken;
use zeroize::{Zeroize, ZeroizeOnDrop};

use super::ConnectionKey;

/// How often a node has to hear that one of its keys is an old one, and nothing of the others, until it believes that those are unknown.
/// A peer at whose door strangers crowd turns away whoever comes, whatever his key: however few it lets in, so many old keys in a row and
/// never a new one are no chance.
const DOUBTS_MAX: u32 = 16;

/// As much of a key as greetings are tagged with. Who has no more cannot talk to anybody.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub struct GreetingKey(pub(super) [u8; 32]);

impl GreetingKey {
    /// One that was noted down.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The bytes, to be noted down.
    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl PartialEq for GreetingKey {
    /// Takes the same time wherever the two differ.
    fn eq(&self, other: &Self) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(other.0)
    }
}

impl Eq for GreetingKey {}

impl fmt::Debug for GreetingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GreetingKey(..)")
    }
}

/// What is accepted at one moment.
#[derive(Debug, Clone)]
pub struct Keys {
    /// The newest first: it is tried first.
    pub accepted: Vec<ConnectionKey>,
    /// Those that are not accepted any more.
    pub retired: Vec<GreetingKey>,
}

/// The keys of a process, for both its ends.
#[derive(Debug)]
pub struct Keyring {
    keys: follow::Sender<Arc<Keys>>,
    outdated: CancellationToken,
    /// How often some of several keys were called old since any was accepted.
    doubts: AtomicU32,
}

impl Keyring {
    /// Begins with these.
    pub fn new(keys: Keys) -> Arc<Self> {
        assert!(!keys.accepted.is_empty(), "a node without a key is nobody");
        let keys = follow::Sender::new(Arc::new(keys));
        Arc::new(Self { keys, outdated: CancellationToken::new(), doubts: AtomicU32::new(0) })
    }

    /// From now on these. Connections under a key that is not among them end, once they have answered.
    pub fn replace(&self, keys: Keys) {
        assert!(!keys.accepted.is_empty(), "a node without a key is nobody");
        self.keys.replace(Arc::new(keys));
        self.mark_accepted();
    }

    pub(crate) fn current(&self) -> Arc<Keys> {
        self.keys.borrow().clone()
    }

    /// Waits until a key is not accepted any more.
    pub(crate) async fn given_up(&self, key: &GreetingKey) {
        let mut keys = self.keys.subscribe();
        // The sender is ours: the channel ends with this keyring.
        let waited = keys.wait_for(|keys| !keys.accepted.iter().any(|accepted| accepted.greeting == *key)).await;
        waited.map(drop).expect("the keyring is there while it is waited for");
    }

    /// A node of the cluster has accepted one of our keys.
    pub(crate) fn mark_accepted(&self) {
        self.doubts.store(0, Ordering::Relaxed);
    }

    /// A node of the cluster has called keys of ours old: all of them, or some, and was silent when it was shown the others.
    pub(crate) fn mark_old(&self, all: bool) {
        if all || self.doubts.fetch_add(1, Ordering::Relaxed) + 1 >= DOUBTS_MAX {
            self.outdated.cancel();
        }
    }

    /// Ends when the cluster has changed its secret without this process.
    pub async fn outdated(&self) {
        self.outdated.cancelled().await;
    }
}

impl From<ConnectionKey> for Arc<Keyring> {
    fn from(key: ConnectionKey) -> Self {
        Keyring::new(Keys { accepted: vec![key], retired: Vec::new() })
    }
}

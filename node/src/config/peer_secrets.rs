//! The secrets with which nodes know each other. At first it is the cluster's own, which also seals the keys of users.
//! `cairn secret rotate` draws another one for this purpose alone:
//!
//! ```text
//! [old] -> [new, old] on every node -> [new], and the old one is only recognised
//! ```
//! Two nodes have one in common at every moment. Pure; `src/ties/doorkeeper.rs` keeps them in the cluster's file.

use std::fmt;

use cairn_cluster::greeting::keyring::Keys;
use cairn_cluster::{ConnectionKey, GreetingKey};
use cairn_core::ClusterId;
use minicbor::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::config::cluster_secret::ClusterSecret;

/// As many as are accepted while the secret changes.
const ACCEPTED_MAX: usize = 2;

/// Old ones that are recognised. A node that slept through more changes than this hears nothing, as any stranger does.
const RETIRED_MAX: usize = 8;

/// What a secret is told apart by, and what may be shown of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Fingerprint(#[n(0)] u64);

impl Fingerprint {
    /// Of a secret.
    pub fn of(secret: &ClusterSecret) -> Self {
        let hash =
            Sha256::new().chain_update(b"cairn 2026 fingerprint of a node secret v1").chain_update(secret.expose());
        Self(u64::from_be_bytes(*hash.finalize().first_chunk().expect("a hash is longer")))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// What is accepted, and what was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Passes {
    accepted: Vec<ClusterSecret>,
    retired: Vec<GreetingKey>,
}

impl Passes {
    /// Those of a cluster that has never changed its secret.
    pub fn first(secret: &ClusterSecret) -> Self {
        Self { accepted: vec![secret.clone()], retired: Vec::new() }
    }

    /// Those that stand in a file, if that can be.
    pub fn known(accepted: Vec<ClusterSecret>, retired: Vec<GreetingKey>) -> Option<Self> {
        let fits = (1..=ACCEPTED_MAX).contains(&accepted.len()) && retired.len() <= RETIRED_MAX;
        fits.then_some(Self { accepted, retired })
    }

    /// Those that are accepted, the newest first.
    pub fn accepted(&self) -> &[ClusterSecret] {
        &self.accepted
    }

    /// Those that are recognised.
    pub fn retired(&self) -> &[GreetingKey] {
        &self.retired
    }

    /// The newest: what others are given.
    pub fn newest(&self) -> &ClusterSecret {
        &self.accepted[0]
    }

    /// The one before, while there are two.
    pub fn before(&self) -> Option<&ClusterSecret> {
        self.accepted.get(1)
    }

    /// What can be shown of those that are accepted.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.accepted.iter().map(Fingerprint::of).collect()
    }

    /// Accepts one more. Where two are on their way because two people changed the secret at once, every node decides for the same.
    pub fn take(&mut self, next: ClusterSecret) {
        let new = Fingerprint::of(&next);
        let known = self.fingerprints();
        if known.contains(&new) {
            return;
        }
        match known[..] {
            [candidate, _] if candidate < new => {}
            [_, _] => self.accepted[0] = next,
            _ => self.accepted.insert(0, next),
        }
    }

    /// Accepts this one alone from now on. Whether it was among those accepted; if not, nothing changes.
    pub fn keep(&mut self, only: Fingerprint, cluster: ClusterId) -> bool {
        let Some(kept) = self.accepted.iter().find(|known| Fingerprint::of(known) == only).cloned() else {
            return false;
        };
        self.renew(kept, cluster);
        true
    }

    /// Accepts this one alone from now on, wherever it comes from. What was accepted before is recognised.
    pub fn renew(&mut self, only: ClusterSecret, cluster: ClusterId) {
        for old in std::mem::replace(&mut self.accepted, vec![only]) {
            if old != self.accepted[0] {
                self.retired.insert(0, ConnectionKey::derive(old.expose(), cluster).greeting().clone());
            }
        }
        self.retired.truncate(RETIRED_MAX);
    }

    /// What opens connections.
    pub fn keys(&self, cluster: ClusterId) -> Keys {
        let accepted = self.accepted.iter().map(|secret| ConnectionKey::derive(secret.expose(), cluster)).collect();
        Keys { accepted, retired: self.retired.clone() }
    }
}

/// What a process says that has slept through a change.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster has changed its secret while this node was away: run `cairn secret renew --token TOKEN` here, with what `cairn node token` \
     prints on any other node"
)]
pub struct Outdated;

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(5);

    fn secret(number: u8) -> ClusterSecret {
        ClusterSecret::from_bytes([number; 32])
    }

    fn print(number: u8) -> Fingerprint {
        Fingerprint::of(&secret(number))
    }

    #[test]
    fn two_nodes_have_one_in_common_at_every_moment() {
        let mut nodes = [Passes::first(&secret(1)), Passes::first(&secret(1)), Passes::first(&secret(1))];
        let meet = |nodes: &[Passes]| {
            nodes.iter().all(|a| nodes.iter().all(|b| a.accepted.iter().any(|pass| b.accepted.contains(pass))))
        };
        for at in 0..3 {
            nodes[at].take(secret(2));
            assert!(meet(&nodes) && *nodes[at].newest() == secret(2));
        }
        for at in 0..3 {
            assert!(nodes[at].keep(print(2), CLUSTER) && meet(&nodes));
        }
        assert_eq!(nodes[0].fingerprints(), [print(2)]);
        assert_eq!(nodes[0].retired(), [ConnectionKey::derive(&[1; 32], CLUSTER).greeting().clone()]);
        assert!(!nodes[0].keep(print(1), CLUSTER), "an old one never comes back");
    }

    #[test]
    fn of_two_changes_at_once_every_node_keeps_the_same() {
        let (mut one, mut other) = (Passes::first(&secret(1)), Passes::first(&secret(1)));
        for (first, second, passes) in [(2, 3, &mut one), (3, 2, &mut other)] {
            passes.take(secret(first));
            passes.take(secret(second));
            passes.take(secret(first));
        }
        assert_eq!(one, other);
        assert_eq!(one.before(), Some(&secret(1)));
    }

    #[test]
    fn a_node_that_is_brought_the_newest_recognises_what_it_had() {
        let mut passes = Passes::first(&secret(1));
        passes.take(secret(2));
        for _ in 0..2 {
            passes.renew(secret(3), CLUSTER);
            assert_eq!((passes.fingerprints(), passes.retired().len()), (vec![print(3)], 2));
        }
    }

    #[test]
    fn what_is_recognised_is_bounded() {
        let mut passes = Passes::first(&secret(0));
        for number in 1..30 {
            passes.take(secret(number));
            assert!(passes.keep(print(number), CLUSTER));
        }
        assert_eq!(passes.retired().len(), RETIRED_MAX);
        assert!(Passes::known(passes.accepted.clone(), passes.retired.clone()) == Some(passes));
        assert_eq!(Passes::known(Vec::new(), Vec::new()), None);
    }
}

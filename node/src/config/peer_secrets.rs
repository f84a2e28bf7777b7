//! The secrets with which nodes authenticate each other. Initially this is the cluster secret. `cairn secret rotate`
//! generates a separate one:
//!
//! ```text
//! [old] -> [new, old] on every node -> [new]; the old one is recognized but refused
//! ```
//!
//! Any two nodes share a secret at every step. This module is pure; `peers::secret_manager` persists the secrets in the
//! cluster file.

use std::fmt;

use cairn_cluster::handshake::keyring::Keys;
use cairn_cluster::{ConnectionKey, HandshakeKey};
use cairn_core::ClusterId;
use minicbor::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::config::cluster_secret::ClusterSecret;

/// Two secrets are accepted during a rotation.
const ACCEPTED_MAX: usize = 2;

/// How many retired secrets are remembered, in order to tell a node that its secret is outdated. A node that has missed more
/// rotations is ignored like any unknown client.
const RETIRED_MAX: usize = 8;

/// Identifies a secret and is safe to display.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Fingerprint(#[n(0)] u64);

impl Fingerprint {
    pub fn of(secret: &ClusterSecret) -> Self {
        let hash =
            Sha256::new().chain_update(b"cairn 2026 fingerprint of a node secret v1").chain_update(secret.expose());
        Self(u64::from_be_bytes(*hash.finalize().first_chunk().expect("SHA-256 is longer than 8 bytes")))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The key of a node that has the secret, but does not know its cluster's id yet.
pub fn discovery_key(secret: &ClusterSecret) -> ConnectionKey {
    ConnectionKey::derive(secret.expose(), ClusterId(0))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerSecrets {
    accepted: Vec<ClusterSecret>,
    retired: Vec<HandshakeKey>,
}

impl PeerSecrets {
    /// The state before any rotation.
    pub fn initial(secret: &ClusterSecret) -> Self {
        Self { accepted: vec![secret.clone()], retired: Vec::new() }
    }

    /// Builds the state from a file. Returns `None` if a count is out of range.
    pub fn from_parts(accepted: Vec<ClusterSecret>, retired: Vec<HandshakeKey>) -> Option<Self> {
        let fits = (1..=ACCEPTED_MAX).contains(&accepted.len()) && retired.len() <= RETIRED_MAX;
        fits.then_some(Self { accepted, retired })
    }

    pub fn accepted(&self) -> &[ClusterSecret] {
        &self.accepted
    }

    /// The handshake keys of retired secrets.
    pub fn retired(&self) -> &[HandshakeKey] {
        &self.retired
    }

    /// The newest secret, which join tokens carry.
    pub fn newest(&self) -> &ClusterSecret {
        &self.accepted[0]
    }

    pub fn previous(&self) -> Option<&ClusterSecret> {
        self.accepted.get(1)
    }

    /// The fingerprints of the accepted secrets, newest first.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.accepted.iter().map(Fingerprint::of).collect()
    }

    /// Starts accepting `next` in addition to the current secret. If two rotations run concurrently, every node keeps the new
    /// secret with the lower fingerprint.
    pub fn accept(&mut self, next: ClusterSecret) {
        let new = Fingerprint::of(&next);
        let accepted = self.fingerprints();
        if accepted.contains(&new) {
            return;
        }
        match accepted[..] {
            [candidate, _] if candidate < new => {}
            [_, _] => self.accepted[0] = next,
            _ => self.accepted.insert(0, next),
        }
    }

    /// Retires every secret but this one. Returns false, and changes nothing, if it is not an accepted secret.
    pub fn retire_others(&mut self, only: Fingerprint, cluster: ClusterId) -> bool {
        let Some(accepted_secret) = self.accepted.iter().find(|secret| Fingerprint::of(secret) == only).cloned() else {
            return false;
        };
        self.replace_all(accepted_secret, cluster);
        true
    }

    /// Accepts only this secret, even if it is unknown, and retires the others.
    pub fn replace_all(&mut self, only: ClusterSecret, cluster: ClusterId) {
        for old in std::mem::replace(&mut self.accepted, vec![only]) {
            if old != self.accepted[0] {
                self.retired.insert(0, ConnectionKey::derive(old.expose(), cluster).handshake_key().clone());
            }
        }
        self.retired.truncate(RETIRED_MAX);
    }

    pub fn keys(&self, cluster: ClusterId) -> Keys {
        let accepted = self.accepted.iter().map(|secret| ConnectionKey::derive(secret.expose(), cluster)).collect();
        Keys { accepted, discovery: self.accepted.iter().map(discovery_key).collect(), retired: self.retired.clone() }
    }
}

/// This node missed a rotation of the peer secret.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster has changed its secret while this node was down: run `cairn secret renew --token TOKEN` \
     here. TOKEN is the output of `cairn node token` on any other node"
)]
pub struct OutdatedSecret;

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(5);

    fn secret(number: u8) -> ClusterSecret {
        ClusterSecret::from_bytes([number; 32])
    }

    fn fingerprint(number: u8) -> Fingerprint {
        Fingerprint::of(&secret(number))
    }

    #[test]
    fn nodes_share_a_secret_at_every_step_of_a_rotation() {
        let mut nodes =
            [PeerSecrets::initial(&secret(1)), PeerSecrets::initial(&secret(1)), PeerSecrets::initial(&secret(1))];
        let share_a_secret = |nodes: &[PeerSecrets]| {
            nodes.iter().all(|a| nodes.iter().all(|b| a.accepted.iter().any(|shared| b.accepted.contains(shared))))
        };
        for at in 0..3 {
            nodes[at].accept(secret(2));
            assert!(share_a_secret(&nodes) && *nodes[at].newest() == secret(2));
        }
        for at in 0..3 {
            assert!(nodes[at].retire_others(fingerprint(2), CLUSTER) && share_a_secret(&nodes));
        }
        assert_eq!(nodes[0].fingerprints(), [fingerprint(2)]);
        assert_eq!(nodes[0].retired(), [ConnectionKey::derive(&[1; 32], CLUSTER).handshake_key().clone()]);
        assert!(!nodes[0].retire_others(fingerprint(1), CLUSTER), "a retired secret is never accepted again");
    }

    #[test]
    fn concurrent_rotations_converge() {
        let (mut one, mut other) = (PeerSecrets::initial(&secret(1)), PeerSecrets::initial(&secret(1)));
        for (first, second, secrets) in [(2, 3, &mut one), (3, 2, &mut other)] {
            secrets.accept(secret(first));
            secrets.accept(secret(second));
            secrets.accept(secret(first));
        }
        assert_eq!(one, other);
        assert_eq!(one.previous(), Some(&secret(1)));
    }

    #[test]
    fn renewal_retires_the_previous_secrets() {
        let mut secrets = PeerSecrets::initial(&secret(1));
        secrets.accept(secret(2));
        for _ in 0..2 {
            secrets.replace_all(secret(3), CLUSTER);
            assert_eq!((secrets.fingerprints(), secrets.retired().len()), (vec![fingerprint(3)], 2));
        }
    }

    #[test]
    fn retired_secrets_are_bounded() {
        let mut secrets = PeerSecrets::initial(&secret(0));
        for number in 1..30 {
            secrets.accept(secret(number));
            assert!(secrets.retire_others(fingerprint(number), CLUSTER));
        }
        assert_eq!(secrets.retired().len(), RETIRED_MAX);
        assert!(PeerSecrets::from_parts(secrets.accepted.clone(), secrets.retired.clone()) == Some(secrets));
        assert_eq!(PeerSecrets::from_parts(Vec::new(), Vec::new()), None);
    }
}

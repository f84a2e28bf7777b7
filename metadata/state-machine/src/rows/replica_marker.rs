//! Replica markers: tokens that a replication source of release 0.2.0 and its Cairn target both store, to detect a rollback of
//! either. This release writes none (`docs/design/replication.md`), but applies old entries and respects an existing [`Mismatch`].

use std::fmt;

use cairn_core::{LogIndex, ObjectKey, VersionId};
use minicbor::{Decode, Encode};

/// The most markers of a bucket. Beyond that the oldest is dropped, which makes its source site run a comparison.
pub const MARKERS_MAX: usize = 1024;

/// The limit on [`Witness`]es for each consumer. Only the newest is checked; the others are spares in case it is deleted.
pub const WITNESSES_MAX: usize = 4;

/// Each interrupted worker can leave one token in [`ReplicaMarker::pending`]. Dropping one at worst causes a needless comparison.
pub const PENDING_TOKENS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct MarkerToken {
    /// The sequence number of the replaced token, plus one.
    #[n(0)]
    pub sequence: u64,
    /// Distinguishes the tokens of two copies of a cluster.
    #[n(1)]
    pub random: u64,
}

impl fmt::Display for MarkerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.sequence, self.random)
    }
}

/// A marker at the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct StoredMarker {
    /// The digest of its name.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub name: [u8; 16],
    #[n(1)]
    pub token: MarkerToken,
}

/// An object that was sent to a target that stores no markers. The target must still have this or a later revision.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Witness {
    #[n(0)]
    pub key: ObjectKey,
    #[n(1)]
    pub revision: VersionId,
}

/// Evidence that the replica has diverged: the target had an unexpected marker token, or lacked an object that it had received.
/// It is kept until a comparison finds no differences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Mismatch {
    /// The index at which a mismatch was last found.
    #[n(0)]
    pub index: LogIndex,
    /// Whether a clone or a lost history of this cluster wrote the token. Otherwise the replica was rolled back.
    #[n(1)]
    pub is_foreign: bool,
}

/// The source's record of the marker at its target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaMarker {
    /// The token that was last seen at the target.
    #[n(0)]
    pub current: Option<MarkerToken>,
    /// Tokens that this cluster may have written to the target since `current` was seen.
    #[n(1)]
    pub pending: Vec<MarkerToken>,
    #[n(2)]
    pub mismatch: Option<Mismatch>,
    /// Newest first.
    #[n(3)]
    pub witnesses: Vec<Witness>,
}

impl ReplicaMarker {
    pub fn expects(&self, found: Option<MarkerToken>) -> bool {
        found == self.current || found.is_some_and(|token| self.pending.contains(&token))
    }

    pub(crate) fn weight(&self) -> usize {
        48 + 20 * self.pending.len() + self.witnesses.iter().map(|it| 24 + it.key.as_str().len()).sum::<usize>()
    }

    pub(crate) fn announce(&mut self, token: MarkerToken) {
        self.pending.insert(0, token);
        self.pending.truncate(PENDING_TOKENS_MAX);
    }

    pub(crate) fn record_mismatch(&mut self, found: Option<MarkerToken>, index: LogIndex) {
        let is_older = found.is_none() || found.map(|it| it.sequence) < self.current.map(|it| it.sequence);
        let is_foreign = !is_older || self.mismatch.is_some_and(|earlier| earlier.is_foreign);
        self.mismatch = Some(Mismatch { index, is_foreign });
    }
}

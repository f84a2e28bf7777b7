//! What a consumer knows about its replica marker: an object at the target whose token changes with the replica (ADR 0102).

use std::fmt;

use cairn_core::LogIndex;
use minicbor::{Decode, Encode};

/// The keys of markers begin with this. They are not replicated.
pub const MARKER_PREFIX: &str = ".cairn-replica-";

/// Each interrupted worker can leave one pending token. Forgetting one costs at most a needless comparison.
pub const PENDING_TOKENS_MAX: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct MarkerToken {
    /// One more than that of the token which it replaces.
    #[n(0)]
    pub sequence: u64,
    /// Distinguishes the tokens of two copies of a cluster.
    #[n(1)]
    pub random: u64,
}

impl MarkerToken {
    pub fn parse(text: &str) -> Option<Self> {
        let (sequence, random) = text.split_once('-')?;
        Some(Self { sequence: sequence.parse().ok()?, random: random.parse().ok()? })
    }
}

impl fmt::Display for MarkerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.sequence, self.random)
    }
}

/// The target had an unexpected token, and no comparison since has ended without differences.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Mismatch {
    /// When the last one was found.
    #[n(0)]
    pub index: LogIndex,
    /// Whether a clone or a lost history of this cluster wrote it. Otherwise the replica was rolled back.
    #[n(1)]
    pub is_foreign: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct ReplicaMarker {
    /// The token that was last seen at the target.
    #[n(0)]
    pub current: Option<MarkerToken>,
    /// Tokens that this cluster may have written since.
    #[n(1)]
    pub pending: Vec<MarkerToken>,
    #[n(2)]
    pub mismatch: Option<Mismatch>,
}

impl ReplicaMarker {
    pub fn expects(&self, found: Option<MarkerToken>) -> bool {
        found == self.current || found.is_some_and(|token| self.pending.contains(&token))
    }

    pub(crate) fn announce(&mut self, token: MarkerToken) {
        self.pending.insert(0, token);
        self.pending.truncate(PENDING_TOKENS_MAX);
    }

    pub(crate) fn record_mismatch(&mut self, found: Option<MarkerToken>, index: LogIndex) {
        let is_older = found.map(|it| it.sequence) < self.current.map(|it| it.sequence);
        let is_foreign = !is_older || self.mismatch.is_some_and(|earlier| earlier.is_foreign);
        self.mismatch = Some(Mismatch { index, is_foreign });
    }
}

//! Tracks whether this voter is the only member of its group, as on a single machine. If so, the local rows contain
//! every write that was ever acknowledged or read, and a linearizable read needs no ReadIndex round.
//!
//! ```text
//! proven       a read index was obtained and applied, this is the only member, and nothing was written since before that
//! invalidated  a vote or a membership is about to be written
//! ```
//! Even a learner rules this out: it learns of a commit while this voter is still applying the entry, so its readers
//! may see data that is not yet in the rows here.
//!
//! No other member can acknowledge anything until this voter writes a vote or a membership. While it is the only voter,
//! another leader needs its vote, and new voters need a membership that it writes. The proof is invalidated before
//! either record is passed to the log, and so before it can take effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The state of the proof. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct SoleMember(Arc<State>);

#[derive(Debug, Default)]
struct State {
    /// Number of votes and memberships written or about to be written.
    written: AtomicU64,
    /// The value of `written` at the last proof, plus one. Zero if never proven.
    proven: AtomicU64,
}

/// The value of `written` when a proof started.
#[derive(Debug, Clone, Copy)]
pub struct Generation(u64);

impl SoleMember {
    /// Call before writing a vote or a membership.
    pub fn invalidate(&self) {
        self.0.written.fetch_add(1, Ordering::SeqCst);
    }

    /// Call this before checking that this is the only member, and pass the result to [`Self::prove`].
    pub fn generation(&self) -> Generation {
        Generation(self.0.written.load(Ordering::SeqCst))
    }

    /// Records that this is the only member. This has no effect if a vote or a membership was written since `generation` was
    /// called.
    pub fn prove(&self, Generation(written): Generation) {
        self.0.proven.store(written + 1, Ordering::SeqCst);
    }

    pub fn is_proven(&self) -> bool {
        self.0.proven.load(Ordering::SeqCst) == self.0.written.load(Ordering::SeqCst) + 1
    }
}

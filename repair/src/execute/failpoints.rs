//! Failpoints between the steps of a chunk move and an extent rewrite, for crash testing.
//!
//! ```text
//! move      chunk built -> written -> read back -> committed
//! rewrite   extents read -> written as a stripe -> read back -> committed
//! ```
//!
//! They are compiled into every build, so that tests exercise the production binary (`cairn dev --crash-at`). This adds
//! no risk, since a process must tolerate a crash at any point.

use std::str::FromStr;
use std::sync::atomic::{AtomicU8, Ordering};

/// A point at which a crash leaves a distinct state behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failpoint {
    /// A chunk to be moved was read or decoded, and exists only in memory.
    ChunkMade,
    /// The chunk is on its new drive, but no row references it.
    ChunkWritten,
    /// The chunk has been verified by reading it back.
    ChunkReadBack,
    /// The chunk's new location is committed.
    ChunkMoved,
    /// Extents to be rewritten were read into memory.
    ExtentsRead,
    /// The extents are on the drives as a new stripe, which no row references.
    StripeWritten,
    /// The stripe has been verified by reading it back.
    StripeReadBack,
    /// The extents' new locations are committed.
    ExtentsMoved,
}

/// The failpoint that is armed in this process, if any.
static ARMED: AtomicU8 = AtomicU8::new(UNARMED);

/// The failpoint that panics when it is next reached, if any.
static PANICS: AtomicU8 = AtomicU8::new(UNARMED);

const UNARMED: u8 = u8::MAX;

impl Failpoint {
    pub const ALL: [Self; 8] = [
        Self::ChunkMade,
        Self::ChunkWritten,
        Self::ChunkReadBack,
        Self::ChunkMoved,
        Self::ExtentsRead,
        Self::StripeWritten,
        Self::StripeReadBack,
        Self::ExtentsMoved,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::ChunkMade => "chunk-made",
            Self::ChunkWritten => "chunk-written",
            Self::ChunkReadBack => "chunk-read-back",
            Self::ChunkMoved => "chunk-moved",
            Self::ExtentsRead => "extents-read",
            Self::StripeWritten => "stripe-written",
            Self::StripeReadBack => "stripe-read-back",
            Self::ExtentsMoved => "extents-moved",
        }
    }

    /// Makes the process abort, without any cleanup, when it reaches this failpoint.
    pub fn arm(self) {
        ARMED.store(self as u8, Ordering::Relaxed);
    }

    /// Makes the first task that reaches this failpoint panic.
    pub fn arm_panic(self) {
        PANICS.store(self as u8, Ordering::Relaxed);
    }

    /// Panics or aborts the process if this failpoint is armed.
    pub fn hit(self) {
        if PANICS.compare_exchange(self as u8, UNARMED, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            panic!("failpoint {}", self.name());
        }
        if ARMED.load(Ordering::Relaxed) == self as u8 {
            std::process::abort();
        }
    }
}

impl FromStr for Failpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|failpoint| failpoint.name() == text);
        found.ok_or_else(|| {
            format!("unknown failpoint {text:?}; expected one of {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}

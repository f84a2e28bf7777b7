//! Places, writes and commits new stripes, for the gateway (new objects) and for repair (moved chunks and rewritten
//! extents).
//!
//! ```text
//! rows (drives, nodes, profiles) -> layout, ring -> usable drives
//! extents -> stripe -> chunks durable on their drives -> [CreateStripe .. FinalizeStripe] in the log
//! ```
//!
//! - `topology`: the drives that may receive data, according to the log and to local health information
//! - `stripes`: the write protocol, which makes chunks durable before committing them
//! - `full_drives`: the drives that writes skip, because they are full
//! - `capacity`: how many bytes of objects still fit
//! - `encrypt`: encryption of extents
//!
//! Memory budgets, objects and the decision that a drive is lost belong to other crates.

mod capacity;
mod encrypt;
mod full_drives;
mod stripes;
mod topology;

use cairn_erasure::{ReadStripeError, WriteStripeError};
use cairn_metadata::ProposeError;
use cairn_state_machine::{Rejection, RowError};

pub use capacity::{DriveSpace, UsableCapacity};
pub use stripes::{BlockSize, PendingExtent, StripePlacer, UncommittedStripe, placement_of};
pub use topology::{ImpairedDrives, Layout, Shortage, Topology, UsableDrives, WriteTargets};

/// A stripe could not be placed or committed.
#[derive(Debug, thiserror::Error)]
pub enum PlaceError {
    /// The drives changed during the write, or the stripes were rejected on every attempt. Nothing was committed; retry.
    #[error("the set of drives changed during the write")]
    Busy,
    /// Too few drives are writable for the profile's parity (invariant 9). An operator must restore drives.
    #[error("too few drives are writable for the storage profile")]
    TooFewDrives(#[source] Option<WriteStripeError>),
    /// An operator must delete objects or add drives.
    #[error("too few drives have free space")]
    Full,
    /// Like `Full`, but garbage collection is about to free space. Retry.
    #[error("too few drives have free space until deleted data is freed")]
    FullOfGarbage,
    /// A chunk had to move off an inactive drive before the commit, and could not be read back. Retry.
    #[error("failed to read back the written stripe")]
    Unreadable(#[from] ReadStripeError),
    /// The local metadata store failed. An operator must check the node.
    #[error("failed to read metadata")]
    Rows(#[from] RowError),
    /// The proposal failed. The inner error says whether it may have been committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("the metadata state machine rejected the stripe: {0}")]
    Rejected(Rejection),
}

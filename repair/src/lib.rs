//! The repair daemon: detects lost redundancy, restores it, and reclaims space.
//!
//! ```text
//! node liveness ─> supervise ─> drives declared lost or active, through the log
//!
//! rows   (positions on lost and draining drives) ─┬─> stream ─> the targets' nodes rebuild or copy ─> commit
//! faults (chunks that readers could not read) ────┤
//! scan   (stripes compared with the drives) ──────┴─> status; plan ─> check ─> re-encode, condemn orphans
//! rows   (garbage that is due, manifests to retire) ─> gc
//! ```
//!
//! - [`daemon`]: the main loop. It runs on every node, but only the holder of the [`lease`] acts
//! - `supervise`: declares failed drives and those of dead nodes lost, and reactivates those that return
//! - [`scan`]: finds missing, corrupt and orphaned chunks
//! - [`stream`]: finds the positions to rebuild, drain, spread or rebalance, and hands them out, the most urgent first
//! - [`plan`]: describes work as data and validates it; decides on geometries, drains, spreading and rebalancing
//! - [`execute`]: rebuilds and moves chunks, re-encodes, packs and compacts stripes
//! - [`gc`]: garbage collection of chunks, manifests and upload parts
//! - [`recovery`]: after a disaster recovery, adopts data that had been moved and salvages newer objects
//! - [`throttle`]: limits on data rate, memory and disk space
//! - [`status`]: redundancy, degraded objects and job progress
//! - [`margins`]: how many more failures the stripes survive, on every member
//! - `config`: intervals, timeouts and limits
//!
//! The daemon only proposes changes, including that a drive is lost; the log decides. Every change is a compare-and-set
//! that the state machine validates, so two active daemons could at worst duplicate work.

mod config;
pub mod daemon;
pub mod error;
pub mod execute;
pub mod gc;
pub mod lease;
pub mod margins;
pub mod plan;
pub mod recovery;
pub mod scan;
pub mod status;
pub mod stream;
#[doc(hidden)]
pub mod supervise;
pub mod throttle;

pub use config::RepairConfig;
pub use daemon::RepairDaemon;
pub use error::RepairError;
pub use execute::rewrite::RewriteContext;
pub use execute::worker::MoveWorker;
pub use lease::{Leader, Leadership};
pub use scan::broken::{Readable, find_readable};
pub use scan::faults::FaultQueue;
pub use scan::probe::{is_attached, is_readable};
pub use scan::reporting::{DamageReporter, ReportingDeps};
pub use status::health::{Health, Unavailable};
pub use status::{Redundancy, StatusTracker};
pub use supervise::{LivenessMap, NodeLiveness};
pub use throttle::RateLimiter;
pub use throttle::peers::RepairPeers;

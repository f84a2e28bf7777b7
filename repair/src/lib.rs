//! The daemon that keeps what was promised: it looks for what is lost, plans, checks and executes.
//!
//! ```text
//! standings of nodes ─> supervise ─> drives lost and back, by the log
//!
//! census (stripes merged with what the drives hold) ─┐
//! faults (what readers had to decode around)  ───────┼─> plan -> check -> execute -> meter
//! rows   (garbage that is due, manifests to retire) ─┘
//! ```
//!
//! - [`census`]: one pass over all stripes beside what each drive says it holds; finds what is missing and what is orphaned
//! - [`quarantine`]: unreferenced chunks that a rollback of the metadata may have orphaned, which only an operator gives up
//! - [`plan`]: what is to be done, as data; a plan runs twice without harm
//! - [`supervise`]: which drives are declared lost because their nodes are dead, and which come back
//! - [`pace`]: how fast data may be moved, by what an operator wishes and by how long clients wait
//! - [`memory`]: how many stripes are worked on at once
//! - [`lease`]: which daemon acts for all
//! - [`reshape`]: which stripes are to have the geometry that fits the drives, and when; [`sightings`]: for how long these have been
//!   as they are, should a calendar have been wrong
//! - [`compact`]: which stripes are worth writing anew although they are sound: mostly dead, or many and small
//! - [`recode`]: a bucket that has another profile now is written anew
//! - `lifecycle`: what goes by itself, by the rules of its bucket
//! - [`execute`]: one file for each way to act: move a position, re-encode stripes, pack what stands in the metadata,
//!   collect garbage, abandon and retire manifests, condemn an orphan
//! - [`faults`]: what readers reported, bounded; [`damage`]: which of it is damage, known until it is rebuilt; [`reporting`]: found out and
//!   told on every node
//! - [`meter`]: how safe the data is at the moment, and how that is known; [`jobs`]: what is left to do, and how fast it goes
//! - [`drain`]: what it means to take drives out of use, judged before anybody asks for it; [`rebalance`]: where the ring would
//!   have data; [`room`]: what may be filled
//! - [`audit`]: recounts the ledgers, and compares the metadata with the drives
//! - [`exposure`]: which objects are less safe than promised
//! - [`daemon`]: the loop around it, on every node; whoever holds the lease acts, and all others wait for it to end
//! - [`config`]: every time and bound; [`moments`]: where a test may have a process end
//!
//! Nothing here decides that a drive is lost: it is proposed, and the log says so. And nothing here is trusted to be alone:
//! every change is a compare-and-set that the state machine judges, so two daemons could only waste each other's work.

pub mod audit;
pub mod census;
pub mod compact;
pub mod config;
pub mod daemon;
pub mod damage;
pub mod drain;
pub mod error;
pub mod execute;
pub mod exposure;
pub mod faults;
pub mod jobs;
pub mod lease;
mod lifecycle;
pub mod memory;
pub mod meter;
pub mod moments;
pub mod pace;
pub mod plan;
pub mod quarantine;
pub mod rebalance;
pub mod recode;
pub mod reporting;
pub mod reshape;
pub mod room;
pub mod sightings;
pub mod supervise;

pub use config::RepairConfig;
pub use daemon::RepairDaemon;
pub use error::RepairError;
pub use exposure::{Away, Standing};
pub use faults::FaultQueue;
pub use lease::{Leader, Leadership};
pub use meter::{Meter, Redundancy};
pub use pace::Pace;
pub use pace::elsewhere::Elsewhere;
pub use reporting::{Reporting, ReportingParts};
pub use supervise::{NodeStanding, Standings};

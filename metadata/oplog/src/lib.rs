//! The operation log: Cairn's Raft log and write-ahead log, replicated r times across the local drives of one voter.
//!
//! The log is a sequence of groups. Records that arrive together (entries, truncations, votes, checkpoints) form one group (group
//! commit). A group is written to r drives of the drive set in parallel, and is acknowledged when r drives have synced it and all
//! earlier groups are acknowledged. The choice of drives is not recorded, because recovery scans all of them. State outside the
//! drives is needed only to continue without a write quorum (`witness`).
//!
//! ```text
//! append       queue -> group -> r journals -> acknowledge in order           (oplog, pipeline, in_flight)
//! read         entry cache, or any drive that has the group                   (cache, read)
//! drive fault  hedge or fail over, then re-replicate in the background        (hedging, in_flight, rereplication)
//! damage       find it, then replace the copy or the drive's segments        (scrub, rereplication, rewrite)
//! reconfigure  copy -> pause appends -> new epoch -> its first group          (reconfigure, pipeline/change)
//! open         scan -> decide -> copy -> new epoch -> its first group         (recover, start, recovered)
//! ```
//!
//! Where to start:
//! - [`OpLog`]: the public interface
//! - `recover`: the recovery decision, a pure function, with `quorum`, `scan`, `rejection`, `lineage` and `damaged_structure`
//! - `epoch`, `group`, `record`: the on-disk format, specified in `docs/formats/oplog.md`
//! - `start`, `pipeline` and `in_flight`: the order of writes at startup and during operation
//! - `contents`: the logical state that results from the records
//! - `tail`: the newest entries on one drive of a log that is not open
//! - `past`: the entries that a checkpoint covers, whose groups are read only on demand
//!
//! Terms:
//! - **drive set**: the drives that store the log
//! - **copies** (r): how many drives must sync a group before it is acknowledged
//! - **epoch**: the period from one startup or reconfiguration to the next. Its record lists all earlier epochs and
//!   their valid groups
//! - **proven** epoch: one for which a group was found. An epoch without groups is treated as an incomplete **attempt**
//! - **durable end**: the last acknowledged group at the time a group was formed, recorded in each group
//! - **floor**: the first group that has not been purged
//! - **past**: the retained groups before `replay_from`. A start needs none of them
//! - **void** group: one that is not part of the current history and is ignored if found
//! - **blank** drive: one without any record of this log. A blank member of the drive set has lost its data

mod cache;
mod contents;
mod damaged_structure;
mod drive_log;
mod drive_mask;
mod epoch;
mod error;
mod group;
mod hedging;
mod in_flight;
mod lineage;
mod oplog;
mod options;
mod past;
mod pipeline;
mod quorum;
mod read;
mod reconfigure;
mod record;
mod recover;
mod recovered;
mod rejection;
mod rereplication;
mod rewrite;
mod scan;
mod scrub;
mod segments;
mod start;
mod stats;
mod tail;
mod witness;

#[cfg(test)]
mod tests;

pub use cairn_journal::WriterMode;
pub use epoch::{EpochRecord, LogIdentity, VoterId};
pub use error::{DriveFailure, OpLogError};
pub use group::{GroupName, GroupNumber};
pub use oplog::{Completion, OpLog};
pub use options::{LogDrive, Options};
pub use quorum::{Quorum, copies_wanted};
pub use reconfigure::{Reconfiguration, ReconfigureError};
pub use record::LogRecord;
pub use recover::RecoveryDirectives;
pub use recovered::{Recovered, StartReport};
pub use rejection::RecoveryRejection;
pub use stats::Stats;
pub use tail::{Tail, search_tail};
pub use witness::{LogState, Witness, WitnessRecord};

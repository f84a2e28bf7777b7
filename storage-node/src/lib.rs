//! Chunk storage on a local drive: a journal of chunks, an index and a background scrubber.
//!
//! ```text
//! DriveDir    check the identity, take the lock
//!    |
//! reconcile   recover the journal, make the index match it
//!    |
//!  Drive      put -> journal -> index     get -> page cache or device     delete -> punch a hole
//! ```
//!
//! Modules:
//! - `drive_dir`, [`identity`], [`member_record`]: the directory layout, `drive.json` and `member.json`
//! - `drive_files`: access through the directory's descriptor, and the check that its path still names it
//! - `drive`: the chunk store; `drive/write.rs` shows what happens before a put is acknowledged
//! - `reconcile`: recovery when a drive is opened
//! - [`index`]: maps chunk names to journal locations, in memory or in sled
//! - [`scrub`]: periodic verification of all chunks
//! - `stats`: space usage, load and latencies
//! - `failed_drive`: the placeholder for a drive that could not be opened
//! - `head_cache`, `name_locks`, `faults`, `admission`, `verify`: internal parts of the drive
//!
//! Terms:
//! - **drive**: one directory on one device; the unit of failure and of placement
//! - **detached**: the drive's path no longer names its files; it acknowledges no write, and open files stay readable
//! - **duplicate**: a second record with the same chunk name, left by a lost hole punch and removed at the next open
//! - **generation**: one sled database of the index; a corrupt one is quarantined and replaced
//!
//! This crate has no networking (a remote drive implements the same trait) and does not know what chunks are used for.
//! The scrubber only reports damage; repairing it is the job of the repair crate.

mod admission;
mod capacity;
pub mod device;
mod drive;
mod drive_dir;
mod drive_files;
mod error_counter;
mod failed_drive;
mod faults;
mod generation_dirs;
mod head_cache;
pub mod identity;
pub mod index;
pub mod member_record;
mod name_locks;
mod options;
mod reconcile;
pub mod scrub;
mod stats;
mod verify;
mod write_probe;

pub use capacity::require_capacity;
pub use drive::Drive;
pub use drive_dir::{DRILL_MARKER, DirError, DirState, DriveDir, METADATA_ELSEWHERE, RESTORE_MARKER, WRITE_PROBE};
pub use error_counter::{ErrorCounter, ErrorCounts};
pub use failed_drive::FailedDrive;
pub use generation_dirs::GenerationDirs;
pub use identity::{DriveClass, DriveIdentity, Formation, Slot};
pub use member_record::{MemberRecord, RaftMember};
pub use options::{DriveOptions, IndexKind};
pub use reconcile::{OpenError, OpenProgress, OpenReport};
pub use scrub::{DamageSink, Scrub, ScrubConfig, ScrubProgress};
pub use stats::{DriveStats, Load, SpaceUsage};

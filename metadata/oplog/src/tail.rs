//! Reads the newest entries on one drive, without opening the log. It needs no quorum, and writes nothing.
//!
//! One drive has only some of the groups, and may have void ones. The result is therefore evidence that an entry was written, and no
//! proof that it was acknowledged.

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::fault::{Fault, FaultKind};
use cairn_core::{Clock, Entropy};

use crate::drive_log::{DriveLog, ScanError};
use crate::options::{LogDrive, Options};
use crate::record::LogRecord;

/// What a drive's log has after an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tail {
    /// An entry that the caller looks for.
    Found,
    /// The drive has entries on both sides of the index, or ends with it, and none of the later ones is wanted.
    NotFound,
    /// The drive has no log, or its log ends before the index or begins after it.
    Absent,
    /// A later entry may be among the records that cannot be read.
    Unreadable,
}

/// Looks for an entry after `index`. This blocks.
pub fn search_tail(
    drive: LogDrive,
    clock: Arc<dyn Clock>,
    entropy: &Arc<dyn Entropy>,
    index: u64,
    is_wanted: impl Fn(&Bytes) -> bool,
) -> Tail {
    let unwritable = [(drive.id, Fault::new(FaultKind::Failed, "it is only being read"))].into();
    let (log, scan) = match DriveLog::scan(drive, &Options { unwritable, ..Options::new(clock) }, entropy) {
        Ok(scanned) => scanned,
        Err(ScanError::Failed(_) | ScanError::Fatal(_)) => return Tail::Unreadable,
    };
    let mut names: Vec<_> = scan.groups.iter().map(|group| group.name).chain(scan.unread.iter().copied()).collect();
    names.sort_by_key(|name| std::cmp::Reverse(name.number));
    let mut is_intact = !scan.incomplete;
    // The entries that have been read so far lie in `seen_start..seen_end`.
    let (mut seen_start, mut seen_end) = (u64::MAX, 0);
    for name in names {
        let Ok(group) = log.read_group(name) else {
            is_intact = false;
            continue;
        };
        for (ordinal, record) in group.head.records.iter().enumerate() {
            let LogRecord::Append { first_index, entries } = record.join(&group.body_of(ordinal)) else { continue };
            if (first_index..).zip(&entries).any(|(at, entry)| at > index && is_wanted(entry)) {
                return Tail::Found;
            }
            seen_start = seen_start.min(first_index);
            seen_end = seen_end.max(first_index + entries.len() as u64);
        }
        // Older groups have no entry after the index, so it does not matter if they are damaged.
        if seen_start <= index + 1 {
            is_intact &= scan.damaged.iter().all(|damaged| damaged.number < name.number);
            break;
        }
    }
    if !is_intact {
        Tail::Unreadable
    } else if seen_start <= index + 1 && index < seen_end {
        Tail::NotFound
    } else {
        Tail::Absent
    }
}

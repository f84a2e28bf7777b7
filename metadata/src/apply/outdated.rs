//! Keeps metadata that is older than the previous release out of a running cluster (ADR 0140).
//!
//! A start is refused if the latest checkpoint, or an entry after it, has an outdated state machine version. Outdated entries
//! before the checkpoint do not prevent a start, but are purged so that a leader cannot send them to a new member.

use std::ops::RangeInclusive;

use cairn_oplog::{OpLog, Recovered};
use cairn_state_machine::{Batch, STATE_MACHINE_VERSION_MIN};

use crate::error::NodeFailure;
use crate::raft::{CheckpointRecord, Position, StoredEntry, decode_entry};

pub(crate) fn check_version(found: u8) -> Result<(), NodeFailure> {
    if found < STATE_MACHINE_VERSION_MIN { Err(NodeFailure::Outdated { found }) } else { Ok(()) }
}

/// Checks the entries that a start replays. Call it before Raft starts, so that a refused member has neither voted nor appended an entry.
pub(crate) async fn check_replay(log: &OpLog, recovered: &Recovered, next: u64) -> Result<(), NodeFailure> {
    let Some((first, last)) = recovered.first_index.zip(recovered.last_index) else { return Ok(()) };
    oldest_version(log, first.max(next)..=last).await.map_or(Ok(()), check_version)
}

/// If the log begins with outdated entries, returns a position up to which a purge removes all of them.
pub(crate) async fn purge_point(log: &OpLog, checkpoint: &CheckpointRecord) -> Option<Position> {
    let (first, last) = (log.stats().first_index?, checkpoint.applied.last?);
    let is_outdated = |version: Option<u8>| version.is_some_and(|version| check_version(version).is_err());
    if !is_outdated(oldest_version(log, first..=last.index).await) {
        return None;
    }
    for point in checkpoint.purge_points.iter().filter(|point| point.last.index >= first) {
        if !is_outdated(oldest_version(log, point.last.index + 1..=last.index).await) {
            return Some(point.last);
        }
    }
    Some(last)
}

/// The version of the first batch, which is the oldest because versions never decrease along the log.
async fn oldest_version(log: &OpLog, indexes: RangeInclusive<u64>) -> Option<u8> {
    for index in indexes {
        match batch_version(log, index).await {
            Ok(None) => {}
            Ok(version) => return version,
            // Ignore the error. Damage before the checkpoint is purged, and must not prevent a start. Damage after the checkpoint
            // is reported by the replay.
            Err(error) => {
                tracing::warn!(index, %error, "cannot read an entry of the operation log");
                break;
            }
        }
    }
    None
}

/// `None` if the entry is not a batch.
async fn batch_version(log: &OpLog, index: u64) -> Result<Option<u8>, Box<dyn std::error::Error + Send + Sync>> {
    let frames = log.read(index..index + 1, 1).await?;
    match frames.first().map(|frame| decode_entry(frame)).transpose()? {
        Some((_, StoredEntry::Batch(bytes))) => Ok(Some(Batch::decode(bytes)?.machine_version)),
        _ => Ok(None),
    }
}

//! Refuses metadata that is older than the previous release (ADR 0140).
//!
//! A member may have to send any entry that it retains to a new member, so the whole log must be supported, and not only the part
//! that a start replays. The versions of the entries never decrease, so the first batch decides.

use cairn_oplog::{OpLog, Recovered};
use cairn_state_machine::{Batch, STATE_MACHINE_VERSION_MIN};

use crate::error::NodeFailure;
use crate::raft::{StoredEntry, decode_entry};

pub(crate) fn check_version(found: u8) -> Result<(), NodeFailure> {
    if found < STATE_MACHINE_VERSION_MIN { Err(NodeFailure::Outdated { found }) } else { Ok(()) }
}

/// Call it before Raft starts, so that a refused member has neither voted nor appended an entry.
pub(crate) async fn check_log(log: &OpLog, recovered: &Recovered) -> Result<(), NodeFailure> {
    let Some((first, last)) = recovered.first_index.zip(recovered.last_index) else { return Ok(()) };
    for index in first..=last {
        match batch_version(log, index).await {
            Ok(Some(version)) => return check_version(version),
            Ok(None) => {}
            // Damage before the checkpoint must not prevent a start. The replay reports damage after it.
            Err(error) => {
                tracing::warn!(index, %error, "cannot read the oldest entry of the operation log");
                break;
            }
        }
    }
    Ok(())
}

/// `None` if the entry is not a batch.
async fn batch_version(log: &OpLog, index: u64) -> Result<Option<u8>, Box<dyn std::error::Error + Send + Sync>> {
    let frames = log.read(index..index + 1, 1).await?;
    match frames.first().map(|frame| decode_entry(frame)).transpose()? {
        Some((_, StoredEntry::Batch(bytes))) => Ok(Some(Batch::decode(bytes)?.machine_version)),
        _ => Ok(None),
    }
}

//! Decides at startup what a node does once it knows that the cluster was recovered (ADR 0082).
//!
//! ```text
//! it has consented to that generation, or has no metadata   -> adopt the generation, and join as a new member
//! otherwise: its metadata may be newer than what was recovered -> exit, until `cairn recover rejoin` records consent
//! ```

use cairn_storage_node::MemberRecord;

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::environment::Environment;
use crate::metadata_store::{self, MetadataStore};
use crate::peers::recovery::LogState;
use crate::terminal;

#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster was recovered without this node, and is now in generation {newer}. This node's own metadata ({metadata}) may be \
     newer than what was recovered, so it does not join by itself. To set that metadata aside and join, keeping all chunks, run \
     `cairn recover rejoin` with the settings of this server, and start it again"
)]
pub struct Superseded {
    pub newer: u64,
    metadata: String,
}

/// Adopts the newer generation that the drives record, or fails with [`Superseded`]. Does nothing if there is none.
pub(crate) async fn adopt_or_refuse(
    env: &Environment,
    locked: &LockedDrives,
    identity: &mut RaftIdentity,
    is_storage_only: bool,
) -> anyhow::Result<()> {
    let record = identity.record();
    let Some(newer) = record.superseded_by else { return Ok(()) };
    if record.consent != Some(newer)
        && !is_storage_only
        && let Some(metadata) = metadata_at_stake(env, locked, record).await?
    {
        return Err(Superseded { newer, metadata }.into());
    }
    identity.adopt(locked, newer)?;
    terminal::notice(format_args!("the cluster was recovered: this node joins its generation {newer}"));
    Ok(())
}

/// Describes the metadata that the node would set aside, if it has any.
async fn metadata_at_stake(
    env: &Environment,
    locked: &LockedDrives,
    record: MemberRecord,
) -> anyhow::Result<Option<String>> {
    match MetadataStore::open_alone(env, locked, record).await {
        Ok(None) => Ok(None),
        Ok(Some(store)) => {
            let log = LogState::of(&store.node).await;
            store.stop().await?;
            Ok(log.copy().map(|copy| format!("up to log index {}", copy.index)))
        }
        // An unmounted disk must not make the decision for the operator.
        Err(error) if metadata_store::is_unusable(&error) => {
            let is_partial = !metadata_store::is_log_absent(&error) && !locked.missing().is_empty();
            Ok(is_partial.then(|| "partly on drives that are missing".to_owned()))
        }
        Err(error) => Err(error),
    }
}

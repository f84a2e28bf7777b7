//! What a node does at startup once it knows that the cluster was recovered (`docs/design/backup.md#recovery`).
//!
//! It adopts the new generation and joins as a new member, unless it has metadata that may be newer than what was recovered. In that
//! case it exits, until `cairn recover rejoin` records consent.

use cairn_storage_node::MemberRecord;

use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::RaftIdentity;
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::peers::recovery::LogState;
use crate::terminal;

pub(crate) fn adopt(locked: &LockedDrives, identity: &mut RaftIdentity, newer: u64) -> anyhow::Result<()> {
    identity.adopt(locked, newer)?;
    terminal::notice(format_args!("the cluster was recovered: this node joins its generation {newer}"));
    Ok(())
}

/// Describes the metadata that the node would give up by adopting the new generation. `None` if it has none.
pub(crate) async fn metadata_at_stake(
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
        // The log may be unusable only because a disk is unmounted. If drives are missing, report it, so that the operator
        // decides.
        Err(error) if error.is_unusable() => {
            let is_partial = !error.is_log_absent() && !locked.missing().is_empty();
            Ok(is_partial.then(|| "partly on drives that are missing".to_owned()))
        }
        Err(error) => Err(error.into()),
    }
}

//! `cairn server --accept-loss`: copies what is left of a standalone server's log into a new generation, so that the indexes of the
//! lost entries, and with them version ids, are not issued again (`docs/design/cluster.md#members-and-voters`). The old log is only read.

use std::collections::BTreeSet;

use cairn_core::{DriveId, LogIndex};
use cairn_metadata::restore::{RestoreError, RestoreTarget};
use cairn_state_machine::Row;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_storage_node::MemberRecord;

use crate::drives::locked::LockedDrives;
use crate::drives::markers::abandoned;
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::peers::recovery::PAGE_BYTES;
use crate::recovery::new_generation::NewGeneration;
use crate::terminal;

/// Copies `remainder`, the store of the `old` generation, into a new generation, stops it, and commits the new generation.
pub(crate) async fn copy(
    env: &Environment,
    locked: &LockedDrives,
    remainder: MetadataStore,
    old: u64,
) -> anyhow::Result<()> {
    let known = remainder.log.stats().next_index.unwrap_or(0).max(old);
    let new = NewGeneration::after(env, locked, LogIndex(known));
    let restored = new.restore(&remainder.node.export(PAGE_BYTES), RestoreTarget::Latest, &|_| ()).await;
    let stopped = remainder.stop().await;
    let restored = restored.and_then(|restored| stopped.map(|()| restored)).map_err(|error| copy_failed(&error))?;
    let index = restored.point().index;
    let is_drill = RecoveryRow::is_drill(&restored.rows())?;
    new.write_log(restored, "the log that --accept-loss kept", is_drill).await?;
    new.commit(MemberRecord::default())?;
    abandoned::mark(env, locked, old);
    terminal::notice(format_args!(
        "any change after log index {index} is lost, and the server continues in generation {}. See what is unreadable with `cairn \
         recover status`, then run `cairn recover finish`: until then no space is freed",
        new.number
    ));
    Ok(())
}

/// The drives that the log or the rows of `store` have in use, and that are missing or unreadable.
pub(crate) async fn absent_drives(store: &MetadataStore, locked: &LockedDrives) -> anyhow::Result<BTreeSet<DriveId>> {
    // The store is read-only, so this client registers no session and need not be closed.
    let view = store.node.client(SessionKind::Gateway).await?.read().await?;
    let mut absent: BTreeSet<DriveId> = store.failed_at_start.iter().map(|failure| failure.drive).collect();
    absent.retain(|drive| !store.report.only_read.contains(drive));
    let attached: Vec<_> = locked.log_dirs().iter().map(|dir| dir.identity().drive).collect();
    absent.extend(store.report.epoch.quorum.drive_set.iter().filter(|drive| !attached.contains(drive)));
    for (drive, row) in DriveRow::all(&view)? {
        let is_in_use = matches!(row.state, DriveState::Active | DriveState::Draining);
        absent.extend((is_in_use && !locked.has(drive)).then_some(drive));
    }
    Ok(absent)
}

pub(crate) fn copy_failed(error: &anyhow::Error) -> anyhow::Error {
    let cause = match error.downcast_ref::<RestoreError>() {
        Some(RestoreError::Empty) => "these drives have no usable part of the operation log".to_owned(),
        _ => format!("{error:#}"),
    };
    anyhow::anyhow!(
        "cannot copy the remaining metadata: {cause}. Nothing was changed. Reattach any missing drives, and start without \
         --without and --accept-loss. If the metadata is permanently lost, use `cairn restore --from URL --key-file FILE` \
         (URL is an external backup, and FILE is its key), or \
         `cairn recover --scan`, which needs enough drives to read the backup on them"
    )
}

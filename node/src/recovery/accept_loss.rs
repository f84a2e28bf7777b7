//! `cairn server --accept-loss`: copies what is left of a standalone server's log into a new generation, so that the indexes of the
//! lost entries, and with them version ids, are not issued again (ADR 0100). The old log is only read.

use std::ops::ControlFlow;

use cairn_core::LogIndex;
use cairn_metadata::restore::{RestoreError, RestoreTarget};
use cairn_oplog::{OpLogError, RecoveryDirectives, RecoveryRejection};
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::topology::{DriveRow, DriveState};
use cairn_state_machine::{Row, Table};
use cairn_storage_node::MemberRecord;

use crate::drives::generation;
use crate::drives::locked::LockedDrives;
use crate::drives::markers::abandoned;
use crate::drives::read_only::id_list;
use crate::drives::topology::StartPolicy;
use crate::environment::Environment;
use crate::metadata_store::{self, MetadataStore};
use crate::peers::recovery::PAGE_BYTES;
use crate::recovery::new_generation::NewGeneration;
use crate::terminal;

/// Starts a standalone server's metadata. A log that is complete is continued, even if a loss would be accepted.
pub(crate) async fn start_store(
    env: &Environment,
    locked: &LockedDrives,
    policy: &StartPolicy,
) -> anyhow::Result<MetadataStore> {
    let record = generation::enter(locked)?;
    abandoned::refuse(env, locked, record.generation)?;
    let directives = RecoveryDirectives {
        accept_loss: false,
        discard_in_doubt: policy.directives.accept_loss,
        ..policy.directives.clone()
    };
    let strict = StartPolicy { directives, ..policy.clone() };
    let refusal = match MetadataStore::start_standalone(env, locked, strict.clone()).await {
        Err(error) if policy.directives.accept_loss && has_remainder(&error) => error,
        started => return started,
    };
    let shortened = match MetadataStore::start_standalone(env, locked, policy.clone()).await {
        // A rejection has its own remedy, such as naming more drives.
        Err(error) if !has_remainder(&error) => return Err(copy_failed(&error)),
        started => started?,
    };
    if (metadata_store::is_log_salvageable(&refusal) || metadata_store::has_log_hole(&refusal))
        && let Err(error) = require_all_drives(&shortened, locked, policy).await
    {
        return shortened.stop().await.and(Err(error));
    }
    let known = shortened.log.stats().next_index.unwrap_or(0).max(record.generation);
    let new = NewGeneration::after(env, locked, LogIndex(known));
    let restored = new.restore(&shortened.node.export(PAGE_BYTES), RestoreTarget::Latest, &|_| ()).await;
    let stopped = shortened.stop().await;
    let restored = restored.and_then(|restored| stopped.map(|()| restored)).map_err(|error| copy_failed(&error))?;
    let index = restored.point().index;
    let is_drill = RecoveryRow::is_drill(&restored.rows())?;
    new.write_log(restored, "the log that --accept-loss kept", is_drill).await?;
    new.commit(MemberRecord::default())?;
    abandoned::mark(env, locked, record.generation);
    terminal::notice(format_args!(
        "any change after log index {index} is lost, and the server continues in generation {}. See what is unreadable with `cairn \
         recover status`, then run `cairn recover finish`: until then no space is freed",
        new.number
    ));
    MetadataStore::start_standalone(env, locked, strict).await
}

/// An operator who accepts damage to the log has not agreed to give up the changes on a drive that is absent or unreadable.
async fn require_all_drives(store: &MetadataStore, locked: &LockedDrives, policy: &StartPolicy) -> anyhow::Result<()> {
    // A read-only client has no session to close.
    let view = store.node.client(SessionKind::Gateway).await?.read().await?;
    let mut absent = policy.directives.declared_lost.clone();
    absent.extend(store.failed_at_start.iter().map(|failure| failure.drive));
    let attached: Vec<_> = locked.log_dirs().iter().map(|dir| dir.identity().drive).collect();
    absent.extend(store.report.epoch.quorum.drive_set.iter().filter(|drive| !attached.contains(drive)));
    DriveRow::scan(&view, &[Table::Drive as u8], |drive, row| {
        let is_in_use = matches!(row.state, DriveState::Active | DriveState::Draining);
        absent.extend((is_in_use && !locked.has(drive)).then_some(drive));
        ControlFlow::Continue(())
    })?;
    anyhow::ensure!(
        absent == policy.directives.declared_lost,
        "drives are missing or unreadable, and the server may have continued on them. Nothing was changed. Reattach them. If they are permanently \
         lost, add --without {} to --accept-loss and lose any later changes",
        id_list(&absent)
    );
    Ok(())
}

fn copy_failed(error: &anyhow::Error) -> anyhow::Error {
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

fn has_remainder(error: &anyhow::Error) -> bool {
    match error.downcast_ref::<OpLogError>() {
        // The operator must choose one, by detaching the drives of the others.
        Some(OpLogError::Rejected { rejection: RecoveryRejection::DivergentHistories { .. }, .. }) => false,
        Some(OpLogError::Rejected { .. }) => !metadata_store::is_log_absent(error),
        _ => false,
    }
}

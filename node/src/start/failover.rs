//! Lets a standalone server continue on drives that have the complete log but no write quorum, such as one of two (ADR 0115).
//!
//! ```text
//! open the log -> read-only -> are these drives current? --unknown--> refuse to start
//!      ^                             | yes
//!      |                       witness, auto-heal, all data readable? --no--> serve reads (`ReadOnlyMode`)
//!      +---- without the others -----+ yes
//! ```

use std::collections::BTreeSet;
use std::path::Path;

use cairn_admin_api::format::timestamp;
use cairn_core::{DriveId, WallTime};
use cairn_metadata::Client;
use cairn_oplog::OpLogError;
use cairn_repair::scan::{drive_states, stripes_needing};
use cairn_state_machine::RowSource;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::topology::DriveState;
use tokio_util::sync::CancellationToken;

use crate::drives::locked::LockedDrives;
use crate::drives::log_drives::parity;
use crate::drives::read_only::{ReadOnlyMode, ReadOnlyReason, id_list};
use crate::drives::remembered;
use crate::drives::topology::{PreviousRun, StartPolicy, label};
use crate::environment::Environment;
use crate::metadata_store::MetadataStore;
use crate::recovery::accept_loss;
use crate::start::NodeRuntime;
use crate::terminal;

#[derive(Debug, thiserror::Error)]
#[error(
    "drives are missing ({missing}), and {doubt}. The last change on the present drives is from {}. Reattach the others. If they are \
     permanently lost, start with --without {missing} and lose any later changes",
    timestamp(*last_change)
)]
pub(crate) struct MayBeStale {
    doubt: &'static str,
    missing: String,
    last_change: WallTime,
}

impl NodeRuntime {
    /// Completes when an operator replaces a drive whose absence keeps the server read-only.
    pub(crate) async fn missing_given_up(&self) {
        match self.local_drives.read_only() {
            Some(mode) => mode.given_up.cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// Notes what the next start of this process needs to know.
    pub(crate) fn update_previous_run(&self, previous: &mut PreviousRun) {
        if self.store.node.read_only().is_none() {
            previous.epoch = Some(self.store.log.stats().epoch.id);
        }
        let released = self.local_drives.read_only().filter(|mode| mode.given_up.is_cancelled());
        previous.given_up = released.map(|mode| mode.missing.clone()).unwrap_or_default();
    }
}

/// Starts the metadata. Records in `locked` which drives have failed meanwhile, and why the store is read-only if it is.
pub(crate) async fn start_store(
    env: &Environment,
    locked: &mut LockedDrives,
    policy: &StartPolicy,
    auto_heal: bool,
) -> anyhow::Result<MetadataStore> {
    let mut dropped = BTreeSet::<DriveId>::new();
    let mut vote_error = None;
    // Each round excludes or drops another drive, or is the last one.
    loop {
        let mut attempt = policy.clone();
        attempt.directives.declared_lost.extend(&dropped);
        let started = Box::pin(accept_loss::start_store(env, locked, &attempt)).await;
        let Some(witness) = locked.witness().filter(|_| policy.bootstrapped).cloned() else { return started };
        let store = match started {
            Ok(store) => store,
            Err(error) => {
                let retries = match error.downcast_ref::<OpLogError>() {
                    // A failing disk can often still be read.
                    Some(OpLogError::NotStarted { failed, .. }) => {
                        !policy.directives.accept_loss && locked.exclude(failed)
                    }
                    Some(OpLogError::Witness(cause)) if !dropped.is_empty() => {
                        vote_error = Some(cause.to_string());
                        dropped.clear();
                        true
                    }
                    _ => false,
                };
                if retries {
                    continue;
                }
                return Err(error);
            }
        };
        if !store.report.read_only || store.node.halted().is_some() {
            if store.was_forced() && dropped.is_empty() && !store.report.is_witnessed {
                terminal::notice(
                    "no witness confirms that these drives are current. If the server has ever run without them, the changes since \
                     then are missing",
                );
            }
            return Ok(store);
        }
        let missing: BTreeSet<DriveId> = store.report.missing.iter().copied().collect();
        if missing.is_subset(&attempt.directives.declared_lost) {
            return Ok(store);
        }
        let is_witnessed = store.report.is_witnessed && witness.is_independent();
        let reason = match obstacle(env, &store, locked, policy, is_witnessed).await {
            Ok(Some(reason)) => Some(reason),
            Ok(None) if vote_error.is_some() => vote_error.take().map(ReadOnlyReason::VoteFailed),
            Ok(None) if missing.is_subset(&policy.previous_run.given_up) => None,
            Ok(None) if !is_witnessed => Some(ReadOnlyReason::NoWitness),
            Ok(None) => (!auto_heal).then_some(ReadOnlyReason::AutoHealOff),
            Err(error) => return store.stop().await.and(Err(error)),
        };
        if let Some(reason) = reason {
            locked.set_read_only(ReadOnlyMode { missing, reason, given_up: CancellationToken::new() });
            return Ok(store);
        }
        terminal::notice(format_args!("the remaining drives are current; continuing without {}", id_list(&missing)));
        locked.unneeded.clone_from(&missing);
        locked.exclude(&store.failed_at_start);
        store.stop().await?;
        dropped.extend(missing);
    }
}

/// Why dropping the missing drives of a read-only log could lose something. Fails if it must not even be read.
async fn obstacle(
    env: &Environment,
    store: &MetadataStore,
    locked: &LockedDrives,
    policy: &StartPolicy,
    is_witnessed: bool,
) -> anyhow::Result<Option<ReadOnlyReason>> {
    let missing = &store.report.missing;
    let is_full = |drive: &DriveId| {
        store.failed_at_start.iter().any(|failure| failure.drive == *drive && failure.is_full())
            || locked.unusable().iter().any(|dir| dir.drive == Some(*drive) && dir.reason.is_full())
    };
    if missing.iter().all(is_full) {
        return Ok(Some(ReadOnlyReason::Full));
    }
    // A read-only client has no session to close.
    let client = store.node.client(SessionKind::Gateway).await?;
    let view = client.read().await?;
    if !is_witnessed && policy.previous_run.epoch != Some(store.report.epoch.id) {
        let doubt = if store.report.is_torn {
            "the end of the operation log on the others was damaged. A power failure during a write causes that, but so does a disk \
             that has lost acknowledged writes"
        } else {
            "the server may have continued on them. The witness in the state directory cannot rule that out: it is missing, outdated \
             or a copy, or shares a disk with a drive"
        };
        return Err(MayBeStale { doubt, missing: id_list(missing), last_change: client.applied_time() }.into());
    }
    if missing.iter().any(is_full) {
        return Ok(Some(ReadOnlyReason::Full));
    }
    refuse_if_left_behind(env, &view, locked, missing)?;
    let stripes = stripes_needing(&view, &missing.iter().copied().collect(), |drive| locked.has(drive))?;
    Ok((stripes > 0).then_some(ReadOnlyReason::Unreadable { stripes }))
}

/// Fails if the listed drives were moved or copied, and a missing one is intact at its old path.
fn refuse_if_left_behind(
    env: &Environment,
    rows: &impl RowSource,
    locked: &LockedDrives,
    missing: &[DriveId],
) -> anyhow::Result<()> {
    let drives = drive_states(rows)?;
    if locked.dirs().iter().any(|dir| drives.get(&dir.identity().drive).is_some_and(|row| row.label == label(dir))) {
        return Ok(());
    }
    let is_listed = |drive: DriveId| locked.has(drive) || locked.unusable().iter().any(|dir| dir.drive == Some(drive));
    for (drive, row) in drives.iter().filter(|(drive, _)| missing.contains(drive) && !is_listed(**drive)) {
        anyhow::ensure!(
            remembered::identity(&*env.files, Path::new(&row.label)).is_none_or(|found| found.drive != *drive),
            "{} is intact but not listed, and the other drives were moved or copied. If they were moved, list it too. To give it \
             up, start with --without {}",
            row.label,
            id_list(missing)
        );
    }
    Ok(())
}

/// The failed drives that do not prevent the start: those that the log has dropped, if no stripe needs them, and those that a
/// read-only server on current drives is waiting for.
///
/// This follows from the log's drive set, so that a start also completes the work of one that crashed after forcing its epoch.
pub(crate) async fn dispensable_drives(
    store: &MetadataStore,
    client: &Client,
    locked: &LockedDrives,
) -> anyhow::Result<BTreeSet<DriveId>> {
    if store.report.read_only {
        return Ok(locked
            .read_only()
            .filter(|mode| mode.reason != ReadOnlyReason::Full)
            .map(|mode| mode.missing.clone())
            .unwrap_or_default());
    }
    let view = client.read().await?;
    let log_drives = &store.report.epoch.quorum.drive_set;
    let is_reduced = log_drives.len() <= usize::from(parity(&view)?) || store.was_forced();
    if !is_reduced || !log_drives.iter().all(|drive| locked.has(*drive)) || RecoveryRow::unfinished(&view)?.is_some() {
        return Ok(BTreeSet::new());
    }
    let mut drives = drive_states(&view)?;
    drives.retain(|drive, row| matches!(row.state, DriveState::Active | DriveState::Draining) && !locked.has(*drive));
    let failed: BTreeSet<DriveId> = drives.into_keys().collect();
    let is_unneeded =
        failed.is_subset(&locked.unneeded) || stripes_needing(&view, &failed, |drive| locked.has(drive))? == 0;
    Ok(if is_unneeded { failed } else { BTreeSet::new() })
}

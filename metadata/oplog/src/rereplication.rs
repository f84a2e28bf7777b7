//! Background tasks of a running log: re-replication of groups after a drive fails, and a periodic check of each drive.
//! The check is needed because syncing a deleted file still succeeds.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_journal::{JournalError, JournalHandle};
use tokio::sync::{Notify, oneshot};

use crate::group::GroupNumber;
use crate::oplog::{Shared, apply_effects};
use crate::pipeline::{CopyTask, Effects};
use crate::read::read_stored;
use crate::rewrite;
use crate::start::epoch_append;

/// The most groups and bytes that are copied before waiting for their syncs.
pub(crate) const BATCH_GROUPS: usize = 64;
const BATCH_BYTES_MAX: usize = 8 << 20;

const DRIVE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The check interval while a drive's damaged segments are being replaced (see `rewrite`). It is short because each check removes
/// only one segment, and a shutdown may be waiting for the rewrite.
const REWRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The retry delay for a group without a readable copy. `SLOW_TARGET_INTERVAL` applies if all possible targets are slow.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const SLOW_TARGET_INTERVAL: Duration = Duration::from_secs(2);

/// A group counts as unreadable only after its reads have failed for this long. The log is then purged past that group, because
/// it could not restart otherwise, and a purge cannot be undone.
const TRANSIENT_ERROR_TIME: Duration = Duration::from_secs(3);

/// Copies under-replicated groups until each is on r healthy drives, then waits for a notification.
pub(crate) async fn rereplicate(log: Weak<Shared>, under_replicated: Arc<Notify>) {
    let mut after = GroupNumber::ZERO;
    let mut copied_before = 0;
    loop {
        let Some(shared) = log.upgrade() else { return };
        let batch = shared.pipeline().next_under_replicated(after, BATCH_GROUPS, shared.clock().elapsed());
        if batch.is_empty() {
            let copied = shared.pipeline().counters.copied;
            after = GroupNumber::ZERO;
            let has_failed = !shared.pipeline().next_under_replicated(after, 1, shared.clock().elapsed()).is_empty();
            let is_pending = shared.pipeline().under_replicated > 0;
            let interval = if has_failed { RETRY_INTERVAL } else { SLOW_TARGET_INTERVAL };
            drop(shared);
            // Wait only if this pass copied nothing. A pass adds one copy per group, so several failed drives need several
            // passes.
            if copied == std::mem::replace(&mut copied_before, copied) {
                tokio::select! {
                    biased;
                    () = under_replicated.notified() => {}
                    () = tokio::time::sleep(interval), if is_pending => {}
                }
            }
        } else {
            after = copy(&shared, batch).await;
        }
    }
}

/// Copies a batch of groups and returns the number of the last one attempted.
pub(crate) async fn copy(shared: &Arc<Shared>, batch: Vec<CopyTask>) -> GroupNumber {
    let mut last = GroupNumber::ZERO;
    let mut completions = Vec::new();
    let mut bytes = 0;
    let mut has_waited = false;
    for task in batch {
        if bytes >= BATCH_BYTES_MAX {
            break;
        }
        let CopyTask { name, locations, target } = task;
        // Advance even if the copy fails, so that the next round makes progress.
        last = name.number;
        let mut read = read_stored(shared, name, &locations).await;
        if read.is_err() && !std::mem::replace(&mut has_waited, true) {
            tokio::time::sleep(TRANSIENT_ERROR_TIME).await;
            read = read_stored(shared, name, &locations).await;
        }
        let group = match read {
            Ok(group) => group,
            Err(_) if !shared.pipeline().is_retained(name.number) => continue,
            Err(error) => {
                tracing::error!(%error, "cannot re-replicate an operation log group: no readable copy");
                shared.pipeline().unreadable = Some(name.number);
                shared.found_unreadable.notify_one();
                shared.idle().wake();
                continue;
            }
        };
        bytes += group.body.len() + group.head_bytes.len();
        let open_drive = shared.drive(target);
        let Some(handle) = open_drive.handle() else { continue };
        let (done, completion) = oneshot::channel();
        let shared_handle = shared.clone();
        let now = shared.clock().elapsed();
        shared.pipeline().on_copy_submitted(target, name.number, now);
        let submitted = handle.submit(group.to_append(), move |result| {
            let mut effects = Effects::default();
            shared_handle.pipeline().on_copied(target, name, result, shared_handle.clock().elapsed(), &mut effects);
            apply_effects(&shared_handle, effects);
            // The receiver may have timed out.
            done.send(()).ok();
        });
        if let Err(error) = submitted {
            let mut effects = Effects::default();
            shared.pipeline().on_copied(target, name, Err(Arc::new(error)), now, &mut effects);
            apply_effects(shared, effects);
        } else {
            completions.push((target, completion));
        }
    }
    let targets: BTreeSet<usize> = completions.iter().map(|(target, _)| *target).collect();
    let all = async {
        for (_, completion) in completions {
            // The sender is dropped if the journal has stopped, in which case the drive was already excluded.
            completion.await.ok();
        }
    };
    if tokio::time::timeout(shared.timeouts().drive, all).await.is_err() {
        tracing::warn!(?targets, "timed out re-replicating the operation log");
    }
    last
}

/// Periodically checks that a drive's files still exist, and whether a drive that was full has space again. It also
/// advances the drive's rewrite.
pub(crate) async fn monitor_drive(log: Weak<Shared>, drive: usize) {
    let Some(idle) = log.upgrade().map(|shared| shared.idle()) else { return };
    let mut last_progress = 0;
    loop {
        let is_rewriting = log.upgrade().is_some_and(|shared| {
            let pipeline = shared.pipeline();
            let progress = pipeline.counters.copied + pipeline.counters.damaged;
            std::mem::replace(&mut last_progress, progress) != progress && pipeline.rewrite_of(drive).is_some()
        });
        idle.sleep(if is_rewriting { REWRITE_INTERVAL } else { DRIVE_CHECK_INTERVAL }).await;
        let Some(handle) = log.upgrade().and_then(|shared| shared.drive(drive).handle().cloned()) else { return };
        let checked = handle.check().await;
        let Some(shared) = log.upgrade() else { return };
        match checked {
            Ok(()) => {
                restore_if_writable(&shared, drive, &handle).await;
                rewrite::advance(&shared, drive, &handle).await;
            }
            Err(error) => match &*error {
                JournalError::Closed => return,
                JournalError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                    let mut effects = Effects::default();
                    shared.pipeline().exclude_drive(drive, error, shared.clock().elapsed(), &mut effects);
                    apply_effects(&shared, effects);
                }
                // Other errors, including a full disk, are detected by the next write.
                _ => {}
            },
        }
    }
}

/// Restores a drive that was full or hung. It must first store the current epoch record, which may have changed meanwhile.
async fn restore_if_writable(shared: &Arc<Shared>, drive: usize, handle: &JournalHandle) {
    let epoch = {
        let pipeline = shared.pipeline();
        if !pipeline.retried.contains(&drive) {
            return;
        }
        pipeline.epoch.clone()
    };
    let mut effects = Effects::default();
    match handle.append(epoch_append(&epoch)).await {
        Ok(location) => shared.pipeline().restore_drive(drive, epoch.id, location, &mut effects),
        Err(error) => tracing::debug!(drive, %error, "the drive is still not writable"),
    }
    apply_effects(shared, effects);
}

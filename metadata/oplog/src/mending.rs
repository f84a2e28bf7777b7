//! Background tasks of a running log: re-replication of groups after a drive fails, and a periodic check of each drive.
//! The check is needed because syncing a deleted file still succeeds.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_journal::{JournalError, JournalHandle};
use tokio::sync::{Notify, oneshot};

use crate::group::GroupNumber;
use crate::oplog::{Shared, carry_out};
use crate::pipeline::{Effects, Short};
use crate::reading::read_stored;
use crate::start::epoch_append;

/// The most groups and bytes that are copied before waiting for their syncs.
pub(crate) const BATCH_GROUPS: usize = 64;
const BATCH_BYTES_MAX: usize = 8 << 20;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Copies under-replicated groups until each is on r healthy drives, then waits for a notification.
pub(crate) async fn keep_copies(log: Weak<Shared>, short: Arc<Notify>) {
    let mut behind = GroupNumber::ZERO;
    loop {
        let Some(shared) = log.upgrade() else { return };
        let batch = shared.pipeline().next_short(behind, BATCH_GROUPS, shared.clock().elapsed());
        if batch.is_empty() {
            drop(shared);
            behind = GroupNumber::ZERO;
            short.notified().await;
        } else {
            // A group that cannot be copied is skipped until a drive fails or returns.
            behind = copy(&shared, batch).await;
        }
    }
}

/// Copies a batch of groups and returns the number of the last one attempted.
pub(crate) async fn copy(shared: &Arc<Shared>, batch: Vec<Short>) -> GroupNumber {
    let mut last = GroupNumber::ZERO;
    let mut answers = Vec::new();
    let mut bytes = 0;
    for short in batch {
        if bytes >= BATCH_BYTES_MAX {
            break;
        }
        let Short { name, places, target } = short;
        // Advance even if the copy fails, so that the next round makes progress.
        last = name.number;
        let group = match read_stored(shared, name, &places).await {
            Ok(group) => group,
            Err(error) => {
                tracing::error!(%error, "cannot re-replicate an operation log group: no readable copy");
                continue;
            }
        };
        bytes += group.body.len() + group.head_bytes.len();
        let running = shared.drive(target);
        let Some(handle) = running.handle() else { continue };
        let (done, answer) = oneshot::channel();
        let called = shared.clone();
        let now = shared.clock().elapsed();
        shared.pipeline().copying(target, name.number, now);
        let submitted = handle.submit(group.to_append(), move |result| {
            let mut effects = Effects::default();
            called.pipeline().copied(target, name, result, called.clock().elapsed(), &mut effects);
            carry_out(&called, effects);
            // The receiver may have timed out.
            done.send(()).ok();
        });
        if let Err(error) = submitted {
            let mut effects = Effects::default();
            shared.pipeline().copied(target, name, Err(Arc::new(error)), now, &mut effects);
            carry_out(shared, effects);
        } else {
            answers.push((target, answer));
        }
    }
    let targets: BTreeSet<usize> = answers.iter().map(|(target, _)| *target).collect();
    let all = async {
        for (_, answer) in answers {
            // The sender is dropped if the journal has stopped, in which case the drive was already excluded.
            answer.await.ok();
        }
    };
    if tokio::time::timeout(shared.patience().given_up, all).await.is_err() {
        tracing::warn!(?targets, "timed out re-replicating the operation log");
    }
    last
}

/// Periodically checks that a drive's files still exist, and whether a drive that was full has space again.
pub(crate) async fn look_after(log: Weak<Shared>, drive: usize) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let Some(handle) = log.upgrade().and_then(|shared| shared.drive(drive).handle().cloned()) else { return };
        let checked = handle.check().await;
        let Some(shared) = log.upgrade() else { return };
        match checked {
            Ok(()) => take_back(&shared, drive, &handle).await,
            Err(error) => match &*error {
                JournalError::Closed => return,
                JournalError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                    let mut effects = Effects::default();
                    shared.pipeline().leave(drive, error, shared.clock().elapsed(), &mut effects);
                    carry_out(&shared, effects);
                }
                // Other errors, including a full disk, are detected by the next write.
                _ => {}
            },
        }
    }
}

/// Restores a drive that was full. It must first store the current epoch record, which may have changed meanwhile.
async fn take_back(shared: &Arc<Shared>, drive: usize, handle: &JournalHandle) {
    let epoch = {
        let pipeline = shared.pipeline();
        if !pipeline.full.contains(&drive) {
            return;
        }
        pipeline.epoch.clone()
    };
    let mut effects = Effects::default();
    match handle.append(epoch_append(&epoch)).await {
        Ok(place) => shared.pipeline().has_room_again(drive, epoch.id, place, &mut effects),
        Err(error) => tracing::debug!(drive, %error, "the drive is still not writable"),
    }
    carry_out(shared, effects);
}

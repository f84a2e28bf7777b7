//! Replaces the segments of a drive on which records may have been lost without a trace. A start counts such a drive as missing, for as
//! long as the damaged segment exists.
//!
//! ```text
//! start a segment -> store the epoch record -> for each older segment: re-replicate its groups -> remove it
//! ```
//!
//! A segment is removed only while every group has r copies elsewhere, so the drive lacks nothing that a start could need from it.
//! After a crash, the damaged segment either remains, and the rewrite begins again, or is no longer needed.

use std::sync::Arc;

use cairn_journal::{JournalError, JournalHandle, SharedResult};

use crate::oplog::{Shared, apply_effects};
use crate::pipeline::Effects;
use crate::segments::Rewrite;
use crate::start::epoch_append;

/// Continues a rewrite, if there is one, until it must wait for re-replication.
pub(crate) async fn advance(shared: &Arc<Shared>, drive: usize, handle: &JournalHandle) {
    if shared.pipeline().rewrite_of(drive).is_none() {
        return;
    }
    shared.idle().wake();
    // The lock blocks epoch changes. The steps therefore have a timeout, so that a hung drive cannot long delay the change that
    // removes it.
    let _reclaims = shared.reclaim_lock.lock().await;
    let steps = async {
        while step(shared, drive, handle).await? {}
        Ok(())
    };
    let Ok(Err(error)): Result<SharedResult<()>, _> = tokio::time::timeout(shared.timeouts().drive, steps).await else {
        return;
    };
    if handle.poisoned().is_some() {
        let mut effects = Effects::default();
        shared.pipeline().exclude_drive(drive, error, shared.clock().elapsed(), &mut effects);
        apply_effects(shared, effects);
    } else if !matches!(*error, JournalError::Full { .. } | JournalError::Closed) {
        tracing::warn!(drive = %shared.drive(drive).id, %error, "cannot replace a damaged segment of the operation log");
    }
}

/// Returns whether the next step can follow at once.
async fn step(shared: &Arc<Shared>, drive: usize, handle: &JournalHandle) -> SharedResult<bool> {
    let rewrite = shared.pipeline().rewrite_of(drive);
    match rewrite {
        None => return Ok(false),
        Some(Rewrite::Wanted) => {
            let epoch = shared.pipeline().epoch.clone();
            handle.start_segment().await?;
            let first_new = handle.append(epoch_append(&epoch)).await?.segment;
            let segments = &mut shared.pipeline().segments[drive];
            segments.record_epoch(first_new);
            segments.rewrite = Some(Rewrite::Below(first_new));
        }
        Some(Rewrite::Below(first_new)) => {
            // Replace one segment at a time, to bound the extra space that the rewrite needs.
            let oldest = handle.reader().segments().into_iter().find(|segment| *segment < first_new);
            let end = oldest.map_or(first_new, |oldest| oldest + 1);
            let mut effects = Effects::default();
            let is_vacant = shared.pipeline().vacate(drive, end, &mut effects);
            apply_effects(shared, effects);
            if !is_vacant {
                return Ok(false);
            }
            handle.remove_segments_below(end).await?;
            let segments = &mut shared.pipeline().segments[drive];
            segments.highest = segments.highest.split_off(&end);
            // Clear only this rewrite, because the scrub may have requested another in the meantime.
            segments.rewrite.take_if(|now| *now == Rewrite::Below(end));
        }
    }
    Ok(true)
}

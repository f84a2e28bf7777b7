//! The audit: recounts the ledgers from the rows, and compares the rows with the chunks on the drives (invariant 11).
//!
//! An audit reads one view while writes continue. It works in steps of a few milliseconds and pauses after each, so it uses at most
//! half a core. Only an audit that compares the drives holds back garbage collection, until it ends.

pub mod inventory;

use std::time::Duration;

use cairn_core::{Clock, Drives, MonotonicTime};
use cairn_metadata::{Client, View};
use cairn_state_machine::RowError;
use cairn_state_machine::audit::{Audit, AuditReport};
use cairn_state_machine::rows::topology::DriveState;

use self::inventory::Comparer;
pub use self::inventory::Comparison;
use crate::error::RepairError;
use crate::scan::drive_states;

const STEP_ROWS: usize = 4096;

/// Limits the pause after a step. On a busy machine a step takes long because it waits, not because it uses the CPU.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Recounts the ledgers. Calls `progress` with the number of rows read so far.
pub async fn count(view: &View, clock: &dyn Clock, progress: &(dyn Fn(u64) + Sync)) -> Result<AuditReport, RowError> {
    let mut audit = Audit::default();
    loop {
        let (started, rows) = (clock.elapsed(), view.clone());
        // Reading rows may block on files.
        let step = tokio::task::spawn_blocking(move || {
            let finished = audit.step(&rows, STEP_ROWS);
            (audit, finished)
        });
        let finished;
        (audit, finished) = step.await.map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(canceled) => RowError::Storage(Box::new(canceled)),
        })?;
        if finished? {
            return Ok(audit.finish());
        }
        progress(audit.rows());
        pause(clock, started).await;
    }
}

/// Compares the view with the drives in use. Calls `progress` with the number of stripes compared so far.
pub async fn compare(
    client: &Client,
    view: &View,
    drives: &Drives,
    clock: &dyn Clock,
    progress: &(dyn Fn(u64) + Sync),
) -> Result<Comparison, RepairError> {
    let mut in_use = drive_states(view)?;
    in_use.retain(|_, row| matches!(row.state, DriveState::Active | DriveState::Draining));
    let (mut comparer, mut compared) = (Comparer::new(view, drives, in_use.into_keys())?, 0);
    loop {
        let started = clock.elapsed();
        let (stripes, more) = comparer.step(view).await?;
        compared += stripes as u64;
        progress(compared);
        if !more {
            return Ok(comparer.finish(&client.read().await?)?);
        }
        pause(clock, started).await;
    }
}

/// Sleeps for as long as the step took.
async fn pause(clock: &dyn Clock, step_started: MonotonicTime) {
    tokio::time::sleep(clock.elapsed().since(step_started).min(PAUSE_MAX)).await;
}

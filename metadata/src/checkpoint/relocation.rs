//! Refills the disposable copies of the runs, and empties the directories that runs have been moved away from.
//!
//! This is a separate task, so that a slow or failing cache device or former drive holds up neither flushes nor compactions.

use std::sync::Arc;
use std::time::Duration;

use super::{CheckpointError, RunStore};

const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the node is closed or fails.
pub(crate) async fn run(store: Arc<RunStore>) {
    while let Ok(has_more) = step(&store).await {
        tokio::select! {
            biased;
            () = store.stopping.cancelled() => return,
            () = tokio::time::sleep(Duration::from_millis(1)), if has_more => {}
            () = store.config.idle.sleep(INTERVAL), if !has_more => {}
        }
    }
}

/// Returns whether more disposable copies can be written immediately.
async fn step(store: &RunStore) -> Result<bool, CheckpointError> {
    if store.has_former_runs().await {
        let _guard = store.lock_checkpoint().await?;
        let (rows, locations) = (store.rows.clone(), store.locations.borrow().clone());
        store.blocking(move || rows.vacate(&locations.former, locations.copies, &locations.directories)).await;
    }
    let rows = store.rows.clone();
    Ok(store.rows.has_cache() && store.blocking(move || rows.refill_cache()).await)
}

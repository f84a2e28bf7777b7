//! The job that keeps every file of the backup under Object Lock for at least the configured time ahead.
//!
//! If that time is T, a file is locked for 1.5 T when it is written or renewed. A renewal pass begins when some files may have
//! only 1.1 T left, and renews those with less than 1.3 T. All dates come from the backup server's clock, because a lock that a
//! wrong clock made too long cannot be shortened.

use std::sync::Arc;

use cairn_backup::{BackupError, pack_name};
use cairn_core::WallTime;
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_state_machine::operation::PackChange;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use futures::{StreamExt, stream};

use crate::copies::Copies;
use crate::listing::REQUESTS_IN_FLIGHT;
use crate::transfer::{Offsite, while_allowed};

/// After this many failures in one batch of files, assume that the whole location is failing, and skip the rest of the batch.
const FAILURES_MAX: usize = 64;

pub(crate) struct LockRenewal(pub Arc<Offsite>);

impl Job for LockRenewal {
    type Cursor = ();

    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, (): &mut ()) -> Result<Step, JobError> {
        let is_locked = BackupRow::of(&self.0.client().read_stale(), BackupTarget::External)?.is_locked();
        let Some(copies) = (if is_locked { self.0.open()? } else { None }) else { return Ok(Step::Idle) };
        // Wait until the metadata backup has run with the new settings. A run that began earlier may still write unlocked files.
        if !copies.has_shipped(copies.backup.configured) && copies.is_being_written() {
            return Ok(Step::Idle);
        }
        let now = copies.repository.time().await?;
        let tenths_ahead =
            |tenths: u64| WallTime(now.0 + copies.backup.options().lock_seconds.unwrap_or(0) * 100 * tenths);
        if self.0.ledger()?.locked_until >= Some(tenths_ahead(11)) {
            return Ok(Step::Idle);
        }
        while_allowed(cx, renew_all(&copies, tenths_ahead(13))).await?;
        Ok(Step::Idle)
    }

    async fn wait(&mut self) {
        self.0.client().idle().sleep(self.0.interval).await;
    }
}

/// Renews the locks on all files. If one fails, the others are still renewed.
async fn renew_all(copies: &Copies, until: WallTime) -> Result<(), BackupError> {
    let mut first_error = renew(copies, copies.repository.lockable_files().await?, until).await.err();
    let mut packs = copies.next_packs(&[]).await?;
    while !packs.is_empty() {
        let names = packs.iter().map(|pack| pack_name(&pack.file)).collect();
        if let Err(error) = renew(copies, names, until).await {
            first_error.get_or_insert(error);
        }
        packs = copies.next_packs(&packs).await?;
    }
    if let Some(error) = first_error {
        return Err(error);
    }
    copies.commit(vec![PackChange::SetLockedUntil(until)]).await
}

async fn renew(copies: &Copies, names: Vec<String>, until: WallTime) -> Result<(), BackupError> {
    let renew = |name: String| async move { copies.repository.renew_lock(&name, until).await };
    let errors = stream::iter(names)
        .map(renew)
        .buffered(REQUESTS_IN_FLIGHT)
        .filter_map(|result| std::future::ready(result.err()));
    let mut failures: Vec<_> = errors.take(FAILURES_MAX).collect().await;
    match failures.pop() {
        Some(last_error) => Err(last_error),
        None => Ok(()),
    }
}

//! Counts objects and bytes by health, per bucket and in total. The count runs after each scan that finds something
//! unavailable; otherwise everything is intact and the ledger has the totals. It is not repeated while its result cannot have
//! changed, and only rarely while the same drives are unresponsive and everything is readable.
//!
//! A count works in steps of a few milliseconds with equal pauses between them. Each step has its own view, so the count
//! does not hold back garbage collection, and a version that is replaced meanwhile may be counted twice.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{BucketId, Clock, LogIndex, WallTime};
use cairn_metadata::Client;
use cairn_metadata::query::StoredAs;
use cairn_state_machine::rows::recovery::RecoveryRow;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::walk::{VersionWalk, VisitedVersion};
use super::{Health, Unavailable};
use crate::error::RepairError;
use crate::status::StatusTracker;

/// Row lookups per step: a few milliseconds.
const STEP_LOOKUPS: usize = 512;

/// Maximum pause after a step. On a busy machine, a step's duration overstates its cost.
const STEP_PAUSE_MAX: Duration = Duration::from_millis(50);

/// The pause between counts, as a multiple of the last count's duration.
const BACKOFF_FACTOR: u32 = 4;

/// If the same drives stay unresponsive and all data is readable, client writes cause a recount only after this many milliseconds
/// for each stored version: three hours for a million versions.
const REFRESH_MS_PER_VERSION: u64 = 10;

/// Totals for a set of object versions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    /// Current versions that are objects.
    pub objects: u64,
    /// All versions, including delete markers.
    pub versions: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    /// With full redundancy.
    pub intact: Count,
    /// Degraded, by the number of further losses tolerated.
    pub by_margin: BTreeMap<u8, Count>,
    /// Unreadable until drives respond again.
    pub unreachable: Count,
    pub lost: Count,
}

impl Tally {
    pub fn add(&mut self, version: &VisitedVersion<'_>) {
        let count = match version.health {
            // Do not count intact versions that exist only in history. The ledgers omit them too, and this total must match the
            // ledgers, which are shown instead of it while nothing is unavailable.
            Health::Intact if matches!(version.stored_as, StoredAs::Removed(_)) => return,
            Health::Intact => &mut self.intact,
            Health::Degraded(margin) => self.by_margin.entry(margin).or_default(),
            Health::Unreachable => &mut self.unreachable,
            Health::Lost => &mut self.lost,
        };
        count.objects += u64::from(version.stored_as == StoredAs::Newest && version.version.object().is_some());
        count.versions += 1;
        count.bytes = count.bytes.saturating_add(version.bytes);
    }

    fn readable_versions(&self) -> u64 {
        self.intact.versions + self.by_margin.values().map(|count| count.versions).sum::<u64>()
    }

    /// Whether any version lacks full redundancy.
    pub fn is_degraded(&self) -> bool {
        !self.by_margin.is_empty() || self.unreachable.versions + self.lost.versions > 0
    }
}

/// The health of all versions, counted at or after a log index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthReport {
    pub as_of_index: LogIndex,
    pub as_of: WallTime,
    /// Whether the degraded counts are lower bounds, because too many chunks were missing to record them all.
    pub is_lower_bound: bool,
    pub total: Tally,
    /// The totals of each non-empty bucket.
    pub buckets: BTreeMap<BucketId, Tally>,
}

/// Runs a count after each scan that finds something unavailable, until the daemon stops.
pub(crate) async fn count_after_scans(
    client: Client,
    status: StatusTracker,
    clock: Arc<dyn Clock>,
    stop: CancellationToken,
) {
    let mut unavailable = status.watch_unavailable();
    let mut last_count = None::<(Arc<Unavailable>, Instant)>;
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = unavailable.changed() => if changed.is_err() { return },
        }
        let current = unavailable.borrow_and_update().clone();
        let same_causes = last_count.as_ref().filter(|(counted, _)| *counted == current);
        if current.is_empty() || same_causes.is_some_and(|(_, at)| can_keep_report(&client, &status, at.elapsed())) {
            continue;
        }
        let started = clock.elapsed();
        match count(&client, &current, &*clock, &stop).await {
            Ok(Some(report)) => {
                status.publish_health_report(report);
                last_count = Some((current, Instant::now()));
            }
            Ok(None) => return,
            Err(error) => {
                // The next scan triggers another count.
                tracing::warn!(error = &error as &dyn std::error::Error, "cannot count degraded objects");
                status.record_failure(&error);
            }
        }
        let pause = clock.elapsed().since(started) * BACKOFF_FACTOR;
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Whether a recount can be skipped. Call it only if the same drives and chunks are unavailable as at the last count.
fn can_keep_report(client: &Client, status: &StatusTracker, age: Duration) -> bool {
    let Some(report) = status.health_report() else { return false };
    // Always recount during a recovery, which waits for a count made after it adopted chunks. Also recount if the rows are
    // unreadable, so that the error is reported.
    if !matches!(RecoveryRow::unfinished(&client.read_stale()), Ok(None)) {
        return false;
    }
    let found = status.redundancy();
    let is_urgent = found.positions_missing + found.stripes_unreachable + report.total.unreachable.versions > 0;
    let refresh = Duration::from_millis(report.total.readable_versions().saturating_mul(REFRESH_MS_PER_VERSION));
    client.last_change() <= report.as_of_index || (!is_urgent && age < refresh)
}

/// Runs one count. Returns `None` if the daemon is stopping.
async fn count(
    client: &Client,
    unavailable: &Unavailable,
    clock: &dyn Clock,
    stop: &CancellationToken,
) -> Result<Option<HealthReport>, RepairError> {
    let mut report = HealthReport {
        as_of_index: client.read().await?.index(),
        is_lower_bound: unavailable.is_truncated(),
        ..HealthReport::default()
    };
    let mut walk = VersionWalk::new(None);
    loop {
        let step = clock.elapsed();
        let finished = walk.step(&client.read_stale(), unavailable, STEP_LOOKUPS, &mut |seen| {
            report.total.add(&seen);
            report.buckets.entry(seen.bucket).or_default().add(&seen);
            ControlFlow::Continue(())
        })?;
        if finished {
            report.as_of = clock.wall();
            return Ok(Some(report));
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return Ok(None),
            () = tokio::time::sleep(clock.elapsed().since(step).min(STEP_PAUSE_MAX)) => {}
        }
    }
}

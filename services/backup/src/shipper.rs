//! Keeps the backups up to date. One task per target runs on every node with the repair role, and acts while that node is the
//! repair leader. All its progress is in the store's listing and in the target's row, so any node can take over.
//!
//! ```text
//! each round: check the owner -> ship new entries -> upload a base, if due -> report, which moves the hold -> delete obsolete files
//! ```
//!
//! The **hold** is a log index that keeps garbage collection from deleting chunks that a restore may need. It advances only after
//! the backup files that make those chunks unnecessary have been read back. A failing backup never affects writes: its hold is
//! released if drives are low on space.

mod round;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::units::MIB;
use cairn_core::{ClusterId, Entropy, Geometry, LogIndex, WallTime};
use cairn_jobs::{Context, Jobs, Runner, Step, catalog};
use cairn_metadata::{Client, MetadataNode};
use cairn_placement::StripePlacer;
use cairn_state_machine::operation::BackupChange;
use cairn_state_machine::rows::backup::{
    BackupDestination, BackupFailure, BackupFailureKind, BackupProgress, BackupRow, BackupTarget,
};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::session::{Lease, LeaseRow};
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base_source::BackupPeers;
use crate::error::BackupError;
use crate::name::{ClaimName, FileName, RivalName, Timeline};
use crate::owner::current_timeline;
use crate::repository::Repository;
use crate::store::{DriveStore, RedundancyScan};
use round::{Listing, Round};

/// How often the settings are checked, so that a backup starts promptly once it is enabled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const LOW_SPACE_ROUND_MAX: Duration = Duration::from_secs(10);

/// How long a node that is shutting down spends on shipping its last entries.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_secs(1);

/// How long garbage collection waits for a failing backup on the drives. This limit does not apply to the external backup, which
/// must keep its restore window.
pub const DRIVES_HOLD_LIMIT: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Copy)]
pub struct BackupConfig {
    /// The time between two rounds.
    pub interval: Duration,
    /// The target size of a backup file that holds a piece of a run or a segment of the log.
    pub file_bytes: usize,
    /// A new base is due when this many bytes of log, or this many segments, follow the newest base.
    pub base_after_bytes: u64,
    pub base_after_segments: usize,
}

impl Default for BackupConfig {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(10),
            file_bytes: 4 << 20,
            base_after_bytes: 256 * MIB,
            base_after_segments: 512,
        }
    }
}

/// Decrypts the secrets of a destination and opens it, without any I/O.
pub type OpenExternal = Arc<dyn Fn(&BackupDestination) -> Result<Repository, BackupError> + Send + Sync>;

#[derive(Clone)]
pub struct BackupDeps {
    pub jobs: Jobs,
    pub node: MetadataNode,
    /// The placer's metadata client must use the session of this node's repair daemon.
    pub stripes: Arc<StripePlacer>,
    pub entropy: Arc<dyn Entropy>,
    pub cluster: ClusterId,
    pub cluster_secret: [u8; 32],
    pub open_external: OpenExternal,
    /// `None` on a standalone server.
    pub peers: Option<Arc<dyn BackupPeers>>,
}

cairn_core::opaque_debug!(BackupDeps, cluster);

#[derive(Debug)]
pub struct BackupDaemon {
    runner: Runner,
}

impl BackupDaemon {
    pub fn start(deps: &BackupDeps, config: BackupConfig) -> Self {
        Self::start_with_scan(deps, config, None)
    }

    /// Starts one backup task per target. The task for the backup on the drives also replaces the files that `scan` finds lost.
    pub fn start_with_scan(deps: &BackupDeps, config: BackupConfig, scan: Option<&Arc<dyn RedundancyScan>>) -> Self {
        let runner = cairn_metadata_jobs::runner(&deps.jobs, &deps.stripes.client);
        for target in BackupTarget::ALL {
            let cx = runner.register(match target {
                BackupTarget::Drives => catalog::DRIVE_BACKUP,
                BackupTarget::External => catalog::EXTERNAL_BACKUP,
            });
            let scan = scan.filter(|_| target == BackupTarget::Drives).cloned();
            let deps = deps.clone();
            let stop = runner.stop_token();
            runner.supervise(cx.clone(), cx, move |cx| {
                Shipper {
                    cx,
                    deps: deps.clone(),
                    config,
                    target,
                    scan: scan.clone(),
                    lost: BTreeSet::new(),
                    listing: None,
                    unverified: None,
                    narrowed_to: None,
                    foreign_claim: None,
                    next_survey: Instant::now(),
                }
                .run(stop.clone())
            });
        }
        Self { runner }
    }

    /// Tries briefly to ship the last entries. Call this before the repair daemon ends its session.
    pub async fn stop(self) {
        self.runner.stop().await;
    }
}

struct Shipper {
    cx: Context,
    deps: BackupDeps,
    config: BackupConfig,
    target: BackupTarget,
    /// Reports lost stripes. Set only for the backup on the drives.
    scan: Option<Arc<dyn RedundancyScan>>,
    /// Files in lost stripes. They count as absent, and are deleted once the backup is complete without them.
    lost: BTreeSet<FileName>,
    /// The store's files, cached so that not every round lists them. A failed round discards the listing.
    listing: Option<Listing>,
    /// A file that was written but not read back. It counts as absent, so that it is written again.
    unverified: Option<FileName>,
    /// The geometry of STANDARD when the backup's stripes on the drives were last found to be no wider than it.
    narrowed_to: Option<Geometry>,
    /// When the checkpoints of the other members may be requested again.
    next_survey: Instant,
    /// The newest claim in the location, as of the last round of an unfinished recovery.
    foreign_claim: Option<ClaimName>,
}

/// What one round of shipping needs from the metadata rows.
struct Assignment {
    clock: ClockRow,
    /// The quorum-confirmed time when `clock` was read.
    confirmed: WallTime,
    row: BackupRow,
    copies: CopyLedgerRow,
    timeline: Timeline,
    /// During a recovery no file is deleted and nothing is written to the external backup, because the operator may still want to
    /// restore another point of the old timeline.
    is_recovering: bool,
    /// The generation of the latest recovery, or 0.
    generation: LogIndex,
    /// When that recovery was finished.
    recovered: Option<WallTime>,
}

impl Shipper {
    fn client(&self) -> &Client {
        &self.deps.stripes.client
    }

    async fn run(mut self, stop: CancellationToken) {
        let mut due = Instant::now() + self.config.interval;
        let (mut configured, mut has_tried) = (None, false);
        let idle = self.client().idle().clone();
        while stop.run_until_cancelled(idle.sleep(POLL_INTERVAL.min(self.config.interval))).await.is_some() {
            let settings = match self.assignment(&self.client().read_stale()) {
                Ok(Some(Assignment { row, .. })) => row.destination.map(|_| row.configured),
                Ok(None) => {
                    self.listing = None;
                    self.cx.report(&Step::Idle);
                    continue;
                }
                // Ignore the error here: the next round of shipping reads the rows again, and reports it.
                Err(_) => configured,
            };
            if Instant::now() >= due || settings != configured {
                due = Instant::now() + self.config.interval;
                (configured, has_tried) = (settings, true);
                stop.run_until_cancelled(self.round_or_warn()).await;
            }
        }
        // A server that stops before its first round also ships to the drives, so that `cairn extract` finds its writes there.
        // If the operator has chosen a long interval, that round stays postponed.
        let is_first_round = !has_tried
            && self.config.interval <= BackupConfig::default().interval
            && self.target == BackupTarget::Drives
            && matches!(self.assignment(&self.client().read_stale()), Ok(Some(_)));
        let is_working = self.listing.is_some() || is_first_round;
        if is_working && tokio::time::timeout(LAST_ROUND_TIMEOUT, self.round_or_warn()).await.is_err() {
            tracing::info!(
                backup = self.target.name(),
                "the newest metadata changes were not backed up before the shutdown"
            );
        }
    }

    async fn round_or_warn(&mut self) {
        if let Err(error) = Box::pin(self.round()).await {
            return self.cx.failed(&error);
        }
        // A round returns `Ok` even if the store failed, and records that failure in the row. So check the row.
        match BackupRow::of(&self.client().read_stale(), self.target) {
            Ok(BackupRow { enabled: true, progress: BackupProgress { failure: Some(failure), .. }, .. }) => {
                self.cx.count_failure(&failure.reason);
            }
            Ok(_) => self.cx.report(&Step::Idle),
            Err(error) => self.cx.failed(&error),
        }
    }

    /// `None` unless this node is the repair leader.
    fn assignment(&self, rows: &impl RowSource) -> Result<Option<Assignment>, RowError> {
        if LeaseRow::get(rows, &Lease::Repair)?.is_none_or(|lease| lease.holder != self.client().session()) {
            return Ok(None);
        }
        let row = BackupRow::of(rows, self.target)?;
        let recovery = RecoveryRow::get(rows, &())?;
        Ok(Some(Assignment {
            confirmed: self.client().confirmed_time(),
            clock: ClockRow::read(&self.client().read_stale())?,
            timeline: current_timeline(rows, &row)?,
            copies: CopyLedgerRow::read(rows)?,
            row,
            is_recovering: recovery.as_ref().is_some_and(|recovery| recovery.finished.is_none()),
            generation: recovery.as_ref().map_or(LogIndex(0), |recovery| recovery.generation),
            recovered: recovery.and_then(|recovery| recovery.finished),
        }))
    }

    async fn current_assignment(&self) -> Result<Option<Assignment>, BackupError> {
        let view = self.client().read().await.map_err(BackupError::metadata)?;
        self.assignment(&view).map_err(BackupError::metadata)
    }

    async fn round(&mut self) -> Result<(), BackupError> {
        let listing = self.listing.take();
        let Some(mut assignment) = self.current_assignment().await? else { return Ok(()) };
        let repository = match (self.target, &assignment.row.destination) {
            (BackupTarget::Drives, _) => {
                Ok(Repository::new(Arc::new(DriveStore(self.deps.stripes.clone())), self.deps.cluster, None))
            }
            (BackupTarget::External, Some(destination))
                if !assignment.is_recovering && destination.options().as_of.is_none() =>
            {
                (self.deps.open_external)(destination)
            }
            (BackupTarget::External, Some(destination))
                if assignment.copies.totals.packs > 0 || !assignment.is_recovering =>
            {
                let repository = (self.deps.open_external)(destination);
                self.probe(&mut assignment, repository).await?;
                return self.notice_old_cluster(&assignment).await;
            }
            (BackupTarget::External, _) => return Ok(()),
        };
        if !assignment.row.enabled {
            return if assignment.is_recovering { Ok(()) } else { round::delete_all(&repository?).await };
        }
        if let Some(failure) = &assignment.row.progress.failure
            && assignment.row.progress.is_displaced()
        {
            let progress = self.behind(&assignment.row.progress, BackupFailureKind::Displaced, failure.reason.clone());
            self.report(&mut assignment.row, progress).await?;
            return self.mark_rival(&assignment).await;
        }
        self.lost = if assignment.is_recovering { BTreeSet::new() } else { self.lost_files().await? };
        let has_losses = !self.lost.is_empty();
        // The cached listing may still have the lost files.
        let listing = if has_losses { None } else { listing };
        let client = self.client().clone();
        let shipped = tokio::select! {
            biased;
            shipped = async { Round::begin(self, &mut assignment, repository?, listing).await?.run().await } => shipped,
            () = space_is_needed(&client) => Err(BackupError::LowSpace),
        };
        match shipped {
            Ok(listing) => {
                self.listing = Some(listing);
                if has_losses && let Some(scan) = &self.scan {
                    tracing::warn!("files of the metadata backup on the drives were lost, and have been replaced");
                    scan.request();
                }
                if self.target == BackupTarget::Drives && !assignment.is_recovering {
                    self.follow_standard_geometry().await?;
                }
            }
            Err(error) => self.report_failure(&mut assignment, error).await?,
        }
        Ok(())
    }

    async fn report_failure(&mut self, assignment: &mut Assignment, error: BackupError) -> Result<(), BackupError> {
        if matches!(error, BackupError::Displaced(_)) {
            tracing::error!(%error, "the external backup has stopped");
        } else if assignment.row.progress.failure.is_none() {
            tracing::warn!(backup = self.target.name(), %error, "the metadata backup failed; it will be retried");
        }
        let mut progress = self.behind(&assignment.row.progress, error.failure_kind(), error.to_string());
        if matches!(error, BackupError::Emptied | BackupError::NoLabel | BackupError::Displaced(_))
            && let Some(points) = &mut progress.points
        {
            points.newest_complete = None;
        }
        self.report(&mut assignment.row, progress).await?;
        if assignment.row.progress.is_displaced() {
            // Forget the unverified file instead of deleting it later: the cluster that now owns the location may need it.
            self.unverified = None;
            // The other copy may be this cluster before its disks were reverted. If so, this quarantines the chunks that it
            // wrote.
            self.propose(Operation::SuspectRollback).await?;
            self.mark_rival(assignment).await?;
        }
        Ok(())
    }

    /// Records whether a location that this cluster only reads is reachable, because objects may depend on it.
    async fn probe(
        &self,
        assignment: &mut Assignment,
        repository: Result<Repository, BackupError>,
    ) -> Result<(), BackupError> {
        let before = &assignment.row.progress;
        let error = async { repository?.probe().await }.await.err();
        let unheld = BackupProgress { hold: None, ..before.clone() };
        let failure = match error {
            Some(error) => self.behind(&unheld, error.failure_kind(), error.to_string()).failure,
            None => None,
        };
        let hold = if assignment.is_recovering { before.hold } else { None };
        let progress = BackupProgress { failure, hold, ..before.clone() };
        self.report(&mut assignment.row, progress).await
    }

    /// Detects during a recovery that the cluster that wrote the backup still runs. That cluster would delete the restored
    /// point's packs once the point leaves its restore window.
    async fn notice_old_cluster(&mut self, Assignment { row, .. }: &Assignment) -> Result<(), BackupError> {
        let rows = self.client().read_stale().into_rows_only();
        let may_write =
            row.progress.failure.is_none() && row.options().as_of.is_none() && !RecoveryRow::is_drill(&rows)?;
        let Some(recovery) = RecoveryRow::unfinished(&rows)? else { return Ok(()) };
        let Some(destination) = &row.destination else { return Ok(()) };
        if !may_write {
            return Ok(());
        }
        let repository = (self.deps.open_external)(destination)?;
        let newest = repository.ownership().await?.newest().next().copied();
        if self.foreign_claim.is_some() && self.foreign_claim != newest {
            self.write_rival(&repository, recovery.recovered.index).await?;
        }
        self.foreign_claim = newest;
        Ok(())
    }

    async fn lost_files(&self) -> Result<BTreeSet<FileName>, BackupError> {
        let Some(scan) = self.scan.clone() else { return Ok(BTreeSet::new()) };
        let names = DriveStore(self.deps.stripes.clone()).lost_files(&*scan).await?;
        Ok(names.iter().filter_map(|name| FileName::parse(name)).collect())
    }

    /// Writes a rival file, which records that this cluster was refused. The cluster that owns the location then deletes nothing
    /// from the history that the two share, and a restore asks the operator which history is meant.
    async fn mark_rival(&self, Assignment { row, .. }: &Assignment) -> Result<(), BackupError> {
        let Some(destination) = row.destination.as_ref() else { return Ok(()) };
        let repository = (self.deps.open_external)(destination)?;
        self.write_rival(&repository, row.progress.last.map_or(LogIndex(0), |last| last.index)).await
    }

    async fn write_rival(&self, repository: &Repository, last: LogIndex) -> Result<(), BackupError> {
        let ownership = repository.ownership().await?;
        let Some(timeline) = ownership.newest().next().map(|claim| claim.timeline) else { return Ok(()) };
        let rival = RivalName { timeline, last };
        if ownership.rivals.contains(&rival) {
            return Ok(());
        }
        repository.write(FileName::Rival(rival), &[], &*self.deps.entropy).await
    }

    async fn follow_standard_geometry(&mut self) -> Result<(), BackupError> {
        let standard =
            self.deps.stripes.topology.layout().map_err(BackupError::metadata)?.geometry(ProfileId::STANDARD);
        let store = DriveStore(self.deps.stripes.clone());
        let deadline = Instant::now() + self.config.interval;
        if self.narrowed_to != Some(standard) && store.narrow_to(standard, deadline).await? {
            self.narrowed_to = Some(standard);
        }
        Ok(())
    }

    /// The progress to report after a failure. It releases the hold on garbage collection if drives are low on space, or if the
    /// backup on the drives has failed for longer than `DRIVES_HOLD_LIMIT`.
    fn behind(&self, before: &BackupProgress, kind: BackupFailureKind, reason: String) -> BackupProgress {
        let now = self.client().confirmed_time();
        let since = before.failure.as_ref().map_or(self.client().estimated_time(), |failure| failure.since);
        let is_overdue = self.target == BackupTarget::Drives && since <= earlier(now, DRIVES_HOLD_LIMIT);
        let releases = is_overdue || self.client().is_reclaim_urgent();
        if releases && before.hold.is_some() {
            tracing::warn!(
                backup = self.target.name(),
                "garbage collection no longer waits for the failing backup; a restore from it may lack data that has been \
                 deleted or overwritten since"
            );
        }
        let failure = Some(BackupFailure::new(since, kind, reason));
        let hold = if releases { None } else { before.hold };
        BackupProgress { hold, failure, upload: None, ..*before }
    }

    /// Commits the progress, unless the row has it already.
    async fn report(&self, row: &mut BackupRow, progress: BackupProgress) -> Result<(), BackupError> {
        if progress == row.progress {
            return Ok(());
        }
        let report =
            BackupChange::Report { target: self.target, configured: row.configured, progress: progress.clone() };
        self.propose(Operation::Backup(report)).await?;
        if progress.last != row.progress.last && progress.failure.is_none() {
            self.cx.report(&Step::More);
        }
        row.progress = progress;
        Ok(())
    }

    async fn propose(&self, operation: Operation) -> Result<(), BackupError> {
        match self.client().propose(vec![operation]).await.map_err(BackupError::metadata)?.pop() {
            Some(Outcome::Rejected(rejection)) => Err(BackupError::metadata(rejection)),
            _ => Ok(()),
        }
    }
}

/// Completes when a long round of shipping must end because drives are low on space. The round may be stuck, and it keeps garbage
/// and replaced runs from being freed.
async fn space_is_needed(client: &Client) {
    tokio::time::sleep(LOW_SPACE_ROUND_MAX).await;
    while !client.is_reclaim_urgent() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn earlier(time: WallTime, by: Duration) -> WallTime {
    WallTime(time.0.saturating_sub(u64::try_from(by.as_millis()).unwrap_or(u64::MAX)))
}

//! The status that the repair daemon publishes: data redundancy and repair progress.

pub mod health;
pub mod jobs;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_core::lock::RwLock;
use cairn_core::{DriveId, Geometry, LogIndex, WallTime, watch};
use cairn_jobs::Context;
use cairn_state_machine::rows::profile::ProfileId;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::error::RepairError;
use crate::lease::Leadership;
use crate::margins::Damage;
use crate::recovery::AdoptionReport;
use crate::scan::quarantine::Quarantine;
use crate::status::health::count::HealthReport;
use crate::status::health::{Health, Unavailable};
use crate::status::jobs::{Amount, RepairJobs};

/// The findings of the last completed scan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Redundancy {
    /// The log index at which the scan began. `None` until the first scan has finished.
    pub as_of_index: Option<LogIndex>,
    pub as_of: Option<WallTime>,
    pub stripes: u64,
    /// Stripes by the number of further losses that they tolerate.
    pub stripes_by_margin: BTreeMap<u8, u64>,
    /// The chunks that drives lack although they respond.
    pub damage: Damage,
    /// Stripes with less redundancy than their geometry provides.
    pub stripes_degraded: u64,
    /// When the oldest degraded stripe became degraded. If the log has no timestamp for that, when this daemon first noticed it.
    pub degraded_since: Option<WallTime>,
    /// Stripes with a live extent that cannot be decoded, excluding `backup_stripes_lost` and `stripes_in_backup`.
    pub stripes_lost: u64,
    /// The lost stripes in which no live extent can be decoded.
    pub stripes_stranded: u64,
    /// The draining and lost drives that have chunks, all of which belong to stranded stripes.
    pub stranded_drives: BTreeSet<DriveId>,
    /// Stripes with fewer than k chunks left that hold only files of the metadata backup. The backup writes those files again.
    pub backup_stripes_lost: u64,
    /// Stripes with fewer than k chunks left, whose extents can all be read from the external backup.
    pub stripes_in_backup: u64,
    /// The live bytes of `stripes_in_backup`, less what has been fetched since the scan.
    pub bytes_in_backup: u64,
    /// Stripes that are unreadable because drives do not respond, but are not lost.
    pub stripes_unreachable: u64,
    /// Stripes with full redundancy in a geometry other than their profile's, chosen to fit the available drives.
    pub stripes_reshaped: u64,
    /// Stripes with a chunk outside the drive class of their profile.
    pub stripes_misplaced: u64,
    pub exposed: ExposedStripes,
    /// Stripes whose chunks are to be moved although no failure domain requires it.
    pub stripes_to_improve: u64,
    /// Stripes to be re-encoded to fit the drives, now or after the stabilization delay.
    pub stripes_to_reshape: u64,
    /// Stripes that cannot be rebuilt or re-encoded without another drive or more space.
    pub stripes_needing_a_drive: u64,
    /// Positions that are missing, corrupt or on lost drives.
    pub positions_missing: u64,
    /// Positions on unresponsive drives. They do not count toward redundancy, but are not rebuilt until the drive is
    /// declared lost.
    pub positions_unreachable: u64,
    /// Drives in use that could not be listed.
    pub drives_unlisted: u64,
    /// Unreferenced chunks that are kept until an operator purges them.
    pub quarantine: Quarantine,
    /// Ranges of chunk names that were compared by hash.
    pub ranges_compared: u64,
    /// Ranges whose hash differed and that had to be listed.
    pub ranges_listed: u64,
}

/// The complete stripes that do not survive the failure domain of their profile, by what they wait for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExposedStripes {
    pub total: u64,
    pub to_copy: u64,
    /// The size of the chunks for which no other node or zone has room.
    pub bytes_without_room: u64,
    /// The profiles whose stripes are re-encoded only after an operator's command.
    pub needing_consent: BTreeSet<ProfileId>,
    /// The profiles with stripes that no geometry of their tolerance could spread, because the nodes or zones are too few.
    pub lacking_domains: BTreeSet<ProfileId>,
}

impl Redundancy {
    /// Counts a stripe with the given missing and unreachable positions.
    pub fn count(&mut self, geometry: Geometry, missing: &[u8], unreachable: &[u8], health: Health) {
        self.stripes += 1;
        self.positions_missing += missing.len() as u64;
        self.positions_unreachable += unreachable.len() as u64;
        self.stripes_degraded += u64::from(health != Health::Intact);
        match health {
            Health::Intact => *self.stripes_by_margin.entry(geometry.tolerance() as u8).or_default() += 1,
            Health::Degraded(margin) => *self.stripes_by_margin.entry(margin).or_default() += 1,
            Health::Unreachable => self.stripes_unreachable += 1,
            Health::Lost => self.stripes_lost += 1,
        }
    }
}

/// The state of a recovery's search for missing packs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PackCheck {
    Pending,
    Failed(String),
    /// The packs that are missing have been marked as lost.
    Complete,
}

/// Counters of the daemon's work. Totals are since the daemon started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairProgress {
    /// Positions rebuilt.
    pub positions_moved: u64,
    pub bytes_moved: u64,
    /// Chunks that the workers of other nodes have rebuilt or copied.
    pub chunks_by_peers: u64,
    /// Failed steps, each of which was planned again.
    pub failures: u64,
    pub last_failure: Option<String>,
    /// Chunks deleted by all nodes while this daemon was the leader.
    pub chunks_collected: u64,
    pub inline_extents_moved: u64,
    pub orphans_condemned: u64,
    pub passes: u64,
    /// Positions that can be rebuilt, and have not been yet.
    pub planned: u64,
    /// Positions that currently have no eligible target drive.
    pub waiting_for_a_drive: u64,
    /// Stripes of the current plan that are still to be re-encoded.
    pub reshapes_planned: u64,
    pub stripes_reshaped: u64,
    pub stripes_compacted: u64,
    /// Bytes reclaimed by compaction.
    pub bytes_compacted: u64,
    /// Extents rewritten because their bucket's profile changed.
    pub extents_recoded: u64,
    /// Why failed drives are not being declared lost, if that is the case.
    pub hold_reason: Option<String>,
    /// `None` if no daemon runs.
    pub healing: Option<HealingReport>,
}

/// How soon and how fast this daemon repairs a drive failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealingReport {
    pub automatic: bool,
    pub grace: Duration,
    /// The delay, after `grace`, before stripes are re-encoded to a narrower geometry if too few drives remain for a rebuild.
    pub reencode_delay: Duration,
    /// The mean over all rebuilds that this daemon has led, if they took long enough to measure.
    pub rebuild_bytes_per_second: Option<u64>,
}

/// The daemon's published status. Clones share state.
#[derive(Debug, Clone, Default)]
pub struct StatusTracker {
    inner: Arc<RwLock<State>>,
    jobs: RepairJobs,
    unavailable: watch::Sender<Arc<Unavailable>>,
    pub(crate) scan_requests: Arc<Notify>,
}

#[derive(Debug, Default)]
struct State {
    leadership: Leadership,
    redundancy: Redundancy,
    health_report: Option<Arc<HealthReport>>,
    adoption: Option<AdoptionReport>,
    pack_check: Option<(LogIndex, PackCheck)>,
    progress: RepairProgress,
    /// Garbage that was collected but is not yet part of the leader's progress.
    collected: Amount,
}

impl StatusTracker {
    /// Whether this daemon is the repair leader. If not, [`Self::redundancy`] is empty and the leader's node must be
    /// queried.
    pub fn leadership(&self) -> Leadership {
        self.inner.read().leadership
    }

    /// The findings of the last scan. Empty unless this daemon is the leader.
    pub fn redundancy(&self) -> Redundancy {
        self.inner.read().redundancy.clone()
    }

    /// Counts data that was fetched from the external backup, so that the status shows progress between scans.
    pub fn record_fetched(&self, bytes: u64) {
        let redundancy = &mut self.inner.write().redundancy;
        redundancy.bytes_in_backup = redundancy.bytes_in_backup.saturating_sub(bytes);
    }

    /// Makes the daemon scan again, because the findings of the last scan may be out of date.
    pub fn request_scan(&self) {
        self.scan_requests.notify_one();
    }

    /// What the last scan found unavailable. Empty unless this daemon is the leader.
    pub fn unavailable(&self) -> Arc<Unavailable> {
        self.unavailable.borrow().clone()
    }

    /// Subscribes to what each scan finds unavailable.
    pub(crate) fn watch_unavailable(&self) -> watch::Receiver<Arc<Unavailable>> {
        self.unavailable.subscribe()
    }

    /// The last count of degraded objects. `None` if nothing is unavailable, no count has finished, or this daemon is
    /// not the leader.
    pub fn health_report(&self) -> Option<Arc<HealthReport>> {
        self.inner.read().health_report.clone()
    }

    /// `None` unless this daemon is the leader, a recovery is unfinished and an adoption pass has begun.
    pub fn adoption(&self) -> Option<AdoptionReport> {
        self.inner.read().adoption.clone()
    }

    /// The state of the search for missing packs, in the backup location that was set at the index `configured`.
    pub fn pack_check(&self, configured: LogIndex) -> PackCheck {
        let last = self.inner.read().pack_check.clone();
        last.filter(|(index, _)| *index == configured).map_or(PackCheck::Pending, |(_, check)| check)
    }

    pub fn publish_pack_check(&self, configured: LogIndex, check: PackCheck) {
        self.inner.write().pack_check = Some((configured, check));
    }

    pub(crate) fn publish_adoption(&self, report: Option<AdoptionReport>) {
        self.inner.write().adoption = report;
    }

    pub fn progress(&self) -> RepairProgress {
        self.inner.read().progress.clone()
    }

    pub fn jobs(&self) -> &RepairJobs {
        &self.jobs
    }

    /// Sets the role. A daemon that is not the leader clears its findings, which would silently become stale.
    pub fn set_leadership(&self, leadership: Leadership) {
        let mut state = self.inner.write();
        if leadership != Leadership::Leading {
            self.jobs.clear();
            state.redundancy = Redundancy::default();
            state.health_report = None;
            self.unavailable.replace(Arc::default());
            state.progress.hold_reason = None;
            (state.progress.planned, state.progress.reshapes_planned) = (0, 0);
            state.progress.waiting_for_a_drive = 0;
        }
        state.leadership = leadership;
    }

    pub fn publish(&self, mut redundancy: Redundancy, mut unavailable: Unavailable) {
        unavailable.carry_over(&self.unavailable.borrow());
        redundancy.degraded_since = unavailable.oldest();
        let mut state = self.inner.write();
        state.redundancy = redundancy;
        if unavailable.is_empty() {
            state.health_report = None;
        }
        self.unavailable.replace(Arc::new(unavailable));
    }

    /// Publishes a count of degraded objects, unless a newer scan has found everything available again.
    pub fn publish_health_report(&self, health_report: HealthReport) {
        let mut state = self.inner.write();
        if !self.unavailable.borrow().is_empty() {
            state.health_report = Some(Arc::new(health_report));
        }
    }

    pub fn update(&self, change: impl FnOnce(&mut RepairProgress)) {
        change(&mut self.inner.write().progress);
    }

    pub(crate) fn add_collected(&self, amount: Amount) {
        self.inner.write().collected.add(amount);
    }

    /// The garbage collected since the last call, for the leader to count.
    pub fn take_collected(&self) -> Amount {
        std::mem::take(&mut self.inner.write().collected)
    }

    /// Reports an error after which a job goes on.
    pub(crate) fn failed(&self, cx: &Context, error: &RepairError) {
        cx.failed(error);
        self.record_failure(error);
    }

    pub fn record_failure(&self, error: &RepairError) {
        self.update(|progress| {
            progress.failures += 1;
            progress.last_failure = Some(error.to_string());
        });
    }
}

//! Which restore points with object data a backup offers, and which of them have left the restore window. Pure.

use cairn_core::{LogIndex, WallTime};
use cairn_metadata::restore::RestoreTarget;
use cairn_state_machine::rows::backup::LogPoint;

use super::{Catalog, date};
use crate::error::BackupError;
use crate::name::{BaseName, DataPoint, FileName, Timeline};

impl Catalog {
    /// The points whose metadata can be restored, oldest first.
    pub fn points(&self) -> Vec<DataPoint> {
        let mut points: Vec<_> = self.point_files().collect();
        let ranges = if points.is_empty() { Vec::new() } else { self.ranges() };
        points.retain(|point| {
            ranges
                .iter()
                .any(|it| it.timeline == point.timeline && (it.first.index..=it.last.index).contains(&point.index))
        });
        points
    }

    pub(crate) fn point_files(&self) -> impl Iterator<Item = DataPoint> {
        let first = DataPoint { timeline: LogIndex(0), index: LogIndex(0), time: WallTime(0), is_complete: false };
        self.files
            .range(FileName::Point(first)..)
            .filter_map(|(name, _)| if let FileName::Point(point) = name { Some(*point) } else { None })
    }

    /// The last restore point at or before the target. If that point's metadata is missing, fails instead of choosing an earlier
    /// one.
    pub fn select_point(&self, target: RestoreTarget, accepts_incomplete: bool) -> Result<DataPoint, BackupError> {
        let newest = self.newest_timeline().ok_or(BackupError::Empty)?;
        self.require_one_history(target)?;
        let points = self.points();
        // Call `select` only for its error. Without this check, an older timeline, or a log that ends at a gap, could be restored
        // as if it were the latest state.
        if self.newest_base(newest).is_none() && !matches!(target, RestoreTarget::Index(_))
            || (target == RestoreTarget::Latest && accepts_incomplete && points.is_empty())
        {
            self.select(RestoreTarget::Latest)?;
        }
        // Offer the end of the log as an incomplete point. A backup without `--data` makes no new points, but still has the log
        // and the data of remote storage classes.
        if accepts_incomplete && let Some(range) = self.ranges().last() {
            let LogPoint { index, time } = range.last;
            let is_named = target == RestoreTarget::Index(index) && points.iter().all(|point| point.index < index);
            if is_named || (target == RestoreTarget::Latest && points.is_empty()) {
                return Ok(DataPoint { timeline: range.timeline, index, time, is_complete: false });
            }
        }
        let precedes = |point: &&DataPoint| match target {
            RestoreTarget::Latest => true,
            RestoreTarget::Index(index) => point.index <= index && self.base_for(point.timeline, index).is_some(),
            RestoreTarget::Time(time) => point.time <= time,
        };
        if let Some(point) = points.iter().filter(|point| point.is_complete || accepts_incomplete).rfind(precedes) {
            let later = self
                .point_files()
                .filter(|it| it.timeline == point.timeline && it.index > point.index && it.is_complete);
            return match later.filter(|it| precedes(&it) && !accepts_incomplete).last() {
                None => Ok(*point),
                Some(later) => Err(BackupError::Incomplete {
                    problem: format!(
                        "files of the metadata that the point from {} needs are missing or damaged",
                        date(later.time)
                    ),
                    available: format!("`--to {}` restores the point from {}", point.index.0, date(point.time)),
                }),
            };
        }
        let mut complete = points.iter().filter(|point| point.is_complete);
        // A time that is rounded down to seconds would be before its point, so `--to` would refuse it.
        let exact_date = |time: WallTime| humantime::format_rfc3339_millis(time.min(WallTime::LATEST).to_system());
        let describe = |point: &DataPoint| format!("index {} ({})", point.index.0, exact_date(point.time));
        let available = match complete.clone().next().zip(complete.next_back()) {
            Some((first, last)) => format!("`--to` can restore {} to {}", describe(first), describe(last)),
            None if !points.is_empty() => "its points are incomplete, because the first upload had not finished or some data was unreadable. `--force` restores what it has".to_owned(),
            None if self.point_files().next().is_some() => format!("files of the metadata are missing or damaged; {}", self.describe()),
            None => "it has only metadata, or was enabled only just now. A restore from it needs the cluster's own drives; without them, `--force` restores only the metadata and the data of remote storage classes".to_owned(),
        };
        Err(BackupError::Incomplete {
            problem: "the backup has no such restore point with all object data".to_owned(),
            available,
        })
    }

    /// The base from which an index is restored.
    pub(crate) fn base_for(&self, timeline: Timeline, index: LogIndex) -> Option<BaseName> {
        let covers = |base: &&BaseName| {
            base.timeline == timeline && base.point().index <= index && index < self.next_index(base)
        };
        self.bases.keys().rfind(covers).copied()
    }

    /// The restore points that a newer point superseded before `start`, oldest first, each paired with that newer point. Only a
    /// complete point supersedes a complete one. If `is_continued` is false, no newer point is required: a point expires once it
    /// is older than `start`, and is paired with itself.
    pub(crate) fn expired_points(
        &self,
        timeline: Timeline,
        start: WallTime,
        is_continued: bool,
    ) -> Vec<(DataPoint, DataPoint)> {
        let offered = self.points();
        let files: Vec<_> = self.point_files().filter(|point| point.timeline == timeline).collect();
        let mut next: Option<DataPoint> = None;
        let mut next_complete = None;
        let mut expired = Vec::new();
        for point in files.into_iter().rev() {
            let later = if point.is_complete { next_complete } else { next };
            let replacement = if is_continued { later } else { Some(point) };
            if let Some(replacement) = replacement
                && replacement.time <= start
            {
                expired.push((point, replacement));
            }
            // Only a point that is dated at or before `start` can supersede earlier ones. Skipping the others ensures that a
            // point with a wrong date in the future does not keep its predecessor from expiring.
            if point.time <= start && offered.binary_search(&point).is_ok() {
                next = Some(point);
                if point.is_complete {
                    next_complete = Some(point);
                }
            }
        }
        expired.reverse();
        expired
    }
}

//! The files of a backup, and what their names imply: which log indexes can be restored, and which files are obsolete. Pure.
//!
//! ```text
//! timeline 0      base A ==== segments ==== base B ==== segments ====|  gap  | base C ==== segments
//! timeline 2^36                     (restored from here) base D ==== segments
//! ```

mod points;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_core::{LogIndex, WallTime};
use cairn_metadata::export::RunRef;
use cairn_metadata::restore::RestoreTarget;
use cairn_state_machine::rows::backup::LogPoint;

use crate::error::BackupError;
use crate::name::{BaseName, FileName, PieceName, RunName, SegmentName, Timeline};
use crate::owner::Ownership;
use crate::store::StoreError;

/// How many bases are kept within the restore window. More would shorten the replay, but keep more old runs.
const BASES_PER_WINDOW: u64 = 4;

/// Times are capped at this value, in the year 2286, before they are formatted, because formatting fails for very late times.
const TIME_MAX: WallTime = WallTime(9_999_999_999_999);

#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// All files, with their sizes.
    pub(crate) files: BTreeMap<FileName, u64>,
    /// The bases that are intact and have all their pieces, with their runs.
    pub(crate) bases: BTreeMap<BaseName, Vec<RunName>>,
    /// The hash of the cluster secret in each base that has one.
    pub(crate) secrets: BTreeMap<BaseName, blake3::Hash>,
    /// The bases that [may be outdated](cairn_metadata::export::Base::may_be_outdated).
    pub(crate) outdated: BTreeSet<BaseName>,
    /// The listed bases whose own file could not be read.
    pub(crate) unread_bases: Vec<FileName>,
    /// Why each base that is not in `bases` cannot be used.
    pub problems: Vec<String>,
}

/// Consecutive indexes, any of which can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestorableRange {
    /// The history of the cluster to which the indexes belong. Each recovery starts a new timeline.
    pub timeline: LogIndex,
    pub first: LogPoint,
    pub last: LogPoint,
}

impl BaseName {
    fn point(&self) -> LogPoint {
        LogPoint { index: LogIndex(self.next.0.saturating_sub(1)), time: self.time }
    }
}

impl SegmentName {
    fn point(&self) -> LogPoint {
        LogPoint { index: self.last, time: self.time }
    }
}

impl Catalog {
    pub fn file_count(&self) -> usize {
        self.files.len()
    }

    pub fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    /// The highest log index in the name of an intact base. The names of other files are ignored, because they are not
    /// authenticated and could be forged.
    pub fn highest_index(&self) -> LogIndex {
        self.bases.keys().map(|base| base.next.max(base.timeline)).max().unwrap_or_default()
    }

    /// The ranges of log indexes that can be restored, oldest first.
    pub fn ranges(&self) -> Vec<RestorableRange> {
        let mut ranges: Vec<RestorableRange> = Vec::new();
        for base in self.bases.keys() {
            let (timeline, first) = (base.timeline, base.point());
            if !ranges.last().is_some_and(|range| range.timeline == timeline && first.index <= range.last.index) {
                ranges.push(RestorableRange { timeline, first, last: self.last_point(base) });
            }
        }
        ranges
    }

    /// The newest timeline that has a base or a segment.
    pub(crate) fn newest_timeline(&self) -> Option<Timeline> {
        let is_history = |name: &&FileName| matches!(name, FileName::Base(_) | FileName::Segment(_));
        self.files.keys().filter(is_history).filter_map(FileName::timeline).max()
    }

    /// The highest timeline in the name of any file.
    pub fn highest_timeline(&self) -> LogIndex {
        self.files.keys().filter_map(FileName::timeline).max().unwrap_or_default()
    }

    pub(crate) fn ownership(&self) -> Ownership {
        Ownership::of(self.files.keys())
    }

    pub fn has_label(&self) -> bool {
        self.files.contains_key(&FileName::Label)
    }

    /// Whether no cluster appears to have written a backup here.
    pub fn is_blank(&self) -> bool {
        !self.files.keys().any(|name| matches!(name, FileName::Base(_) | FileName::Claim(_)))
    }

    /// Returns a copy of the catalog with only the timeline that an operator has chosen.
    pub fn choose(&self, timeline: LogIndex) -> Result<Self, BackupError> {
        if self.newest_base(timeline).is_none() {
            let problem = format!("the backup has no usable timeline {}", timeline.0);
            return Err(BackupError::Incomplete { problem, available: self.describe() });
        }
        let mut chosen = self.clone();
        chosen
            .files
            .retain(|name, _| name.timeline().is_none_or(|it| it == timeline) && !matches!(name, FileName::Rival(_)));
        chosen.bases.retain(|base, _| base.timeline == timeline);
        Ok(chosen)
    }

    /// Fails if the restore target is ambiguous, because it exists in more than one history of the cluster. The history of a
    /// rival (a copy of the cluster that was refused here) counts too, although this backup has only the entries before the two
    /// diverged.
    pub(crate) fn require_one_history(&self, target: RestoreTarget) -> Result<(), BackupError> {
        let (ranges, ownership) = (self.ranges(), self.ownership());
        let may_have_target = |range: &&RestorableRange| match target {
            RestoreTarget::Latest => true,
            RestoreTarget::Index(index) => (range.first.index..=range.last.index).contains(&index),
            RestoreTarget::Time(time) => range.first.time <= time,
        };
        let timelines: BTreeSet<Timeline> = ranges.iter().filter(may_have_target).map(|range| range.timeline).collect();
        let is_shared = |last| matches!(target, RestoreTarget::Index(index) if index <= last);
        if timelines.len() <= 1 && timelines.iter().filter_map(|timeline| ownership.rival(*timeline)).all(is_shared) {
            return Ok(());
        }
        let line = |RestorableRange { timeline, first, last }| {
            let rival = ownership.rival(timeline).map(|index| {
                format!("; another copy of the cluster was refused here, and may be production: `--to {}` restores its last point", index.0)
            });
            let (until, rival) = (date(last.time), rival.unwrap_or_default());
            format!("timeline {}: index {} to {} (until {until}){rival}.", timeline.0, first.index.0, last.index.0)
        };
        Err(BackupError::SeveralTimelines(ranges.into_iter().map(line).collect::<Vec<_>>().join("\n")))
    }

    /// Whether a segment has the entry that precedes `next`.
    pub(crate) fn has_entry_before(&self, timeline: Timeline, next: LogIndex) -> bool {
        self.segments(timeline).any(|segment| segment.first < next && next.0 <= segment.last.0 + 1)
    }

    pub(crate) fn newest_base(&self, timeline: Timeline) -> Option<BaseName> {
        self.bases.keys().rfind(|base| base.timeline == timeline).copied()
    }

    /// The segments of a timeline, ordered by their first entries.
    pub(crate) fn segments(&self, timeline: Timeline) -> impl Iterator<Item = SegmentName> + '_ {
        let start = SegmentName { timeline, first: LogIndex(0), last: LogIndex(0), time: WallTime(0) };
        self.files.range(FileName::Segment(start)..).map_while(move |(name, _)| match name {
            FileName::Segment(segment) if segment.timeline == timeline => Some(*segment),
            _ => None,
        })
    }

    /// The segments that follow a base without a gap. They overlap if two nodes shipped the same entries.
    pub(crate) fn log_after(&self, base: &BaseName) -> Vec<SegmentName> {
        let mut next = base.next;
        let extends = |segment: &SegmentName| {
            let extends = (segment.first..=segment.last).contains(&next);
            next = if extends { LogIndex(segment.last.0 + 1) } else { next };
            extends
        };
        self.segments(base.timeline).filter(extends).collect()
    }

    /// The first entry that neither the base nor the segments after it contain.
    pub(crate) fn next_index(&self, base: &BaseName) -> LogIndex {
        self.log_after(base).last().map_or(base.next, |segment| LogIndex(segment.last.0 + 1))
    }

    pub(crate) fn last_point(&self, base: &BaseName) -> LogPoint {
        self.log_after(base).last().map_or(base.point(), SegmentName::point)
    }

    /// The piece of a run that begins with this block.
    pub(crate) fn piece(&self, run: RunName, block: u32) -> Option<PieceName> {
        match self.files.range(FileName::Piece(PieceName { run, block, next: None })..).next()? {
            (FileName::Piece(piece), _) if (piece.run, piece.block) == (run, block) => Some(*piece),
            _ => None,
        }
    }

    /// Follows a run's pieces from `block` on, and returns the first missing block. `None` if the rest is present.
    pub(crate) fn missing_block(&self, run: RunName, mut block: u32) -> Option<u32> {
        while let Some(piece) = self.piece(run, block) {
            block = piece.next?;
        }
        Some(block)
    }

    /// Chooses the base from which to replay. A restore to the latest point is refused if some files lie beyond a gap in the
    /// backup, so that an older state is restored only on request.
    pub(crate) fn select(&self, target: RestoreTarget) -> Result<BaseName, BackupError> {
        let timeline = self.newest_timeline().ok_or(BackupError::Empty)?;
        let is_at_end = |base: &BaseName| {
            let next = self.next_index(base);
            let is_later = |name: &FileName| match name {
                FileName::Base(other) => other.timeline == base.timeline && other.next > next,
                FileName::Segment(segment) => segment.timeline == base.timeline && segment.last >= next,
                FileName::Label | FileName::Piece(_) | FileName::Claim(_) | FileName::Rival(_) | FileName::Point(_) => {
                    false
                }
            };
            !self.files.keys().any(is_later)
        };
        let mut bases = self.bases.keys();
        let (base, problem) = match target {
            RestoreTarget::Latest => (
                bases.next_back().filter(|base| base.timeline == timeline && is_at_end(base)),
                "the backup is incomplete: files that its newest point needs are missing or damaged".to_owned(),
            ),
            RestoreTarget::Index(index) => (
                bases.rfind(|base| (base.point().index..=self.last_point(base).index).contains(&index)),
                format!("the backup does not contain index {}", index.0),
            ),
            RestoreTarget::Time(time) => (
                bases
                    .rfind(|base| base.time <= time)
                    .filter(|base| time <= self.last_point(base).time || is_at_end(base)),
                format!("the backup does not cover {}", date(time)),
            ),
        };
        base.copied().ok_or_else(|| BackupError::Incomplete { problem, available: self.describe() })
    }

    fn describe(&self) -> String {
        let range = |RestorableRange { timeline, first, last }| {
            format!("{} to {} (timeline {}, until {})", first.index.0, last.index.0, timeline.0, date(last.time))
        };
        let ranges: Vec<String> = self.ranges().into_iter().map(range).collect();
        let available = match ranges.is_empty() {
            true => "no index can be restored".to_owned(),
            false => format!("`--to INDEX` can restore {}", ranges.join(", or ")),
        };
        self.problems.iter().take(3).fold(available, |text, problem| format!("{text}; {problem}"))
    }

    /// The newest restorable index of a timeline that is not later than `time`.
    pub(crate) fn index_at(&self, timeline: Timeline, time: WallTime) -> LogIndex {
        let bases = self.bases.keys().filter(|base| base.timeline == timeline);
        let points = bases.flat_map(|base| self.log_after(base).into_iter().map(|it| it.point()).chain([base.point()]));
        points.filter(|point| point.time <= time).map(|point| point.index).max().unwrap_or_default()
    }

    /// The files that are not needed to restore any point from `start` on, bases first. The newest point of a timeline is kept
    /// unless a later timeline began before `start`. Timelines below `spared` are kept entirely, as are the `pinned` bases and
    /// the log after them.
    pub(crate) fn obsolete(
        &self,
        start: WallTime,
        window: Duration,
        spared: Timeline,
        pinned: &[BaseName],
    ) -> Vec<FileName> {
        // Use the segments to tell when a timeline began, because a base can be much older than its timeline.
        let has_begun = |base: &&BaseName| self.segments(base.timeline).any(|segment| segment.time <= start);
        let first_timeline = self.bases.keys().rfind(has_begun).map(|base| base.timeline);
        let is_replaced = |base: &BaseName| {
            let is_better = |other: &BaseName| other.timeline == base.timeline && other > base && other.time <= start;
            Some(base.timeline) < first_timeline || self.bases.keys().any(is_better)
        };
        let spacing = u64::try_from(window.as_millis()).unwrap_or(u64::MAX) / BASES_PER_WINDOW;
        let mut kept: Vec<&BaseName> = Vec::new();
        for base in self.bases.keys().filter(|base| !is_replaced(base)) {
            let is_redundant = |before: &&BaseName| {
                let is_reachable = before.timeline == base.timeline && base.next <= self.next_index(before);
                // The points after `base` may have entries that no release can replay on an outdated base.
                let replaces_outdated = self.outdated.contains(before) && !self.outdated.contains(base);
                is_reachable && !replaces_outdated && base.time.0.saturating_sub(before.time.0) < spacing
            };
            if self.newest_base(base.timeline) == Some(*base) || !kept.last().is_some_and(is_redundant) {
                kept.push(base);
            }
        }
        if kept.is_empty() {
            return Vec::new();
        }
        kept.extend(self.bases.keys().filter(|base| base.timeline < spared || pinned.contains(base)));
        let runs: BTreeSet<&RunName> = kept.iter().flat_map(|base| &self.bases[*base]).collect();
        let is_needed = |name: &FileName| match name {
            _ if name.timeline().is_some_and(|timeline| timeline < spared) => true,
            FileName::Label => true,
            FileName::Claim(_) | FileName::Rival(_) => name.timeline() >= first_timeline,
            FileName::Base(base) => kept.contains(&base),
            FileName::Segment(segment) => {
                kept.iter().any(|base| base.timeline == segment.timeline && segment.last >= base.next)
            }
            FileName::Point(point) => {
                kept.iter().any(|base| base.timeline == point.timeline && base.point().index <= point.index)
            }
            FileName::Piece(piece) => runs.contains(&piece.run),
        };
        self.files.keys().filter(|name| !is_needed(name)).copied().collect()
    }

    /// Counts a base as usable if all pieces of its runs are present.
    pub(crate) fn add_base(&mut self, base: BaseName, runs: &[RunRef]) -> Result<(), BackupError> {
        let runs: Vec<RunName> = runs.iter().map(RunName::of).collect();
        if let Some(run) = runs.iter().find(|run| self.missing_block(**run, 0).is_some()) {
            return Err(
                StoreError::NotFound(format!("run-{:032x}-*, which {} needs,", run.0, FileName::Base(base))).into()
            );
        }
        self.bases.insert(base, runs);
        Ok(())
    }

    pub(crate) fn remove(&mut self, name: &FileName) {
        self.files.remove(name);
        if let FileName::Base(base) = name {
            self.bases.remove(base);
        }
    }
}

fn date(time: WallTime) -> impl std::fmt::Display {
    humantime::format_rfc3339_seconds(time.min(TIME_MAX).to_system())
}

#[cfg(test)]
mod tests;

//! Writes and expires the files of the restore points that have object data.

use std::ops::ControlFlow;

use cairn_core::LogIndex;
use cairn_state_machine::rows::backup::{KeptPoints, LogPoint};
use cairn_state_machine::rows::pack::{Cut, PackFile, PackRow};
use cairn_state_machine::{Row, RowError, RowSource};

use super::{Assignment, DELETE_BATCH, Round};
use crate::error::BackupError;
use crate::name::{BaseName, DataPoint, FileName};

/// The most packs that a restore point's file can list. A cut that needs more gets no restore point. The next cut need not list
/// those packs, because they have rows by then.
const POINT_PACKS_MAX: usize = 250_000;

impl Round<'_> {
    fn unpublished_cut(&self) -> Option<Cut> {
        if !self.is_external() {
            return None;
        }
        self.assignment.copies.unpublished_cut(&self.assignment.row)
    }

    /// Writes the restore point file for a cut whose object data is uploaded. The log must have been shipped.
    pub(super) async fn publish_point(&mut self) -> Result<(), BackupError> {
        let Some(cut) = self.unpublished_cut().filter(|cut| cut.pending_bytes == 0) else { return Ok(()) };
        let LogPoint { index, time } = cut.point;
        let timeline = self.assignment.timeline;
        let packs = packs_of(&self.shipper.client().read_stale(), &cut)?;
        // Write the point only if its metadata can be restored. The log may have a gap at the cut, or the cut may predate a
        // recovery.
        if self.catalog.base_for(timeline, index).is_some_and(|base| !self.has_other_secret(&base))
            && packs.len() <= POINT_PACKS_MAX
        {
            self.check_owner().await?;
            // The upload job checked that the older packs exist before it made the cut. If files were lost or the settings
            // changed since, that check no longer holds, so the point is incomplete.
            let Assignment { row, copies, .. } = &*self.assignment;
            let is_complete = cut.is_complete && index > row.configured && Some(index) > copies.last_loss;
            if is_complete && !self.repository.has_packs(&packs).await? {
                return self.record_loss().await;
            }
            let name = FileName::Point(DataPoint { timeline, index, time, is_complete });
            self.write(name, &minicbor::to_vec(packs).expect("encoding to memory cannot fail")).await?;
        }
        self.published = index;
        Ok(())
    }

    pub(super) fn kept_points(&self) -> Option<KeptPoints> {
        if !self.is_external() {
            return None;
        }
        let timeline = self.assignment.timeline;
        let newest = self.catalog.points().into_iter().rfind(|point| point.timeline == timeline && point.is_complete);
        let reported = self.assignment.row.progress.points.map_or(LogIndex(0), |points| points.published);
        Some(KeptPoints {
            timeline,
            oldest: self.catalog.point_files().find(|point| point.timeline == timeline).map(|point| point.index),
            newest_complete: newest.map(|DataPoint { index, time, .. }| LogPoint { index, time }),
            published: self.published.max(reported),
            has_other_timeline: self.catalog.bases.keys().any(|base| base.timeline != timeline),
        })
    }

    /// The log index up to which restore points make it unnecessary to keep deleted data on the drives: that of the newest
    /// complete point. It is 0 until complete points cover the whole restore window. Until then any garbage chunk may be needed,
    /// because a shared stripe can also hold data that was deleted before the first point.
    pub(super) fn covered_by_points(&self) -> LogIndex {
        let Assignment { copies, timeline, .. } = &*self.assignment;
        let mut points = self.catalog.points();
        points.retain(|point| point.timeline == *timeline && point.is_complete && Some(point.index) > copies.last_loss);
        match points.first().zip(points.last()) {
            Some((oldest, newest)) if oldest.time <= self.window().1 => newest.index,
            _ => LogIndex(0),
        }
    }

    /// Whether the backup has all the object data of at least one restore point.
    pub(super) fn has_complete_point(&self) -> bool {
        let copies = &self.assignment.copies;
        copies.is_enabled && copies.complete_point(&self.assignment.row).is_some()
    }

    /// The bases that must be kept for the restore points and the pending cut: in each gapless range of the log, the base from
    /// which its oldest point is restored.
    pub(super) fn pinned_bases(&self) -> Vec<BaseName> {
        let timeline = self.assignment.timeline;
        let points =
            self.catalog.points().into_iter().filter(|point| point.timeline == timeline).map(|point| point.index);
        let mut bases = Vec::new();
        let mut covered_until = LogIndex(0);
        for index in points.chain(self.unpublished_cut().map(|cut| cut.point.index)) {
            if index >= covered_until
                && let Some(base) = self.catalog.base_for(timeline, index)
            {
                covered_until = self.catalog.next_index(&base);
                bases.push(base);
            }
        }
        bases
    }

    /// Deletes the restore points that have left the restore window, by both the cluster's clock and the location's clock.
    pub(super) async fn expire_points(&mut self) -> Result<(), BackupError> {
        let (window, start) = self.window();
        let due = self.catalog.expired_points(self.assignment.timeline, start, self.assignment.copies.is_enabled);
        let mut expired = Vec::new();
        for (point, replacement) in due.into_iter().take(DELETE_BATCH) {
            if self.repository.age(FileName::Point(replacement)).await?.is_some_and(|age| age < window) {
                break;
            }
            expired.push(FileName::Point(point));
        }
        self.prune(&expired).await
    }
}

/// The packs that hold extents of the cut, but had no row yet at the cut's index. The result may include other packs too.
fn packs_of(rows: &impl RowSource, cut: &Cut) -> Result<Vec<PackFile>, RowError> {
    let Some((low, high)) = cut.packs else { return Ok(Vec::new()) };
    let mut packs = Vec::new();
    PackRow::scan_from(rows, &PackRow::key(&low), |id, pack| {
        if id > high || packs.len() > POINT_PACKS_MAX {
            return ControlFlow::Break(());
        }
        if pack.created.index > cut.point.index && pack.timeline.is_some() {
            packs.push(pack.file);
        }
        ControlFlow::Continue(())
    })?;
    Ok(packs)
}

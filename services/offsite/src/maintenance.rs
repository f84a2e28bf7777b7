//! The job that deletes dead packs. Once a day it also compares the listed packs with their rows, reads a sample, and rewrites
//! wasteful packs.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_backup::{BackupError, DataPoint};
use cairn_core::units::MIB;
use cairn_core::{LogIndex, WallTime};
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_metadata::View;
use cairn_state_machine::operation::PackChange;
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget, KeptPoints};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::extent::ExtentPlace;
use cairn_state_machine::rows::pack::{PackFile, PackRow};
use cairn_state_machine::{RowError, due_until};
use tokio::time::Instant;

use crate::copies::{Copies, horizon};
use crate::transfer::{Offsite, ROWS_PER_PAGE, lacks_copy, row_in_pack, while_allowed};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// How long to keep a pack that was found without a row. It may belong to another generation that an operator wants to restore.
const UNKNOWN_DAYS: u32 = 7;

/// The minimum age of a pack before it is rewritten. Many providers charge for at least this many days of storage.
const REWRITE_DAYS: u32 = 30;

const SMALL_PACK_BYTES: u32 = MIB as u32;

/// The share of the packs that is read and verified each day, in parts per million.
const DAILY_SAMPLE: u64 = 1000;

/// How often to check whether lost packs have reappeared: every ten minutes by default.
const INTERVALS_PER_SEARCH: u32 = 60;

/// Deleting dead packs reads every pack row, so the next attempt is delayed by one interval for each this many packs.
const PACKS_PER_INTERVAL: u64 = 10_000;

const DELETE_BATCH: usize = 64;

pub(crate) struct Maintenance {
    offsite: Arc<Offsite>,
    next_check: Instant,
    next_search: Instant,
    next_collection: Instant,
    /// The retention with which dead packs were last deleted. Another attempt is skipped while it is unchanged.
    collected: Option<Retention>,
    /// The ledger's `last_loss` when remote extents were last moved out of lost packs.
    evacuated: Option<LogIndex>,
}

/// Decides which dead packs can be deleted.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Retention {
    /// No view, checkpoint, backup of the metadata or restore point needs the packs that died before this index.
    dead_before: LogIndex,
    points: KeptPoints,
}

impl Retention {
    fn read(view: &View) -> Result<Option<Self>, RowError> {
        let points = BackupRow::of(view, BackupTarget::External)?.progress.points;
        let due = due_until(view)?;
        let Some(horizon) = horizon(view)? else { return Ok(None) };
        let Some(points) = points else { return Ok(None) };
        Ok(Some(Self { dead_before: due.min(LogIndex(horizon.0 + 1)), points }))
    }

    /// Whether the packs of this restore point are kept.
    fn covers(&self, point: &DataPoint) -> bool {
        point.timeline != self.points.timeline || point.index.0 + 1 >= self.dead_before.0
    }

    fn releases(&self, pack: &PackRow, found_before: WallTime) -> bool {
        pack.dead_since.is_some_and(|index| index < self.dead_before)
            && (pack.timeline == Some(self.points.timeline) || !self.points.has_other_timeline)
            && (pack.timeline.is_some() || pack.created.time <= found_before)
    }
}

impl Job for Maintenance {
    type Cursor = ();

    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, (): &mut ()) -> Result<Step, JobError> {
        let copies = if self.offsite.ledger()? == Default::default() { None } else { self.offsite.open()? };
        if let Some(copies) = copies {
            while_allowed(cx, self.maintain(&copies)).await?;
        }
        Ok(Step::Idle)
    }

    async fn wait(&mut self) {
        self.offsite.client().idle().sleep(self.offsite.interval).await;
    }
}

impl Maintenance {
    pub fn new(offsite: Arc<Offsite>) -> Self {
        let now = Instant::now();
        Self {
            offsite,
            next_check: now + HOUR,
            next_search: now,
            next_collection: now,
            collected: None,
            evacuated: None,
        }
    }

    async fn maintain(&mut self, copies: &Copies) -> Result<(), BackupError> {
        let totals = self.offsite.ledger()?.totals;
        let now = Instant::now();
        if now >= self.next_check {
            // Reschedule first, so that a check that keeps failing does not run at every step. It would block the deletion of
            // dead packs below, which a full location needs to free space.
            self.next_check = now + HOUR;
            self.collected = None;
            let is_writable = copies.has_shipped(LogIndex(0));
            copies.compare_listing(is_writable).await?;
            let seed = self.offsite.context.clock.wall().0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            copies.read_sample(DAILY_SAMPLE, seed, &|_| ()).await?;
            if is_writable {
                self.rewrite(copies).await?;
            }
            self.next_check = now + DAY;
        } else if totals.lost_bytes > 0 && now >= self.next_search {
            self.next_search = now + self.offsite.interval * INTERVALS_PER_SEARCH;
            copies.compare_listing(false).await?;
            self.evacuate_remote(copies).await?;
        }
        if totals.dead_packs > 0 && now >= self.next_collection {
            self.collect(copies).await?;
            self.next_collection = now + self.offsite.interval * (totals.packs / PACKS_PER_INTERVAL) as u32;
        }
        Ok(())
    }

    /// Moves the intact remote extents out of lost packs. If all object data is backed up, the uploader does this instead.
    async fn evacuate_remote(&mut self, copies: &Copies) -> Result<(), BackupError> {
        let ledger = self.offsite.ledger()?;
        let is_due = !ledger.is_enabled && ledger.totals.lost_remote_bytes > 0 && copies.has_shipped(LogIndex(0));
        let mut after = None;
        while is_due && self.evacuated != ledger.last_loss {
            let view = copies.view().await?;
            let mut extents = Vec::new();
            after = Offsite::walk_extents(&view, after, |id, row| {
                if row.place == ExtentPlace::Remote && lacks_copy(&view, &row)? {
                    extents.push((id, row.length));
                }
                Ok(ControlFlow::Continue(()))
            })?;
            drop(view);
            self.offsite.upload(copies, extents).await?;
            // The loss counts as handled only when the walk has reached the end of the table.
            self.evacuated = if after.is_none() { ledger.last_loss } else { None };
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// The cutoff for times stored in rows: a time at or before it is certain to be at least `days` days ago.
    fn older_than(&self, days: u32) -> Result<WallTime, RowError> {
        let client = self.offsite.client();
        let confirmed = client.confirmed_time();
        let clock = ClockRow::read(&client.read_stale())?;
        let now = confirmed.min(client.confirmed_time());
        Ok(clock.stored_cutoff(WallTime(now.0.saturating_sub((DAY * days).as_millis() as u64))))
    }

    async fn collect(&mut self, copies: &Copies) -> Result<(), BackupError> {
        let Some(retention) = Retention::read(&copies.client.read_stale())? else { return Ok(()) };
        if self.collected == Some(retention) {
            return Ok(());
        }
        let found_before = self.older_than(UNKNOWN_DAYS)?;
        let mut packs = copies.next_packs(&[]).await?;
        while !packs.is_empty() {
            let dead: Vec<PackFile> =
                packs.iter().filter(|pack| retention.releases(pack, found_before)).map(|pack| pack.file).collect();
            for batch in dead.chunks(DELETE_BATCH) {
                // A rollback of the backup location can bring back an expired restore point. Keep its packs until it expires
                // again.
                let has_returned = copies.repository.point_files().await?.iter().any(|point| !retention.covers(point));
                if has_returned || !copies.is_sole_owner(retention.points.timeline).await? {
                    return Ok(());
                }
                copies.repository.delete_packs(batch).await?;
                copies.commit(batch.iter().map(|file| PackChange::Remove(file.id)).collect()).await?;
            }
            packs = copies.next_packs(&packs).await?;
        }
        self.collected = Some(retention);
        Ok(())
    }

    /// Moves the live extents of old packs that are small or mostly dead into new packs, which leaves the old packs dead.
    async fn rewrite(&self, copies: &Copies) -> Result<(), BackupError> {
        let written_before = self.older_than(REWRITE_DAYS)?;
        let is_sparse = |pack: &PackRow| pack.live_bytes < u64::from(pack.file.bytes) / 2;
        let mut packs = copies.next_packs(&[]).await?;
        while !packs.is_empty() {
            let old =
                packs.iter().filter(|pack| pack.live_bytes > 0 && !pack.is_lost && pack.created.time <= written_before);
            let due: Vec<PackRow> =
                old.filter(|pack| is_sparse(pack) || pack.file.bytes < SMALL_PACK_BYTES).copied().collect();
            let mut extents = Vec::new();
            for pack in &due {
                let Some(toc) = copies.read_toc(&pack.file).await? else { continue };
                // Compare with the size of the extents, not of the file: its table of contents makes a pack of tiny extents look
                // sparse.
                let is_mostly_dead = pack.live_bytes <= toc.entries.iter().map(|entry| entry.length).sum::<u64>() / 2;
                if is_mostly_dead || (due.len() > 1 && toc.entries.len() < cairn_backup::PACK_EXTENTS_MAX / 2) {
                    let view = copies.client.read_stale();
                    for entry in &toc.entries {
                        if let Some(row) = row_in_pack(&view, pack.file.id, entry)? {
                            extents.push((entry.extent, row.length));
                        }
                    }
                }
                if extents.len() >= ROWS_PER_PAGE {
                    self.offsite.upload(copies, std::mem::take(&mut extents)).await?;
                }
            }
            self.offsite.upload(copies, extents).await?;
            packs = copies.next_packs(&packs).await?;
        }
        Ok(())
    }
}

//! The job that copies object data, and makes the cuts that become restore points.
//!
//! ```text
//! cut at S -> the shipper writes the log up to S -> upload the queue up to S -> the shipper writes the point -> next cut
//! ```
//!
//! Data that is written and deleted between two cuts is never uploaded, so a slow uplink yields fewer restore points instead of a
//! growing backlog. Between pages of the upload queue, a **sweep** of all extents uploads those that predate the backup, or whose
//! pack is lost.

use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_backup::BackupError;
use cairn_core::{ExtentId, LogIndex, WriteId};
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_state_machine::operation::{PACK_CHANGE_EXTENTS_MAX, PackChange};
use cairn_state_machine::rows::backup::{BackupRow, BackupTarget};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::pack::{CopyLedgerRow, CopyQueueRow, ExtentCopy, PackRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Row, RowError, RowSource};
use tokio::time::Instant;

use crate::copies::{self, Copies};
use crate::transfer::{Offsite, POLL_INTERVAL, ROWS_PER_PAGE, lacks_copy, while_allowed};

/// The time between two cuts, in backup intervals: a minute by default.
const INTERVALS_PER_CUT: u32 = 6;

/// A sweep that has found unreadable extents is repeated after a pause of this many times the duration of that sweep.
const SWEEP_PAUSE_FACTOR: u32 = 10;
const SWEEP_PAUSE_INTERVALS_MAX: u32 = 360;

const UNREADABLE: &str = "the restore points are incomplete: some object data cannot be read (see `cairn unreadable`), or a fork of an excluded bucket is running";

type QueueKey = (LogIndex, ExtentId);

pub(crate) struct Uploader {
    offsite: Arc<Offsite>,
    /// The backup's `configured` and the ledger's `last_loss` when all packs at the location were last checked against their
    /// rows.
    compared: Option<(LogIndex, Option<LogIndex>)>,
    /// The packs with greater ids are the recent ones. Before each cut, the uploader checks that the location still lists them.
    recent_after: Option<WriteId>,
    next_cut: Instant,
    /// When to check next that the location still lists the recent packs, even if no cut is due.
    next_comparison: Instant,
    /// The queue is empty up to this key. Scans start here, so that they need not step over deleted rows.
    uploaded: Option<QueueKey>,
    drained: Option<QueueKey>,
    sweep: Option<Sweep>,
}

struct Sweep {
    cause: LogIndex,
    start: Instant,
    after: Option<ExtentId>,
    has_unreadable: bool,
}

impl Job for Uploader {
    type Cursor = ();

    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, (): &mut ()) -> Result<Step, JobError> {
        let offsite = self.offsite.clone();
        let ledger = offsite.ledger()?;
        if must_drain(&offsite, &ledger) {
            return Ok(self.drain(&ledger).await?);
        }
        let copies = if ledger.is_enabled || ledger.totals.remote_bytes > 0 { offsite.open()? } else { None };
        // While the metadata backup cannot write to the location, stay idle. That job reports the error.
        let Some(copies) = copies.filter(|copies| copies.has_shipped(LogIndex(0))) else { return Ok(Step::Idle) };
        tokio::select! {
            biased;
            step = while_allowed(cx, self.advance(&copies)) => Ok(step?.unwrap_or(Step::Idle)),
            result = interruption(&offsite, &copies) => Ok(result.map(|()| Step::More)?),
        }
    }

    async fn wait(&mut self) {
        self.offsite.poll().await;
    }
}

fn must_drain(offsite: &Offsite, ledger: &CopyLedgerRow) -> bool {
    let is_given_up = ledger.cut.is_none() || offsite.client().is_reclaim_urgent();
    if ledger.is_enabled { ledger.kept_bytes > 0 && is_given_up } else { ledger.queued_bytes > 0 }
}

/// Completes when an upload, which may take minutes, must stop: the drives need the space of the extents that a cut keeps, or the
/// settings have changed.
async fn interruption(offsite: &Offsite, copies: &Copies) -> Result<(), RowError> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let configured = BackupRow::of(&offsite.client().read_stale(), BackupTarget::External)?.configured;
        if configured != copies.backup.configured
            || (offsite.client().is_reclaim_urgent() && offsite.ledger()?.kept_bytes > 0)
        {
            return Ok(());
        }
    }
}

impl Uploader {
    pub fn new(offsite: Arc<Offsite>) -> Self {
        Self {
            offsite,
            compared: None,
            recent_after: None,
            next_cut: Instant::now(),
            next_comparison: Instant::now(),
            uploaded: None,
            drained: None,
            sweep: None,
        }
    }

    /// Frees the extents that an abandoned cut has kept, or empties the queue of a disabled backup.
    async fn drain(&mut self, ledger: &CopyLedgerRow) -> Result<Step, BackupError> {
        let client = self.offsite.client();
        let backup = BackupRow::of(&client.read_stale(), BackupTarget::External)?;
        let mut changes = Vec::new();
        if ledger.is_enabled && ledger.cut.is_some() {
            tracing::warn!("the drives are low on space, so the next restore point of the external backup is given up");
            changes.push(PackChange::Abandon);
        }
        let page = queue_page(&client.read_stale(), self.drained, LogIndex(u64::MAX))?;
        let extents: Vec<_> =
            page.iter().filter(|(_, row)| row.is_kept || !ledger.is_enabled).map(|((_, id), _)| *id).collect();
        changes.extend(in_batches(PackChange::Defer, &extents));
        copies::commit(client, &backup, changes).await?;
        self.drained = page.last().map(|(key, _)| *key);
        Ok(Step::More)
    }

    async fn advance(&mut self, copies: &Copies) -> Result<Step, BackupError> {
        // After a recovery, a loss or a change of the location, the rows may name packs that are not there.
        let CopyLedgerRow { last_loss, is_enabled, .. } = self.offsite.ledger()?;
        if self.compared != Some((copies.backup.configured, last_loss)) {
            self.recent_after = None;
            self.compare_recent(copies).await?;
            self.compared = Some((copies.backup.configured, last_loss));
            return Ok(Step::More);
        }
        if !is_enabled {
            return Ok(Step::Idle);
        }
        let swept = self.sweep_page(copies).await?;
        let ledger = self.offsite.ledger()?;
        match ledger.unpublished_cut(&copies.backup) {
            Some(cut) if cut.pending_bytes > 0 && copies.has_shipped(cut.point.index) => {
                self.upload_page(copies, cut.point.index).await?
            }
            None if self.is_cut_due(copies, &ledger) => {
                self.compare_recent(copies).await?;
                if self.offsite.ledger()?.last_loss != last_loss {
                    return Ok(Step::More);
                }
                copies.commit(vec![PackChange::Cut { kept_bytes_max: self.kept_bytes_max()? }]).await?;
                self.next_cut = Instant::now() + self.offsite.interval * INTERVALS_PER_CUT;
            }
            None if ledger.sweep.is_none()
                && Instant::now() >= self.next_comparison
                && !copies.client.idle().is_dormant() =>
            {
                self.compare_recent(copies).await?;
            }
            _ => return Ok(swept),
        }
        Ok(Step::More)
    }

    /// Checks that the location still lists the newest and the oldest packs: a rollback of the location loses the newest first,
    /// and an expiration rule the oldest. The newest begin at the last pack that was live at the previous call.
    async fn compare_recent(&mut self, copies: &Copies) -> Result<(), BackupError> {
        // Probe first, so that nothing is uploaded to a location that was emptied, even before the metadata backup notices that.
        copies.repository.probe().await?;
        if self.recent_after.is_some() && self.offsite.ledger()?.sweep.is_none() {
            copies.compare_page(None, false).await?;
        }
        let mut next = self.recent_after;
        let mut previous = self.recent_after;
        PackRow::scan_from(
            &copies.client.read_stale(),
            &PackRow::successor(self.recent_after.as_ref()),
            |id, pack| {
                if pack.live_bytes > 0 && pack.timeline.is_some() {
                    next = previous;
                }
                previous = Some(id);
                ControlFlow::Continue(())
            },
        )?;
        copies.compare_after(self.recent_after, false).await?;
        self.recent_after = next;
        self.next_comparison = Instant::now() + self.offsite.interval * INTERVALS_PER_CUT;
        Ok(())
    }

    /// A cut is due only if something has changed after the previous cut. Recording the uploaded packs counts as a change, so one
    /// more restore point follows, whose rows list all packs.
    fn is_cut_due(&self, copies: &Copies, ledger: &CopyLedgerRow) -> bool {
        let newest = if ledger.sweep.is_some() {
            ledger.cut.map(|cut| cut.point)
        } else {
            ledger.complete_point(&copies.backup)
        };
        let is_outdated = newest.is_none_or(|point| point.index < self.offsite.client().last_change());
        is_outdated && ledger.kept_bytes == 0 && Instant::now() >= self.next_cut
    }

    /// The limit on deleted data that a cut keeps: a tenth of the capacity, and at most half of the free space.
    fn kept_bytes_max(&self) -> Result<u64, RowError> {
        let stripes = &self.offsite.context.stripes;
        let layout = stripes.topology.layout()?;
        let (_, usable) = layout.select(ProfileId::STANDARD, stripes.topology.usable(&layout), 0);
        let healths = usable.iter().filter_map(|drive| Some(stripes.drives.get(drive).ok()?.health()));
        let bytes = healths
            .map(|health| (health.total_bytes / 10).min(health.available_bytes / 2))
            .fold(0, u64::saturating_add);
        let geometry = layout.geometry(ProfileId::STANDARD);
        Ok(if stripes.client.is_reclaim_urgent() {
            0
        } else {
            bytes / geometry.positions() as u64 * geometry.k() as u64
        })
    }

    async fn upload_page(&mut self, copies: &Copies, cut: LogIndex) -> Result<(), BackupError> {
        let view = copies.client.read_stale();
        let (mut extents, mut bytes, mut last) = (Vec::new(), 0, None);
        for (key @ (_, id), _) in queue_page(&view, self.uploaded, cut)? {
            let row = ExtentRow::require(&view, &id)?;
            extents.push((id, row.length));
            bytes += u64::from(row.length);
            last = Some(key);
            if bytes >= self.offsite.step_bytes(copies) {
                break;
            }
        }
        drop(view);
        copies.commit(in_batches(PackChange::Skip, &self.offsite.take_excluded(&mut extents).await?)).await?;
        let unreadable = self.offsite.upload(copies, extents).await?;
        copies.commit(in_batches(PackChange::Defer, &unreadable)).await?;
        self.uploaded = last;
        Ok(())
    }

    async fn sweep_page(&mut self, copies: &Copies) -> Result<Step, BackupError> {
        let Some(cause) = self.offsite.ledger()?.sweep else { return Ok(Step::Idle) };
        let starting_at = |start| Sweep { cause, start, after: None, has_unreadable: false };
        self.sweep.take_if(|sweep| sweep.cause != cause);
        let sweep = self.sweep.get_or_insert_with(|| starting_at(Instant::now()));
        if Instant::now() < sweep.start {
            return Ok(Step::Blocked(UNREADABLE.to_owned()));
        }
        let view = copies.client.read_stale();
        let (mut extents, mut bytes) = (Vec::new(), 0);
        let last = Offsite::walk_extents(&view, sweep.after, |id, row| {
            if !matches!(row.copy, Some(ExtentCopy::Queued(_))) && lacks_copy(&view, &row)? {
                extents.push((id, row.length));
                bytes += u64::from(row.length);
            }
            Ok(if bytes < self.offsite.step_bytes(copies) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        drop(view);
        self.offsite.take_excluded(&mut extents).await?;
        sweep.has_unreadable |= !self.offsite.upload(copies, extents).await?.is_empty();
        sweep.has_unreadable |= last.is_none() && !self.offsite.upload_shared(copies).await?;
        sweep.after = last;
        if last.is_none() && sweep.has_unreadable {
            let interval = self.offsite.interval;
            let pause = (sweep.start.elapsed() * SWEEP_PAUSE_FACTOR)
                .clamp(interval * INTERVALS_PER_CUT, interval * SWEEP_PAUSE_INTERVALS_MAX);
            *sweep = starting_at(Instant::now() + pause);
        } else if last.is_none() {
            copies.commit(vec![PackChange::EndSweep(cause)]).await?;
            self.next_cut = Instant::now();
        }
        Ok(Step::More)
    }
}

fn in_batches(change: fn(Vec<ExtentId>) -> PackChange, extents: &[ExtentId]) -> Vec<PackChange> {
    extents.chunks(PACK_CHANGE_EXTENTS_MAX).map(|ids| change(ids.to_vec())).collect()
}

fn queue_page(
    rows: &impl RowSource,
    after: Option<QueueKey>,
    last: LogIndex,
) -> Result<Vec<(QueueKey, CopyQueueRow)>, RowError> {
    let mut page = Vec::new();
    CopyQueueRow::scan_from(rows, &CopyQueueRow::successor(after.as_ref()), |key, row| {
        if key.0 > last || page.len() == ROWS_PER_PAGE {
            return ControlFlow::Break(());
        }
        page.push((key, row));
        ControlFlow::Continue(())
    })?;
    Ok(page)
}

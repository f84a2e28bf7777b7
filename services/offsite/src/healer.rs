//! The job that replaces lost stripes with new ones from the backup. After a restore onto new drives, all stripes are lost, so it also
//! fills those drives. During a recovery it only adopts packs, which makes their data readable.
//!
//! A lost stripe has no readable table of contents, so a walk of all extents finds its contents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use cairn_backup::BackupError;
use cairn_core::{ExtentId, LogIndex};
use cairn_jobs::{Context, Job, JobError, Step};
use cairn_metadata::View;
use cairn_repair::status::PackCheck;
use cairn_repair::{Health, Redundancy};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::pack::CopyLedgerRow;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Row, RowError};
use tokio::time::Instant;

use crate::copies::Copies;
use crate::transfer::{Offsite, while_allowed};

const PACKS_PER_STEP: usize = 32;

/// How many intervals to wait when the drives lack space. Each attempt reads from the external backup.
const BLOCKED_INTERVALS: u32 = 6;

/// How often a recovery lists the packs: every ten minutes by default.
const LISTING_INTERVALS: u32 = 60;

/// The inputs of a healing pass. The pass is repeated when any of them changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Losses {
    stripes: u64,
    pack_bytes: u64,
    configured: LogIndex,
    is_recovering: bool,
    /// The log index of the last reconciliation scan, if that scan found lost stripes whose data is in the backup.
    scan: Option<LogIndex>,
    /// Advances during a recovery to force periodic passes, because no other job then notices that a pack has disappeared.
    period: u64,
}

pub(crate) struct Healer {
    offsite: Arc<Offsite>,
    /// The losses at the start of the last healing pass.
    losses: Option<Losses>,
    /// The last extent that the current healing pass has visited.
    after: Option<ExtentId>,
    started: Instant,
    healed_bytes: u64,
    is_blocked: bool,
    /// The index of the backup's settings and the lost bytes of packs, as last seen by `keep_scan_current`.
    scanned_with: Option<(LogIndex, u64)>,
}

impl Job for Healer {
    type Cursor = ();

    const STOPS_MID_STEP: bool = true;

    async fn step(&mut self, cx: &Context, (): &mut ()) -> Result<Step, JobError> {
        let ledger = self.offsite.ledger()?;
        let status = self.offsite.context.status.clone();
        self.is_blocked = false;
        self.keep_scan_current(&ledger)?;
        let Redundancy { stripes_lost, stripes_in_backup, as_of_index, .. } = status.redundancy();
        let is_recovering = RecoveryRow::unfinished(&self.offsite.client().read_stale())?.is_some();
        // During a recovery, check the packs of remote storage classes even if no loss is known. That data has no stripes, so a
        // reconciliation scan cannot notice its loss.
        let checks_remote = is_recovering && ledger.totals.remote_bytes > 0;
        if stripes_lost + stripes_in_backup + ledger.totals.lost_bytes == 0 && !checks_remote {
            (self.losses, self.after) = (None, None);
            return Ok(Step::Idle);
        }
        let Some(copies) = self.offsite.open()? else { return Ok(Step::Idle) };
        let losses = Losses {
            stripes: stripes_lost,
            pack_bytes: ledger.totals.lost_bytes,
            configured: copies.backup.configured,
            is_recovering,
            scan: as_of_index.filter(|_| stripes_in_backup > 0 && !is_recovering),
            period: if is_recovering {
                (self.started.elapsed().as_millis() / (self.offsite.interval * LISTING_INTERVALS).as_millis()) as u64
            } else {
                0
            },
        };
        let is_first_page = self.after.is_none();
        if is_first_page && self.losses == Some(losses) {
            return Ok(Step::Idle);
        }
        let work = async {
            if is_recovering && (stripes_lost + losses.pack_bytes > 0 || losses.period > 0 || checks_remote) {
                let listed = copies.compare_listing(false).await;
                let check =
                    listed.as_ref().err().map_or(PackCheck::Complete, |error| PackCheck::Failed(error.to_string()));
                status.publish_pack_check(losses.configured, check);
                listed?;
                if stripes_lost + losses.pack_bytes > 0 && copies.adopt_unknown().await? {
                    status.request_scan();
                }
            } else if !is_recovering && stripes_lost + stripes_in_backup > 0 && ledger.totals.live_bytes > 0 {
                return self.heal_page(&copies).await;
            }
            self.after = None;
            Ok(Step::More)
        };
        let step = while_allowed(cx, work).await?.unwrap_or(Step::Idle);
        if is_first_page && step == Step::More {
            self.losses = Some(losses);
        }
        Ok(step)
    }

    async fn wait(&mut self) {
        if self.is_blocked {
            tokio::time::sleep(self.offsite.interval * BLOCKED_INTERVALS).await;
        }
        self.offsite.poll().await;
    }
}

impl Healer {
    pub fn new(offsite: Arc<Offsite>) -> Self {
        Self {
            offsite,
            losses: None,
            after: None,
            started: Instant::now(),
            healed_bytes: 0,
            is_blocked: false,
            scanned_with: None,
        }
    }

    /// Requests a new scan when the backup's settings or lost packs change, because they affect what the scan counts as lost.
    fn keep_scan_current(&mut self, ledger: &CopyLedgerRow) -> Result<(), BackupError> {
        if ledger.totals.packs > 0 {
            let configured = self.offsite.open()?.map_or(LogIndex(0), |copies| copies.backup.configured);
            let now = (configured, ledger.totals.lost_bytes);
            let has_changed = match self.scanned_with {
                Some(before) => before != now,
                None => ledger.totals.lost_bytes > 0,
            };
            self.scanned_with = Some(now);
            if has_changed {
                self.offsite.context.status.request_scan();
            }
        }
        Ok(())
    }

    async fn heal_page(&mut self, copies: &Copies) -> Result<Step, BackupError> {
        let status = &self.offsite.context.status;
        let unavailable = status.unavailable();
        let is_lost = |view: &View, _: ExtentId, extent: &ExtentRow| -> Result<bool, RowError> {
            let ExtentPlace::Stripe { stripe, .. } = extent.place else { return Ok(false) };
            Ok(StripeRow::get(view, &stripe)?.is_some_and(|row| unavailable.health(stripe, &row) == Health::Lost))
        };
        let view = copies.view().await?;
        let mut packs = BTreeMap::<_, BTreeSet<_>>::new();
        let last = Offsite::walk_extents(&view, self.after, |id, extent| {
            if let Some(position) = extent.packed()
                && is_lost(&view, id, &extent)?
            {
                packs.entry(position.row(&view)?.file).or_default().insert(id);
            }
            Ok(if packs.len() < PACKS_PER_STEP { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        drop(view);
        let fetched = self.offsite.fetch(copies, packs, &is_lost).await?;
        self.healed_bytes += fetched.bytes;
        if let Some(reason) = fetched.wait_reason {
            self.is_blocked = true;
            return Ok(Step::Blocked(reason.to_owned()));
        }
        self.after = last;
        if last.is_none() && self.healed_bytes > 0 {
            tracing::info!(bytes = self.healed_bytes, "fetched lost data from the external backup");
            self.healed_bytes = 0;
            status.request_scan();
        }
        Ok(Step::More)
    }
}

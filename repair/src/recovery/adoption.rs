//! Adoption: points the rows at data that was moved after the recovered index, by copying it with the ordinary operations.
//!
//! A pass walks all chunks of all drives, a page at a time. It persists no progress: what has been adopted is no longer missing, so
//! the pass of a later leader skips it. A pass is repeated when another drive responds, after a failure, and on request.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use cairn_core::chunk_store::ChunkStat;
use cairn_core::stripe::LARGE_BLOCK_BYTES;
use cairn_core::{ChunkName, DriveId, ExtentId, LogIndex, StripeId};
use cairn_erasure::{ChunkLocation, FoundStripe, StripeWalk, TocEntry};
use cairn_jobs::{Context, Step};
use cairn_metadata::View;
use cairn_placement::{BlockSize, PendingExtent, StripePlacer, placement_of};
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::quarantine::quarantine_reason;
use cairn_state_machine::rows::recovery::RecoveryRow;
use cairn_state_machine::rows::repair::RepairSettingsRow;
use cairn_state_machine::rows::session::REPAIR_SESSION_MIN;
use cairn_state_machine::rows::stripe::StripeRow;
use cairn_state_machine::{Operation, Outcome, Rejection, Row, RowError};
use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::assembler::{Assembled, Assembler, Fragment};
use super::unknown::{ExtentKind, UnknownStripe, classify, is_unknown};
use super::{Adopted, AdoptionReport, drives_in_use};
use crate::config::RepairConfig;
use crate::daemon::RepairDeps;
use crate::error::RepairError;
use crate::execute::move_position::Mover;
use crate::lease;
use crate::plan::relocation::PositionMove;

/// An adoption pass that left work undone is repeated after this many times its duration. The gap lets an operator run
/// `cairn recover finish`, which is not possible during a pass.
const RETRY_BACKOFF_FACTOR: u32 = 4;

#[derive(Clone)]
pub(crate) struct Adopter {
    pub cx: Context,
    pub deps: RepairDeps,
    pub stripes: Arc<StripePlacer>,
    pub config: RepairConfig,
    /// Requests a reconciliation scan, which counts what is still unreadable.
    pub wake: Arc<Notify>,
    pub stop: CancellationToken,
}

struct LastPass {
    /// The drives in use that responded when the pass began.
    responding: BTreeSet<DriveId>,
    retry_at: Option<Instant>,
    /// The log index of the operator's last request for a scan. A new request also repeats the adoption pass.
    requested: Option<LogIndex>,
}

/// The metadata and drive state with which one page of the drives' chunk listings is compared.
struct PageContext {
    /// Opened after the chunks were listed, so that it has every session that wrote a listed chunk in this generation.
    view: View,
    in_use: BTreeSet<DriveId>,
    /// The drives of `in_use` that have not failed in this adoption pass.
    listed: BTreeSet<DriveId>,
    mover: Mover,
}

/// The result for one stripe.
#[derive(Default)]
struct Finding {
    /// The stripe's chunks that no row references, on active or draining drives.
    chunks: Vec<ChunkStat>,
    /// The kind of the stripe's most valuable extent. `None` if its extents cannot be determined.
    kind: Option<ExtentKind>,
    new_extents: Vec<TocEntry>,
    adopted: Adopted,
    failures: Vec<RepairError>,
}

impl Adopter {
    pub async fn run(self) {
        let mut last = None;
        let mut adopted = Adopted::default();
        let mut delay = self.config.supervise_interval;
        while self.stop.run_until_cancelled(self.deps.client.idle().sleep(delay)).await.is_some() {
            delay = self.config.supervise_interval;
            match self.stop.run_until_cancelled(Box::pin(self.pass_if_due(&mut last, &mut adopted))).await {
                None | Some(Ok(())) => self.cx.report(&Step::Idle),
                Some(Err(error)) => {
                    if !matches!(error, RepairError::Halted) {
                        self.deps.status.failed(&self.cx, &error);
                    }
                    self.deps.status.publish_adoption(None);
                    last = None;
                    delay = self.config.retry_delay;
                }
            }
        }
    }

    async fn pass_if_due(&self, last: &mut Option<LastPass>, adopted: &mut Adopted) -> Result<(), RepairError> {
        let rows = self.deps.client.read_stale();
        if RecoveryRow::unfinished(&rows)?.is_none() || !lease::is_held(&self.deps.client)? {
            *last = None;
            self.deps.status.publish_adoption(None);
            return Ok(());
        }
        let in_use = drives_in_use(&rows)?;
        let settings = RepairSettingsRow::get(&rows, &())?.unwrap_or_default();
        drop(rows);
        if settings.paused {
            return Ok(());
        }
        if let Some(last) = last.as_ref().filter(|last| last.retry_at.is_none_or(|at| Instant::now() < at))
            && last.requested == settings.scan_requested
            && self.responding(&in_use - &last.responding).await.is_empty()
        {
            return Ok(());
        }
        self.cx.report(&Step::More);
        let started = Instant::now();
        let responding = self.responding(in_use).await;
        let report = self.pass(responding.clone(), adopted).await?;
        let is_partial = report.failures > 0 || report.listed != responding;
        let backoff = self.config.scan_interval_min.max(started.elapsed() * RETRY_BACKOFF_FACTOR);
        let retry_at = if is_partial { Some(Instant::now() + backoff) } else { None };
        *last = Some(LastPass { responding, retry_at, requested: settings.scan_requested });
        let Adopted { chunks, extents, .. } = report.adopted;
        let (failures, unknown_chunks) = (report.failures, report.quarantine.chunks());
        tracing::info!(chunks, extents, failures, unknown_chunks, "an adoption pass is complete");
        self.deps.status.publish_adoption(Some(report));
        self.wake.notify_one();
        Ok(())
    }

    async fn responding(&self, drives: BTreeSet<DriveId>) -> BTreeSet<DriveId> {
        let probe = |drive: DriveId| async move {
            let store = self.deps.drives.get(drive).ok()?;
            timeout(self.config.drive_timeout, store.list(None, 1)).await.ok()?.ok().map(|_| drive)
        };
        join_all(drives.into_iter().map(probe)).await.into_iter().flatten().collect()
    }

    async fn pass(&self, listed: BTreeSet<DriveId>, adopted: &mut Adopted) -> Result<AdoptionReport, RepairError> {
        let mut report = AdoptionReport { listed, adopted: *adopted, ..AdoptionReport::default() };
        let (mut walk, mut objects) = (StripeWalk::default(), Assembler::default());
        loop {
            self.deps.status.publish_adoption(Some(report.clone()));
            let page = walk.next_page(&self.deps.drives).await;
            report.listed.retain(|drive| !walk.failed.contains_key(drive));
            let view = self.deps.client.read().await?;
            if RecoveryRow::unfinished(&view)?.is_none() || !lease::is_held(&self.deps.client)? {
                return Err(RepairError::Halted);
            }
            if page.is_empty() {
                report.completed_at = Some(view.index());
                report.unknown.is_approximate = objects.is_approximate();
                report.unknown.incomplete_objects = objects.into_incomplete().count() as u64;
                return Ok(report);
            }
            let in_use = drives_in_use(&view)?;
            let mover = Mover::new(&self.deps, &self.stripes, self.config.drive_timeout).await?;
            let context = PageContext { listed: &report.listed & &in_use, in_use, view, mover };
            let findings = futures::stream::iter(page).map(|found| self.examine(&context, found));
            let mut findings = pin!(findings.buffer_unordered(self.config.concurrency_max));
            while let Some(finding) = findings.next().await {
                let finding = finding?;
                let has_copied = finding.adopted != Adopted::default();
                record(&mut report, &mut objects, &context.view, finding)?;
                *adopted = report.adopted;
                // Publish the progress after each copy, because a whole page of copies can take minutes.
                if has_copied {
                    self.deps.status.publish_adoption(Some(report.clone()));
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    async fn examine(&self, context: &PageContext, found: FoundStripe) -> Result<Finding, RepairError> {
        let mut finding = Finding { kind: Some(ExtentKind::Copy), ..Finding::default() };
        let mut unknown = unknown_chunks(&context.view, &found)?;
        if unknown.is_empty() {
            return Ok(finding);
        }
        if let Some(row) = StripeRow::get(&context.view, &found.id)? {
            unknown.retain(|(_, chunk)| row.chunk(found.id, chunk.name.position) != Some(chunk.name));
            self.adopt_positions(context, &found, row, &unknown, &mut finding).await;
        } else if is_unknown(&context.view, found.id)? {
            self.examine_unknown(context, &found, &mut finding).await?;
        }
        let in_use = unknown.into_iter().filter(|(drive, _)| context.in_use.contains(drive));
        finding.chunks = in_use.map(|(_, chunk)| chunk).collect();
        match finding.failures.iter().any(|error| matches!(error, RepairError::Halted)) {
            true => Err(RepairError::Halted),
            false => Ok(finding),
        }
    }

    /// Replaces each missing chunk of a known stripe with a copy of an unknown chunk of the same position. Copying needs no
    /// decoding, so it works even if the stripe's other chunks are missing.
    async fn adopt_positions(
        &self,
        context: &PageContext,
        found: &FoundStripe,
        row: StripeRow,
        unknown: &[(DriveId, ChunkStat)],
        finding: &mut Finding,
    ) {
        let (mut sources, mut moves) = (placement_of(found.id, &row), Vec::new());
        for (position, source) in (0u8..).zip(&mut sources.positions) {
            let name = ChunkName { stripe: found.id, position, write: source.write };
            let is_listed = found.chunks.iter().any(|(drive, chunk)| (*drive, chunk.name) == (source.drive, name));
            let moved = unknown.iter().filter(|(_, chunk)| chunk.name.position == position);
            if !(is_listed && context.in_use.contains(&source.drive))
                && let Some(&(drive, chunk)) = moved.max_by_key(|(drive, _)| context.in_use.contains(drive))
            {
                *source = ChunkLocation { drive, write: chunk.name.write };
                moves.push(PositionMove { position, to: Some(drive) });
            }
        }
        if moves.is_empty() {
            return;
        }
        for moved in context.mover.adopt(row, &sources, &moves).await {
            match moved {
                Ok(bytes) => {
                    finding.adopted.chunks += 1;
                    finding.adopted.bytes += bytes;
                }
                // The position was rebuilt in the meantime, or the stripe is gone.
                Err(RepairError::Rejected(Rejection::Conflict)) => {}
                Err(error) => finding.failures.push(error),
            }
        }
    }

    async fn examine_unknown(
        &self,
        context: &PageContext,
        found: &FoundStripe,
        finding: &mut Finding,
    ) -> Result<(), RepairError> {
        finding.kind = None;
        let stripe = match UnknownStripe::open(&self.deps.drives, &self.stripes.reader, found).await {
            Ok(stripe) => stripe,
            Err(error) => {
                tracing::debug!(%error, "cannot read the table of contents of an unknown stripe");
                return Ok(());
            }
        };
        for entry in &stripe.entries {
            let kind = classify(&context.view, entry)?;
            finding.kind = finding.kind.max(Some(kind));
            if kind == ExtentKind::New {
                finding.new_extents.push(entry.clone());
            }
        }
        // Only a stripe written by a repair session can hold moved extents, so no other stripe has anything to adopt.
        if found.id.0.session >= REPAIR_SESSION_MIN {
            for (profile, extents) in self.unreadable_extents(context, &stripe).await? {
                if let Err(error) = self.adopt_extents(&stripe, profile, extents, &mut finding.adopted).await {
                    finding.failures.push(error);
                }
            }
        }
        Ok(())
    }

    /// Finds the extents in the unknown `stripe` whose rows point to another stripe that is unreadable. Returns each with the id
    /// of that unreadable stripe, grouped by profile.
    async fn unreadable_extents(
        &self,
        context: &PageContext,
        stripe: &UnknownStripe,
    ) -> Result<BTreeMap<ProfileId, Vec<(StripeId, TocEntry)>>, RowError> {
        let (mut readable, mut extents) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        for entry in &stripe.entries {
            let row = ExtentRow::get(&context.view, &entry.extent)?.filter(|row| u64::from(row.length) == entry.length);
            let Some(ExtentRow { place: ExtentPlace::Stripe { stripe: from, .. }, profile, .. }) = row else {
                continue;
            };
            let is_readable = match readable.get(&from) {
                Some(known) => *known,
                None => self.is_readable(context, from).await?,
            };
            readable.insert(from, is_readable);
            if !is_readable {
                extents.entry(profile).or_default().push((from, entry.clone()));
            }
        }
        Ok(extents)
    }

    /// Whether enough chunks of a known stripe are where its row says.
    async fn is_readable(&self, context: &PageContext, stripe: StripeId) -> Result<bool, RowError> {
        let row = StripeRow::require(&context.view, &stripe)?;
        let probe = |(position, placed): (u8, ChunkLocation)| async move {
            let store = self.deps.drives.get(placed.drive).ok()?;
            if !context.listed.contains(&placed.drive) {
                return None;
            }
            let name = ChunkName { stripe, position, write: placed.write };
            timeout(self.config.drive_timeout, store.header(name)).await.ok()?.ok()
        };
        let headers = join_all((0u8..).zip(placement_of(stripe, &row).positions).map(probe)).await;
        let missing = (0u8..).zip(headers).filter(|(_, header)| header.is_none()).map(|(position, _)| position);
        Ok(row.shape.geometry.is_decodable(missing))
    }

    /// Copies extents from an unknown stripe into a new stripe, and commits their moves. Encrypted data is copied without a key.
    async fn adopt_extents(
        &self,
        stripe: &UnknownStripe,
        profile: ProfileId,
        extents: Vec<(StripeId, TocEntry)>,
        adopted: &mut Adopted,
    ) -> Result<(), RepairError> {
        let shape = stripe.placement.shape;
        let peak_bytes = self.stripes.memory_footprint(profile, extents.iter().map(|(_, entry)| entry.length).sum())?;
        self.deps.limiter.admit(peak_bytes).await?;
        let _memory = self.deps.worker.memory.acquire(2 * shape.data_bytes() + peak_bytes).await;
        let data = stripe.read(&self.stripes.reader, 0..shape.data_bytes()).await?;
        let (mut from, mut pending) = (Vec::new(), Vec::new());
        for (source, entry) in extents {
            let bytes = data.slice(entry.offset as usize..(entry.offset + entry.length) as usize);
            from.push(source);
            pending.push(PendingExtent::moved(entry, bytes));
        }
        let is_large = shape.block_bytes == LARGE_BLOCK_BYTES && pending.len() == 1;
        let placed = self.stripes.place(profile, if is_large { BlockSize::Large } else { BlockSize::Small }, &pending);
        let placed = placed.await?;
        // Read every new chunk back before the commit (invariant 10).
        try_join_all(placed.chunks().map(|(drive, chunk)| async move {
            self.stripes.drives.get(drive)?.read_back(chunk).await.map_err(|error| {
                tracing::warn!(%drive, %chunk, %error, "a new chunk failed read-back verification");
                RepairError::ReadBack(drive)
            })
        }))
        .await?;
        let stripe = placed.stripe();
        let operation = |(from, (extent, offset))| Operation::MoveExtent { extent, from: Some(from), stripe, offset };
        let moves = from.into_iter().zip(placed.offsets()).map(operation).collect();
        let outcomes = self.stripes.commit(&mut [placed], moves).await?;
        for (extent, _) in pending.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Outcome::Done) {
            adopted.extents += 1;
            adopted.bytes += extent.data.len() as u64;
        }
        Ok(())
    }
}

/// The quarantined chunks of a stripe. Nearly all stripes have none, and that case reads only cached rows.
fn unknown_chunks(view: &View, found: &FoundStripe) -> Result<Vec<(DriveId, ChunkStat)>, RowError> {
    let original = quarantine_reason(view, found.id.0)?;
    let mut unknown = Vec::new();
    for &(drive, chunk) in &found.chunks {
        let write = chunk.name.write;
        let reason = if write == found.id.0 { original } else { quarantine_reason(view, write)? };
        if reason.is_some() {
            unknown.push((drive, chunk));
        }
    }
    Ok(unknown)
}

/// Adds a finding to the report. The payload in `objects` is whether the object is encrypted.
fn record(
    report: &mut AdoptionReport,
    objects: &mut Assembler<ExtentId, bool>,
    view: &View,
    finding: Finding,
) -> Result<(), RowError> {
    let Finding { chunks, kind, new_extents, adopted, failures } = finding;
    report.stripes_examined += 1;
    report.adopted.chunks += adopted.chunks;
    report.adopted.extents += adopted.extents;
    report.adopted.bytes += adopted.bytes;
    for error in failures {
        tracing::warn!(error = &error as &dyn std::error::Error, "cannot adopt moved data; it will be retried");
        report.failures += 1;
        report.last_failure = Some(error.to_string());
    }
    let unknown = &mut report.unknown;
    let count = match kind {
        None => &mut unknown.unreadable,
        Some(ExtentKind::Backup) => &mut unknown.backup,
        Some(ExtentKind::Copy) => &mut unknown.copies,
        Some(ExtentKind::New) => &mut unknown.new,
    };
    count.stripes += u64::from(!chunks.is_empty());
    for chunk in chunks {
        count.chunks += 1;
        count.bytes += chunk.stored_bytes;
        report.quarantine.count(view, chunk.name.write, chunk.stored_bytes)?;
    }
    for entry in new_extents {
        // Offsets in the object count the bytes before compression.
        let length = entry.logical_length().map_or(entry.length, u64::from);
        let (offset, is_last) = (entry.object_offset, entry.is_last());
        match objects.add(entry.write_id(), Fragment { offset, length, is_last, payload: entry.is_encrypted() }) {
            Assembled::Complete(encrypted) if encrypted.contains(&true) => unknown.encrypted_objects += 1,
            Assembled::Complete(_) => unknown.complete_objects += 1,
            Assembled::Nothing | Assembled::Overflow(_) => {}
        }
    }
    Ok(())
}

//! One round of a shipper: brings one backup up to date.

mod points;

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_core::{LogIndex, NodeId, WallTime};
use cairn_metadata::export::{MetadataSource, SourceError};
use cairn_state_machine::Operation;
use cairn_state_machine::operation::{BackupChange, PackChange};
use cairn_state_machine::rows::backup::{BackupFailureKind, BackupProgress, BackupTarget, OWNER_TOKENS_MAX};
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::{Assignment, Shipper, earlier};
use crate::base_source::{self, BackupPeers, Choice, Overlap};
use crate::catalog::Catalog;
use crate::chain::{Segment, entry_hash};
use crate::error::BackupError;
use crate::name::{BaseName, FileName, PieceName, RunName, SegmentName, Timeline};
use crate::owner::Ownership;
use crate::repository::Repository;

/// How often the store is listed again, which finds files that have disappeared.
const LISTING_AGE_MAX: Duration = Duration::from_secs(600);

/// Replaces `LISTING_AGE_MAX` on a dormant server, because a listing reads from the drives and would wake them.
const DORMANT_LISTING_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// The minimum time for which an external backup keeps the history that a finished recovery has replaced.
const RECOVERY_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

const DELETE_BATCH: usize = 64;

/// A new base is awaited from another member only until `PEER_WAIT_FACTOR * base_after_segments` segments follow the newest base;
/// then this node ships its own. By default, that is four hours on a cluster that changes in every round. The log is shipped
/// meanwhile.
const PEER_WAIT_FACTOR: usize = 4;

/// The other members are asked for their checkpoints only once in this many rounds, because each response lists all runs.
const ROUNDS_PER_SURVEY: u32 = 3;

/// Timeout for requesting a member's checkpoint. It is short because the request delays the shipping of the log.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// The files in the store, as this node knows them.
pub(super) struct Listing {
    catalog: Catalog,
    listed: Instant,
    /// The log index of the backup's settings when the store was listed. The listing is not reused after they change.
    configured: LogIndex,
    last_loss: Option<LogIndex>,
}

impl Listing {
    /// Whether the store still has the newest files of this listing, which a rollback of the store would remove first. Returns
    /// `false` after any error too, so that the store is listed again.
    async fn is_confirmed(&self, repository: &Repository, timeline: Timeline) -> bool {
        let base = self.catalog.newest_base(timeline).map(FileName::Base);
        let segment = self.catalog.segments(timeline).last().map(FileName::Segment);
        let point = self.catalog.point_files().last().map(FileName::Point);
        join_all([base, segment, point].into_iter().flatten().map(|name| repository.age(name)))
            .await
            .iter()
            .all(Result::is_ok)
    }
}

pub(super) struct Round<'a> {
    shipper: &'a mut Shipper,
    assignment: &'a mut Assignment,
    repository: Repository,
    catalog: Catalog,
    listed: Instant,
    /// The claim and rival files, as of the last `check_owner`.
    ownership: Ownership,
    /// Whether the next base comes from another member. A part of it may have been uploaded.
    waits_for_peer: bool,
    /// The log index of the cut that this round has published as a restore point, or 0.
    published: LogIndex,
}

impl<'a> Round<'a> {
    pub(super) async fn begin(
        shipper: &'a mut Shipper,
        assignment: &'a mut Assignment,
        repository: Repository,
        known: Option<Listing>,
    ) -> Result<Self, BackupError> {
        let age_max = if shipper.client().idle().is_dormant() { DORMANT_LISTING_AGE_MAX } else { LISTING_AGE_MAX };
        let is_fresh = |it: &Listing| {
            it.configured == assignment.row.configured
                && it.last_loss == assignment.copies.last_loss
                && it.listed.elapsed() < age_max
        };
        let known = known.filter(is_fresh);
        let mut round = Self {
            shipper,
            assignment,
            repository,
            catalog: Catalog::default(),
            listed: Instant::now(),
            ownership: Ownership::default(),
            waits_for_peer: false,
            published: LogIndex(0),
        };
        round.check_owner().await?;
        match known {
            Some(known)
                if !round.is_external() || known.is_confirmed(&round.repository, round.assignment.timeline).await =>
            {
                round.catalog = known.catalog;
                round.listed = known.listed;
            }
            _ => {
                round.list().await?;
                round.check_end().await?;
                round.compare_with_progress().await?;
            }
        }
        Ok(round)
    }

    fn is_external(&self) -> bool {
        self.shipper.target == BackupTarget::External
    }

    /// Fails unless the newest claims are this cluster's.
    async fn check_owner(&mut self) -> Result<(), BackupError> {
        if !self.is_external() {
            return Ok(());
        }
        let ownership = self.repository.ownership().await?;
        let has_lost_claim = ownership.has_lost_claim_of(&self.ownership);
        self.ownership = ownership;
        let current = self.shipper.current_assignment().await?;
        let current = current.ok_or_else(|| BackupError::metadata("this node is no longer the repair leader"))?;
        if !self.ownership.admits(&current.row, current.generation) {
            return Err(BackupError::Displaced("its owner token is not known here".to_owned()));
        }
        if has_lost_claim {
            return Err(BackupError::FilesLost);
        }
        Ok(())
    }

    /// Writes a new claim file. It permits shipping the log entries that this node has applied so far, and no later ones. The
    /// claim also records `hold`, which tells a restore what deleted data may be gone.
    async fn claim(&mut self, hold: Option<LogIndex>) -> Result<(), BackupError> {
        if !self.is_external() {
            return Ok(());
        }
        // Check the owner again first. If another copy of the cluster has written a claim meanwhile, ours would get the same
        // sequence number, and both copies would stop.
        self.check_owner().await?;
        let entropy = self.shipper.deps.entropy.clone();
        let configured = self.assignment.row.configured;
        let claim = self.ownership.next_claim(self.assignment.timeline, entropy.next_u64(), hold.unwrap_or_default());
        let follows = self.ownership.newest().map(|claim| claim.token).take(OWNER_TOKENS_MAX).collect();
        self.shipper
            .propose(Operation::Backup(BackupChange::Claim { configured, token: claim.token, follows }))
            .await?;
        self.repository.write(FileName::Claim(claim), &[], &*entropy).await?;
        self.check_owner().await?;
        self.repository.delete(&self.ownership.replaced_by(claim)).await
    }

    /// Commits the progress. If the hold advances, it is first written to the location in a claim file, because the commit lets
    /// garbage collection free data.
    async fn report(&mut self, progress: BackupProgress) -> Result<(), BackupError> {
        if progress.hold > self.ownership.hold(self.assignment.timeline) {
            self.claim(progress.hold).await?;
        }
        self.shipper.report(&mut self.assignment.row, progress).await
    }

    async fn list(&mut self) -> Result<(), BackupError> {
        let mut catalog = self.repository.catalog_without(&self.shipper.lost).await?;
        if let Some(name) = &self.shipper.unverified {
            catalog.remove(name);
        }
        if self.is_external() && catalog.is_blank() && self.assignment.row.progress.last.is_some() {
            return Err(BackupError::Emptied);
        }
        if self.is_external() && !catalog.has_label() {
            return Err(BackupError::NoLabel);
        }
        if let Some(newest) = catalog.newest_timeline().filter(|newest| *newest > self.assignment.timeline) {
            // Empty the catalog so that nothing is deleted: the later timeline may need any of the files.
            self.catalog = Catalog::default();
            return Err(match self.is_external() {
                true => BackupError::Displaced(format!("it has the later timeline {}", newest.0)),
                false => BackupError::RolledBack,
            });
        }
        // Make sure that a base that could not be read is really damaged. It will be deleted as obsolete, along with the log and
        // the restore points that depend on it.
        for name in &catalog.unread_bases {
            self.confirm_damage(&catalog, *name).await?;
        }
        self.catalog = catalog;
        self.listed = Instant::now();
        Ok(())
    }

    /// Records a loss if the backup ends before the index that was last reported as shipped. Packs may then be missing too.
    async fn compare_with_progress(&mut self) -> Result<(), BackupError> {
        let Assignment { row, copies, timeline, .. } = &*self.assignment;
        if row.progress.points.is_none_or(|points| points.timeline != *timeline) {
            return Ok(());
        }
        let found = self.catalog.newest_base(*timeline).map(|base| self.catalog.last_point(&base).index);
        let reported = row.progress.last.map(|last| last.index);
        if found < reported && copies.last_loss <= reported && (copies.is_enabled || copies.totals.packs > 0) {
            return self.record_loss().await;
        }
        Ok(())
    }

    /// Records that backup files were lost, and fails the round. No earlier restore point then counts as complete, and the job
    /// that uploads object data checks that all packs still exist before it makes the next cut.
    async fn record_loss(&mut self) -> Result<(), BackupError> {
        let configured = self.assignment.row.configured;
        self.shipper
            .propose(Operation::Backup(BackupChange::Pack { configured, change: PackChange::MetadataLost }))
            .await?;
        Err(BackupError::FilesLost)
    }

    /// Confirms that a file in an external location is really damaged. The drives need no such check: they verify every read.
    async fn confirm_damage(&self, catalog: &Catalog, name: FileName) -> Result<(), BackupError> {
        if !self.is_external() {
            return Ok(());
        }
        let Some(&bytes) = catalog.files.get(&name) else { return Ok(()) };
        self.repository.confirm_damage(name, bytes, &*self.shipper.deps.entropy).await
    }

    /// Checks that the backup ends with an intact entry of this cluster's log, so that two histories are never joined.
    async fn check_end(&mut self) -> Result<(), BackupError> {
        let node = self.shipper.deps.node.clone();
        let timeline = self.assignment.timeline;
        let mut end = None;
        while end.is_none()
            && let Some(last) = self.catalog.segments(timeline).max_by_key(|segment| segment.last)
        {
            match self.repository.read_segment(last).await {
                Ok(mut entries) => end = Some((last.last, entries.frames.pop())),
                Err(error @ BackupError::Damaged { .. }) => {
                    self.confirm_damage(&self.catalog, FileName::Segment(last)).await?;
                    tracing::warn!(%error, "deleting a damaged file at the end of the backup; its entries are written again");
                    self.repository.delete(&[FileName::Segment(last)]).await?;
                    self.catalog.remove(&FileName::Segment(last));
                }
                // Keep the segment, which may become readable again. Drop it from the catalog, so that its entries are rewritten.
                Err(error) if error.is_damage() => {
                    self.confirm_damage(&self.catalog, FileName::Segment(last)).await?;
                    self.catalog.remove(&FileName::Segment(last));
                }
                Err(error) => return Err(error),
            }
        }
        // Wait until the local rows are current. Every entry in the listed files was committed, so if the backup is this
        // cluster's own, this node has then applied them all.
        self.shipper.current_assignment().await?;
        let applied = node.applied_point();
        let is_continued = match end {
            Some((index, _)) if index > applied.last.index => false,
            Some((index, frame)) if index >= node.first_log_index() => {
                node.applied_entries(index, &applied, 0).await.map_err(BackupError::metadata)?.frames.pop() == frame
            }
            _ => true,
        };
        if is_continued && self.catalog.newest_base(timeline).is_none_or(|base| base.next.0 <= applied.last.index.0 + 1)
        {
            return Ok(());
        }
        if self.is_external() {
            return Err(BackupError::Displaced("it has entries that this cluster does not have".to_owned()));
        }
        // This starts a new timeline, and keeps the chunks of the lost history in the quarantine.
        self.shipper.propose(Operation::SuspectRollback).await?;
        Err(BackupError::RolledBack)
    }

    pub(super) async fn run(mut self) -> Result<Listing, BackupError> {
        let shipped = self.ship().await;
        let (window, start) = self.window();
        // Delete nothing after files were lost, because the catalog is outdated.
        if let Err(error @ BackupError::FilesLost) = shipped {
            return Err(error);
        }
        let expired = self.expire_points().await;
        let mut obsolete = self.catalog.obsolete(start, window, self.spared_timelines(), &self.pinned_bases());
        // Delete obsolete files even after a failure, because the store may be full. But keep the pieces of runs that no base
        // lists yet, so that an interrupted upload can resume.
        if shipped.is_err() || self.waits_for_peer {
            let known: BTreeSet<&RunName> = self.catalog.bases.values().flatten().collect();
            obsolete.retain(|name| !matches!(name, FileName::Piece(piece) if !known.contains(&piece.run)));
        }
        if shipped.is_ok() {
            obsolete.extend(self.shipper.lost.iter().copied());
        }
        let pruned = self.prune(&obsolete).await;
        // All three steps have run. Return the first error.
        shipped?;
        expired?;
        pruned?;
        Ok(Listing {
            catalog: self.catalog,
            listed: self.listed,
            configured: self.assignment.row.configured,
            last_loss: self.assignment.copies.last_loss,
        })
    }

    /// The timelines below the returned one must not be deleted, because each may be the only copy of another history. They are
    /// released only after a finished recovery, once `RECOVERY_RETENTION` has passed.
    fn spared_timelines(&self) -> Timeline {
        let Assignment { timeline, generation, recovered, .. } = *self.assignment;
        let expired = self.older_than(RECOVERY_RETENTION);
        let is_given_up = timeline == generation && recovered.is_some_and(|recovered| recovered <= expired);
        let lacks_data = self.assignment.copies.is_enabled && !self.has_complete_point();
        if self.is_external() && (!is_given_up || lacks_data) { timeline } else { LogIndex(0) }
    }

    async fn ship(&mut self) -> Result<(), BackupError> {
        let node = self.shipper.deps.node.clone();
        // If this node has purged the entries that would come next, only a new base can continue the backup.
        let newest = self.catalog.newest_base(self.assignment.timeline);
        let current = newest.filter(|base| self.catalog.next_index(base) >= node.first_log_index());
        let due_beyond = match &current {
            Some(base) => {
                self.ship_log(base, LogIndex(0)).await?;
                let after_settings = LogIndex(self.assignment.row.configured.max(base.next).0 + 1);
                let is_unusable = self.has_other_secret(base) || self.may_be_outdated(base);
                if is_unusable { Some(after_settings) } else { self.base_due_beyond(base) }
            }
            None if newest.is_some_and(|base| self.may_be_outdated(&base)) => Some(LogIndex(0)),
            // The log has been purged, but the backup already has every change, so write no new base yet. Replacing a base
            // creates garbage, which may cause another flush and purge, so an idle cluster would never stop writing bases.
            None if newest.is_some_and(|base| self.catalog.next_index(&base) > node.applied_point().last_change) => {
                None
            }
            None => Some(LogIndex(0)),
        };
        if let Some(beyond) = due_beyond {
            let export = node.export(self.shipper.config.file_bytes);
            let local = Overlap::of(export.base(), &self.catalog);
            let is_left_to_peer = match current {
                // A peer may run the previous release, whose base could be outdated again.
                Some(current) if self.may_be_outdated(&current) => false,
                Some(current) => self.try_peer_base(local, current, beyond).await?,
                None => false,
            };
            self.waits_for_peer = is_left_to_peer;
            if !is_left_to_peer {
                if export.base().next >= beyond {
                    self.ship_base(&export, current).await?;
                } else {
                    node.request_checkpoint();
                }
            }
        }
        if !self.needs_new_base() {
            self.publish_point().await?;
        }
        self.report(self.up_to_date()).await
    }

    /// Ships another member's checkpoint, or waits for one. Returns false if this node should ship its own.
    async fn try_peer_base(
        &mut self,
        local: Overlap,
        current: BaseName,
        beyond: LogIndex,
    ) -> Result<bool, BackupError> {
        let config = self.shipper.config;
        let Some(peers) = self.shipper.deps.peers.clone() else { return Ok(false) };
        let segments = self.catalog.log_after(&current);
        let is_overdue = segments.len() >= config.base_after_segments.saturating_mul(PEER_WAIT_FACTOR);
        if is_overdue || local.missing <= self.bytes_of(&segments) {
            return Ok(false);
        }
        if Instant::now() < self.shipper.next_survey {
            return Ok(true);
        }
        let (exports, all_responded) = self.survey(&*peers).await?;
        let overlaps: Vec<_> = exports.iter().map(|(_, export)| Overlap::of(export.base(), &self.catalog)).collect();
        let chosen = match base_source::choose(local, &overlaps, all_responded) {
            Choice::Local => return Ok(false),
            Choice::Peer(position) => Some(&exports[position]),
            Choice::Wait => None,
        };
        self.shipper.next_survey = Instant::now() + config.interval * ROUNDS_PER_SURVEY;
        let Some((node, export)) = chosen else { return Ok(true) };
        let result = if export.base().next >= beyond {
            self.ship_base(&**export, Some(current)).await
        } else {
            open_export(&*peers, *node, self.shipper.target, beyond).await.map(drop).map_err(BackupError::Export)
        };
        match result {
            // Only warn: the backup is complete without a new base, and a reported failure could release its hold on garbage
            // collection.
            Err(BackupError::Export(error)) => {
                tracing::warn!(%node, %error, "cannot fetch the next base of the metadata backup from this node; it will be retried");
            }
            result => result?,
        }
        Ok(true)
    }

    /// The checkpoints of the other members, and whether each of them has provided one.
    async fn survey(
        &self,
        peers: &dyn BackupPeers,
    ) -> Result<(Vec<(NodeId, Box<dyn MetadataSource>)>, bool), BackupError> {
        let target = self.shipper.target;
        let status = self.shipper.deps.node.status();
        let others =
            status.members.iter().filter(|it| it.member != status.voter && !status.diverged.contains(&it.member));
        let nodes: Vec<NodeId> = others.map(|member| member.node).collect();
        let responses = join_all(nodes.iter().map(|node| open_export(peers, *node, target, LogIndex(0)))).await;
        // Accept only checkpoints that this node has applied, because its claim file permits shipping nothing later. This
        // linearizable read brings the node up to date, so that every checkpoint of the same history qualifies.
        let applied = self.shipper.client().read().await.map_err(BackupError::metadata)?.index();
        let mut exports = Vec::new();
        for (node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(export) if export.base().next.0 <= applied.0 + 1 => exports.push((*node, export)),
                Ok(_) => tracing::warn!(%node, "the checkpoint of this node is ahead of the log, and is not backed up"),
                Err(error) => tracing::debug!(%node, %error, "cannot open the checkpoint of a member"),
            }
        }
        let all_responded = exports.len() == nodes.len();
        Ok((exports, all_responded))
    }

    fn bytes_of(&self, segments: &[SegmentName]) -> u64 {
        segments.iter().map(|segment| self.catalog.files[&FileName::Segment(*segment)]).sum()
    }

    /// Whether the base has an outdated cluster secret. After a restore from such a base, the access keys would not work.
    fn has_other_secret(&self, base: &BaseName) -> bool {
        self.catalog.secrets.get(base).is_some_and(|hash| *hash != blake3::hash(&self.shipper.deps.cluster_secret))
    }

    fn may_be_outdated(&self, base: &BaseName) -> bool {
        self.catalog.outdated.contains(base)
    }

    /// Whether the newest base is still one that the previous release wrote.
    fn needs_new_base(&self) -> bool {
        self.catalog.newest_base(self.assignment.timeline).is_some_and(|base| self.may_be_outdated(&base))
    }

    /// If a new base is due, the log index that its checkpoint must reach: far enough to replace half of the segments after
    /// `base`.
    fn base_due_beyond(&self, base: &BaseName) -> Option<LogIndex> {
        let segments = self.catalog.log_after(base);
        let config = &self.shipper.config;
        let bytes = self.bytes_of(&segments);
        let is_due = bytes >= config.base_after_bytes || segments.len() >= config.base_after_segments;
        if !is_due {
            return None;
        }
        let middle = segments.get(segments.len() / 2)?;
        Some(LogIndex(middle.last.0 + 1))
    }

    /// Ships the log entries that follow `base` and its segments. Does nothing if none of them changes the metadata and the
    /// backup already reaches `until`.
    async fn ship_log(&mut self, base: &BaseName, until: LogIndex) -> Result<(), BackupError> {
        let node = self.shipper.deps.node.clone();
        let applied = node.applied_point();
        let mut first = self.catalog.next_index(base);
        if first > applied.last_change && first >= until {
            return Ok(());
        }
        self.claim(self.up_to_date().hold).await?;
        while first <= applied.last.index {
            let mut link = None;
            let is_linked = self.catalog.has_entry_before(base.timeline, first);
            if is_linked && first > node.first_log_index() {
                let before = node.applied_entries(LogIndex(first.0 - 1), &applied, 0).await;
                link = before.map_err(BackupError::metadata)?.frames.first().map(|frame| entry_hash(frame));
            }
            let entries = node.applied_entries(first, &applied, self.shipper.config.file_bytes).await;
            let entries = entries.map_err(BackupError::metadata)?;
            let last = LogIndex(first.0 + entries.frames.len() as u64 - 1);
            let name = SegmentName { timeline: base.timeline, first, last, time: applied.last.time };
            let segment = Segment { frames: entries.frames, state_hash: entries.hash, link };
            let contents = minicbor::to_vec(segment).expect("encoding to memory cannot fail");
            self.write(FileName::Segment(name), &contents).await?;
            first = LogIndex(last.0 + 1);
        }
        Ok(())
    }

    /// Uploads the runs that the store lacks, and then the base. That can take hours, so the log is shipped meanwhile.
    async fn ship_base(&mut self, export: &dyn MetadataSource, current: Option<BaseName>) -> Result<(), BackupError> {
        let base = export.base();
        let name = BaseName { timeline: self.assignment.timeline, next: base.next, time: base.time };
        if let Some(current) = &current {
            self.ship_log(current, base.next).await?;
        }
        self.claim(self.assignment.row.progress.hold).await?;
        let runs: Vec<RunName> = base.runs.iter().map(RunName::of).collect();
        let (mut done, total) = (0, base.runs.iter().map(|run| run.file_bytes).sum());
        let mut reported = Instant::now();
        for (run, run_name) in base.runs.iter().zip(&runs) {
            let mut next = Some(0);
            while let Some(block) = next.and_then(|block| self.catalog.missing_block(*run_name, block)) {
                let piece = export.piece(*run, block).await.map_err(BackupError::Export)?;
                next = piece.next;
                self.write(FileName::Piece(PieceName { run: *run_name, block, next }), &piece.bytes).await?;
                if reported.elapsed() >= self.shipper.config.interval {
                    self.report_upload(&current.unwrap_or(name), (done, total)).await?;
                    reported = Instant::now();
                }
            }
            done += run.file_bytes;
        }
        let contents = self.repository.encode_base(base, &self.shipper.deps.cluster_secret);
        self.write(FileName::Base(name), &contents).await?;
        // List the store again to check that the base is complete. It reuses pieces of earlier runs, and a former leader may have
        // deleted one of those.
        self.list().await?;
        if !self.catalog.bases.contains_key(&name) {
            return Err(BackupError::damaged(FileName::Base(name), "some of its runs have disappeared"));
        }
        tracing::info!(backup = self.shipper.target.name(), next = name.next.0, bytes = total, "wrote a new base");
        self.ship_log(&name, LogIndex(0)).await
    }

    /// Reports the upload progress of a new base. `base` is the older base whose log is being shipped meanwhile.
    async fn report_upload(&mut self, base: &BaseName, upload: (u64, u64)) -> Result<(), BackupError> {
        self.ship_log(base, LogIndex(0)).await?;
        let before = &self.assignment.row.progress;
        let progress = match self.catalog.bases.contains_key(base) {
            true => self.up_to_date(),
            false if before.hold.is_none() => before.clone(),
            false => self.shipper.behind(
                before,
                BackupFailureKind::Temporary,
                "the log has a gap; a new base is being uploaded".to_owned(),
            ),
        };
        self.report(BackupProgress { upload: Some(upload), ..progress }).await
    }

    async fn write(&mut self, name: FileName, contents: &[u8]) -> Result<(), BackupError> {
        // If an earlier write failed before its file was read back, delete that file. It may be damaged, and no later write may
        // use its name.
        if let Some(unverified) = self.shipper.unverified.filter(|unverified| *unverified != name) {
            self.repository.delete(&[unverified]).await?;
        }
        self.shipper.unverified = Some(name);
        self.repository.write(name, contents, &*self.shipper.deps.entropy).await?;
        self.shipper.unverified = None;
        self.shipper.lost.remove(&name);
        self.catalog.files.insert(name, contents.len() as u64);
        Ok(())
    }

    /// The length of the restore window, and the time at which it starts. Without a window, only the newest point is kept.
    fn window(&self) -> (Duration, WallTime) {
        let window = self.assignment.row.destination.as_ref().map_or(0, |destination| destination.window_seconds);
        match Duration::from_secs(window) {
            Duration::ZERO => (Duration::ZERO, WallTime(u64::MAX)),
            window => (window, self.older_than(window)),
        }
    }

    /// The latest date that a file can have if it is at least `age` old.
    fn older_than(&self, age: Duration) -> WallTime {
        let now = self.assignment.confirmed.min(self.shipper.client().confirmed_time());
        self.assignment.clock.stored_cutoff(earlier(now, age))
    }

    fn up_to_date(&self) -> BackupProgress {
        let Assignment { row, timeline, .. } = &*self.assignment;
        let last = self.catalog.newest_base(*timeline).map(|base| self.catalog.last_point(&base));
        let window_start = self.catalog.index_at(*timeline, self.window().1).max(self.covered_by_points());
        let was_released = row.progress.last.is_some() && row.progress.hold.is_none();
        let is_shortened = self.shipper.client().is_reclaim_urgent() || was_released;
        let shortened_to = match last {
            Some(last) if is_shortened => Some(last.index),
            _ => row.progress.shortened_to,
        };
        BackupProgress {
            // The previous release can restore the points that it has reported. For later ones, there may be no release that can.
            last: if self.needs_new_base() { row.progress.last } else { last },
            hold: Some(window_start).max(shortened_to).max(row.progress.hold),
            failure: None,
            upload: None,
            rival: if self.is_external() { self.ownership.rival(*timeline) } else { None },
            shortened_to: shortened_to.filter(|index| *index > window_start && self.is_external()),
            points: self.kept_points(),
        }
    }

    async fn prune(&mut self, obsolete: &[FileName]) -> Result<(), BackupError> {
        if self.assignment.is_recovering {
            return Ok(());
        }
        for batch in obsolete.chunks(DELETE_BATCH) {
            self.check_owner().await?;
            // Delete nothing while another copy of the cluster has been refused here: the start of this timeline is that copy's
            // only backup.
            if self.ownership.rival(self.assignment.timeline).is_some() {
                break;
            }
            // Check that this node is still the repair leader. It then also was when it listed the store, so the batch cannot
            // contain a file that a later leader wrote.
            if self.shipper.current_assignment().await?.is_none() {
                break;
            }
            self.repository.delete(batch).await?;
            for name in batch {
                self.catalog.remove(name);
            }
        }
        Ok(())
    }
}

async fn open_export(
    peers: &dyn BackupPeers,
    node: NodeId,
    target: BackupTarget,
    beyond: LogIndex,
) -> Result<Box<dyn MetadataSource>, SourceError> {
    timeout(SURVEY_TIMEOUT, peers.export(node, target, beyond)).await?
}

/// Removes a backup that was disabled.
pub(super) async fn delete_all(repository: &Repository) -> Result<(), BackupError> {
    let names: Vec<FileName> = repository.catalog().await?.files.into_keys().collect();
    for batch in names.chunks(DELETE_BATCH) {
        repository.delete(batch).await?;
    }
    Ok(())
}

//! One pass of a standby: poll the primary, copy the permissions, and start a round for each bucket that differs.
//!
//! Rounds run beside the passes, so neither a revocation nor another bucket waits for them. Only the pass begins and ends a
//! round, and it does so with the newest permissions that it knows.

mod buckets;
mod permissions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_core::clock::MonotonicTime;
use cairn_core::{BucketId, BucketName, LogIndex, WallTime};
use cairn_state_machine::operation::{Received, RoundStep, StandbyChange};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::role::{RoleEvent, RoleState, SiteRole};
use cairn_state_machine::rows::standby::{PeerRow, Site, SyncReport, Tokens};
use cairn_state_machine::{Operation, Row};
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::buckets::Running;
use crate::error::{invalid_response, unavailable};
use crate::job::{POLL_INTERVAL, ROLE_INTERVAL};
use crate::link::shorten;
use crate::protocol::{Catalog, Head, Header, PARTS_MAX, Request, Response, Update};
use crate::round::{Round, SharedFence, Source};
use crate::{Result, Standby, paired_site, parts};

/// How long a planned switch waits for the primary to deliver its last events.
const EVENTS_WAIT: Duration = Duration::from_secs(3);

/// A poll: when it was sent, and the primary's index that it returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Mark {
    sent: MonotonicTime,
    index: LogIndex,
}

/// Something that may differ between the sites.
#[derive(Debug, Default)]
struct Backlog {
    /// The last poll whose state of it this site has. `None` if it has differed since this follower began.
    equal_at: Option<Mark>,
    /// Why the last attempt has failed.
    problems: Vec<String>,
}

/// What a stopped primary says in a poll.
struct Handover {
    state: RoleState,
    undelivered: BTreeMap<BucketId, bool>,
}

/// The standby's cached state of the primary. It is valid for one term and epoch, after which a new `Follower` fetches it again.
pub(crate) struct Follower {
    standby: Arc<Standby>,
    site: Site,
    fence: SharedFence,
    started: Instant,
    latest: Option<Mark>,
    /// The primary's state at `latest`. The catalog lacks the accounts in `arriving`, of which some parts are still missing.
    catalog: Catalog,
    arriving: BTreeSet<EntityId>,
    heads: BTreeMap<BucketId, Head>,
    ids: BTreeMap<BucketName, BucketId>,
    /// The identities, the targets and the access settings of buckets.
    permissions: Option<Backlog>,
    /// The targets to remove when no bucket uses them any more.
    old_targets: BTreeSet<String>,
    /// By name, because a bucket may have to be deleted before another one with its name can be created.
    buckets: BTreeMap<BucketName, Backlog>,
    running: BTreeMap<BucketName, Running>,
    rounds: JoinSet<(BucketName, Result<Round>)>,
}

impl Follower {
    pub(crate) fn new(standby: Arc<Standby>, site: Site) -> Self {
        Self {
            standby,
            site,
            fence: Arc::new(RwLock::new(site.fence())),
            started: Instant::now(),
            latest: None,
            catalog: Catalog::default(),
            arriving: BTreeSet::new(),
            heads: BTreeMap::new(),
            ids: BTreeMap::new(),
            permissions: None,
            old_targets: BTreeSet::new(),
            buckets: BTreeMap::new(),
            running: BTreeMap::new(),
            rounds: JoinSet::new(),
        }
    }

    /// The time between two polls.
    pub(crate) fn interval(&self) -> Duration {
        if self.site.state.role == SiteRole::Candidate || !self.arriving.is_empty() {
            ROLE_INTERVAL
        } else {
            POLL_INTERVAL
        }
    }

    /// Returns an error only for what stops all buckets. It reports other problems itself.
    pub(crate) async fn pass(&mut self) -> Result<()> {
        let sent = self.standby.deps.clock.elapsed();
        let update = match self.poll().await {
            Ok(Some(update)) => update,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.end_finished_rounds().await;
                return Err(error);
            }
        };
        let handover = self.record(update, sent);
        self.copy_permissions().await?;
        self.follow_buckets(Instant::now() + self.interval()).await;
        self.remove_old_targets().await?;
        self.report().await?;
        let is_equal = self.permissions.is_none() && self.buckets.is_empty();
        if let Some(handover) = handover.filter(|_| is_equal) {
            self.take_over(handover).await?;
        }
        self.standby.release_manifests(is_equal).await
    }

    /// The last poll of which this site has everything.
    fn synced(&self) -> Option<Mark> {
        let backlogs = self.permissions.iter().chain(self.buckets.values());
        backlogs.map(|backlog| backlog.equal_at).min().unwrap_or(self.latest)
    }

    /// The last poll whose permissions this site has.
    fn permissions_synced(&self) -> Option<Mark> {
        self.permissions.as_ref().map_or(self.latest, |backlog| backlog.equal_at)
    }

    /// Polls the primary for an update. The new token in the response is committed before the update is used.
    async fn poll(&mut self) -> Result<Option<Update>> {
        let site = paired_site(&self.standby.view().await?)?;
        if (site.state, site.tokens.epoch) != (self.site.state, self.site.tokens.epoch) {
            return Ok(None);
        }
        let since = if self.arriving.is_empty() { self.latest.map(|mark| mark.index) } else { None };
        let known = self.standby.parts.lock().keys().copied().take(PARTS_MAX).collect();
        let request = Request::Poll { since, synced: self.synced().map(|mark| mark.index), known: Some(known) };
        let (header, response, _) = self.standby.call(&request).await?;
        let (token, update) = match response {
            Response::Diverged => return self.stop_following(&site, &header).await.map(|()| None),
            Response::Token(token) => (token, None),
            Response::Update(update) if update.catalog.is_some() || since.is_some() => (update.token, Some(*update)),
            _ => return Err(invalid_response()),
        };
        let tokens = Tokens { current: token, previous: None, ..site.tokens };
        let mut fence = self.fence.write().await;
        if tokens != site.tokens {
            self.standby.change([StandbyChange::SetTokens(site.fence(), tokens)]).await?;
        }
        self.site = Site { tokens, ..site };
        *fence = self.site.fence();
        Ok(update)
    }

    /// Fences this site, because one of the sites was rolled back, and records which.
    async fn stop_following(&self, site: &Site, primary: &Header) -> Result<()> {
        let view = self.standby.view().await?;
        let mut changes = vec![StandbyChange::Role(Some(site.fence()), RoleEvent::TokenRefused)];
        // If another node has taken over the job meanwhile, its polls have overtaken this one, and the change is rejected.
        if self.standby.has_version_13() && paired_site(&view)?.fence() == site.fence() {
            let rolled_back = site.tokens.rolled_back(&primary.tokens);
            changes.push(StandbyChange::Report(SyncReport { rolled_back, ..PeerRow::require(&view, &())?.report }));
        }
        self.standby.change(changes).await
    }

    /// Adds what has changed at the primary to the backlog.
    fn record(&mut self, update: Update, sent: MonotonicTime) -> Option<Handover> {
        let Update { state, index, catalog, heads, obstacle, parts, undelivered, .. } = update;
        if let Some(mut catalog) = catalog {
            self.arriving = match parts {
                Some(parts) => parts::join(&mut catalog, parts, &mut self.standby.parts.lock()),
                None => BTreeSet::new(),
            };
            self.ids = catalog.buckets.iter().map(|(id, settings)| (settings.name.clone(), *id)).collect();
            (self.catalog, self.heads) = (catalog, heads);
            self.permissions.get_or_insert(Backlog { equal_at: self.latest, problems: Vec::new() });
        } else {
            for (id, head) in heads {
                self.heads.insert(id, head);
                if let Some(settings) = self.catalog.buckets.get(&id) {
                    self.add_to_backlog(settings.name.clone(), self.latest);
                }
            }
        }
        self.latest = Some(Mark { sent, index });
        let may_take_over = self.site.state.role == SiteRole::Candidate && obstacle.is_none();
        may_take_over.then(|| Handover { state, undelivered: undelivered.unwrap_or_default() })
    }

    async fn receive(&self, changes: Vec<Received>) -> Result<()> {
        self.standby
            .commit(Vec::from_iter(changes.into_iter().map(|change| Operation::Receive(self.site.fence(), change))))
            .await
    }

    async fn report(&self) -> Result<()> {
        // If this site has lost data, its copy is incomplete although its rows equal the primary's. Fail the pass, so that the
        // lag grows and the primary also reports the problem.
        if self.standby.deps.is_unreadable.load(Ordering::Relaxed) {
            return Err(unavailable("it cannot read all of its data; see `cairn status` at the standby"));
        }
        let clock = &self.standby.deps.clock;
        let date =
            |mark: Mark| WallTime(clock.wall().0.saturating_sub(clock.elapsed().since(mark.sent).as_millis() as u64));
        let before = PeerRow::require(&self.standby.view().await?, &())?.report;
        let mut report = SyncReport { rolled_back: None, ..before.clone() };
        if let Some(mark) = self.synced() {
            (report.synced, report.is_first_copy) = (date(mark), false);
        }
        if let Some(mark) = self.permissions_synced().filter(|_| self.standby.has_version_13()) {
            report.permissions_synced = Some(date(mark));
        }
        let backlogs = self.permissions.iter().chain(self.buckets.values());
        let problems = Vec::from_iter(backlogs.flat_map(|backlog| &backlog.problems).map(String::as_str));
        report.problem = if problems.is_empty() { None } else { Some(shorten(&problems.join("; "))) };
        if report.problem.is_some() && report.problem != before.problem {
            tracing::warn!(problem = report.problem, "the standby site cannot copy everything");
        }
        self.standby.change([StandbyChange::Report(report)]).await
    }

    /// Ends a planned switch. Events that the primary delivers later would arrive after those of this site, so they become a gap.
    async fn take_over(&self, Handover { state, undelivered }: Handover) -> Result<()> {
        if undelivered.values().any(|is_failing| !is_failing) && self.started.elapsed() < EVENTS_WAIT {
            return Ok(());
        }
        let view = self.standby.view().await?;
        let mut operations = Vec::new();
        for settings in undelivered.keys().filter_map(|id| self.catalog.buckets.get(id)) {
            if let Some((id, _)) = cairn_metadata::query::bucket_by_name(&view, &settings.name)?
                && self.standby.has_version_13()
            {
                operations.push(Operation::Receive(self.site.fence(), Received::MissedEvents(id)));
            }
        }
        let equal = StandbyChange::Role(Some(self.site.fence()), RoleEvent::Equal(state));
        operations.push(Operation::Standby(Box::new(equal)));
        self.standby.commit(operations).await
    }
}

impl Standby {
    /// After a forced promotion, rolls back each unfinished round to the state that the bucket's clients see. A bucket whose
    /// first copy is incomplete keeps what it has received.
    pub(crate) async fn undo_rounds(self: &Arc<Self>) -> Result<()> {
        let view = self.view().await?;
        let site = paired_site(&view)?;
        let now = view.index();
        let buckets = BucketRow::all(&view)?;
        drop(view);
        let mut first_error = None;
        for (id, row) in buckets {
            if !site.is_primary() {
                continue;
            }
            let Some(index) = row.round else { continue };
            if row.is_incomplete(id) {
                tracing::warn!(bucket = %row.name, "the bucket is incomplete, because this site was promoted during its first copy");
            }
            let source = Source::Past(if row.is_incomplete(id) { now } else { index });
            let fence = Arc::new(RwLock::new(site.fence()));
            let undo = async {
                Round::run(self.clone(), (site, fence), (id, None), source).await?.end(RoundStep::Abandon).await
            };
            if let Err(error) = Box::pin(undo).await {
                first_error.get_or_insert(unavailable(format_args!("bucket {}: {error}", row.name)));
            }
        }
        // Abandon the manifests even if a bucket has failed.
        let abandoned = self.release_manifests(true).await;
        match first_error {
            Some(error) => Err(error),
            None => abandoned,
        }
    }

    /// Forgets the manifests that are complete. If no round is left that could complete the others, abandons them, which frees the
    /// extents that were fetched for them.
    async fn release_manifests(&self, is_idle: bool) -> Result<()> {
        let view = self.view().await?;
        let session = self.deps.client.session();
        let manifests = self.manifests.lock().clone();
        let (mut operations, mut released) = (Vec::new(), Vec::new());
        for manifest in manifests {
            match ManifestRow::get(&view, &manifest)?.map(|head| head.state) {
                Some(ManifestState::Referenced(_)) => {}
                _ if !is_idle => continue,
                Some(ManifestState::Pending(owner)) if owner == session => {
                    operations.push(Operation::AbandonManifest { manifest, session })
                }
                _ => {}
            }
            released.push(manifest);
        }
        self.commit(operations).await?;
        let mut manifests = self.manifests.lock();
        for manifest in &released {
            manifests.remove(manifest);
        }
        Ok(())
    }
}

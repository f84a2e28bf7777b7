//! One pass of a standby: poll the primary, copy the identities, and sync each bucket that differs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_core::{BucketId, BucketName, LogIndex, WallTime};
use cairn_metadata::{View, query};
use cairn_state_machine::operation::{BucketSettings, HistoryChange, Received, RoundStep, StandbyChange};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::config::BucketConfig;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::role::{RoleEvent, SiteRole};
use cairn_state_machine::rows::standby::{Base, Site, SyncReport, Tokens};
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Operation, Row};
use futures::{StreamExt, stream};

use crate::error::{invalid_response, refused, unavailable};
use crate::protocol::{Catalog, Head, Request, Response, Update};
use crate::round::{Round, Source, newest_base, tracking};
use crate::{Result, Standby, paired_site, settings};

const ROUNDS_MAX: usize = 8;
const ABORTS_PER_STEP: usize = 512;

/// The standby's cached state of the primary. It is valid for one term and epoch, after which a new `Follower` fetches it again.
pub(crate) struct Follower {
    standby: Arc<Standby>,
    site: Site,
    /// `since` is the index of the last update received, and `synced` that of the last update applied completely.
    since: Option<LogIndex>,
    synced: Option<LogIndex>,
    catalog: Catalog,
    is_catalog_applied: bool,
    /// The primary's buckets that may differ from their copies at this site.
    pending: BTreeMap<BucketId, Head>,
}

fn is_same_bucket(settings: &BucketSettings, row: &BucketRow) -> bool {
    (&settings.name, &settings.owner, settings.created) == (&row.name, &row.owner, row.created)
}

fn in_bucket(name: &BucketName, result: Result<()>) -> Result<()> {
    result.map_err(|error| unavailable(format_args!("bucket {name}: {error}")))
}

impl Follower {
    pub(crate) fn new(standby: Arc<Standby>, site: Site) -> Self {
        Self {
            standby,
            site,
            since: None,
            synced: None,
            catalog: Catalog::default(),
            is_catalog_applied: false,
            pending: BTreeMap::new(),
        }
    }

    pub(crate) async fn pass(&mut self) -> Result<()> {
        let clock = self.standby.deps.clock.clone();
        let started = clock.elapsed();
        let Some(Update { state, index, catalog, heads, obstacle, .. }) = self.poll().await? else { return Ok(()) };
        if let Some(catalog) = catalog {
            if !catalog.buckets.keys().eq(heads.keys()) {
                return Err(unavailable("a bucket of the primary has no history yet"));
            }
            self.catalog = catalog;
            self.is_catalog_applied = false;
            self.pending.clear();
        }
        self.since = Some(index);
        self.pending.extend(heads);
        self.apply().await?;
        self.synced = self.since;
        // If this site has lost data, its copy is incomplete although its rows equal the primary's. Fail the pass, so that the
        // lag grows and the primary also reports the problem.
        if self.standby.deps.is_unreadable.load(Ordering::Relaxed) {
            return Err(unavailable("it cannot read all of its data; see `cairn status` at the standby"));
        }

        let synced = WallTime(clock.wall().0.saturating_sub(clock.elapsed().since(started).as_millis() as u64));
        let report = StandbyChange::Report(SyncReport { synced, is_first_copy: false, problem: None });
        let mut changes = vec![report];
        if self.site.state.role == SiteRole::Candidate && obstacle.is_none() {
            changes.push(StandbyChange::Role(Some(self.site.fence()), RoleEvent::Equal(state)));
        }
        self.standby.change(changes).await?;
        self.standby.abandon_manifests().await
    }

    /// Polls the primary for an update. The new token in the response is committed before the update is used.
    async fn poll(&mut self) -> Result<Option<Update>> {
        let site = paired_site(&self.standby.view().await?)?;
        if (site.state, site.tokens.epoch) != (self.site.state, self.site.tokens.epoch) {
            return Ok(None);
        }
        let (token, update) =
            match self.standby.call(&Request::Poll { since: self.since, synced: self.synced }).await?.1 {
                Response::Diverged => {
                    self.standby.change([StandbyChange::Role(Some(site.fence()), RoleEvent::TokenRefused)]).await?;
                    return Ok(None);
                }
                Response::Token(token) => (token, None),
                Response::Update(update) if update.catalog.is_some() || self.since.is_some() => {
                    (update.token, Some(*update))
                }
                _ => return Err(invalid_response()),
            };
        let tokens = Tokens { current: token, previous: None, ..site.tokens };
        if tokens != site.tokens {
            self.standby.change([StandbyChange::SetTokens(site.fence(), tokens)]).await?;
        }
        self.site = Site { tokens, ..site };
        Ok(update)
    }

    async fn receive(&self, changes: Vec<Received>) -> Result<()> {
        self.standby
            .commit(Vec::from_iter(changes.into_iter().map(|change| Operation::Receive(self.site.fence(), change))))
            .await
    }

    /// Copies the primary's identities, targets and pending buckets. A bucket that fails does not stop the others.
    async fn apply(&mut self) -> Result<()> {
        let mut first_error = None;
        let mut old_targets = Vec::new();
        if !self.is_catalog_applied {
            self.end_own_work().await?;
            let view = self.standby.view().await?;
            let own = self.standby.catalog(&view, &self.site)?;
            let identities = self.standby.plan_identities(&view, &own, &self.catalog)?;
            let [new_targets, removals] = self.standby.plan_targets(&view, &own, &self.catalog)?;
            for id in self.catalog.keys.keys() {
                if crate::settings::is_site_key(&view, id)? {
                    first_error = Some(refused(format_args!(
                        "{id} is the site key of the standby; remove the primary's key with this id"
                    )));
                }
            }
            drop((view, own));
            self.receive(identities).await?;
            if let Err(error) = self.receive(new_targets).await {
                first_error.get_or_insert(error);
            }
            if let Err(error) = self.replace_buckets().await {
                first_error.get_or_insert(error);
            }
            old_targets = removals;
        }
        let follower = &*self;
        let rounds = stream::iter(self.pending.clone())
            .map(|(id, head)| async move { (id, follower.follow_bucket(id, head).await) });
        let ended: Vec<_> = rounds.buffer_unordered(ROUNDS_MAX).collect().await;
        for (id, outcome) in ended {
            match outcome {
                Ok(()) => {
                    self.pending.remove(&id);
                }
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }
        }
        if let Some(error) = first_error {
            return Err(error);
        }
        self.receive(old_targets).await?;
        self.is_catalog_applied = true;
        Ok(())
    }

    /// Ends the rewinds, forks and multipart uploads that this site began as the primary, and cannot finish as a standby.
    async fn end_own_work(&self) -> Result<()> {
        loop {
            let view = self.standby.view().await?;
            let mut operations = Vec::new();
            for (bucket, job) in JobRow::all(&view)?.into_iter().filter(|(_, job)| job.state == JobState::Running) {
                operations
                    .push(Operation::History(bucket, HistoryChange::CancelJob { id: job.id, administrator: true }));
            }
            for ((bucket, key, upload), _) in UploadRow::page(&view, None, ABORTS_PER_STEP)? {
                operations.push(Operation::AbortUpload { bucket, key, upload });
            }
            // If this site was promoted since the pass began, the jobs and uploads are those of the new primary: leave them.
            if operations.is_empty() || paired_site(&view)?.fence() != self.site.fence() {
                return self.standby.track_buckets(&view).await;
            }
            self.standby.commit(operations).await?;
        }
    }

    /// Deletes the buckets that the primary does not have, and creates those that only it has.
    async fn replace_buckets(&self) -> Result<()> {
        let mut missing: BTreeMap<_, _> =
            self.catalog.buckets.values().map(|settings| (&settings.name, settings)).collect();
        let mut first_error = None;
        let buckets = BucketRow::all(&self.standby.view().await?)?;
        for (id, row) in buckets {
            if missing.get(&row.name).is_some_and(|settings| is_same_bucket(settings, &row)) {
                missing.remove(&row.name);
                continue;
            }
            let base =
                newest_base(&self.site, &tracking(&self.standby.view().await?, id)?, self.catalog.bases.get(&id));
            let deleted = Round::run(&self.standby, self.site, (id, base), Source::Empty, RoundStep::Delete).await;
            if let Err(error) = in_bucket(&row.name, deleted) {
                first_error.get_or_insert(error);
            }
        }
        let view = self.standby.view().await?;
        let mut new_buckets = Vec::new();
        for settings in missing.into_values() {
            new_buckets.push(Received::Bucket(self.localize(&view, settings)?));
        }
        // Create the missing buckets even if a deletion has failed.
        let created = self.receive(new_buckets).await;
        match first_error {
            Some(error) => Err(error),
            None => created,
        }
    }

    /// Translates the primary's id of the bucket that receives access logs into this site's id for it.
    fn localize(&self, view: &View, settings: &BucketSettings) -> Result<Box<BucketSettings>> {
        let mut settings = Box::new(settings.clone());
        for config in &mut settings.configs {
            if let BucketConfig::Logging(logging) = config {
                let local_target = match self.catalog.buckets.get(&logging.target) {
                    Some(target) => query::bucket_by_name(view, &target.name)?,
                    None => None,
                };
                logging.target = local_target.map_or(BucketId(0), |(id, _)| id);
            }
        }
        Ok(settings)
    }

    async fn follow_bucket(&self, peer_bucket: BucketId, head: Head) -> Result<()> {
        let view = self.standby.view().await?;
        let wanted = self.localize(&view, self.catalog.buckets.get(&peer_bucket).ok_or_else(invalid_response)?)?;
        let name = wanted.name.clone();
        let found = query::bucket_by_name(&view, &name)?.filter(|(_, row)| is_same_bucket(&wanted, row));
        let (id, row) = found.ok_or_else(|| unavailable(format_args!("bucket {name} could not be created")))?;
        let tracking = tracking(&view, id)?;
        let new_settings = if settings::bucket(&view, id, row)? == *wanted { None } else { Some(wanted) };
        drop(view);
        let equal = Base { local: tracking.changed, peer: head.changed, peer_bucket };
        if newest_base(&self.site, &tracking, None) == Some(equal) && tracking.round.is_none() && new_settings.is_none()
        {
            return Ok(());
        }
        let base = newest_base(&self.site, &tracking, self.catalog.bases.get(&id));
        let last = RoundStep::Finish(peer_bucket, head.changed, new_settings);
        in_bucket(
            &name,
            Box::pin(Round::run(&self.standby, self.site, (id, base), Source::Peer(peer_bucket, head), last)).await,
        )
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
            let undone = Round::run(self, site, (id, None), source, RoundStep::Abandon).await;
            if let Err(error) = in_bucket(&row.name, undone) {
                first_error.get_or_insert(error);
            }
        }
        // Abandon the manifests even if a bucket has failed.
        let abandoned = self.abandon_manifests().await;
        match first_error {
            Some(error) => Err(error),
            None => abandoned,
        }
    }

    /// Abandons the manifests that interrupted rounds left unfinished, which frees the extents that were fetched for them.
    async fn abandon_manifests(&self) -> Result<()> {
        let view = self.view().await?;
        let session = self.deps.client.session();
        let mut operations = Vec::new();
        let manifests = self.manifests.lock().clone();
        for manifest in manifests {
            let is_pending =
                ManifestRow::get(&view, &manifest)?.is_some_and(|head| head.state == ManifestState::Pending(session));
            if is_pending {
                operations.push(Operation::AbandonManifest { manifest, session });
            }
        }
        self.commit(operations).await?;
        self.manifests.lock().clear();
        Ok(())
    }
}

//! A round makes one bucket equal to its source, which is normally the primary's bucket. The same code makes the first copy,
//! follows later changes, resynchronizes a former primary, and undoes an interrupted round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_core::{BucketId, DataKey, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_metadata::View;
use cairn_metadata::query::Moment;
use cairn_objects::ObjectError;
use cairn_state_machine::operation::{NewExtent, Received, RoundChange, RoundStep, SentVersion};
use cairn_state_machine::rows::change::end_of;
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::rows::standby::{Base, Fence, Site, Tracking};
use cairn_state_machine::{Operation, Row};
use tokio::sync::RwLock;

use crate::error::{invalid_response, refused};
use crate::protocol::{Head, KeyPage, KeyVersions, Request, Response, Selection};
use crate::transfer::Slots;
use crate::versions::Reader;
use crate::{Result, Standby, plan, versions};

#[derive(Clone, Copy)]
pub(crate) enum Source {
    Peer(BucketId, Head),
    /// The bucket itself at an earlier index.
    Past(LogIndex),
    /// The primary has deleted the bucket.
    Empty,
}

/// The fence of a follower's operations. Each poll may replace its token, while rounds are running. An operation is therefore
/// given the fence only when it is proposed, and the token changes only while no proposal is in progress.
pub(crate) type SharedFence = Arc<RwLock<Fence>>;

#[derive(Clone)]
pub(crate) struct Round {
    pub standby: Arc<Standby>,
    pub site: Site,
    pub fence: SharedFence,
    pub bucket: BucketId,
    pub slots: Arc<Slots>,
    attempt: u64,
    source: Source,
}

pub(crate) fn tracking(view: &View, bucket: BucketId) -> Result<Tracking> {
    HistoryRow::get(view, &bucket)?.and_then(|history| history.tracking).ok_or_else(versions::expired)
}

/// Each site records the indexes at which the bucket was equal at both (a `Base`). Returns the newer record.
pub(crate) fn newest_base(site: &Site, tracking: &Tracking, of_peer: Option<&Base>) -> Option<Base> {
    let own = if tracking.epoch == Some(site.tokens.epoch) { tracking.base } else { None };
    own.into_iter().chain(of_peer.copied()).max_by_key(|base| (base.local, base.peer))
}

impl Round {
    /// Runs a round up to its last step, which the caller passes to [`Self::end`]. After an error, the bucket keeps showing its
    /// earlier state, and the next attempt continues.
    pub(crate) async fn run(
        standby: Arc<Standby>,
        (site, fence): (Site, SharedFence),
        (bucket, base): (BucketId, Option<Base>),
        source: Source,
    ) -> Result<Self> {
        let attempt = tracking(&standby.view().await?, bucket)?.attempt + 1;
        let date = Moment::Time(WallTime(standby.deps.clock.wall().0 / 1000 * 1000));
        let round = Self { standby, site, fence, bucket, slots: Arc::default(), attempt, source };
        round.commit(RoundStep::Begin(base, date.to_string())).await?;
        if !round.compare_changes(base).await? {
            round.compare(Selection::All(None)).await?;
        }
        Ok(round)
    }

    pub(crate) async fn end(self, last: RoundStep) -> Result<()> {
        self.commit(last).await
    }

    async fn commit(&self, step: RoundStep) -> Result<()> {
        let fence = self.fence.read().await;
        self.standby.commit([Operation::Receive(*fence, self.change(step, Vec::new(), ProfileId::STANDARD))]).await
    }

    pub(crate) fn change(&self, step: RoundStep, extents: Vec<NewExtent>, profile: ProfileId) -> Received {
        Received::Round(Box::new(RoundChange { bucket: self.bucket, attempt: self.attempt, step, extents, profile }))
    }

    /// Synchronizes the keys that have changed at either site. Returns false if the change feeds cannot tell which those are.
    async fn compare_changes(&self, base: Option<Base>) -> Result<bool> {
        let tracking = tracking(&self.standby.view().await?, self.bucket)?;
        match (self.source, base) {
            (Source::Past(index), _) => self.compare_own_changes(index, tracking.changed).await,
            (Source::Peer(id, head), Some(base))
                if base.peer_bucket == id && head.rewritten <= base.peer && tracking.rewrapped <= base.local =>
            {
                // Undo this site's own changes first. The primary sends a changed key without its unchanged older versions, so
                // those must already be equal at both sites.
                if !self.compare_own_changes(base.local, tracking.changed).await? {
                    return Ok(false);
                }
                // The primary has not changed the bucket since the base.
                if head.changed <= base.peer {
                    return Ok(true);
                }
                self.compare(Selection::Changed(end_of(base.peer), base.peer)).await
            }
            _ => Ok(false),
        }
    }

    async fn compare_own_changes(&self, since: LogIndex, until: LogIndex) -> Result<bool> {
        let mut after = end_of(since);
        loop {
            let Some(changes) = versions::changes(&self.standby.view().await?, self.bucket, after, until)? else {
                return Ok(false);
            };
            let Some((last, _)) = changes.last() else { return Ok(true) };
            after = *last;
            self.compare(Selection::Named(changes.into_iter().map(|(_, change)| change.key).collect())).await?;
        }
    }

    async fn fetch(&self, selection: Option<Selection>) -> Result<Option<KeyPage>> {
        let Some(selection) = selection else { return Ok(None) };
        let needs_changes = matches!(selection, Selection::Changed(..));
        match self.source {
            Source::Empty => Ok(Some(KeyPage::default())),
            Source::Past(index) => {
                versions::page(&self.standby.view().await?, self.bucket, index, selection, usize::MAX)
            }
            Source::Peer(id, head) => match self.call(&Request::Keys(id, head.changed, selection, Some(true))).await?.0
            {
                Response::Keys(page) if page.is_some() || needs_changes => Ok(page),
                _ => Err(invalid_response()),
            },
        }
    }

    /// Makes the selected keys equal to the source's. Returns false if the source no longer has the changes to select them by.
    async fn compare(&self, mut selection: Selection) -> Result<bool> {
        let mut fetched = self.fetch(Some(selection.clone())).await?;
        while let Some(page) = fetched {
            if let Selection::All(after) = selection {
                self.remove_others(after, &page).await?;
            }
            (_, fetched) = futures::try_join!(self.make_equal(page.keys), self.fetch(page.next.clone()))?;
            let Some(next) = page.next else { return Ok(true) };
            selection = next;
        }
        Ok(false)
    }

    /// Removes the local keys that the source does not have, within the key range that `page` covers.
    async fn remove_others(&self, mut after: Option<ObjectKey>, page: &KeyPage) -> Result<()> {
        // A page covers the keys up to its own last one, but the final page covers all remaining keys.
        let end = if page.next.is_some() { page.keys.keys().next_back() } else { None };
        loop {
            let mut keys = Reader::new(&self.standby.view().await?, self.bucket, None)?.keys_after(after.as_ref())?;
            if let Some(end) = end {
                keys.retain(|key| key <= end);
            }
            let Some(last) = keys.last() else { return Ok(()) };
            after = Some(last.clone());
            keys.retain(|key| !page.keys.contains_key(key));
            self.make_equal(keys.into_iter().map(|key| (key, KeyVersions::default())).collect()).await?;
        }
    }

    async fn make_equal(&self, keys: BTreeMap<ObjectKey, KeyVersions>) -> Result<()> {
        /// Bounds the memory if this site has many versions to remove.
        const STEPS_MAX: usize = 8192;
        let reader = Reader::new(&self.standby.view().await?.into_rows_only(), self.bucket, None)?;
        let mut steps = Vec::new();
        let mut usable_keys = BTreeSet::new();
        let mut long_key = None;
        for (key, mut sent) in keys {
            if sent.rest.is_some() {
                if long_key.is_none() {
                    long_key = Some(self.standby.long_key.lock().await);
                }
                self.fetch_rest(&key, &mut sent).await?;
            }
            let KeyVersions { versions: wanted, is_partial, .. } = sent;
            let local = reader.versions_to_compare(&key, &wanted, is_partial)?;
            for step in plan::steps(&key, &local, wanted).ok_or_else(invalid_response)? {
                self.check_data_key(&step, &local, &mut usable_keys).await?;
                steps.push(step);
            }
            if steps.len() > STEPS_MAX {
                self.transfer(std::mem::take(&mut steps)).await?;
            }
        }
        drop(reader);
        self.transfer(steps).await?;
        drop(long_key);
        Ok(())
    }

    /// Completes a list of versions. The whole list must fit in memory, because the order of the versions is compared.
    async fn fetch_rest(&self, key: &ObjectKey, sent: &mut KeyVersions) -> Result<()> {
        let Source::Peer(bucket, head) = self.source else { return Err(invalid_response()) };
        let weight = |versions: &[SentVersion]| versions.iter().map(|version| version.weight() as u64).sum::<u64>();
        let mut bytes = weight(&sent.versions);
        while let Some(rest) = sent.rest {
            if bytes > self.standby.deps.transfer_bytes {
                return Err(refused(format_args!(
                    "the key {:?} has too many versions for the standby's memory; delete its oldest ones",
                    key.as_str()
                )));
            }
            let request = Request::Versions(bucket, head.changed, key.clone(), rest);
            let Response::Versions(more) = self.call(&request).await?.0 else { return Err(invalid_response()) };
            if more.versions.is_empty() && more.rest.is_some() {
                return Err(invalid_response());
            }
            bytes += weight(&more.versions);
            sent.versions.extend(more.versions);
            (sent.is_partial, sent.rest) = (more.is_partial, more.rest);
        }
        Ok(())
    }

    /// On a standby, refuses a version that this site cannot decrypt, and a rewrap that would make a locked version unreadable.
    async fn check_data_key(
        &self,
        step: &RoundStep,
        local: &[(VersionId, SentVersion)],
        usable: &mut BTreeSet<String>,
    ) -> Result<()> {
        let (position, version) = match step {
            _ if self.site.is_primary() => return Ok(()),
            RoundStep::Put(_, position, version) => (*position, version),
            RoundStep::Amend(_, position, version) => (Some(*position), version),
            _ => return Ok(()),
        };
        let Some(new @ Encryption { master: Some(name), .. }) =
            version.attributes().and_then(|it| it.encryption.as_ref())
        else {
            return Ok(());
        };
        let own = local.binary_search_by(|(at, _)| position.cmp(&Some(*at))).ok().map(|at| &local[at].1);
        let locked =
            own.filter(|own| own.is_same(version)).and_then(SentVersion::attributes).filter(|it| it.lock.is_some());
        let old = locked.and_then(|it| it.encryption.as_ref()).filter(|old| *old != new);
        if usable.insert(name.clone()) || old.is_some() {
            let key = self.data_key(new).await?;
            if let Some(old) = old
                && self.data_key(old).await?.as_bytes() != key.as_bytes()
            {
                return Err(invalid_response());
            }
        }
        Ok(())
    }

    async fn data_key(&self, encryption: &Encryption) -> Result<DataKey> {
        match self.standby.objects().keys().unwrap_key(Some(encryption), None).await {
            Err(ObjectError::NoMasterKey { name }) => Err(refused(format_args!(
                "the standby lacks the master key {name}; copy its line from the primary's key file, and run `cairn kms reload` at the standby"
            ))),
            key => key?.ok_or_else(invalid_response),
        }
    }
}

//! Responds to the other site. Any gateway can, because all state is in the rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_core::share::Share;
use cairn_core::units::{EXTENT_BYTES_MAX, STRIPE_EXTENTS_MAX};
use cairn_core::{BucketId, ExtentId, LogIndex};
use cairn_metadata::query::{self, Pending};
use cairn_metadata::{CLOCK_TOLERANCE_MS, View};
use cairn_objects::budget::Reservation;
use cairn_state_machine::Row;
use cairn_state_machine::operation::StandbyChange;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::role::SiteRole;
use cairn_state_machine::rows::standby::{Pairing, Site, Tokens};
use http::HeaderMap;

use crate::error::{primary_is_newer, refused, unavailable};
use crate::protocol::{
    Head, Header, NO_REQUEST, Overview, PASS_HEADER, PartHash, RESPONSE_BYTES_MAX, Request, Response, SwitchObstacle,
    Update,
};
use crate::{Result, Standby, paired_site, parts, settings, versions};

/// The extent bytes of a response, and the memory that is reserved for them and for their encrypted copy.
#[derive(Default)]
struct Data(Vec<Bytes>, Option<Reservation>);

struct Reserved {
    message: Vec<u8>,
    _memory: Option<Reservation>,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

impl Standby {
    /// Whether a request's [`PASS_HEADER`] has the value that the pair's key yields. If not, its body need not be read.
    pub fn admits(&self, headers: &HeaderMap) -> bool {
        let pass = headers.get(PASS_HEADER).and_then(|pass| blake3::Hash::from_hex(pass).ok());
        pass.is_some_and(|pass| self.link(&self.deps.client.read_stale()).is_ok_and(|link| link.key.pass() == pass))
    }

    /// Responds to an encrypted message. Do not reveal a returned error to the sender, who may not be authenticated.
    pub async fn serve(&self, message: Bytes) -> Result<Bytes> {
        let key = self.link(&self.view().await?)?.key;
        let request_salt = message.first_chunk().copied().unwrap_or(NO_REQUEST);
        let (peer, request, _) =
            key.decrypt(&NO_REQUEST, message).ok_or_else(|| refused("the message is not from the other site"))?;
        // The sender is now authenticated, so its memory no longer counts against the share of anonymous clients.
        cairn_objects::transfer::set_share(Share::SERVER);
        let mut data = Data::default();
        let response =
            self.respond(&peer, request, &mut data).await.unwrap_or_else(|error| Response::Failed(error.to_string()));
        let (header, salt) = (self.link(&self.view().await?)?.header, self.random());
        let Data(parts, _memory) = data;
        let bytes = parts.iter().map(Bytes::len).sum();
        let encrypt = move || {
            let message = key.encrypt((&salt, &request_salt), &header, &response, &parts);
            if message.len() <= RESPONSE_BYTES_MAX {
                return message;
            }
            let refusal = Response::Failed(
                "the identities and settings take more than the 16 MiB that a standby of release 0.3.0 can copy".into(),
            );
            key.encrypt((&salt, &request_salt), &header, &refusal, &[])
        };
        Ok(Bytes::from_owner(Reserved { message: self.objects().pool().run(bytes, encrypt).await, _memory }))
    }

    async fn respond(&self, peer: &Header, request: Request, data: &mut Data) -> Result<Response> {
        self.observe(peer, false).await?;
        let view = self.view().await?;
        let site = paired_site(&view)?;
        match request {
            Request::Hello => Ok(Response::Done),
            _ if site.pairing == Pairing::Removed => Err(refused(
                "it has ended the pairing. If you did not do that, keep this site's drives, and see \"Recover from an intruder\" in \
                 docs/how-to/standby.md. Otherwise, to follow it again, start with empty drives and a new state directory. To continue \
                 without it, run `cairn standby rm --force`",
            )),
            _ if !site.state.role.sends() => Err(refused(
                "it is not the primary; if neither site is, run `cairn standby promote --force` at the one with the newer data",
            )),
            Request::CallBack => self.call_back().await.map(|()| Response::Done),
            _ if site.pairing == Pairing::Invited => self.respond_to_invited(&view, &site, request).await,
            Request::Accept(_) | Request::Introduce(_) | Request::Agree(_) => Err(refused("it is paired already")),
            Request::Describe => self.overview(&view, &site).map(Response::Overview),
            Request::Diverge(epoch) => {
                let tokens = Tokens {
                    epoch: self.deps.entropy.next_u64(),
                    current: self.deps.entropy.next_u64(),
                    previous: None,
                    has_diverged: true,
                };
                if epoch == site.tokens.epoch {
                    self.change([StandbyChange::SetTokens(site.fence(), tokens)]).await?;
                }
                Ok(Response::Done)
            }
            _ if !site.tokens.agree_with(&peer.tokens) => Ok(Response::Diverged),
            // An earlier version would ignore what it does not know, such as the policy of a restricted key.
            Request::Poll { .. } if peer.machine_version < self.deps.client.machine_version() => {
                Err(primary_is_newer())
            }
            // The requests of a round may have the previous token, because the standby polls while rounds are running.
            Request::Poll { .. } if site.tokens.current != peer.tokens.current => {
                Ok(Response::Token(site.tokens.current))
            }
            Request::Poll { since, synced, known } => {
                self.poll(view, since, synced, known).await.map(|update| Response::Update(Box::new(update)))
            }
            Request::Keys(bucket, index, selection, accepts_rest) => {
                let page = versions::page(&view, bucket, index, selection, versions::KEY_BYTES_MAX)?;
                let long_key = page.iter().flat_map(|page| &page.keys).find(|(_, versions)| versions.rest.is_some());
                match long_key {
                    Some((key, _)) if accepts_rest.is_none() => Err(refused(format_args!(
                        "the key {:?} has too many versions for a standby of release 0.3.0",
                        key.as_str()
                    ))),
                    _ => Ok(Response::Keys(page)),
                }
            }
            Request::Versions(bucket, index, key, rest) => {
                versions::rest(&view, bucket, index, &key, rest).map(Response::Versions)
            }
            Request::Manifest(id) => versions::pieces(&view, id).map(Response::Manifest),
            Request::Extents { ids, only_hashes: true } => self.hashes(&view, &ids).await.map(Response::Hashes),
            Request::Extents { ids, only_hashes: false } => {
                let (rows, parts, memory) = self.read_extents(&view, &ids).await?;
                *data = Data(parts.concat(), Some(memory));
                Ok(Response::Extents(rows.into_iter().map(|(_, row)| (row.length, row.frames)).collect()))
            }
        }
    }

    pub(crate) fn overview(&self, view: &View, site: &Site) -> Result<Overview> {
        let keys = self.keys(view)?.into_iter().filter(|(_, key)| key.owner == EntityId::DEFAULT_ACCOUNT);
        Ok(Overview {
            master_keys: self.master_keys(),
            root_keys: keys.map(|(id, key)| (id, blake3::hash(key.secret.as_bytes()).into())).collect(),
            bases: settings::bases(view, site)?,
            obstacle: self.switch_obstacle(view)?,
        })
    }

    fn switch_obstacle(&self, view: &View) -> Result<Option<SwitchObstacle>> {
        if JobRow::all(view)?.iter().any(|(_, job)| job.state == JobState::Running) {
            return Ok(Some(SwitchObstacle::Job));
        }
        // A sole clock that has jumped ahead leaves the confirmed time behind, until an operator says whether it was wrong before.
        let unconfirmed_ms = self.deps.client.applied_time().0.saturating_sub(self.deps.client.confirmed_time().0);
        let is_uncertain = unconfirmed_ms > CLOCK_TOLERANCE_MS || ClockRow::read(view)?.provisional.is_some();
        let may_extend_locks = is_uncertain && BucketRow::all(view)?.iter().any(|(_, row)| row.lock.is_some());
        Ok(may_extend_locks.then_some(SwitchObstacle::UncertainDates))
    }

    pub(crate) fn master_keys(&self) -> Vec<(String, String)> {
        self.objects()
            .keys()
            .master_keys()
            .local()
            .iter()
            .map(|key| (key.name.clone(), key.wrapping.fingerprint()))
            .collect()
    }

    /// Begins to track the buckets that existed before the pairing.
    pub(crate) async fn track_buckets(&self, view: &View) -> Result<()> {
        let mut changes = Vec::new();
        for (id, row) in BucketRow::all(view)? {
            let is_tracked = HistoryRow::get(view, &id)?.is_some_and(|history| history.tracking.is_some());
            if !is_tracked && row.filling.is_none() {
                changes.push(StandbyChange::Track(id));
            }
        }
        self.change(changes).await
    }

    async fn poll(
        &self,
        mut view: View,
        since: Option<LogIndex>,
        synced: Option<LogIndex>,
        known: Option<BTreeSet<PartHash>>,
    ) -> Result<Update> {
        let mut site = paired_site(&view)?;
        let fence = site.fence();
        let is_new = |index| since.is_none_or(|since| index > since);
        if is_new(site.settings_changed) {
            self.track_buckets(&view).await?;
            view = self.view().await?;
            site = paired_site(&view)?;
        }
        let mut catalog = if is_new(site.settings_changed) { Some(self.catalog(&view, &site)?) } else { None };
        let parts = catalog
            .as_mut()
            .zip(known)
            .map(|(catalog, known)| parts::split(catalog, &known, self.deps.entropy.next_u64()));
        let mut heads = heads(&view)?;
        heads.retain(|_, head| catalog.is_some() || is_new(head.changed));

        let mut changes = Vec::new();
        if let Some(synced) = synced
            && synced > site.hold
        {
            changes.push(StandbyChange::Hold(fence, synced));
        }
        // Commit a new token before reporting a new index. If this site is later rolled back and reaches the same index
        // with other changes, the standby then notices that the tokens differ.
        let has_changes = catalog.is_some() || !heads.is_empty();
        let unchanged_since = if has_changes { None } else { since };
        let mut token = fence.token;
        if unchanged_since.is_none() {
            token = site.tokens.next(self.deps.entropy.next_u64() as u32);
            changes.push(StandbyChange::SetTokens(
                fence,
                Tokens { current: token, previous: Some(fence.token), ..site.tokens },
            ));
        }
        self.change(changes).await?;
        Ok(Update {
            state: site.state,
            index: unchanged_since.unwrap_or(view.index()),
            token,
            catalog,
            heads,
            obstacle: self.switch_obstacle(&view)?,
            parts,
            undelivered: if site.state.role == SiteRole::Stopped { Some(undelivered(&view)?) } else { None },
        })
    }

    /// Reads as many of the extents as fit in a response.
    async fn read_extents(
        &self,
        view: &View,
        ids: &[ExtentId],
    ) -> Result<(Vec<(ExtentId, ExtentRow)>, Vec<Vec<Bytes>>, Reservation)> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for id in ids.iter().take(STRIPE_EXTENTS_MAX) {
            let row = ExtentRow::get(view, id)?.ok_or_else(versions::expired)?;
            if bytes + u64::from(row.length) > EXTENT_BYTES_MAX {
                break;
            }
            bytes += u64::from(row.length);
            rows.push((*id, row));
        }
        let memory = self.objects().read_budget().reserve(3 * bytes).await?;
        let parts = self.objects().read_extents(view, &rows).await?;
        Ok((rows, parts, memory))
    }

    pub(crate) async fn hashes(&self, view: &View, ids: &[ExtentId]) -> Result<Vec<[u8; 32]>> {
        let (_, extents, _memory) = self.read_extents(view, ids).await?;
        let bytes = extents.iter().flatten().map(Bytes::len).sum();
        Ok(self
            .objects()
            .pool()
            .run(bytes, move || extents.iter().map(|parts| blake3::hash(&parts.concat()).into()).collect())
            .await)
    }
}

/// The buckets with events that have not been delivered, and whether all deliveries of each are failing.
fn undelivered(view: &View) -> Result<BTreeMap<BucketId, bool>> {
    let mut buckets = BTreeMap::new();
    for ((bucket, target), row) in query::consumers(view, None)? {
        if !row.is_replication() && query::pending(view, (bucket, &target, &row), row.cursor, 1)? != Pending::Idle {
            *buckets.entry(bucket).or_insert(true) &= row.error.is_some();
        }
    }
    Ok(buckets)
}

fn heads(view: &View) -> Result<BTreeMap<BucketId, Head>> {
    let clock = ClockRow::read(view)?;
    let mut heads = BTreeMap::new();
    for (id, history) in HistoryRow::all(view)? {
        if history.deleted {
            continue;
        }
        let Some(tracking) = history.tracking else { continue };
        if tracking.round.is_some() {
            return Err(unavailable("it is still undoing the round that its promotion has interrupted"));
        }
        let rewritten = versions::rewritten(&clock, &BucketRow::require(view, &id)?, &tracking);
        heads.insert(id, Head { changed: tracking.changed.max(rewritten), rewritten });
    }
    Ok(heads)
}

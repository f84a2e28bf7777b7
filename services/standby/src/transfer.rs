//! Fetches the manifests and extents that planned steps need, and commits the steps in order.
//!
//! ```text
//! steps -> each preceded by the pieces of its manifests -> batches -> (fetch, write stripes) concurrently -> commit
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::units::{EXTENT_BYTES_MAX, MIB, STRIPE_EXTENTS_MAX, VERSION_RANGES_MAX};
use cairn_core::{ExtentId, ObjectKey, WriteId};
use cairn_erasure::Origin;
use cairn_metadata::View;
use cairn_objects::BATCHED_BYTES_MAX;
use cairn_placement::{BlockSize, PendingExtent, UncommittedStripe};
use cairn_state_machine::operation::{Piece, Received, RoundStep, SentVersion};
use cairn_state_machine::row::write_cbor;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::extent::ExtentRow;
use cairn_state_machine::rows::manifest::{ManifestRow, ManifestState};
use cairn_state_machine::rows::object::{Attributes, Content, ExtentRange};
use cairn_state_machine::rows::profile::{INSTANT_ACCESS_CLASSES, ProfileId, ProfileRow};
use cairn_state_machine::{Operation, Row};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use minicbor::Encode;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::task::AbortOnDropHandle;

use crate::error::{StandbyError, check, invalid_response, refused, unavailable};
use crate::job::ROLE_INTERVAL;
use crate::protocol::{RESPONSE_BYTES_MAX, Request, Response};
use crate::round::Round;
use crate::{Result, TRANSFERS_MAX, versions};

/// Well below the limits of a proposal, to leave room for the extents and stripes that are added to it later.
const PROPOSAL_BYTES: f64 = 512.0 * 1024.0;
const PROPOSAL_OPERATIONS: f64 = 1024.0;

/// The limit on the data in one batch or request. A single step or extent may exceed it.
const BATCH_BYTES: f64 = 8.0 * MIB as f64;

/// The most extent ranges and parts in the manifests of one version. An object of 5 TiB normally has half as many.
const PIECES_MAX: usize = 1 << 20;

const RETRIES: usize = 2;

/// How often a request is repeated because a poll has overtaken it. A primary of release 0.3.0 accepts only its newest token.
const TOKEN_RETRIES: usize = 20;

/// Each round can fetch this much at a time without waiting for the transfers of other rounds.
const SMALL_BYTES: u64 = MIB;

/// How one round shares the site's transfers with the others.
pub(crate) struct Slots {
    small: Semaphore,
    /// Held while waiting for a shared transfer. Each round then has one place in the queue, so the rounds take turns.
    turn: Mutex<()>,
}

impl Default for Slots {
    fn default() -> Self {
        Self { small: Semaphore::new(1), turn: Mutex::default() }
    }
}

/// Divides items into batches. `share` is the part of a batch that an item fills.
pub(crate) fn batches<T>(items: impl IntoIterator<Item = T>, mut share: impl FnMut(&T) -> f64) -> Vec<Vec<T>> {
    let (mut batches, mut filled) = (Vec::<Vec<T>>::new(), 0.0);
    for item in items {
        let share = share(&item);
        filled += share;
        match batches.last_mut() {
            Some(batch) if filled <= 1.0 => batch.push(item),
            _ => {
                batches.push(vec![item]);
                filled = share;
            }
        }
    }
    batches
}

pub(crate) fn share_of_proposal(item: &impl Encode<()>) -> f64 {
    let mut encoded = Vec::new();
    write_cbor(item, &mut encoded);
    (encoded.len() as f64 / PROPOSAL_BYTES).max(1.0 / PROPOSAL_OPERATIONS)
}

fn share_of_request(range: &ExtentRange) -> f64 {
    (f64::from(range.length) / BATCH_BYTES).max(1.0 / STRIPE_EXTENTS_MAX as f64)
}

/// The object or part that extents belong to. Stripes record the owner, so that a salvage can identify the data.
#[derive(Clone)]
struct Owner {
    key: ObjectKey,
    part: Option<u16>,
    size: u64,
    is_encrypted: bool,
    profile: ProfileId,
    /// The write id of the object's first extent or its manifest, by which a salvage tells the versions of a key apart.
    write: Option<WriteId>,
}

impl Owner {
    fn of_content(&self, part: Option<u16>, size: u64, content: &Content) -> Arc<Self> {
        let write = match content {
            Content::Ranges(ranges) => ranges.first().map(|range| range.extent.write),
            Content::Manifest(id) => Some(id.0),
        };
        Arc::new(Self { part, size, write, ..self.clone() })
    }
}

/// An extent range that a step refers to, its offset within the owning object or part, and that owner.
#[derive(Clone)]
struct Needed(ExtentRange, u64, Arc<Owner>);

type Item = (RoundStep, Vec<Needed>);

fn needs(content: &Content, owner: &Arc<Owner>) -> Result<Vec<Needed>> {
    let Content::Ranges(ranges) = content else { return Ok(Vec::new()) };
    if ranges.len() > VERSION_RANGES_MAX {
        return Err(invalid_response());
    }
    let at = |number: usize| ranges[..number].iter().map(|range| u64::from(range.length)).sum();
    Ok(ranges.iter().enumerate().map(|(number, range)| Needed(*range, at(number), owner.clone())).collect())
}

fn reused_id() -> StandbyError {
    refused(
        "the sites have used one id for different data, because the memory of one was cloned; remove the standby and pair an empty site",
    )
}

impl Round {
    pub(crate) async fn call(&self, request: &Request) -> Result<(Response, Bytes)> {
        self.call_within(request, RESPONSE_BYTES_MAX).await
    }

    async fn call_within(&self, request: &Request, bytes_max: usize) -> Result<(Response, Bytes)> {
        let (mut failures, mut overtaken) = (0, 0);
        loop {
            match self.standby.call_within(request, bytes_max).await {
                Err(StandbyError::Unavailable(_)) if failures < RETRIES => failures += 1,
                Ok((_, Response::Diverged | Response::Token(_), _)) => {
                    overtaken += 1;
                    if overtaken > TOKEN_RETRIES {
                        return Err(unavailable("the primary's token has changed during a round"));
                    }
                    tokio::time::sleep(ROLE_INTERVAL).await;
                }
                result => return result.map(|(_, response, data)| (response, data)),
            }
        }
    }

    /// Whether a rollback or clone has ever made the sites diverge, so that an id known here may name other data at the primary.
    fn distrusts_ids(&self) -> bool {
        self.site.tokens.has_diverged && !self.site.is_primary()
    }

    pub(crate) async fn transfer(&self, mut steps: Vec<RoundStep>) -> Result<()> {
        self.choose_profiles(&self.standby.view().await?, &mut steps)?;
        let share =
            |(step, needed): &Item| share_of_proposal(step).max(needed.iter().map(|it| share_of_request(&it.0)).sum());
        let has_manifest = |step: &RoundStep| matches!(step, RoundStep::Put(.., it) if matches!(it.object.as_deref(), Some((_, Content::Manifest(_)))));
        let groups = batches(steps, |step| if has_manifest(step) { 1.0 / TRANSFERS_MAX as f64 } else { 0.0 });
        let mut prepared = stream::iter(groups)
            .then(|group| try_join_all(group.into_iter().map(|step| self.expand(step))))
            .map_ok(move |items| stream::iter(batches(items.into_iter().flatten(), share)).map(Ok::<_, StandbyError>))
            .try_flatten()
            // Separate tasks, so that the transfers go on during a commit.
            .map_ok(|batch| async { AbortOnDropHandle::new(tokio::spawn(self.clone().prepare(batch))).await? })
            .try_buffered(TRANSFERS_MAX)
            .boxed();
        while let Some((mut stripes, changes)) = prepared.try_next().await? {
            let fence = self.fence.read().await;
            let operations = changes.into_iter().map(|change| Operation::Receive(*fence, change)).collect();
            check(self.standby.objects().placer().commit(&mut stripes, operations).await?)?;
        }
        Ok(())
    }

    /// Gives each version the local profile with the name of its storage class or, if there is none, the bucket's profile.
    fn choose_profiles(&self, view: &View, steps: &mut [RoundStep]) -> Result<()> {
        let profiles = ProfileRow::all(view)?;
        let default = match BucketConfigRow::get(view, &(self.bucket, ConfigKind::Profile))?.map(|row| row.config) {
            Some(BucketConfig::Profile(chosen)) => chosen.profile,
            _ => ProfileId::STANDARD,
        };
        for step in steps {
            let RoundStep::Put(.., SentVersion { object: Some(object), .. }) = step else { continue };
            let Attributes { profile, headers, lock, .. } = &mut object.0;
            let class = headers.class.take();
            match profiles.iter().find(|(_, row)| Some(&row.class) == class.as_ref() && !row.is_remote()) {
                Some((id, row)) if lock.is_none() || row.suits_object_lock(view)? => *profile = *id,
                _ => {
                    (*profile, headers.class) =
                        (default, class.filter(|class| INSTANT_ACCESS_CLASSES.contains(&class.as_str())))
                }
            }
        }
        Ok(())
    }

    /// Returns `step`, preceded by the steps that build the manifests of its version, each with the extents that it needs.
    async fn expand(&self, step: RoundStep) -> Result<Vec<Item>> {
        let RoundStep::Put(key, _, SentVersion { object: Some(object), .. }) = &step else {
            return Ok(vec![(step, Vec::new())]);
        };
        let (Attributes { size, profile, encryption, .. }, content) = &**object;
        let owner = Owner {
            key: key.clone(),
            part: None,
            size: *size,
            is_encrypted: encryption.is_some(),
            profile: *profile,
            write: None,
        };
        let (owner, mut items) = (owner.of_content(None, *size, content), Vec::new());
        self.add_manifest(content, &owner, &mut items).await?;
        let needed = needs(content, &owner)?;
        items.push((step, needed));
        Ok(items)
    }

    async fn add_manifest(&self, content: &Content, owner: &Arc<Owner>, items: &mut Vec<Item>) -> Result<()> {
        let &Content::Manifest(id) = content else { return Ok(()) };
        let view = self.standby.view().await?;
        let own = match ManifestRow::get(&view, &id)?.map(|head| head.state) {
            Some(ManifestState::Referenced(_)) if !self.distrusts_ids() => return Ok(()),
            Some(ManifestState::Retiring) => {
                return Err(unavailable("an earlier copy of an object is still being deleted"));
            }
            Some(_) => versions::pieces(&view, id)?,
            None => Vec::new(),
        };
        drop(view);
        let Response::Manifest(pieces) = self.call(&Request::Manifest(id)).await?.0 else {
            return Err(invalid_response());
        };
        if !pieces.starts_with(&own) {
            return Err(reused_id());
        }
        let mut offset = 0_u64;
        for piece in pieces {
            let needed = match &piece {
                _ if items.len() > PIECES_MAX => return Err(refused("an object has more than a million extents")),
                Piece::Range(range) => vec![Needed(*range, offset, owner.clone())],
                Piece::Part(_) if owner.part.is_some() => return Err(invalid_response()),
                Piece::Part(part) => {
                    let owner = owner.of_content(Some(part.number), part.size, &part.content);
                    Box::pin(self.add_manifest(&part.content, &owner, items)).await?;
                    needs(&part.content, &owner)?
                }
            };
            let next = offset.checked_add(piece.bytes()).ok_or_else(invalid_response)?;
            items.push((RoundStep::Append(id, offset, piece), needed));
            offset = next;
        }
        self.standby.manifests.lock().insert(id);
        Ok(())
    }

    /// Fetches the extents that a batch lacks, and writes them to new stripes. Returns the stripes and the changes to commit.
    async fn prepare(self, batch: Vec<Item>) -> Result<(Vec<UncommittedStripe>, Vec<Received>)> {
        let view = self.standby.view().await?;
        let (mut missing, mut present) = (BTreeMap::<ProfileId, Vec<Needed>>::new(), Vec::new());
        // Sort by extent id. Extents that share a stripe at the primary are then adjacent, and are fetched in one request.
        for (id, needed) in BTreeMap::from_iter(batch.iter().flat_map(|(_, needed)| needed).map(|it| (it.0.extent, it)))
        {
            match ExtentRow::get(&view, &id)? {
                Some(_) => present.push(id),
                None => missing.entry(needed.2.profile).or_default().push(needed.clone()),
            }
        }
        self.compare_hashes(view, if self.distrusts_ids() { &present } else { &[] }).await?;
        // A large extent gets a stripe of its own, like that of an upload.
        let share =
            |it: &Needed| if u64::from(it.0.length) > BATCHED_BYTES_MAX { 1.0 } else { share_of_request(&it.0) };
        let requests = Vec::from_iter(missing.into_values().flat_map(|needed| batches(needed, share)));
        let stripes =
            Vec::from_iter(try_join_all(requests.iter().map(|needed| self.copy(needed))).await?.into_iter().flatten());
        let written: BTreeMap<_, _> =
            stripes.iter().flat_map(UncommittedStripe::extents).map(|new| (new.id, new)).collect();
        let changes = batch.into_iter().map(|(step, needed)| {
            let extents = needed.iter().filter_map(|it| written.get(&it.0.extent).cloned()).collect();
            self.change(step, extents, needed.first().map_or(ProfileId::STANDARD, |it| it.2.profile))
        });
        Ok((stripes, changes.collect()))
    }

    async fn compare_hashes(&self, view: View, mut ids: &[ExtentId]) -> Result<()> {
        while !ids.is_empty() {
            let own = self.standby.hashes(&view, ids).await?;
            let (compared, rest) = ids.split_at(own.len());
            if self.call(&Request::Extents { ids: compared.to_vec(), only_hashes: true }).await?.0
                != Response::Hashes(own)
            {
                return Err(reused_id());
            }
            ids = rest;
        }
        Ok(())
    }

    async fn copy(&self, needed: &[Needed]) -> Result<Vec<UncommittedStripe>> {
        if needed.iter().map(|it| u64::from(it.0.length)).sum::<u64>() <= SMALL_BYTES
            && let Ok(_slot) = self.slots.small.try_acquire()
        {
            match self.copy_within(needed, 2 * SMALL_BYTES as usize).await {
                // The response may have been too large, because a small range can be part of a large extent.
                Err(StandbyError::Unavailable(_)) => {}
                result => return result,
            }
        }
        let turn = self.slots.turn.lock().await;
        let _permit = self.standby.transfers.acquire().await.expect("the semaphore is never closed");
        drop(turn);
        self.copy_within(needed, RESPONSE_BYTES_MAX).await
    }

    /// Copies extents of one profile. Whole extents are copied, so this may take several requests if the steps refer to only
    /// parts of them.
    async fn copy_within(&self, mut needed: &[Needed], bytes_max: usize) -> Result<Vec<UncommittedStripe>> {
        let mut stripes = Vec::new();
        while let Some(first) = needed.first() {
            let request = Request::Extents { ids: needed.iter().map(|it| it.0.extent).collect(), only_hashes: false };
            let (Response::Extents(sent), mut data) = self.call_within(&request, bytes_max).await? else {
                return Err(invalid_response());
            };
            let mut pending = Vec::new();
            for (Needed(range, offset, owner), (length, frames)) in needed.iter().zip(sent) {
                let is_valid = (1..=data.len()).contains(&(length as usize))
                    && frames.as_ref().is_none_or(|it| it.is_valid_for(length));
                if !is_valid || data.len() as u64 > EXTENT_BYTES_MAX {
                    return Err(invalid_response());
                }
                // Never mark a partly used extent as the object's last: a salvage would assume that the object uses all of it.
                let is_whole = range.length == frames.as_ref().map_or(length, |frames| frames.logical_length);
                let is_last = is_whole && offset.saturating_add(range.length.into()) == owner.size;
                pending.push(PendingExtent {
                    id: Some(range.extent),
                    bucket: self.bucket,
                    key: owner.key.clone(),
                    part: owner.part,
                    offset: *offset,
                    data: data.split_to(length as usize),
                    cipher: None,
                    origin: Some(Origin {
                        is_last,
                        is_encrypted: owner.is_encrypted,
                        write: owner.write,
                        logical_length: None,
                    }),
                    frames,
                });
            }
            let block_size = match &pending[..] {
                [] => return Err(invalid_response()),
                [only] if only.data.len() as u64 > BATCHED_BYTES_MAX => BlockSize::Large,
                _ => BlockSize::Small,
            };
            stripes.push(self.standby.objects().placer().place(first.2.profile, block_size, &pending).await?);
            needed = &needed[pending.len()..];
        }
        Ok(stripes)
    }
}

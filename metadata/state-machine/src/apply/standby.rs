//! Pairing, the roles of the sites, and the check that only a primary accepts writes (invariant 37).

mod content;
mod round;

pub(super) use round::receive;

use std::rc::Rc;

use cairn_core::BucketId;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{history, identity};
use crate::batch::RELEASE_0_4_VERSION;
use crate::operation::{Scope, StandbyChange};
use crate::row::Table;
use crate::rows::bucket::BucketRow;
use crate::rows::cluster::ClusterRow;
use crate::rows::history::HistoryRow;
use crate::rows::identity::{EntityId, EntityRow};
use crate::rows::role::{RoleEvent, SiteRole};
use crate::rows::standby::{Pairing, PeerRow, Site, SyncReport, Tracking};
use crate::{Operation, Rejection};

pub(super) fn site(rows: &mut Transaction<'_>) -> Result<Option<Site>, Stop> {
    Ok(rows.require::<ClusterRow>(&())?.site)
}

fn store(rows: &mut Transaction<'_>, site: Site) -> Result<(), Stop> {
    let cluster = rows.require::<ClusterRow>(&())?;
    rows.put(&(), ClusterRow { site: Some(site), ..(*cluster).clone() })
}

pub(super) fn refused(reason: impl Into<String>) -> Stop {
    Rejection::Paired(reason.into()).into()
}

pub(super) fn admit(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    site: Site,
    operation: &Operation,
) -> Result<(), Stop> {
    match operation.scope() {
        _ if site.pairing == Pairing::Removed => Ok(()),
        Scope::Site => Ok(()),
        Scope::Unpaired(feature) => {
            Err(refused(format!("{feature} cannot be combined with a standby site; see `cairn standby rm`")))
        }
        _ if site.is_switching(context.time) => Err(Rejection::SwitchingSites.into()),
        _ if !site.is_primary() => Err(site.refusal(&*rows.require(&())?).into()),
        Scope::Objects => Ok(()),
        Scope::Setting => store(rows, Site { settings_changed: context.index, ..site }),
    }
}

pub(super) fn change(rows: &mut Transaction<'_>, context: &Context<'_>, change: &StandbyChange) -> Result<(), Stop> {
    if let StandbyChange::Pair(site, peer) = change {
        return pair(rows, context, *site, peer);
    }
    let site = site(rows)?.ok_or_else(|| unknown("standby site"))?;
    let peer = Rc::unwrap_or_clone(rows.require::<PeerRow>(&())?);
    let is_paired = site.pairing == Pairing::Paired;
    match change.clone() {
        StandbyChange::Accept(fence, encrypted_key) if fence == site.fence() && site.pairing == Pairing::Invited => {
            rows.put(&(), PeerRow { encrypted_key, ..peer })?;
            store(rows, Site { pairing: Pairing::Paired, hold: context.index, ..site })
        }
        StandbyChange::Role(fence, event) if is_paired && fence.is_none_or(|fence| fence == site.fence()) => {
            change_role(rows, context, (site, peer), event)
        }
        StandbyChange::SetTokens(fence, tokens) if fence == site.fence() => store(rows, Site { tokens, ..site }),
        StandbyChange::Hold(fence, index) if fence == site.fence() => {
            store(rows, Site { hold: site.hold.max(index.min(context.index)), ..site })
        }
        StandbyChange::Track(bucket) => track(rows, context, bucket),
        StandbyChange::Untrack(bucket) if !is_paired => untrack(rows, context, bucket),
        StandbyChange::PutSiteKey(id, encrypted_secret) => {
            identity::put_site_key(rows, context, &id, &encrypted_secret)
        }
        StandbyChange::SetKeep(keep) => store(rows, Site { keep, ..site }),
        StandbyChange::SetAddress(address) => rows.put(&(), PeerRow { address, ..peer }),
        StandbyChange::Report(report) => rows.put(&(), PeerRow { report, ..peer }),
        StandbyChange::Remove if site.is_primary() => store(rows, Site { pairing: Pairing::Removed, ..site }),
        StandbyChange::Remove => {
            Err(refused(format!("only the primary can end the pairing; run the command at {}", peer.address.url)))
        }
        _ => Err(Rejection::Conflict.into()),
    }
}

fn change_role(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (before, peer): (Site, PeerRow),
    event: RoleEvent,
) -> Result<(), Stop> {
    let state = before.state.after(event, before.has_odd_terms).unwrap_or(before.state);
    let hold = if before.state.role.receives() { context.index } else { before.hold };
    let mut site = Site { state, hold, ..before };
    if context.machine_version >= RELEASE_0_4_VERSION && state.role != before.state.role {
        let has_handed_over = (before.state.role, state.role) == (SiteRole::Stopped, SiteRole::Standby);
        site.handed_over = has_handed_over.then_some(context.time);
        if event == RoleEvent::Force {
            site.forced = Some(context.index);
        }
        let permissions_synced = peer.report.permissions_synced.filter(|_| !state.role.sends());
        let report = SyncReport { permissions_synced, rolled_back: None, has_two_primaries: None, ..peer.report };
        rows.put(&(), PeerRow { report, ..peer })?;
    }
    store(rows, site)
}

fn pair(rows: &mut Transaction<'_>, context: &Context<'_>, new: Site, peer: &PeerRow) -> Result<(), Stop> {
    let earlier = site(rows)?;
    if earlier.is_some_and(|site| site.pairing == Pairing::Paired) {
        return Err(Rejection::Conflict.into());
    }
    let has_identities = rows.require::<EntityRow>(&EntityId::DEFAULT_ACCOUNT)?.counts != Some([0; 6]);
    if !new.is_primary() && (has_identities || !rows.keys::<BucketRow>(&[Table::Bucket as u8], 1)?.is_empty()) {
        return Err(malformed("a new standby must have no buckets and no users"));
    }
    rows.put(&(), peer.clone())?;
    store(rows, Site { settings_changed: context.index, forced: earlier.and_then(|site| site.forced), ..new })
}

/// Starts to record a bucket's changes for the other site. Does nothing if the site is not paired, or if the bucket is a fork
/// that is still being filled.
pub(super) fn track(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    let Some(site) = site(rows)?.filter(|site| site.pairing == Pairing::Paired) else { return Ok(()) };
    if rows.get::<BucketRow>(&bucket)?.is_none_or(|row| row.filling.is_some()) {
        return Ok(());
    }
    history::update(rows, context, bucket, |history| {
        let configured = history.configured();
        history.tracking.get_or_insert(Tracking { changed: context.index, ..Tracking::default() });
        history.configure(configured);
    })?;
    store(rows, Site { settings_changed: context.index, ..site })
}

fn untrack(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    history::update(rows, context, bucket, |history| {
        if history.may_untrack() {
            history.settings = history.configured();
            history.tracking = None;
        }
    })
    .map(drop)
}

/// Does nothing unless the bucket is tracked.
pub(super) fn update_tracking(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    change: impl FnOnce(&mut Tracking),
) -> Result<(), Stop> {
    let Some(mut tracking) = tracking(rows, bucket)? else { return Ok(()) };
    change(&mut tracking);
    let history = rows.require::<HistoryRow>(&bucket)?;
    rows.put(&bucket, HistoryRow { tracking: Some(tracking), ..(*history).clone() })
}

/// What the bucket records for the other site. Without a pairing, the history row is not read, and so does not count against the
/// entry's budget.
pub(super) fn tracking(rows: &mut Transaction<'_>, bucket: BucketId) -> Result<Option<Tracking>, Stop> {
    if site(rows)?.is_none() {
        return Ok(None);
    }
    Ok(rows.get::<HistoryRow>(&bucket)?.and_then(|history| history.tracking))
}

/// Rejects removing the writes that this site accepted as a primary but never sent, which a snapshot keeps. They must stay while
/// any has a compliance lock, and while the current round may still find such a lock.
pub(super) fn check_unsent_unlocked(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
) -> Result<(), Stop> {
    match tracking(rows, bucket)? {
        Some(tracking) if tracking.unsent_of_round().is_some() => Err(Rejection::BucketInRound.into()),
        Some(tracking) if tracking.locked_until > Some(context.lock_time) => {
            Err(refused("the bucket's unsent writes have compliance locks that have not ended yet"))
        }
        _ => Ok(()),
    }
}

/// Records the purge in the bucket's tracking. A purge changes what earlier indexes show, so a round that reads such an index
/// must start again.
pub(super) fn prepare_purge(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    check_unsent_unlocked(rows, context, bucket)?;
    let before = tracking(rows, bucket)?.unwrap_or_default();
    if before.round.is_some() {
        return Err(Rejection::BucketInRound.into());
    }
    if before.removed_early_until > Some(context.lock_time) {
        return Err(refused(
            "the history has versions whose compliance locks have not ended by this site's confirmed time",
        ));
    }
    update_tracking(rows, bucket, |tracking| tracking.purged = tracking.changed)
}

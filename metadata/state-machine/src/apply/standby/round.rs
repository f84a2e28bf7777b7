//! Applies what a standby receives (invariant 38).
//!
//! ```text
//! Begin -> Append, Put, Amend, Remove ... -> Finish, Delete or Abandon
//!   '-------- clients see the bucket as it was here, and cannot change it
//! ```

use std::rc::Rc;

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId, WallTime};

use super::{content, site, track, tracking, update_tracking};
use crate::Rejection;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{bucket, capacity, config, execute, history, identity, object, quota};
use crate::arithmetic::Arithmetic;
use crate::batch::RELEASE_0_4_VERSION;
use crate::operation::{BucketSettings, Received, RoundChange, RoundStep, Scope, SentVersion};
use crate::rows::bucket::{BucketLedgerRow, BucketRow, Versioning};
use crate::rows::cluster::ClusterRow;
use crate::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use crate::rows::foreign_id::IdPrefix;
use crate::rows::history::{HistoryRow, HistorySettings, SNAPSHOTS_MAX, SnapshotRow};
use crate::rows::identity::EntityId;
use crate::rows::lock::Bypass;
use crate::rows::object::ObjectRow;
use crate::rows::standby::{
    ARRIVED_PREFIX, Base, EARLY_REMOVAL_SECONDS, Fence, LOCKED_PREFIX, Site, Tracking, UNSENT_PREFIX,
};

pub(crate) fn receive(
    rows: &mut Transaction<'_>,
    context: &mut Context<'_>,
    fence: Fence,
    received: &Received,
) -> Result<(), Stop> {
    let site = site(rows)?.filter(|site| site.fence() == fence).ok_or(Rejection::Conflict)?;
    match received {
        Received::Round(change) if site.is_primary() || site.state.role.receives() => {
            step(rows, context, &site, change)
        }
        _ if !site.state.role.receives() => Err(Rejection::Conflict.into()),
        Received::Setting(operation) if operation.scope() == Scope::Setting => {
            execute(rows, context, operation).map(drop)
        }
        Received::RevokeSessions(id, time) => identity::revoke_sessions(rows, context, *id, *time),
        Received::Bucket(settings) => create(rows, context, &site, settings),
        Received::Permissions(id, configs) => replace_permissions(rows, context, *id, configs),
        Received::MissedEvents(id) => update_tracking(rows, *id, |it| it.missed_events = Some(context.index)),
        _ => Err(malformed("only settings are received as ordinary operations")),
    }
}

/// A revocation must succeed on a full site too, which therefore removes a changed policy or ACL instead of storing it.
fn replace_permissions(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: BucketId,
    configs: &[BucketConfig],
) -> Result<(), Stop> {
    let is_full = rows.require::<ClusterRow>(&())?.full.is_some();
    for kind in ConfigKind::PERMISSIONS {
        let own = rows.get::<BucketConfigRow>(&(id, kind))?;
        let has_room = !is_full || matches!(kind, ConfigKind::PublicAccess | ConfigKind::Ownership);
        match configs.iter().find(|config| config.kind() == kind) {
            Some(wanted) if has_room || own.is_some_and(|own| own.config == *wanted) => {
                config::put(rows, context, id, wanted)
            }
            _ => config::remove(rows, context, id, kind),
        }?;
    }
    config::set_owner_only(rows, context, id, true)
}

fn create(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    site: &Site,
    settings: &BucketSettings,
) -> Result<(), Stop> {
    let id = context.bucket();
    capacity::admit_row(rows)?;
    settings.owner.parse::<EntityId>().map_err(|_| malformed("the owner is not an account"))?;
    bucket::insert(
        rows,
        id,
        BucketRow::new(settings.name.clone(), settings.owner.clone(), settings.created),
        Vec::new(),
    )?;
    quota::count_bucket(rows, &settings.owner)?;
    bucket::count_creation(rows)?;
    track(rows, context, id)?;
    configure(rows, context, id, settings)?;
    begin(rows, context, site, id, None, "")
}

fn step(rows: &mut Transaction<'_>, context: &Context<'_>, site: &Site, change: &RoundChange) -> Result<(), Stop> {
    let id = change.bucket;
    rows.get::<BucketRow>(&id)?.ok_or(Rejection::NoSuchBucket)?;
    let tracking = tracking(rows, id)?.ok_or(Rejection::NoHistory)?;
    let is_current = match change.step {
        RoundStep::Begin(..) => {
            change.attempt == tracking.attempt.plus(1)? && (tracking.round.is_some() || !site.is_primary())
        }
        _ => change.attempt == tracking.attempt && tracking.round.is_some_and(|round| round < context.index),
    };
    if !is_current {
        return Err(Rejection::Conflict.into());
    }
    if !site.is_primary() {
        capacity::admit_row(rows)?;
    }
    match &change.step {
        RoundStep::Begin(..) if site.is_primary() => {
            keep_arrived(rows, context, site, id, &tracking)?;
            update_tracking(rows, id, |it| it.attempt = change.attempt)
        }
        RoundStep::Begin(base, date) => begin(rows, context, site, id, *base, date),
        RoundStep::Append(manifest, offset, piece) => {
            content::append(rows, context, change, (*manifest, *offset), piece)
        }
        RoundStep::Put(key, position, version) => {
            let replaced = position.map(|at| unlock(rows, context, site, (id, key, at), Some(version))).transpose()?;
            if let Some((attributes, content)) = version.object.as_deref() {
                content::acquire(rows, context, change, content, attributes.size)?;
            }
            object::received::put(rows, context, (id, key), replaced.as_deref(), version)
        }
        RoundStep::Amend(key, position, version) => {
            let row = unlock(rows, context, site, (id, key, *position), Some(version))?;
            object::received::amend(rows, context, (id, key), &row, version)
        }
        RoundStep::Remove(key, position) => {
            let row = unlock(rows, context, site, (id, key, *position), None)?;
            object::received::remove(rows, context, (id, key), &row)
        }
        RoundStep::Abandon if site.is_primary() => set_round(rows, id, None),
        RoundStep::Finish(peer_bucket, peer, settings) if !site.is_primary() => {
            set_round(rows, id, None)?;
            update_tracking(rows, id, |it| {
                it.base = Some(Base { local: it.changed, peer: *peer, peer_bucket: *peer_bucket })
            })?;
            settings.as_ref().map_or(Ok(()), |settings| configure(rows, context, id, settings))
        }
        RoundStep::Delete if !site.is_primary() => {
            set_round(rows, id, None)?;
            bucket::delete(rows, context, id).map(drop)
        }
        _ => Err(Rejection::Conflict.into()),
    }
}

fn begin(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    site: &Site,
    id: BucketId,
    base: Option<Base>,
    date: &str,
) -> Result<(), Stop> {
    let before = tracking(rows, id)?.ok_or(Rejection::NoHistory)?;
    let mut unsent = before.unsent;
    if before.may_have_unsent(site.tokens.epoch, base) && rows.require::<BucketLedgerRow>(&id)?.versions > 0 {
        add_snapshot(rows, context, (id, context.index), &format!("{UNSENT_PREFIX}{date}"))?;
        unsent = Some(context.index);
    }
    let attempt = before.attempt.plus(1)?;
    update_tracking(rows, id, |it| *it = Tracking { epoch: Some(site.tokens.epoch), base, attempt, unsent, ..before })?;
    // Take a new id prefix, so that this site's later writes never reuse a version id that it receives, even after a rollback.
    let id_prefix = Some(IdPrefix::new(rows.require::<ClusterRow>(&())?.id, context.version()));
    let row = rows.require::<BucketRow>(&id)?;
    rows.put(&id, BucketRow { id_prefix, ..(*row).clone() })?;
    set_round(rows, id, before.round.or(Some(context.index)))
}

fn add_snapshot(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (id, index): (BucketId, LogIndex),
    name: &str,
) -> Result<(), Stop> {
    let snapshot = SnapshotRow { created: context.time.into(), protected: true, payers: None, lifetime: None };
    history::add_snapshot(rows, (id, index, name), snapshot, true)
}

/// Before a round is undone, takes a snapshot of what it has received. That may be the only copy of the primary's last writes.
fn keep_arrived(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    site: &Site,
    id: BucketId,
    tracking: &Tracking,
) -> Result<(), Stop> {
    // Only version 13 records a forced promotion.
    let is_first_attempt = site.forced.is_some() && tracking.unsent < site.forced;
    if !is_first_attempt
        || Some(tracking.received) <= tracking.round
        || rows.require::<BucketRow>(&id)?.is_incomplete(id)
    {
        return Ok(());
    }
    add_snapshot(rows, context, (id, context.index), &format!("{ARRIVED_PREFIX}{}", context.index.0))?;
    update_tracking(rows, id, |it| it.unsent = Some(context.index))
}

fn set_round(rows: &mut Transaction<'_>, id: BucketId, round: Option<LogIndex>) -> Result<(), Stop> {
    let row = rows.require::<BucketRow>(&id)?;
    rows.put(&id, BucketRow { round, ..(*row).clone() })?;
    update_tracking(rows, id, |tracking| tracking.round = round)
}

/// Finds the version that `next` replaces. If its compliance lock does not allow that yet, arranges for the version to be kept until
/// the lock ends. Governance retention and legal holds are not checked, because the primary has enforced them.
///
/// | The version | What keeps it |
/// |---|---|
/// | is in a snapshot that this round has taken | that snapshot |
/// | has a lock that ends within a day | history |
/// | has a later lock | a new snapshot |
fn unlock(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    site: &Site,
    (bucket, key, position): (BucketId, &ObjectKey, VersionId),
    next: Option<&SentVersion>,
) -> Result<Rc<ObjectRow>, Stop> {
    let row = object::find(rows, bucket, key, position)?.ok_or(Rejection::Conflict)?;
    let Some(lock) = row.object().and_then(|(attributes, _)| attributes.lock) else { return Ok(row) };
    let is_version_12 = context.machine_version < RELEASE_0_4_VERSION;
    if is_version_12 && site.is_primary() {
        return Ok(row);
    }
    let own = SentVersion::of(&row);
    let retention = next.filter(|next| next.is_same(&own)).and_then(|it| it.attributes()?.lock?.retention);
    if lock.allows_change(retention, context.lock_time, Some(Bypass::Governance)) {
        return Ok(row);
    }
    let until = lock.retention.map(|it| it.until);
    if tracking(rows, bucket)?.and_then(|tracking| tracking.unsent_of_round()) >= Some(position.index) {
        update_tracking(rows, bucket, |it| it.locked_until = it.locked_until.max(until))?;
    } else if site.is_primary() {
        // The promotion preceded version 13, so there is no snapshot. Clients have never seen the change that is undone.
    } else if is_version_12 {
        return Err(Rejection::Locked.into());
    } else if until <= Some(WallTime(context.time.0.saturating_add(EARLY_REMOVAL_SECONDS * 1000))) {
        update_tracking(rows, bucket, |it| it.removed_early_until = it.removed_early_until.max(until))?;
    } else {
        // Leave room below the limit on snapshots, so that the other site cannot prevent the snapshot of `keep_arrived`.
        let has_room = rows.require::<HistoryRow>(&bucket)?.snapshots < 2 * SNAPSHOTS_MAX - 100;
        let index = LogIndex(context.index.0.minus(1)?);
        if !has_room || position.index > index {
            return Err(Rejection::Locked.into());
        }
        add_snapshot(rows, context, (bucket, index), &format!("{LOCKED_PREFIX}{}", index.0))?;
        update_tracking(rows, bucket, |it| (it.unsent, it.locked_until) = (Some(index), it.locked_until.max(until)))?;
    }
    Ok(row)
}

/// Applies the bucket settings that the other site has sent. Unlike a client's request, this may turn versioning and Object Lock
/// off, as a failback can require.
fn configure(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    id: BucketId,
    settings: &BucketSettings,
) -> Result<(), Stop> {
    let &BucketSettings { versioning, lock, quota, rate_limit, history, feed, .. } = settings;
    let ledger = rows.require::<BucketLedgerRow>(&id)?;
    if (lock.is_some() && versioning != Versioning::Enabled)
        || (versioning == Versioning::Off && ledger.versions != ledger.objects)
    {
        return Err(malformed("the bucket's versioning contradicts its lock or its versions"));
    }
    bucket::validate_lock(lock)?;
    history.as_ref().map(HistorySettings::validate).transpose().map_err(malformed)?;
    let row = rows.require::<BucketRow>(&id)?;
    rows.put(&id, BucketRow { versioning, lock, quota, rate_limit, ..(*row).clone() })?;
    history::update(rows, context, id, |row| row.configure(history))?;
    history::set_feed(rows, context, id, feed)?;
    for &kind in ConfigKind::ALL.iter().filter(|kind| kind.is_copied()) {
        match settings.configs.iter().find(|config| config.kind() == kind) {
            Some(wanted) => config::put(rows, context, id, wanted),
            None => config::remove(rows, context, id, kind),
        }?;
    }
    config::set_owner_only(rows, context, id, settings.is_owner_only.is_some())
}

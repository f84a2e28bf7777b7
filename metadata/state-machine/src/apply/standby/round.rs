//! Applies what a standby receives (invariant 38).
//!
//! ```text
//! Begin -> Append, Put, Amend, Remove ... -> Finish, Delete or Abandon
//!   '-------- clients see the bucket as it was here, and cannot change it
//! ```

use std::rc::Rc;

use cairn_core::{BucketId, LogIndex, ObjectKey, VersionId};

use super::{content, site, track, tracking, update_tracking};
use crate::Rejection;
use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{bucket, capacity, config, execute, history, identity, object, quota};
use crate::arithmetic::Arithmetic;
use crate::operation::{BucketSettings, Received, RoundChange, RoundStep, Scope, SentVersion};
use crate::rows::bucket::{BucketLedgerRow, BucketRow, Versioning};
use crate::rows::cluster::ClusterRow;
use crate::rows::config::ConfigKind;
use crate::rows::foreign_id::IdPrefix;
use crate::rows::history::{HistorySettings, SnapshotRow};
use crate::rows::identity::EntityId;
use crate::rows::lock::Bypass;
use crate::rows::object::ObjectRow;
use crate::rows::standby::{Base, Fence, Site, Tracking, UNSENT_PREFIX};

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
        _ => Err(malformed("only settings are received as ordinary operations")),
    }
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
        RoundStep::Begin(..) if site.is_primary() => update_tracking(rows, id, |it| it.attempt = change.attempt),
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
        let snapshot = SnapshotRow { created: context.time.into(), protected: true, payers: None, lifetime: None };
        history::add_snapshot(rows, (id, context.index, &format!("{UNSENT_PREFIX}{date}")), snapshot, true)?;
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

fn set_round(rows: &mut Transaction<'_>, id: BucketId, round: Option<LogIndex>) -> Result<(), Stop> {
    let row = rows.require::<BucketRow>(&id)?;
    rows.put(&id, BucketRow { round, ..(*row).clone() })?;
    update_tracking(rows, id, |tracking| tracking.round = round)
}

/// Finds a version, and checks that its compliance lock allows `next` to replace it. Governance retention and legal holds are not
/// checked, because the primary has enforced them.
fn unlock(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    site: &Site,
    (bucket, key, position): (BucketId, &ObjectKey, VersionId),
    next: Option<&SentVersion>,
) -> Result<Rc<ObjectRow>, Stop> {
    let row = object::find(rows, bucket, key, position)?.ok_or(Rejection::Conflict)?;
    // Skip the lock check on a primary. There, a round only undoes changes that clients have never seen.
    let Some(lock) = row.object().and_then(|(attributes, _)| attributes.lock).filter(|_| !site.is_primary()) else {
        return Ok(row);
    };
    let own = SentVersion::of(&row);
    let same = next.filter(|next| next.is_same(&own));
    if !lock.allows_change(
        same.and_then(|it| it.attributes()?.lock?.retention),
        context.lock_time,
        Some(Bypass::Governance),
    ) {
        if tracking(rows, bucket)?.and_then(|tracking| tracking.unsent_of_round()) < Some(position.index) {
            return Err(Rejection::Locked.into());
        }
        update_tracking(rows, bucket, |it| it.locked_until = it.locked_until.max(lock.retention.map(|it| it.until)))?;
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
    Ok(())
}

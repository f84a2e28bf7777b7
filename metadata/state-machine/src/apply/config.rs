//! Stores bucket configurations. The gateway and the repair daemon interpret them.

use cairn_core::BucketId;

use crate::apply::context::Context;
use crate::apply::transaction::{Stop, Transaction, malformed};
use crate::apply::{consumer, profile};
use crate::batch::RELEASE_0_4_VERSION;
use crate::outcome::{Outcome, Rejection};
use crate::row::Row;
use crate::rows::bucket::BucketRow;
use crate::rows::config::{BucketConfig, BucketConfigRow, CONFIG_BYTES_MAX, ConfigKind};
use crate::rows::replica_marker::{MARKERS_MAX, MarkerToken, StoredMarker};

pub(crate) fn put(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    config: &BucketConfig,
) -> Result<Outcome, Stop> {
    rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    if let Some(reason) = config.violation() {
        return Err(malformed(reason));
    }
    if let BucketConfig::Profile(chosen) = config {
        profile::validate_bucket_profile(rows, bucket, *chosen)?;
    }
    let row = BucketConfigRow { config: config.clone() };
    if row.weight() > CONFIG_BYTES_MAX {
        return Err(malformed("the bucket configuration is too large"));
    }
    let key = (bucket, config.kind());
    if rows.get::<BucketConfigRow>(&key)?.is_none_or(|before| before.config != *config) {
        record_change(rows, context, key)?;
        consumer::configure(rows, context, key, Some(config))?;
    }
    rows.put(&key, row)?;
    confirm_permissions(rows, context, key)
}

/// Opens a bucket that a forced promotion has left to its owner, when its policy is stored or removed.
fn confirm_permissions(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, kind): (BucketId, ConfigKind),
) -> Result<Outcome, Stop> {
    if kind == ConfigKind::Policy {
        set_owner_only(rows, context, bucket, false)?;
    }
    Ok(Outcome::Done)
}

pub(crate) fn set_owner_only(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    is_owner_only: bool,
) -> Result<(), Stop> {
    if context.machine_version < RELEASE_0_4_VERSION {
        return Ok(());
    }
    let row = rows.require::<BucketRow>(&bucket)?;
    if row.is_owner_only.is_some() == is_owner_only {
        return Ok(());
    }
    let is_owner_only = is_owner_only.then_some(true);
    rows.put(&bucket, BucketRow { is_owner_only, access_changed: Some(context.index), ..(*row).clone() })
}

pub(crate) fn put_replica_marker(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    marker: StoredMarker,
    expected: Option<MarkerToken>,
) -> Result<Outcome, Stop> {
    let mut markers = match rows.get::<BucketConfigRow>(&(bucket, ConfigKind::ReplicaMarkers))?.as_deref() {
        Some(BucketConfigRow { config: BucketConfig::ReplicaMarkers(markers) }) => markers.clone(),
        _ => Vec::new(),
    };
    if markers.iter().find(|it| it.name == marker.name).map(|it| it.token) != expected {
        return Err(Rejection::PreconditionFailed.into());
    }
    markers.retain(|it| it.name != marker.name);
    markers.insert(0, marker);
    markers.truncate(MARKERS_MAX);
    put(rows, context, bucket, &BucketConfig::ReplicaMarkers(markers))
}

pub(crate) fn remove(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    bucket: BucketId,
    kind: ConfigKind,
) -> Result<Outcome, Stop> {
    rows.get::<BucketRow>(&bucket)?.ok_or(Rejection::NoSuchBucket)?;
    if rows.get::<BucketConfigRow>(&(bucket, kind))?.is_some() {
        record_change(rows, context, (bucket, kind))?;
        consumer::configure(rows, context, (bucket, kind), None)?;
        rows.remove::<BucketConfigRow>(&(bucket, kind))?;
    }
    confirm_permissions(rows, context, (bucket, kind))
}

/// Makes writes that were authorized earlier fail their guard, if the guard covers this kind of configuration.
fn record_change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    (bucket, kind): (BucketId, ConfigKind),
) -> Result<(), Stop> {
    if !ConfigKind::ACCESS.contains(&kind) && !ConfigKind::NEW_OBJECTS.contains(&kind) {
        return Ok(());
    }
    let row = rows.require::<BucketRow>(&bucket)?;
    rows.put(&bucket, BucketRow { access_changed: Some(context.index), ..(*row).clone() })
}

/// Removes all configurations of a bucket that is being deleted.
pub(crate) fn remove_all(rows: &mut Transaction<'_>, context: &Context<'_>, bucket: BucketId) -> Result<(), Stop> {
    for &kind in ConfigKind::ALL {
        remove(rows, context, bucket, kind)?;
    }
    Ok(())
}

//! Defines profiles and assigns them to stripes, extents, versions, buckets and classes of drives.

use cairn_core::{BucketId, DriveId, ExtentId, FailureDomain, Geometry, ObjectKey, StripeId, VersionId};

use crate::apply::context::Context;
use crate::apply::stripe::change_profile_ledger;
use crate::apply::transaction::{Stop, Transaction, malformed, unknown};
use crate::apply::{manifest, object, topology};
use crate::operation::ProfileChange;
use crate::outcome::{Outcome, Rejection};
use crate::row::Table;
use crate::rows::bucket::BucketRow;
use crate::rows::config::{BucketConfig, BucketConfigRow, BucketProfile, ConfigKind};
use crate::rows::extent::{ExtentPlace, ExtentRow};
use crate::rows::object::{ObjectRow, OlderVersionRow, VersionKind};
use crate::rows::profile::{INSTANT_ACCESS_CLASSES, ProfileId, ProfileLedgerRow, ProfileRow};
use crate::rows::stripe::StripeRow;
use crate::rows::topology::DriveRow;

/// The number of profiles is limited because writers and planners keep all of them in memory.
const PROFILES_MAX: usize = 64;

const CLASS_BYTES_MAX: usize = 64;

pub(crate) fn change(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    change: &ProfileChange,
) -> Result<Outcome, Stop> {
    match change {
        ProfileChange::Put { id, class, geometry, from, allow_lower_redundancy, domain } => {
            put(rows, *id, class, *geometry, *from, *allow_lower_redundancy)?;
            match domain {
                Some(domain) => set_domain(rows, *id, *domain, *allow_lower_redundancy),
                None => Ok(Outcome::Done),
            }
        }
        ProfileChange::AddRemote { id, class } => {
            let geometry = must_exist(rows, ProfileId::STANDARD)?;
            put(rows, *id, class, geometry, None, false)?;
            rows.put(id, ProfileRow { remote: Some(true), ..ProfileRow::new(class, geometry) })?;
            Ok(Outcome::Done)
        }
        ProfileChange::SetForStripe { stripe, profile } => set_for_stripe(rows, context, *stripe, *profile),
        ProfileChange::SetForExtent { extent, stripe, profile } => {
            set_for_extent(rows, context, *extent, *stripe, *profile)
        }
        ProfileChange::Reencoded { bucket, profile } => mark_reencoded(rows, *bucket, *profile),
        ProfileChange::SetDriveClass { drive, drive_class } => set_drive_class(rows, *drive, drive_class.clone()),
        ProfileChange::SetDrives { class, drive_class } => set_drives(rows, class, drive_class.clone()),
        ProfileChange::Transition { bucket, key, version, profile } => {
            must_exist(rows, *profile)?;
            set_class(rows, *bucket, key, *version, NewClass::Profile(*profile))
        }
        ProfileChange::RenameClass { bucket, key, version, class } => {
            if !INSTANT_ACCESS_CLASSES.contains(&class.as_str()) {
                return Err(malformed("this storage class needs a profile"));
            }
            set_class(rows, *bucket, key, *version, NewClass::Name(class))
        }
    }
}

fn put(
    rows: &mut Transaction<'_>,
    id: ProfileId,
    class: &str,
    geometry: Geometry,
    from: Option<Geometry>,
    allow_lower_redundancy: bool,
) -> Result<Outcome, Stop> {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    if class.is_empty() || class.len() > CLASS_BYTES_MAX || !class.bytes().all(is_allowed) {
        return Err(malformed("a storage class name consists of 1 to 64 capital letters, digits and underscores"));
    }
    let known = rows.get::<ProfileRow>(&id)?;
    if known.as_ref().map(|row| row.geometry) != from {
        return Err(Rejection::Conflict.into());
    }
    match &known {
        Some(row) if row.class != class => return Err(malformed("the storage class of a profile cannot be changed")),
        Some(row) if row.is_remote() => return Err(malformed("a remote storage class has no geometry")),
        Some(_) => {}
        None => {
            let all = rows.first::<ProfileRow>(&[Table::Profile as u8], PROFILES_MAX)?;
            if all.len() == PROFILES_MAX {
                return Err(Rejection::TooLarge.into());
            }
            if all.iter().any(|(_, row)| row.class == class) {
                return Err(Rejection::Conflict.into());
            }
            rows.put(&id, ProfileLedgerRow::default())?;
        }
    }
    if !allow_lower_redundancy && from.is_some_and(|from| geometry.tolerance() < from.tolerance()) {
        return Err(malformed(
            "the new geometry tolerates fewer failures than the current one, and this was not confirmed",
        ));
    }
    let row = match known {
        Some(row) => ProfileRow { geometry, ..(*row).clone() },
        None => ProfileRow::new(class, geometry),
    };
    rows.put(&id, row)?;
    Ok(Outcome::Done)
}

fn set_domain(
    rows: &mut Transaction<'_>,
    id: ProfileId,
    domain: FailureDomain,
    allow_lower_redundancy: bool,
) -> Result<Outcome, Stop> {
    let row = rows.require::<ProfileRow>(&id)?;
    if !allow_lower_redundancy && Some(domain) < row.domain {
        return Err(malformed("the profile would survive a smaller failure domain, and this was not confirmed"));
    }
    if domain > FailureDomain::Drive && row.geometry.tolerance() == 0 {
        return Err(malformed("a geometry without parity survives no node or zone"));
    }
    rows.put(&id, ProfileRow { domain: Some(domain), is_domain_inferred: None, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

/// Stores the failure domain of every profile, when an upgrade reaches version 14.
pub(crate) fn infer_domains(rows: &mut Transaction<'_>) -> Result<(), Stop> {
    let zones = topology::zones(rows)?;
    let drives = topology::drive_rows(rows)?;
    for (key, row) in rows.first::<ProfileRow>(&[Table::Profile as u8], PROFILES_MAX)? {
        if !row.is_remote() {
            let domain = Some(row.inferred_domain(&zones, drives.iter().map(|drive| &**drive)));
            rows.put_at(&key, ProfileRow { domain, is_domain_inferred: Some(true), ..(*row).clone() })?;
        }
    }
    Ok(())
}

fn validate_drive_class(name: Option<&str>) -> Result<(), Stop> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    if name.is_some_and(|name| name.is_empty() || name.len() > CLASS_BYTES_MAX || !name.bytes().all(is_allowed)) {
        return Err(malformed("a drive class name consists of 1 to 64 lowercase letters, digits and hyphens"));
    }
    Ok(())
}

fn set_drive_class(rows: &mut Transaction<'_>, drive: DriveId, class: Option<String>) -> Result<Outcome, Stop> {
    validate_drive_class(class.as_deref())?;
    let row = rows.get::<DriveRow>(&drive)?.ok_or_else(|| unknown("drive"))?;
    rows.put(&drive, DriveRow { class, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

fn set_drives(rows: &mut Transaction<'_>, class: &str, drive_class: Option<String>) -> Result<Outcome, Stop> {
    validate_drive_class(drive_class.as_deref())?;
    let all = rows.first::<ProfileRow>(&[Table::Profile as u8], PROFILES_MAX)?;
    let (key, row) = all.iter().find(|(_, row)| row.class == class).ok_or_else(|| unknown("profile"))?;
    rows.put_at(key, ProfileRow { drive_class, ..(**row).clone() })?;
    Ok(Outcome::Done)
}

enum NewClass<'a> {
    Profile(ProfileId),
    Name(&'a str),
}

fn set_class(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    key: &ObjectKey,
    version: VersionId,
    class: NewClass<'_>,
) -> Result<Outcome, Stop> {
    let mut row = (*object::find(rows, bucket, key, version)?.ok_or(Rejection::NoSuchVersion)?).clone();
    let VersionKind::Object { attributes, content } = &mut row.kind else {
        return Err(Rejection::IsDeleteMarker.into());
    };
    match class {
        NewClass::Name(name) => attributes.headers.class = Some(name.to_owned()),
        NewClass::Profile(profile) => {
            (attributes.profile, attributes.headers.class) = (profile, None);
            if !rows.require::<ProfileRow>(&profile)?.is_remote() {
                manifest::set_offloaded(rows, content, false)?;
            }
        }
    }
    if rows.require::<ObjectRow>(&(bucket, key.clone()))?.version == version {
        rows.put(&(bucket, key.clone()), row)?;
    } else {
        rows.put(&(bucket, key.clone(), version), OlderVersionRow(row))?;
    }
    Ok(Outcome::Done)
}

fn must_exist(rows: &mut Transaction<'_>, profile: ProfileId) -> Result<Geometry, Stop> {
    Ok(rows.get::<ProfileRow>(&profile)?.ok_or_else(|| unknown("profile"))?.geometry)
}

fn set_for_stripe(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    stripe: StripeId,
    profile: ProfileId,
) -> Result<Outcome, Stop> {
    context.open_stripe(stripe)?;
    must_exist(rows, profile)?;
    let row = rows.require::<StripeRow>(&stripe)?;
    let profile = Some(profile).filter(|&profile| profile != ProfileId::STANDARD);
    let changed = StripeRow { profile, ..(*row).clone() };
    change_profile_ledger(rows, &row, ProfileLedgerRow::remove)?;
    change_profile_ledger(rows, &changed, ProfileLedgerRow::add)?;
    rows.put(&stripe, changed)?;
    Ok(Outcome::Done)
}

fn set_for_extent(
    rows: &mut Transaction<'_>,
    context: &Context<'_>,
    extent: ExtentId,
    stripe: StripeId,
    profile: ProfileId,
) -> Result<Outcome, Stop> {
    context.open_stripe(stripe)?;
    must_exist(rows, profile)?;
    let row = rows.get::<ExtentRow>(&extent)?.ok_or(Rejection::Conflict)?;
    match row.place {
        // If the extent is not in `stripe`, the preceding `MoveExtent` was rejected because of a concurrent change.
        ExtentPlace::Stripe { stripe: current, .. } if current != stripe => return Err(Rejection::Conflict.into()),
        ExtentPlace::Inline { .. } | ExtentPlace::Remote => return Err(Rejection::Conflict.into()),
        ExtentPlace::Stripe { .. } => {}
    }
    rows.put(&extent, ExtentRow { profile, ..(*row).clone() })?;
    Ok(Outcome::Done)
}

fn mark_reencoded(rows: &mut Transaction<'_>, bucket: BucketId, profile: ProfileId) -> Result<Outcome, Stop> {
    let key = (bucket, ConfigKind::Profile);
    let row = rows.get::<BucketConfigRow>(&key)?.ok_or(Rejection::Conflict)?;
    match row.config {
        BucketConfig::Profile(current) if current.profile == profile => {
            rows.put(
                &key,
                BucketConfigRow { config: BucketConfig::Profile(BucketProfile { reencoded: true, ..current }) },
            )?;
            Ok(Outcome::Done)
        }
        _ => Err(Rejection::Conflict.into()),
    }
}

/// A bucket's profile must exist and tolerate as many failures as STANDARD, unless the operator confirms a lower
/// redundancy. Buckets with Object Lock allow no such exception.
pub(crate) fn validate_bucket_profile(
    rows: &mut Transaction<'_>,
    bucket: BucketId,
    config: BucketProfile,
) -> Result<(), Stop> {
    if config.reencoded {
        return Err(malformed("the re-encoded flag cannot be set directly"));
    }
    let requested = rows.get::<ProfileRow>(&config.profile)?.ok_or_else(|| unknown("profile"))?;
    let standard = rows.get::<ProfileRow>(&ProfileId::STANDARD)?.ok_or_else(|| unknown("profile"))?;
    if !requested.is_weaker_than(&standard) {
        return Ok(());
    }
    if rows.require::<BucketRow>(&bucket)?.lock.is_some() {
        return Err(malformed(
            "a bucket with Object Lock cannot use a profile that tolerates fewer failures than STANDARD",
        ));
    }
    if !config.allow_lower_redundancy {
        return Err(malformed("the profile tolerates fewer failures than STANDARD, and this was not confirmed"));
    }
    Ok(())
}

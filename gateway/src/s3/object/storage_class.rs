//! Maps S3 storage classes to storage profiles.

use cairn_core::BucketId;
use cairn_metadata::query;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::object::ContentHeaders;
use cairn_state_machine::rows::profile::{INSTANT_ACCESS_CLASSES, ProfileId, ProfileRow};
use cairn_state_machine::{RowError, RowSource};
use s3s::dto::StorageClass;
use s3s::s3_error;

use crate::protocol::error::GatewayError;
use crate::protocol::names;
use crate::s3::object::attributes::ObjectHeaders;

/// Selects the profile of a new object. If the requested storage class is not the name of that profile, the class is also
/// recorded in `object_headers`, so that reads can report it.
pub fn choose<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    object_headers: &mut ObjectHeaders,
) -> Result<ProfileId, GatewayError> {
    let profile = profile(rows, bucket, object_headers.class.as_ref())?;
    if let Some(class) = &object_headers.class
        && name(rows, profile)? != class.as_str()
    {
        object_headers.headers.class = Some(class.as_str().to_owned());
    }
    Ok(profile)
}

/// The profile for a storage class, or the bucket's default profile if `class` is `None`.
pub fn profile<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    class: Option<&StorageClass>,
) -> Result<ProfileId, GatewayError> {
    match class.map(StorageClass::as_str) {
        None => bucket_default(rows, bucket).map_err(GatewayError::from),
        Some(StorageClass::STANDARD) => Ok(ProfileId::STANDARD),
        Some(class) => match query::profiles(rows)?.into_iter().find(|(_, row)| row.class == class) {
            Some((id, _)) => Ok(id),
            None if INSTANT_ACCESS_CLASSES.contains(&class) => bucket_default(rows, bucket).map_err(GatewayError::from),
            None => Err(s3_error!(
                InvalidStorageClass,
                "The storage class {} is not defined.",
                names::xml_text(class.into())
            )
            .into()),
        },
    }
}

fn bucket_default<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<ProfileId, RowError> {
    match BucketConfigRow::get(rows, &(bucket, ConfigKind::Profile))?.map(|row| row.config) {
        Some(BucketConfig::Profile(chosen)) => Ok(chosen.profile),
        _ => Ok(ProfileId::STANDARD),
    }
}

pub fn name<S: RowSource + ?Sized>(rows: &S, profile: ProfileId) -> Result<String, RowError> {
    if profile == ProfileId::STANDARD {
        return Ok(StorageClass::STANDARD.to_owned());
    }
    Ok(ProfileRow::require(rows, &profile)?.class)
}

/// The class of an object or upload: the one that the client sent, or else that of its profile.
pub fn display_name<S: RowSource + ?Sized>(
    rows: &S,
    profile: ProfileId,
    headers: &ContentHeaders,
) -> Result<String, RowError> {
    headers.class.clone().map_or_else(|| name(rows, profile), Ok)
}

/// The value of `x-amz-storage-class`, which S3 omits for STANDARD.
pub fn header_value<S: RowSource + ?Sized>(
    rows: &S,
    profile: ProfileId,
    headers: &ContentHeaders,
) -> Result<Option<StorageClass>, RowError> {
    let class = display_name(rows, profile, headers)?;
    Ok((class != StorageClass::STANDARD).then(|| class.into()))
}

//! Maps S3 storage classes to storage profiles.

use cairn_core::BucketId;
use cairn_metadata::query;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::object::ContentHeaders;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{RowError, RowSource};
use s3s::dto::StorageClass;
use s3s::s3_error;

use crate::protocol::error::GatewayError;
use crate::s3::object::attributes::ObjectHeaders;

/// AWS classes with immediate access, which clients often send by default. They guarantee nothing beyond STANDARD, so
/// they use the bucket's profile unless a profile has that name. The class is stored and returned, because clients
/// compare it. Archive classes are not accepted, because their clients expect RestoreObject.
const INSTANT_ACCESS_CLASSES: &[&str] = &[
    StorageClass::REDUCED_REDUNDANCY,
    StorageClass::STANDARD_IA,
    StorageClass::ONEZONE_IA,
    StorageClass::INTELLIGENT_TIERING,
    StorageClass::GLACIER_IR,
];

/// Selects the profile of a new object. A class that differs from the profile's name is stored with the object.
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

/// The profile for a storage class, or the bucket's default profile if there is none.
fn profile<S: RowSource + ?Sized>(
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
            None => Err(s3_error!(InvalidStorageClass).into()),
        },
    }
}

fn bucket_default<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<ProfileId, RowError> {
    match BucketConfigRow::get(rows, &(bucket, ConfigKind::Profile))?.map(|row| row.config) {
        Some(BucketConfig::Profile(chosen)) => Ok(chosen.profile),
        _ => Ok(ProfileId::STANDARD),
    }
}

fn name<S: RowSource + ?Sized>(rows: &S, profile: ProfileId) -> Result<String, RowError> {
    if profile == ProfileId::STANDARD {
        return Ok(StorageClass::STANDARD.to_owned());
    }
    let row = ProfileRow::get(rows, &profile)?;
    Ok(row.ok_or_else(|| RowError::missing::<ProfileRow>(&ProfileRow::key(&profile)))?.class)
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

#[cfg(test)]
mod tests {
    use cairn_core::Geometry;
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::config::BucketProfile;

    use super::*;

    #[test]
    fn class_selects_profile_of_the_same_name() {
        let mut rows = MapRows::default();
        let cold = ProfileId(7);
        let row = ProfileRow { class: "COLD".into(), geometry: Geometry::standard_for(6), drive_class: None };
        rows.0.insert(ProfileRow::key(&cold), row.encode());
        let class = |name: &str| StorageClass::from(name.to_owned());
        let bucket = BucketId(1);
        assert_eq!(profile(&rows, bucket, None).unwrap(), ProfileId::STANDARD);
        assert_eq!(profile(&rows, bucket, Some(&class("COLD"))).unwrap(), cold);
        let chosen =
            BucketConfig::Profile(BucketProfile { profile: cold, reencoded: true, allow_lower_redundancy: false });
        let row = BucketConfigRow { config: chosen };
        rows.0.insert(BucketConfigRow::key(&(bucket, ConfigKind::Profile)), row.encode());
        assert_eq!(profile(&rows, bucket, None).unwrap(), cold, "the bucket's default");
        assert_eq!(profile(&rows, bucket, Some(&class("STANDARD"))).unwrap(), ProfileId::STANDARD);
        assert_eq!(
            profile(&rows, bucket, Some(&class("STANDARD_IA"))).unwrap(),
            cold,
            "falls back to the bucket's default"
        );
        assert_eq!(profile(&rows, BucketId(2), Some(&class("STANDARD_IA"))).unwrap(), ProfileId::STANDARD);
        let error = s3s::S3Error::from(profile(&rows, bucket, Some(&class("GLACIER"))).unwrap_err());
        assert_eq!(error.code().as_str(), "InvalidStorageClass");
        assert_eq!(name(&rows, cold).unwrap(), "COLD");
        let unnamed = ContentHeaders::default();
        assert_eq!(header_value(&rows, cold, &unnamed).unwrap(), Some(class("COLD")));
        assert_eq!(header_value(&rows, ProfileId::STANDARD, &unnamed).unwrap(), None);
        for (requested, stored, reported) in [
            ("COLD", None, "COLD"),
            ("STANDARD", None, "STANDARD"),
            ("STANDARD_IA", Some("STANDARD_IA"), "STANDARD_IA"),
        ] {
            let mut object_headers = ObjectHeaders { class: Some(class(requested)), ..ObjectHeaders::default() };
            let chosen = choose(&rows, bucket, &mut object_headers).unwrap();
            assert_eq!(object_headers.headers.class.as_deref(), stored, "{requested}");
            assert_eq!(display_name(&rows, chosen, &object_headers.headers).unwrap(), reported);
        }
        assert!(name(&rows, ProfileId(8)).is_err(), "a missing profile is an error");
    }
}

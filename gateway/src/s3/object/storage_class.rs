//! Storage classes: the names under which clients ask for profiles.

use cairn_core::BucketId;
use cairn_metadata::query;
use cairn_state_machine::batch::FUNCTION_OF_CLASSES;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::object::ContentHeaders;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::{RowError, RowSource};
use s3s::dto::StorageClass;
use s3s::s3_error;

use crate::protocol::error::GatewayError;
use crate::s3::object::attributes::ObjectHeaders;

/// Classes of AWS for bytes that cost less and are read at any moment. Clients name them out of habit. They promise nothing that
/// STANDARD does not, so where there is no profile of that name they are written as if none was named. The name is kept with the
/// object and given back: clients compare it with the one that they want. Those of archives are missing: whoever names one goes on
/// to restore what was put.
const READ_AT_ONCE: &[&str] = &[
    StorageClass::REDUCED_REDUNDANCY,
    StorageClass::STANDARD_IA,
    StorageClass::ONEZONE_IA,
    StorageClass::INTELLIGENT_TIERING,
    StorageClass::GLACIER_IR,
];

/// The profile of what is put. A class that is not the name of this profile is kept among the headers, once all nodes know how: until
/// then whoever names one out of habit is served without, and not turned away for as long as an upgrade lasts.
pub fn choose<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    described: &mut ObjectHeaders,
) -> Result<ProfileId, GatewayError> {
    let profile = profile(rows, bucket, described.class.as_ref())?;
    if let Some(class) = &described.class
        && name(rows, profile)? != class.as_str()
        && ClusterRow::knows(rows, FUNCTION_OF_CLASSES)?
    {
        described.headers.class = Some(class.as_str().to_owned());
    }
    Ok(profile)
}

/// The profile that a storage class means; without one, that of the bucket. Most requests name none.
fn profile<S: RowSource + ?Sized>(
    rows: &S,
    bucket: BucketId,
    class: Option<&StorageClass>,
) -> Result<ProfileId, GatewayError> {
    match class.map(StorageClass::as_str) {
        None => of_bucket(rows, bucket).map_err(GatewayError::from),
        Some(StorageClass::STANDARD) => Ok(ProfileId::STANDARD),
        Some(class) => match query::profiles(rows)?.into_iter().find(|(_, row)| row.class == class) {
            Some((id, _)) => Ok(id),
            None if READ_AT_ONCE.contains(&class) => of_bucket(rows, bucket).map_err(GatewayError::from),
            None => Err(s3_error!(InvalidStorageClass).into()),
        },
    }
}

/// What is put into a bucket without a storage class gets this profile.
fn of_bucket<S: RowSource + ?Sized>(rows: &S, bucket: BucketId) -> Result<ProfileId, RowError> {
    match BucketConfigRow::get(rows, &(bucket, ConfigKind::Profile))?.map(|row| row.config) {
        Some(BucketConfig::Profile(chosen)) => Ok(chosen.profile),
        _ => Ok(ProfileId::STANDARD),
    }
}

/// What clients call a profile.
fn name<S: RowSource + ?Sized>(rows: &S, profile: ProfileId) -> Result<String, RowError> {
    if profile == ProfileId::STANDARD {
        return Ok(StorageClass::STANDARD.to_owned());
    }
    let row = ProfileRow::get(rows, &profile)?;
    Ok(row.ok_or_else(|| RowError::missing::<ProfileRow>(&ProfileRow::key(&profile)))?.class)
}

/// The class of an object or upload: the one that its client named, or else its profile's.
pub fn display_name<S: RowSource + ?Sized>(
    rows: &S,
    profile: ProfileId,
    headers: &ContentHeaders,
) -> Result<String, RowError> {
    headers.class.clone().map_or_else(|| name(rows, profile), Ok)
}

/// What a GET or HEAD says: nothing where it is STANDARD, as S3 does.
pub fn header_value<S: RowSource + ?Sized>(
    rows: &S,
    profile: ProfileId,
    headers: &ContentHeaders,
) -> Result<Option<StorageClass>, RowError> {
    let shown = display_name(rows, profile, headers)?;
    Ok((shown != StorageClass::STANDARD).then(|| shown.into()))
}

#[cfg(test)]
mod tests {
    use cairn_core::{ClusterId, Geometry, WallTime};
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::config::BucketProfile;

    use super::*;

    #[test]
    fn a_class_means_the_profile_of_that_name() {
        let mut rows = MapRows::default();
        let cold = ProfileId(7);
        let row = ProfileRow { class: "COLD".into(), geometry: Geometry::standard_for(6) };
        rows.0.insert(ProfileRow::key(&cold), row.encode());
        let class = |name: &str| StorageClass::from(name.to_owned());
        let bucket = BucketId(1);
        assert_eq!(profile(&rows, bucket, None).unwrap(), ProfileId::STANDARD);
        assert_eq!(profile(&rows, bucket, Some(&class("COLD"))).unwrap(), cold);
        let chosen = BucketConfig::Profile(BucketProfile { profile: cold, recoded: true, lowers: false });
        let row = BucketConfigRow { config: chosen };
        rows.0.insert(BucketConfigRow::key(&(bucket, ConfigKind::Profile)), row.encode());
        assert_eq!(profile(&rows, bucket, None).unwrap(), cold, "the bucket's");
        assert_eq!(profile(&rows, bucket, Some(&class("STANDARD"))).unwrap(), ProfileId::STANDARD);
        assert_eq!(profile(&rows, bucket, Some(&class("STANDARD_IA"))).unwrap(), cold, "as if none was named");
        assert_eq!(profile(&rows, BucketId(2), Some(&class("STANDARD_IA"))).unwrap(), ProfileId::STANDARD);
        let error = s3s::S3Error::from(profile(&rows, bucket, Some(&class("GLACIER"))).unwrap_err());
        assert_eq!(error.code().as_str(), "InvalidStorageClass");
        assert_eq!(name(&rows, cold).unwrap(), "COLD");
        let unnamed = ContentHeaders::default();
        assert_eq!(header_value(&rows, cold, &unnamed).unwrap(), Some(class("COLD")));
        assert_eq!(header_value(&rows, ProfileId::STANDARD, &unnamed).unwrap(), None);
        for (function, named, kept, seen) in [
            (FUNCTION_OF_CLASSES, "COLD", None, "COLD"),
            (FUNCTION_OF_CLASSES, "STANDARD", None, "STANDARD"),
            (FUNCTION_OF_CLASSES, "STANDARD_IA", Some("STANDARD_IA"), "STANDARD_IA"),
            (FUNCTION_OF_CLASSES - 1, "STANDARD_IA", None, "COLD"),
        ] {
            let cluster = ClusterRow { id: ClusterId(1), function, formed: WallTime(0), buckets_made: 1, full: None };
            rows.0.insert(ClusterRow::key(&()), cluster.encode());
            let mut described = ObjectHeaders { class: Some(class(named)), ..ObjectHeaders::default() };
            let chosen = choose(&rows, bucket, &mut described).unwrap();
            assert_eq!(described.headers.class.as_deref(), kept, "{named}, entries of version {function}");
            assert_eq!(display_name(&rows, chosen, &described.headers).unwrap(), seen);
        }
        assert!(name(&rows, ProfileId(8)).is_err(), "a profile that an object has is there");
    }
}

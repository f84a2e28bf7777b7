//! Tests of `s3::object::storage_class`.

use cairn_core::{BucketId, Geometry};
use cairn_gateway::s3::object::attributes::ObjectHeaders;
use cairn_gateway::s3::object::storage_class::{choose, display_name, header_value, name, profile};
use cairn_state_machine::MapRows;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, BucketProfile, ConfigKind};
use cairn_state_machine::rows::object::ContentHeaders;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use s3s::dto::StorageClass;

#[test]
fn class_selects_profile_of_the_same_name() {
    let mut rows = MapRows::default();
    let cold = ProfileId(7);
    let row = ProfileRow {
        class: "COLD".into(),
        geometry: Geometry::standard_for(6),
        drive_class: None,
        remote: None,
        domain: None,
        is_domain_inferred: None,
    };
    rows.0.insert(ProfileRow::key(&cold), row.encode());
    let class = |name: &str| StorageClass::from(name.to_owned());
    let bucket = BucketId(1);
    assert_eq!(profile(&rows, bucket, None).unwrap(), ProfileId::STANDARD);
    assert_eq!(profile(&rows, bucket, Some(&class("COLD"))).unwrap(), cold);
    let chosen = BucketConfig::Profile(BucketProfile { profile: cold, reencoded: true, allow_lower_redundancy: false });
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
    for (requested, stored, reported) in
        [("COLD", None, "COLD"), ("STANDARD", None, "STANDARD"), ("STANDARD_IA", Some("STANDARD_IA"), "STANDARD_IA")]
    {
        let mut object_headers = ObjectHeaders { class: Some(class(requested)), ..ObjectHeaders::default() };
        let chosen = choose(&rows, bucket, &mut object_headers).unwrap();
        assert_eq!(object_headers.headers.class.as_deref(), stored, "{requested}");
        assert_eq!(display_name(&rows, chosen, &object_headers.headers).unwrap(), reported);
    }
    assert!(name(&rows, ProfileId(8)).is_err(), "a missing profile is an error");
}

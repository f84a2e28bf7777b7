//! Tests of `operation::description`.

use cairn_core::{BucketId, ObjectKey};
use cairn_state_machine::operation::{Description, Operation, VersionChoice};

#[test]
fn description_omits_secret() {
    let encrypted_secret = b"sealed".to_vec().into();
    let key = Operation::PutRootKey { id: "someone".into(), encrypted_secret };
    let description = key.describe();
    assert_eq!((description.name, description.detail.as_str()), ("PutRootKey", "id=someone"));
}

#[test]
fn description_shows_bucket_key_and_version() {
    let bucket = BucketId(0x1234);
    let key = ObjectKey::new("a/b").unwrap();
    let version = VersionChoice::Null;
    let conditions = cairn_state_machine::Conditions::default();
    let delete = Operation::DeleteObject { bucket, key: key.clone(), version, conditions, bypass: None };
    let detail = "version=null".to_owned();
    assert_eq!(delete.describe(), Description { name: "DeleteObject", bucket: Some(bucket), key: Some(&key), detail });
}

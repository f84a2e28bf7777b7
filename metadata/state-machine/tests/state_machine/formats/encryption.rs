//! Examples and validation of encryption metadata.

use cairn_core::BucketId;
use cairn_state_machine::Conditions;
use cairn_state_machine::operation::{NewContent, Operation, Rewrap, RewrapTarget};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::encryption::{DefaultEncryption, Encryption, KeyHolder};
use cairn_state_machine::rows::history::PastId;
use cairn_state_machine::rows::object::{Attributes, Content, ObjectRow, VersionKind};
use cairn_state_machine::rows::upload::UploadRow;

use super::{Examples, attributes, key, object, upload, upload_row};

const BUCKET: BucketId = BucketId(9 << 16);

fn encryption(holder: KeyHolder) -> Encryption {
    let master = (holder != KeyHolder::Customer).then(|| "first".to_owned());
    Encryption { holder, master, wrapped_key: vec![7; 3].into() }
}

fn default() -> BucketConfig {
    let key = Some("alias/first".into());
    BucketConfig::Encryption(DefaultEncryption {
        holder: Some(KeyHolder::Named),
        key,
        bucket_key: true,
        blocks_customer_keys: None,
    })
}

fn empty(holder: KeyHolder) -> Attributes {
    Attributes { size: 0, encryption: Some(encryption(holder)), ..attributes() }
}

pub(super) fn rows(on: &mut impl Examples) {
    let kind = VersionKind::Object { attributes: empty(KeyHolder::Customer), content: Content::Ranges(vec![]) };
    on.row("object_encrypted", &(BUCKET, key()), ObjectRow { kind, ..object() });
    let encrypted = UploadRow { encryption: Some(encryption(KeyHolder::Server)), ..upload_row() };
    on.row("upload_encrypted", &(BUCKET, key(), upload()), encrypted);
    on.row("bucket_config_encryption", &(BUCKET, ConfigKind::Encryption), BucketConfigRow { config: default() });
}

pub(super) fn operations() -> Vec<(&'static str, Operation)> {
    let put = Operation::PutObject {
        bucket: BUCKET,
        key: key(),
        attributes: empty(KeyHolder::Named),
        content: NewContent::Extents(vec![]),
        conditions: Conditions::default(),
        session: cairn_core::SessionId(5),
    };
    let UploadRow { initiator, profile, headers, metadata, tags, checksum, lock, acl, .. } = upload_row();
    let encryption = Some(encryption(KeyHolder::Server));
    let (bucket, key) = (BUCKET, key());
    let create = Operation::CreateUpload {
        bucket,
        key,
        initiator,
        profile,
        headers,
        metadata,
        tags,
        checksum,
        lock,
        acl,
        encryption,
    };
    let configure = Operation::PutBucketConfig { id: BUCKET, config: default() };
    let remove = Operation::RemoveBucketConfig { id: BUCKET, kind: ConfigKind::Encryption };
    let rewrap = |target| {
        let from = self::encryption(KeyHolder::Server);
        let to = Encryption { master: Some("second".into()), ..from.clone() };
        Operation::RewrapKey(Rewrap { bucket, key: super::key(), target, from, to })
    };
    vec![
        ("put_encrypted", put),
        ("create_encrypted_upload", create),
        ("put_bucket_encryption", configure),
        ("remove_bucket_encryption", remove),
        ("rewrap_version", rewrap(RewrapTarget::Version(upload().0))),
        ("rewrap_upload", rewrap(RewrapTarget::Upload(upload()))),
        ("rewrap_past", rewrap(RewrapTarget::Past(PastId { older: None, since: upload().0 }))),
    ]
}

#[test]
fn invalid_encryption_metadata_is_detected() {
    for holder in [KeyHolder::Customer, KeyHolder::Server, KeyHolder::Named] {
        let valid = encryption(holder);
        assert!(valid.is_valid());
        let master = if valid.master.is_some() { None } else { Some("first".to_owned()) };
        assert!(!Encryption { master, ..valid.clone() }.is_valid(), "{holder:?}");
        assert!(!Encryption { wrapped_key: vec![0; 1025].into(), ..valid }.is_valid(), "{holder:?}");
        let default = DefaultEncryption { holder: Some(holder), ..DefaultEncryption::default() };
        assert_eq!(default.is_valid(), holder != KeyHolder::Customer);
        assert!(!DefaultEncryption { key: Some("k".repeat(2049)), ..default }.is_valid());
    }
    let long = Encryption { master: Some("k".repeat(129)), ..encryption(KeyHolder::Server) };
    assert!(!long.is_valid());
    assert!(!DefaultEncryption::default().is_valid());
}

//! A rewrap replaces the wrapped data key of one version or upload. It is rejected if that target has changed in the meantime.

use cairn_state_machine::operation::{Rewrap, RewrapTarget};
use cairn_state_machine::rows::bucket::Versioning;
use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use cairn_state_machine::rows::object::{ObjectRow, OlderVersionRow, VersionKind};

use super::*;

fn wrapped(master: &str) -> Encryption {
    Encryption {
        holder: KeyHolder::Server,
        master: Some(master.into()),
        wrapped_key: master.as_bytes().to_vec().into(),
    }
}

fn put_encrypted(harness: &mut Harness, bucket: BucketId) -> VersionId {
    let mut put = put_with(bucket, "a", 0, NewContent::Extents(Vec::new()), Conditions::default());
    let Operation::PutObject { attributes, .. } = &mut put else { panic!() };
    attributes.encryption = Some(wrapped("old"));
    let Outcome::Put { version, .. } = harness.one(GATEWAY, put) else { panic!() };
    version
}

fn rewrap(bucket: BucketId, target: RewrapTarget, to: Encryption) -> Operation {
    Operation::RewrapKey(Rewrap { bucket, key: key("a"), target, from: wrapped("old"), to })
}

#[test]
fn rewrap_changes_only_the_wrapped_key_of_its_version() {
    let (mut harness, bucket) = Harness::bootstrapped();
    harness.one(GATEWAY, Operation::SetVersioning { id: bucket, versioning: Versioning::Enabled });
    let older = put_encrypted(&mut harness, bucket);
    put_encrypted(&mut harness, bucket);
    let (older_key, newest_key) = ((bucket, key("a"), older), (bucket, key("a")));
    let (mut expected, newest) = (harness.get::<OlderVersionRow>(&older_key).unwrap(), harness.get(&newest_key));
    let VersionKind::Object { attributes, .. } = &mut expected.0.kind else { panic!() };
    attributes.encryption = Some(wrapped("new"));
    assert_eq!(harness.one(GATEWAY, rewrap(bucket, RewrapTarget::Version(older), wrapped("new"))), Outcome::Done);
    assert_eq!(harness.get(&older_key), Some(expected));
    assert_eq!(harness.get::<ObjectRow>(&newest_key), newest);
}

#[test]
fn rewrap_of_an_overwritten_or_rewrapped_version_is_rejected() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let [overwritten, current] = [(); 2].map(|()| RewrapTarget::Version(put_encrypted(&mut harness, bucket)));
    let mut apply = |target| harness.one(GATEWAY, rewrap(bucket, target, wrapped("new")));
    assert_eq!(apply(overwritten), Outcome::Rejected(Rejection::NoSuchVersion));
    assert_eq!(apply(current), Outcome::Done);
    assert_eq!(apply(current), Outcome::Rejected(Rejection::Conflict));
}

#[test]
fn rewrap_cannot_change_the_encryption_mode() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let target = RewrapTarget::Version(put_encrypted(&mut harness, bucket));
    for (holder, master) in [(KeyHolder::Named, Some("new".to_owned())), (KeyHolder::Customer, None)] {
        let to = Encryption { holder, master, ..wrapped("new") };
        assert!(is_malformed(&harness.one(GATEWAY, rewrap(bucket, target, to))));
    }
}

#[test]
fn rewrap_applies_to_an_upload_only_while_it_is_open() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let mut create = create_upload(bucket, "a");
    let Operation::CreateUpload { encryption, .. } = &mut create else { panic!() };
    *encryption = Some(wrapped("old"));
    let Outcome::UploadCreated(upload) = harness.one(GATEWAY, create) else { panic!() };
    let operation = rewrap(bucket, RewrapTarget::Upload(upload), wrapped("new"));
    assert_eq!(harness.one(GATEWAY, operation.clone()), Outcome::Done);
    assert_eq!(harness.get::<UploadRow>(&(bucket, key("a"), upload)).unwrap().encryption, Some(wrapped("new")));
    harness.one(GATEWAY, abort(bucket, "a", upload));
    assert_eq!(harness.one(GATEWAY, operation), Outcome::Rejected(Rejection::NoSuchUpload));
}

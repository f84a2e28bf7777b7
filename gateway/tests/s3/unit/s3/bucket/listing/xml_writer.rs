//! Tests of `s3::bucket::listing::xml_writer`.

use cairn_core::WallTime;
use cairn_gateway::protocol::names;
use cairn_gateway::s3::bucket::listing::xml_writer::{ListedObject, ListingWriter};
use cairn_gateway::s3::bucket::listing::{checksum, encoded, encoding};
use cairn_gateway::s3::object::attributes::ObjectHeaders;
use cairn_state_machine::rows::object::{Checksum, ChecksumKind, Etag};
use cairn_state_machine::rows::profile::ProfileId;
use proptest::prelude::*;
use s3s::dto::{CommonPrefix, ListObjectsV2Output, Object, Owner};
use s3s::xml::{Serialize as _, Serializer};

proptest! {
    #[test]
    fn output_matches_s3s_serializer(
        text in "[ -~\t\n\rä€]{0,24}",
        (millis, size) in (0..253_402_300_800_000u64, 0..5u64 << 40),
        parts in proptest::option::of(1..=10_000u16),
        (md5, url, summed, owned) in any::<([u8; 16], bool, bool, bool)>(),
    ) {
        let sum = summed.then(|| Checksum { kind: ChecksumKind::Crc32c, digest: vec![0; 4], parts });
        let attributes = &ObjectHeaders::default().attributes(ProfileId::STANDARD, size, Etag { md5, parts }, sum);
        let owner = owned.then(|| Owner { display_name: Some(text.clone()), id: Some("1".into()) });
        let (mut ours, modified) = (ListingWriter::begin(2, url), WallTime(millis));
        ours.object(&ListedObject { key: &text, modified, attributes, class: &text, owner: owner.as_ref() });
        ours.common_prefix(&text);
        ours.encoding();

        let (checksum_algorithm, checksum_type) = checksum(attributes);
        let object = Object {
            checksum_algorithm,
            checksum_type,
            e_tag: Some(names::etag(&attributes.etag)),
            key: Some(encoded(&text, url)),
            last_modified: Some(names::whole_seconds(modified)),
            owner,
            size: Some(size as i64),
            storage_class: Some(text.clone().into()),
            ..Object::default()
        };
        let output = ListObjectsV2Output {
            contents: Some(vec![object]),
            common_prefixes: Some(vec![CommonPrefix { prefix: Some(encoded(&text, url)) }]),
            encoding_type: encoding(url),
            ..ListObjectsV2Output::default()
        };
        let mut theirs = Vec::new();
        let mut writer = Serializer::new(&mut theirs);
        writer.decl().and_then(|()| output.serialize(&mut writer)).unwrap();
        prop_assert_eq!(ours.end().0, bytes::Bytes::from(theirs));
    }
}

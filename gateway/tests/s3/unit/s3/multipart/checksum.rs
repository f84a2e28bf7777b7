//! Tests of `s3::multipart::checksum`.

use cairn_gateway::s3::multipart::checksum::{for_object, for_part, matches, requested};
use cairn_state_machine::rows::object::{Checksum, ChecksumKind};
use cairn_state_machine::rows::upload::UploadChecksum;

fn upload(kind: ChecksumKind, full_object: bool) -> Option<UploadChecksum> {
    Some(UploadChecksum { kind, full_object })
}

#[test]
fn algorithm_and_type_combinations_match_aws() {
    use ChecksumKind::*;
    for (algorithm, kind, expected) in [
        (None, None, None),
        (Some(""), None, None),
        (Some("CRC32"), None, upload(Crc32, false)),
        (Some("crc32c"), Some("FULL_OBJECT"), upload(Crc32c, true)),
        (Some("CRC32"), Some("COMPOSITE"), upload(Crc32, false)),
        (Some("CRC64NVME"), None, upload(Crc64Nvme, true)),
        (Some("SHA1"), None, upload(Sha1, false)),
        (Some("SHA256"), Some("COMPOSITE"), upload(Sha256, false)),
        (Some("XXHASH128"), None, upload(XxHash128, false)),
    ] {
        assert_eq!(requested(algorithm, kind).unwrap(), expected, "{algorithm:?} {kind:?}");
    }
    for (algorithm, kind) in [
        (None, Some("FULL_OBJECT")),
        (Some("SHA256"), Some("FULL_OBJECT")),
        (Some("SHA1"), Some("FULL_OBJECT")),
        (Some("CRC64NVME"), Some("COMPOSITE")),
        (Some("CRC32"), Some("HALF")),
        (Some("MD4"), None),
    ] {
        let error = requested(algorithm, kind).unwrap_err();
        assert_eq!(error.code().as_str(), "InvalidRequest", "{algorithm:?} {kind:?}");
    }
}

#[test]
fn part_algorithm_must_match_upload() {
    use ChecksumKind::*;
    assert_eq!(for_part(None, None).unwrap(), None);
    assert_eq!(for_part(None, Some(Sha1)).unwrap(), Some(Sha1));
    assert_eq!(for_part(upload(Crc32, false), None).unwrap(), Some(Crc32));
    assert_eq!(for_part(upload(Crc32, false), Some(Crc32)).unwrap(), Some(Crc32));
    let mismatch = for_part(upload(Crc32, false), Some(Crc32c)).unwrap_err();
    assert_eq!(mismatch.code().as_str(), "InvalidRequest");
}

/// The expected values come from AWS, by way of the test suites of clients.
#[test]
fn part_checksums_are_combined() {
    let part = |kind, digest: &str| {
        use base64::Engine as _;
        let digest = base64::engine::general_purpose::STANDARD.decode(digest).unwrap();
        (Some(Checksum { kind, digest, parts: None }), 5 << 20)
    };
    let sha256 = [
        part(ChecksumKind::Sha256, "275VF5loJr1YYawit0XSHREhkFXYkkPKGuoK0x9VKxI="),
        part(ChecksumKind::Sha256, "mrHwOfjTL5Zwfj74F05HOQGLdUb7E5szdCbxgUSq6NM="),
        part(ChecksumKind::Sha256, "Vw7oB/nKQ5xWb3hNgbyfkvDiivl+U+/Dft48nfJfDow="),
    ];
    let composite = for_object(upload(ChecksumKind::Sha256, false), &sha256);
    assert_eq!(composite.as_ref().unwrap().parts, Some(3));
    for (claimed, holds) in [
        ("uWBwpe1dxI4Vw8Gf0X9ynOdw/SS6VBzfWm9giiv1sf4=-3", true),
        ("uWBwpe1dxI4Vw8Gf0X9ynOdw/SS6VBzfWm9giiv1sf4=", true),
        ("uWBwpe1dxI4Vw8Gf0X9ynOdw/SS6VBzfWm9giiv1sf4=-2", false),
        ("uWBwpe1dxI4Vw8Gf0X9ynOdw/SS6VBzfWm9giiv1sf4=-x", false),
        ("bad", false),
        ("", false),
    ] {
        assert_eq!(matches(composite.as_ref(), ChecksumKind::Sha256, claimed), holds, "{claimed}");
        assert!(!matches(composite.as_ref(), ChecksumKind::Sha1, claimed), "another kind");
    }
    assert_eq!(for_object(None, &sha256), None, "hashes cannot be combined, and no composite was requested");
    let mixed = [part(ChecksumKind::Crc32, "AAAAAA=="), part(ChecksumKind::Crc32c, "AAAAAA==")];
    assert_eq!(for_object(None, &mixed), None);
    assert_eq!(for_object(None, &[(None, 5)]), None);
    let full = for_object(None, &mixed[..1]).unwrap();
    assert_eq!((full.kind, full.parts), (ChecksumKind::Crc32, None));
    assert!(matches(Some(&full), ChecksumKind::Crc32, "AAAAAA=="));
}

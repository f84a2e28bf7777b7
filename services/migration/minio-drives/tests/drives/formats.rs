//! Intact drives of each format.

use cairn_minio_drives::Encryption;

use crate::*;

#[test]
fn every_version_is_read_in_full_and_in_ranges() {
    for (name, sizes) in [
        ("2025", &[SMALL, SMALL][..]),
        ("single", &[SMALL, SMALL, 6000, 6000]),
        ("2021", &[SMALL; 3]),
        ("fs", &[SMALL, SMALL, 6000]),
    ] {
        let source = Source::fixture(name);
        let drives = source.open();
        let versions = keys(&drives, "", None).into_iter().flat_map(|key| drives.key("bucket", &key).unwrap().versions);
        let versions = Vec::from_iter(versions.filter(|version| !version.is_delete_marker));
        assert_eq!(versions.len(), sizes.len(), "{name}");
        for (version, &size) in versions.iter().zip(sizes) {
            assert_eq!(read(&drives, version), Ok(content(size)), "{name}");
            let middle = Vec::from_iter(drives.read(version, 40..60).unwrap().flat_map(Result::unwrap));
            assert_eq!(middle, content(60)[40..], "{name}");
            assert_unreadable(drives.read(version, 0..version.size + 1), "range");
        }
    }
}

/// Formats 1.0 and 1.1 have the body of 1.2, without its checksum.
#[test]
fn metadata_formats_before_checksums_are_read() {
    for (version, body_start) in [(b"1   ", 13), (&[1, 0, 0, 0], 13), (&[1, 0, 1, 0], 8)] {
        let source = Source::fixture("2021");
        for drive in ["d2", "d4"] {
            source.edit(&format!("{drive}/bucket/parts/xl.meta"), |file| {
                assert_eq!(file[4..9], [1, 0, 2, 0, 0xc6]);
                let body_end = 13 + u32::from_be_bytes(file[9..13].try_into().unwrap()) as usize;
                *file = [b"XL2 ", version, &file[body_start..body_end]].concat();
            });
        }
        assert_eq!(get(&source.open(), "parts"), Ok(Some(content(SMALL))));
    }
}

#[test]
fn versions_are_described_newest_first() {
    let versions = Source::fixture("single").open().key("bucket", "key").unwrap().versions;
    let [marker, server, customer, kms] = &versions[..] else { panic!("{versions:?}") };
    assert!(marker.is_delete_marker && marker.id.as_ref().unwrap().len() == 36);
    assert_eq!(server.encryption, Some(Encryption::Server));
    assert_eq!(server.etag, "0a5dad45289208ffda4e830d18544a24");
    assert_eq!(customer.encryption, Some(Encryption::Customer(Some([7; 32].into()))));
    assert_eq!(kms.encryption, Some(Encryption::Kms("key".into())));
    assert_eq!([server, customer, kms].map(|version| version.is_etag_md5), [true, false, false]);
}

#[test]
fn filesystem_mode_has_headers_and_tags() {
    let version = &Source::fixture("fs").open().key("bucket", "dir/file").unwrap().versions[0];
    assert_eq!(version.headers, [("content-type".into(), "a/b".into())]);
    assert_eq!(version.tags, [("a".into(), "b c".into()), ("z".into(), "1".into())]);
}

#[test]
fn settings_and_identities_are_read() {
    let source = Source::fixture("single");
    assert_eq!(Vec::from_iter(source.open().bucket_settings("bucket").unwrap().into_keys()), ["versioning"]);
    let account = &source.open().identities().unwrap()["svcaccts"]["service"];
    assert_eq!(account["parent"], "alice");
    assert_eq!(account["sessionPolicy"]["Statement"][0]["Action"][0], "s3:GetObject");
    for source in [source, Source::fixture("fs")] {
        assert_eq!(source.open().identities().unwrap()["users"]["alice"]["secretKey"], "alicesecret");
    }
}

#[test]
fn filesystem_mode_may_have_metadata_for_its_system_directory() {
    let source = Source::fixture("fs");
    source.write("d1/.minio.sys/buckets/.minio.sys/buckets/.usage.json/fs.json", b"{}");
    source.open().bucket_settings("bucket").unwrap();
}

#[test]
fn missing_secret_is_named() {
    let source = Source::fixture("single");
    let drives = source.open_with(Secrets::default()).unwrap();
    let versions = drives.key("bucket", "key").unwrap().versions;
    assert_unreadable(read(&drives, &versions[1]), "MINIO_KMS_SECRET_KEY");
    assert_unreadable(read(&drives, &versions[2]), "--customer-keys");
    assert_unreadable(drives.identities(), "alice/identity.json: it is encrypted with the KMS key");
}

#[test]
fn identity_under_the_root_credentials_is_decrypted() {
    use cairn_minio_drives::encrypted_stream::{Key, PBKDF2_AES};
    let source = Source::fixture("fs");
    let key = Key::derive(secrets().root.unwrap().as_bytes(), [0xff; 32], PBKDF2_AES).unwrap();
    let file = key.encrypt([0; 8], br#"{"credentials": {"secretKey": "secret", "status": "off"}}"#);
    source.write("d1/.minio.sys/config/iam/users/alice/identity.json", &file);
    assert_eq!(source.open().identities().unwrap()["users"]["alice"]["status"], "disabled");
    assert_unreadable(source.open_with(Secrets::default()).unwrap().identities(), "MINIO_ROOT_PASSWORD");
}

#[test]
fn lock_of_filesystem_mode_reveals_a_running_server() {
    let source = Source::fixture("fs");
    assert_eq!(source.open().running_server(), None);
    let file = fs::File::open(source.path("d1/.minio.sys/format.json")).unwrap();
    file.lock_shared().unwrap();
    assert!(source.open().running_server().is_some());
}

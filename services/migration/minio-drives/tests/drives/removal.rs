//! The removal of a key's files.

use crate::*;

#[test]
fn removing_every_key_leaves_empty_buckets() {
    for source in
        ["2025", "2021", "single", "fs"].map(Source::fixture).into_iter().chain([Source::plain(&["a/b/c", "a/d"])])
    {
        let drives = source.open();
        for key in keys(&drives, "", None) {
            let fingerprint = drives.key("bucket", &key).unwrap().fingerprint;
            assert!(drives.remove("bucket", &key, Some(fingerprint)).unwrap() >= SMALL as u64);
            assert_eq!(drives.remove("bucket", &key, None), Ok(0));
        }
        drives.sync().unwrap();
        for drive in children(source.0.path()) {
            assert!(children(&drive.join("bucket")).is_empty());
            assert!(!drive.join(".minio.sys/buckets/bucket/dir").exists());
        }
    }
}

#[test]
fn changed_key_is_kept() {
    for (name, path) in [
        ("2025", "d3/bucket/parts/xl.meta"),
        ("fs", "d1/.minio.sys/buckets/bucket/parts/fs.json"),
        ("fs", "d1/bucket/parts"),
    ] {
        let source = Source::fixture(name);
        let fingerprint = source.open().key("bucket", "parts").unwrap().fingerprint;
        source.edit(path, |file| file.push(b' '));
        assert_eq!(source.open().remove("bucket", "parts", Some(fingerprint)), Err(Error::Changed));
        assert!(get(&source.open(), "parts").unwrap().is_some());
    }
}

#[test]
fn nested_keys_and_unknown_files_are_kept() {
    let source = Source::fixture("2025");
    let data = source.data_directory();
    let others = ["parts/nested/xl.meta", &format!("{data}/xl.meta"), &format!("{data}/part.4")]
        .map(|it| format!("d1/bucket/{it}"));
    others.iter().for_each(|path| source.write(path, b""));
    source.open().remove("bucket", "parts", None).unwrap();
    assert_eq!(get(&source.open(), "parts"), Ok(None));
    assert!(others.iter().all(|path| source.path(path).exists()));
}

#[test]
fn interrupted_removal_is_completed() {
    let source = Source::fixture("2025");
    ["d1/bucket/parts", "d2/bucket/parts/xl.meta", "d3/bucket/parts/xl.meta"]
        .iter()
        .for_each(|path| source.delete(path));
    source.open().remove("bucket", "parts", None).unwrap();
    assert!(children(source.0.path()).iter().all(|drive| !drive.join("bucket/parts").exists()));
}

#[test]
fn usage_digests_change_through_minio_but_not_through_a_removal() {
    let source = Source::fixture("2025");
    let drives = source.open();
    let digests = drives.usage_digests();
    drives.remove("bucket", "parts", None).unwrap();
    assert_eq!(drives.usage_digests(), digests);
    source.write("d1/.minio.sys/tmp/upload", b"");
    assert_ne!(drives.usage_digests(), digests);
}

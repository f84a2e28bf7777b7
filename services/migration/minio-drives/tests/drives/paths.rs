//! The mapping between keys and paths: the order of a walk, and names that must reach nothing.

use std::os::unix::fs::symlink;

use crate::*;

const SORTED: [&str; 12] = ["a", "a!", "a-b/c", "a/", "a/b", "a/b/", "a/b/c", "a/c/xl.meta", "a0", "aZ", "aa/", "é"];

/// Each key is on one drive only.
fn candidates() -> Source {
    let source = Source::fixture("2025");
    (1..=4).for_each(|drive| source.delete(&format!("d{drive}/bucket")));
    for (key, drive) in SORTED.iter().zip((1..=4).cycle()) {
        let path = key.strip_suffix('/').map_or(key.to_string(), |folder| format!("{folder}__XLDIR__"));
        source.write(&format!("d{drive}/bucket/{path}/xl.meta"), b"");
    }
    source
}

#[test]
fn walk_has_s3_order_for_every_prefix_and_marker() {
    let source = candidates();
    let drives = source.open();
    let bounds = [&SORTED[..], &["", "/", "a//", "a-", "a_", "../", "a/../"]].concat();
    for prefix in &bounds {
        for after in &bounds {
            let expected = Vec::from_iter(SORTED.into_iter().filter(|key| key.starts_with(prefix) && key > after));
            assert_eq!(keys(&drives, prefix, Some(after)), expected, "{prefix:?} after {after:?}");
        }
    }
}

#[test]
fn skipped_prefix_is_omitted_at_any_position() {
    let source = candidates();
    for prefix in SORTED {
        for position in 0..SORTED.len() {
            let mut walk = source.open().walk("bucket", "", None);
            walk.by_ref().take(position).for_each(drop);
            walk.skip_prefix(prefix);
            let expected = Vec::from_iter(SORTED.into_iter().skip(position).filter(|key| !key.starts_with(prefix)));
            assert_eq!(Vec::from_iter(walk.map(Result::unwrap)), expected);
        }
    }
}

#[test]
fn directory_larger_than_the_window_is_listed_completely() {
    let names = Vec::from_iter((0..2100).map(|number| format!("{number:04}")));
    let source = Source::plain(&Vec::from_iter(names.iter().map(String::as_str)));
    assert_eq!(keys(&source.open(), "", None), names);
}

#[test]
fn no_key_reaches_the_files_of_another() {
    let source = Source::fixture("2025");
    let drives = source.open();
    for bucket in (1..=4).map(|drive| source.path(&format!("d{drive}/bucket"))) {
        fs::rename(bucket.join("copied"), bucket.join("folder__XLDIR__")).unwrap();
    }
    let data = source.data_directory();
    let aliases = [
        "",
        "/",
        "/parts",
        "./parts",
        "parts/",
        "parts/.",
        "folder//",
        "../bucket/parts",
        "parts\0",
        "folder__XLDIR__",
    ];
    for key in aliases.into_iter().chain(["parts/xl.meta", &data, &format!("{data}/part.3"), &"x".repeat(300)]) {
        assert_eq!(get(&drives, key), Ok(None), "{key}");
        assert_eq!(drives.remove("bucket", key, None), Ok(0), "{key}");
    }
    assert_eq!(get(&drives, "folder/"), Ok(Some(content(SMALL))));
}

#[test]
fn own_directories_and_remains_of_deleted_buckets_are_no_buckets() {
    let source = Source::fixture("2025");
    ["d1/.cairn/a", "d2/.cairn/a", "d1/lost+found/a", "d2/lost+found/a", "d1/gone/a"]
        .iter()
        .for_each(|it| source.write(it, b""));
    let drives = source.open();
    assert_eq!(drives.buckets().unwrap(), ["bucket"]);
    for bucket in ["", "..", ".cairn", ".minio.sys", "bucket/parts", "gone"] {
        let expected = Error::NoSuchBucket(bucket.into());
        assert_eq!(drives.key(bucket, "a").unwrap_err(), expected);
        assert_eq!(drives.remove(bucket, "a", None).unwrap_err(), expected);
        assert_eq!(Vec::from_iter(drives.walk(bucket, "", None)), [Err(expected)]);
    }
}

#[test]
fn plain_tree_exposes_neither_links_nor_server_files() {
    let source = Source::plain(&["file", "drive/.cairn/state"]);
    symlink(".", source.path("d1/bucket/link")).unwrap();
    fs::create_dir(source.path("d1/bucket/empty")).unwrap();
    let drives = source.open();
    assert_eq!(keys(&drives, "", None), ["empty/", "file", "link"]);
    assert_eq!(get(&drives, "empty/"), Ok(Some(Vec::new())));
    assert_eq!(get(&drives, "drive/.cairn/state"), Ok(None));
    assert_unreadable(get(&drives, "link"), "symbolic link");
    assert_unreadable(get(&drives, "link/file"), "symbolic link");
    assert_unreadable(drives.remove("bucket", "link/file", None), "symbolic link");
}

#[test]
fn metadata_must_be_a_regular_file() {
    let source = Source::fixture("single");
    let path = "d1/bucket/key/xl.meta";
    source.delete(path);
    symlink("../s2.txt/xl.meta", source.path(path)).unwrap();
    assert_unreadable(get(&source.open(), "key"), "symbolic link");
    source.delete(path);
    assert!(std::process::Command::new("mkfifo").arg(source.path(path)).status().unwrap().success());
    assert_unreadable(get(&source.open(), "key"), "special file");
}

//! Tests on small drives that MinIO has written. Each line of a fixture is a path and the file's content in Base64.
//!
//! | Fixture | Release | Drives | Keys in `bucket` |
//! |---|---|---|---|
//! | `2025` | 2025-01-20 | 2+2 | `copied` (inline, copied onto itself), `parts` (only part 3) |
//! | `single` | 2025-01-20 | 1 | `key` (compressed SSE-KMS, multipart SSE-C, SSE-S3, delete marker), `s2.txt` |
//! | `2021` | April 2021, `xl.meta` 1.2 | two of 2+2 | `inline`, `key` (SSE-S3), `parts` |
//! | `fs` | April 2021 | filesystem mode | `dir/file`, `parts`, `ssec.txt` (compressed) |

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod damage;
mod formats;
mod paths;
mod removal;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_minio_drives::{Drives, Error, Secrets, Version};

/// The size of most objects, which leaves padding in the last shard.
const SMALL: usize = 101;

struct Source(tempfile::TempDir);

/// The content of every object of this size.
fn content(size: usize) -> Vec<u8> {
    (0..97).cycle().flat_map(|number| format!("{number} ").into_bytes()).take(size).collect()
}

fn secrets() -> Secrets {
    Secrets {
        root: Some("minioadmin1:minioadmin2".to_owned().into()),
        kms: Some(format!("key:{}", BASE64.encode([7; 32])).parse().unwrap()),
        customer_keys: vec![[1; 32].into(), [7; 32].into()],
    }
}

fn children(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect()
}

impl Source {
    fn fixture(name: &str) -> Self {
        let source = Self::plain(&[]);
        for line in fs::read_to_string(format!("tests/drives/fixtures/{name}.txt")).unwrap().lines() {
            let (path, file) = line.split_once(' ').unwrap();
            source.write(path, &BASE64.decode(file).unwrap());
        }
        source
    }

    fn plain(keys: &[&str]) -> Self {
        let source = Self(tempfile::tempdir().unwrap());
        keys.iter().for_each(|key| source.write(&format!("d1/bucket/{key}"), &content(SMALL)));
        source
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(path)
    }

    fn write(&self, path: &str, content: &[u8]) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), content).unwrap();
    }

    fn edit(&self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        let mut file = fs::read(self.path(path)).unwrap();
        change(&mut file);
        self.write(path, &file);
    }

    fn delete(&self, path: &str) {
        fs::remove_file(self.path(path)).or_else(|_| fs::remove_dir_all(self.path(path))).unwrap();
    }

    /// The data directory of the object named `parts`, relative to the bucket.
    fn data_directory(&self) -> String {
        let directory = children(&self.path("d2/bucket/parts")).into_iter().find(|path| path.is_dir()).unwrap();
        format!("parts/{}", directory.file_name().unwrap().display())
    }

    fn open_with(&self, secrets: Secrets) -> Result<Arc<Drives>, Error> {
        Drives::open(&children(self.0.path()), secrets).map(Arc::new)
    }

    fn open(&self) -> Arc<Drives> {
        self.open_with(secrets()).unwrap()
    }
}

fn read(drives: &Arc<Drives>, version: &Version) -> Result<Vec<u8>, Error> {
    Ok(drives.read(version, 0..version.size)?.collect::<Result<Vec<_>, _>>()?.concat())
}

/// The content of the newest version.
fn get(drives: &Arc<Drives>, key: &str) -> Result<Option<Vec<u8>>, Error> {
    drives.key("bucket", key)?.versions.first().map(|version| read(drives, version)).transpose()
}

fn keys(drives: &Arc<Drives>, prefix: &str, after: Option<&str>) -> Vec<String> {
    drives.walk("bucket", prefix, after).map(Result::unwrap).collect()
}

#[track_caller]
fn assert_unreadable<T: std::fmt::Debug>(result: Result<T, Error>, text: &str) {
    assert!(matches!(&result, Err(Error::Unreadable(reason)) if reason.contains(text)), "{result:?}");
}

#[track_caller]
fn assert_unavailable<T: std::fmt::Debug>(result: Result<T, Error>, text: &str) {
    assert!(matches!(&result, Err(Error::Unavailable(reason)) if reason.contains(text)), "{result:?}");
}

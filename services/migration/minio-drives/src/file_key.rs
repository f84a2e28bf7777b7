//! Keys that are ordinary files, in a plain tree or in MinIO's filesystem mode. An empty directory is a key that ends with a slash.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use rustix::fs::{FileType, Stat};
use serde_json::Value;
use twox_hash::XxHash3_128;

use crate::blocks::{BLOCK_BYTES, Blocks};
use crate::directory::{milliseconds, split_path};
use crate::drive::Drive;
use crate::error::{Error, Result, unreadable};
use crate::version::{Location, Metadata, StoredPart};
use crate::{Key, SYSTEM_DIRECTORY, Secrets, Version};

pub(crate) const META_FILE: &str = "fs.json";

/// Enough for 10,000 parts.
const META_BYTES_MAX: usize = 4 << 20;

const EMPTY_MD5: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// MinIO's ETag for a file that it has not written.
const PLACEHOLDER_ETAG: &str = "00000000000000000000000000000000-1";

#[derive(Debug)]
pub(crate) struct SourceFile {
    drive: Arc<Drive>,
    bucket: String,
    key: String,
    size_and_time: String,
}

/// Changes when a file is written, but not when the tree is copied with its times.
fn size_and_time(stat: &Stat) -> String {
    format!("{} {} {}", stat.st_size, stat.st_mtime, stat.st_mtime_nsec)
}

/// The directory of a key's `fs.json` in `.minio.sys`.
pub(crate) fn meta_path(bucket: &str, key: &str) -> String {
    format!("buckets/{bucket}/{key}")
}

fn parse_meta(content: &[u8]) -> Option<(Metadata, Vec<StoredPart>)> {
    let json: Value = serde_json::from_slice(content).ok().filter(|json: &Value| json["version"].is_string())?;
    let entries = json["meta"].as_object().into_iter().flatten();
    let metadata = Metadata::new(entries.map(|(name, value)| Some((name.as_str(), value.as_str()?.as_bytes()))))?;
    let parts = json["parts"].as_array().into_iter().flatten().map(|part| {
        let number = part["number"].as_u64()?.try_into().ok()?;
        Some(StoredPart { number, size: part["size"].as_u64()?, original_size: part["actualSize"].as_u64() })
    });
    Some((metadata, parts.collect::<Option<_>>()?))
}

pub(crate) fn read(drive: &Arc<Drive>, bucket: &str, key: &str, secrets: &Secrets) -> Result<Key> {
    let (parent, name) = split_path(key);
    let stat = drive.require(bucket, parent, |directory| match name {
        "" if directory.is_empty()? => directory.stat("."),
        "" => Ok(None),
        _ => Ok(directory.stat(name)?.filter(|stat| FileType::from_raw_mode(stat.st_mode) != FileType::Directory)),
    })?;
    let mut found = Key::default();
    let Some(stat) = stat else { return Ok(found) };
    let size_and_time = size_and_time(&stat);
    found.fingerprint.add(size_and_time.as_bytes());
    let mut version = match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => Version {
            etag: EMPTY_MD5.into(),
            part_sizes: vec![0],
            headers: vec![("content-type".into(), "application/octet-stream".into())],
            ..Version::default()
        },
        FileType::RegularFile => {
            let mut meta = Vec::new();
            if drive.is_formatted && bucket != SYSTEM_DIRECTORY {
                let path = meta_path(bucket, key);
                meta = drive.require(SYSTEM_DIRECTORY, &path, |it| it.read(META_FILE, META_BYTES_MAX))?.unwrap_or(meta);
                found.fingerprint.add(&meta);
            }
            describe(bucket, key, &meta, stat.st_size as u64, secrets)?
        }
        _ => {
            let reason = "it is a symbolic link or a special file, which is not read; replace or remove it";
            Version { unreadable: Some(reason.into()), ..Version::default() }
        }
    };
    if version.etag.is_empty() || version.etag == PLACEHOLDER_ETAG {
        version.etag = format!("{:032x}-1", XxHash3_128::oneshot(format!("{size_and_time} {key}").as_bytes()));
    }
    if version.headers.is_empty() {
        let guessed = mime_guess::from_path(name).first_raw();
        version.headers.extend(guessed.map(|guessed| ("content-type".to_owned(), guessed.to_owned())));
    }
    version.modified_ms = milliseconds(stat.st_mtime, stat.st_mtime_nsec as u32);
    let file = SourceFile { drive: drive.clone(), bucket: bucket.to_owned(), key: key.to_owned(), size_and_time };
    found.versions.push(Version { location: Some(Location::File(file.into())), ..version });
    Ok(found)
}

/// Describes a file as a version. `meta` is its `fs.json`, or empty if it has none; MinIO treats those two cases alike.
pub(crate) fn describe(bucket: &str, key: &str, meta: &[u8], size: u64, secrets: &Secrets) -> Result<Version> {
    let damaged =
        || unreadable(format_args!("{SYSTEM_DIRECTORY}/{}/{META_FILE} is damaged; restore it", meta_path(bucket, key)));
    let (metadata, mut parts) =
        if meta.is_empty() { Default::default() } else { parse_meta(meta).ok_or_else(damaged)? };
    if parts.is_empty() || !StoredPart::add_up_to(&parts, size) {
        parts = vec![StoredPart { number: 1, size, original_size: None }];
    }
    Ok(Version::describe(bucket, key, &metadata, &parts, secrets))
}

impl SourceFile {
    pub fn read(self: Arc<Self>, range: Range<u64>) -> Result<Blocks> {
        let (parent, name) = split_path(&self.key);
        let file = self.drive.require(&self.bucket, parent, |directory| directory.file(name))?.ok_or(Error::Changed)?;
        Ok(Box::new(range.clone().step_by(BLOCK_BYTES).map(move |offset| {
            let mut block = vec![0; (range.end - offset).min(BLOCK_BYTES as u64) as usize];
            self.read_block(&file, &mut block, offset).map(|()| block.into())
        })))
    }

    fn read_block(&self, file: &File, block: &mut [u8], offset: u64) -> Result<()> {
        let failed =
            |error: io::Error| Error::of_file(format_args!("{}/{}/{}", self.drive.name, self.bucket, self.key), &error);
        let result = file.read_exact_at(block, offset);
        // Check the size and time after the read, so that no block mixes old and new contents of the file.
        let stat = rustix::fs::fstat(file).map_err(|error| failed(error.into()))?;
        if size_and_time(&stat) == self.size_and_time { result.map_err(failed) } else { Err(Error::Changed) }
    }
}

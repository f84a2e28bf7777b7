//! Removes the files of one key. This is the only code that modifies a source.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::PoisonError;

use crate::directory::{Directory, split_path};
use crate::drive::{Drive, Lookup};
use crate::drives::check_bucket_name;
use crate::erasure_key::{self, ErasureKey};
use crate::error::{Error, Result, unreadable};
use crate::shards::part_file;
use crate::xl_meta::{Content, Record};
use crate::{Drives, Fingerprint, Kind, SYSTEM_DIRECTORY, file_key};

impl Drives {
    /// Removes a key's files, including leftovers of failed writes, and returns the bytes freed. Missing drives are skipped. With
    /// a fingerprint, fails with [`Error::Changed`] unless the files are still the same. Pass `None` to complete an interrupted
    /// removal.
    pub fn remove(&self, bucket: &str, key: &str, fingerprint: Option<Fingerprint>) -> Result<u64> {
        check_bucket_name(bucket)?;
        let check =
            |found| if fingerprint.is_none_or(|expected| expected == found) { Ok(()) } else { Err(Error::Changed) };
        let removed = match self.layout.kind {
            _ if !self.can_exist(key) => check(Fingerprint::default()).map(|()| 0),
            Kind::Erasure => ErasureKey::read(&self.sets, bucket, key)
                .and_then(|found| check(found.fingerprint).and_then(|()| remove_shards(bucket, found))),
            Kind::Filesystem | Kind::Plain => (self.find(bucket, key).and_then(|found| check(found.fingerprint)))
                .and_then(|()| remove_file(&self.sets[0].drives[0], bucket, key)),
        };
        let freed = removed.map_err(|error| self.explain(bucket, error))?;
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner).insert(bucket.to_owned());
        Ok(freed)
    }

    /// Makes the completed removals durable.
    pub fn sync(&self) -> Result<()> {
        let mut buckets = self.unsynced.lock().unwrap_or_else(PoisonError::into_inner);
        for drive in self.sets.iter().flat_map(|set| &set.drives) {
            for bucket in &*buckets {
                modify(drive, bucket, "", |it| {
                    cairn_platform::sync::sync_tree(&drive.path.join(bucket), it.as_file())
                })?;
            }
        }
        buckets.clear();
        Ok(())
    }
}

/// Returns `None` if the directory does not exist.
fn modify<T>(
    drive: &Drive,
    bucket: &str,
    path: &str,
    change: impl FnOnce(&Directory) -> io::Result<T>,
) -> Result<Option<T>> {
    match drive.look_up(bucket, path, |directory| change(directory).map(Some))? {
        Lookup::Found(result) => Ok(Some(result)),
        Lookup::Absent | Lookup::Offline => Ok(None),
        Lookup::Damaged(reason) => Err(Error::Unreadable(reason)),
    }
}

fn records(lookups: &[Lookup<Vec<Record>>]) -> impl Iterator<Item = &Record> {
    lookups.iter().filter_map(Lookup::found).flatten()
}

/// Removes the files in an order that is safe to interrupt: the remaining `xl.meta` files still name all remaining parts, and no
/// older version in another pool becomes visible.
fn remove_shards(bucket: &str, mut key: ErasureKey<'_>) -> Result<u64> {
    if key.sets.iter().flat_map(|(_, lookups)| records(lookups)).any(|record| record.content == Content::Legacy) {
        return Err(unreadable("it has a version in MinIO's format from before July 2020, which is not removed"));
    }
    key.sets.sort_by_key(|(_, lookups)| records(lookups).map(|record| record.modified_ns).max());
    let mut freed = 0;
    for (set, lookups) in &key.sets {
        // Collect the part names from all drives, so that parts are also removed from a drive whose own record is damaged.
        let mut files = BTreeMap::<_, BTreeSet<_>>::new();
        for record in records(lookups) {
            if let Content::Object { directory, parts, .. } = &record.content {
                files.entry(directory.text()).or_default().extend(parts.iter().map(part_file));
            }
        }
        for drive in &set.drives {
            modify(drive, bucket, &key.path, |directory| {
                for (name, parts) in &files {
                    let Some(data) = directory.child(name)? else { continue };
                    for part in parts {
                        freed += data.remove_file(part)?;
                    }
                    directory.remove_if_empty(name)?;
                }
                Ok(())
            })?;
        }
        for drive in &set.drives {
            freed += unlink(drive, bucket, &key.path, erasure_key::META_FILE, "")?;
        }
    }
    Ok(freed)
}

/// Removes the data file before its `fs.json`, without which encrypted or compressed bytes would be taken for plain content.
fn remove_file(drive: &Drive, bucket: &str, key: &str) -> Result<u64> {
    let (parent, name) = split_path(key);
    let mut freed = unlink(drive, bucket, parent, name, "")?;
    if drive.is_formatted && !name.is_empty() {
        let path = file_key::meta_path(bucket, key);
        freed += unlink(drive, SYSTEM_DIRECTORY, &path, file_key::META_FILE, &file_key::meta_path(bucket, ""))?;
    }
    Ok(freed)
}

/// Unlinks a file in `path`, and then removes the empty directories of that path that are below `kept`.
fn unlink(drive: &Drive, bucket: &str, mut path: &str, name: &str, kept: &str) -> Result<u64> {
    let freed = modify(drive, bucket, path, |directory| directory.remove_file(name))?;
    while path.len() > kept.len() {
        let (parent, name) = split_path(path);
        if modify(drive, bucket, parent, |directory| directory.remove_if_empty(name))? == Some(false) {
            break;
        }
        path = parent;
    }
    Ok(freed.unwrap_or(0))
}

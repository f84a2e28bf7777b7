//! Drives and erasure sets. A lookup distinguishes a file that does not exist from a drive that cannot show whether it does.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use crate::SYSTEM_DIRECTORY;
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::msgpack::Value;

const FORMAT_PATH: &str = ".minio.sys/format.json";

/// The file in which MinIO records its progress in filling a replaced drive. Newer releases keep it when they have finished.
const HEALING_PATH: &str = ".minio.sys/buckets/.healing.bin";

/// The file at `HEALING_PATH` can be large, because it lists the names of all buckets.
const HEALING_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub(crate) struct Drive {
    /// Its path, or its position in the set if it is missing.
    pub name: String,
    pub path: PathBuf,
    /// MinIO's id. Only drives of an erasure set have one.
    pub id: Option<String>,
    pub root: Option<Directory>,
    /// False for a plain tree.
    pub is_formatted: bool,
    /// The buckets that other erasure sets had, but this drive's set lacked, when the source was opened. Their absence here is no
    /// fault, because MinIO does not create existing buckets on a new pool at once.
    pub uncreated_buckets: OnceLock<Arc<BTreeSet<String>>>,
}

/// An erasure set of MinIO, including its missing drives. Filesystem mode and a plain tree have one set of one drive.
#[derive(Debug)]
pub(crate) struct Set {
    pub drives: Vec<Arc<Drive>>,
}

#[derive(Debug)]
pub(crate) enum Lookup<T> {
    Found(T),
    Absent,
    /// The drive is missing, emptied or incomplete, or has lost the bucket.
    Offline,
    /// The reason names the file.
    Damaged(String),
}

fn is_healing(root: &Directory) -> io::Result<bool> {
    // Check for the file first, which takes one system call and settles the common case: few drives have it.
    if !root.has_file(HEALING_PATH)? {
        return Ok(false);
    }
    let Some(system) = root.child(SYSTEM_DIRECTORY)? else { return Ok(true) };
    let Some(buckets) = system.child("buckets")? else { return Ok(true) };
    let progress = buckets.read(".healing.bin", HEALING_BYTES_MAX)?.unwrap_or_default();
    Ok(!Value::first(&progress).and_then(|it| it.fields(["Finished"])).is_some_and(|[finished]| finished.is_true()))
}

impl Drive {
    /// Calls `find` in a directory of a bucket. The only error is [`Error::Unavailable`].
    pub fn look_up<T>(
        &self,
        bucket: &str,
        path: &str,
        find: impl FnOnce(&Directory) -> io::Result<Option<T>>,
    ) -> Result<Lookup<T>> {
        let Some(root) = &self.root else { return Ok(Lookup::Offline) };
        let attempt = || {
            let directory = match root.child(bucket)? {
                Some(bucket) => bucket.descend(path)?,
                None if self.uncreated_buckets.get().is_some_and(|buckets| buckets.contains(bucket)) => None,
                None => return Ok(Lookup::Offline),
            };
            Ok(match directory.as_ref().map(find).transpose()?.flatten() {
                Some(found) => Lookup::Found(found),
                None if self.is_complete(root)? => Lookup::Absent,
                None => Lookup::Offline,
            })
        };
        attempt().or_else(|error| self.failure(&format!("{bucket}/{path}"), &error))
    }

    /// Calls `find` in the directory that holds the buckets.
    pub fn look_up_in_root<T>(&self, find: impl FnOnce(&Directory) -> io::Result<T>) -> Result<Lookup<T>> {
        let Some(root) = &self.root else { return Ok(Lookup::Offline) };
        let attempt = || {
            let found = find(root)?;
            Ok(if self.is_complete(root)? && !root.is_empty()? { Lookup::Found(found) } else { Lookup::Offline })
        };
        attempt().or_else(|error| self.failure("", &error))
    }

    /// Like [`Self::look_up`], for a caller that has no other drive to use instead.
    pub fn require<T>(
        &self,
        bucket: &str,
        path: &str,
        find: impl FnOnce(&Directory) -> io::Result<Option<T>>,
    ) -> Result<Option<T>> {
        match self.look_up(bucket, path, find)? {
            Lookup::Found(found) => Ok(Some(found)),
            Lookup::Absent => Ok(None),
            Lookup::Offline => Err(Error::Unavailable(format!("{}/{bucket} is missing; mount it again", self.name))),
            Lookup::Damaged(reason) => Err(Error::Unreadable(reason)),
        }
    }

    fn is_complete(&self, root: &Directory) -> io::Result<bool> {
        Ok(!self.is_formatted || root.has_file(FORMAT_PATH)? && !is_healing(root)?)
    }

    fn failure<T>(&self, path: &str, error: &io::Error) -> Result<Lookup<T>> {
        match Error::of_file(format_args!("{}/{path}", self.name), error) {
            // Report a drive that has failed as a whole as offline. Otherwise every key would look damaged.
            Error::Unreadable(_) if self.root.as_ref().is_none_or(|root| self.is_complete(root).is_err()) => {
                Ok(Lookup::Offline)
            }
            Error::Unreadable(reason) => Ok(Lookup::Damaged(reason)),
            other => Err(other),
        }
    }
}

impl Set {
    /// MinIO acknowledges a write after more than half of the drives have it, so any half of them includes a copy.
    pub fn quorum(&self) -> usize {
        self.drives.len().div_ceil(2)
    }

    /// Runs a lookup on every drive, and fails unless a quorum of them has a definite result.
    pub fn look_up<T>(&self, mut look_up: impl FnMut(&Drive) -> Result<Lookup<T>>) -> Result<Vec<Lookup<T>>> {
        let lookups = self.drives.iter().map(|drive| look_up(drive)).collect::<Result<Vec<_>>>()?;
        let known = lookups.iter().filter(|it| matches!(it, Lookup::Found(_) | Lookup::Absent)).count();
        if known >= self.quorum() {
            return Ok(lookups);
        }
        let message = format!(
            "no quorum: {known} of {} source drives can be read, and the minimum is {}{}. Mount or restore them",
            self.drives.len(),
            self.quorum(),
            self.problems(&lookups)
        );
        let online = lookups.iter().filter(|it| !matches!(it, Lookup::Offline)).count();
        Err(if online < self.quorum() { Error::Unavailable(message) } else { Error::Unreadable(message) })
    }

    /// Describes the drives without a definite result, each after a semicolon.
    pub fn problems<T>(&self, lookups: &[Lookup<T>]) -> String {
        let problems = self.drives.iter().zip(lookups).filter_map(|(drive, lookup)| match lookup {
            Lookup::Offline => Some(format!("; {} is missing or incomplete", drive.name)),
            Lookup::Damaged(reason) => Some(format!("; {reason}")),
            Lookup::Found(_) | Lookup::Absent => None,
        });
        problems.collect()
    }
}

impl<T> Lookup<T> {
    pub fn found(&self) -> Option<&T> {
        if let Self::Found(found) = self { Some(found) } else { None }
    }
}

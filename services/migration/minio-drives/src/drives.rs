//! An opened source: its buckets, and the lookup of keys.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use rustix::fs::{FileType, Stat};

use crate::directory::{Directory, is_name};
use crate::drive::{Lookup, Set};
use crate::erasure_key::{ErasureKey, FOLDER_SUFFIX};
use crate::error::{Error, Result, unreadable};
use crate::layout::{self, Kind, Layout};
use crate::msgpack::Value;
use crate::{CAIRN_DIRECTORY, Key, Reader, SYSTEM_DIRECTORY, Secrets, file_key};

pub(crate) const KEY_BYTES_MAX: usize = 1024;

/// MinIO's documented limit.
const BUCKETS_MAX: usize = 500_000;

/// Bounds the settings of one bucket, and one IAM file.
const SYSTEM_OBJECT_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug)]
pub struct Drives {
    pub(crate) layout: Layout,
    /// The erasure sets of all pools. There is at least one set.
    pub(crate) sets: Vec<Set>,
    pub(crate) secrets: Secrets,
    /// The buckets from which keys have been removed since the last sync.
    pub(crate) unsynced: Mutex<BTreeSet<String>>,
    /// The files and directories that are not part of the source, by device and inode.
    protected: Vec<Stat>,
}

/// No bucket's name begins with a dot, which excludes MinIO's and Cairn's own files.
pub(crate) fn check_bucket_name(bucket: &str) -> Result<()> {
    let is_valid = is_name(bucket) && !bucket.starts_with(['.', '@', '#']) && bucket != "lost+found";
    if is_valid { Ok(()) } else { Err(Error::NoSuchBucket(bucket.to_owned())) }
}

/// The command-line arguments of the pools in `pool.bin`.
pub(crate) fn parse_pools(content: &[u8]) -> Option<Vec<&str>> {
    let [pools] = Value::first(content.strip_prefix(&[1, 0, 1, 0])?)?.fields(["pls"])?;
    pools.items()?.map(|pool| pool.fields(["cl"])?[0].text()).collect()
}

fn list_buckets(root: &Directory) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    // On MinIO's drives, list symbolic links too, because MinIO treats them as buckets. Cairn cannot read such a bucket, but must
    // not silently omit it.
    let lists_links = root.child(SYSTEM_DIRECTORY)?.is_some();
    root.list(|name, file_type| {
        if (file_type == FileType::Directory || (lists_links && file_type == FileType::Symlink))
            && names.len() <= BUCKETS_MAX
        {
            names.extend(str::from_utf8(name).ok().filter(|it| check_bucket_name(it).is_ok()).map(str::to_owned));
        }
    })?;
    if names.len() > BUCKETS_MAX { Err(io::Error::other("it has too many buckets")) } else { Ok(names) }
}

/// Omits a bucket that a majority of the drives is known to lack: its directories are leftovers of a deletion.
fn buckets_of_set(set: &Set, list: impl Fn(&Directory) -> io::Result<Vec<String>>) -> Result<BTreeSet<String>> {
    let lookups = set.look_up(|drive| drive.look_up_in_root(&list))?;
    let unknown = lookups.iter().filter(|it| it.found().is_none()).count();
    let mut copies = BTreeMap::new();
    for name in lookups.iter().filter_map(Lookup::found).flatten() {
        *copies.entry(name).or_insert(unknown) += 1;
    }
    copies.retain(|_, count| *count >= set.quorum());
    Ok(copies.into_keys().cloned().collect())
}

impl Drives {
    /// Takes the paths in any order. Absent and empty ones count as missing drives. A single directory without `.minio.sys` is a
    /// plain tree, whose subdirectories are the buckets.
    pub fn open(paths: &[PathBuf], secrets: Secrets) -> Result<Self> {
        let mut unusable = Vec::new();
        let opened = layout::arrange(paths, &mut unusable).and_then(|(layout, sets)| {
            let mut drives = Self { layout, sets, secrets, unsynced: Mutex::default(), protected: Vec::new() };
            match drives.layout.kind {
                Kind::Plain => drives.check_no_nested_drives()?,
                // A single drive needs no check for missing pools, because MinIO cannot add a pool to it.
                _ if drives.layout.drives == 1 => {}
                _ => drives.check_pools(paths.len())?,
            }
            if drives.layout.pools > 1 {
                drives.record_uncreated_buckets()?;
            }
            Ok(drives)
        });
        opened.map_err(|error| match unusable.is_empty() {
            true => Error::Unavailable(error.to_string()),
            false => Error::Unavailable(format!("{error}. Not usable: {}", unusable.join(", "))),
        })
    }

    /// Checks that no pool is missing, against MinIO's list of pools in `pool.bin`. Reading that file also checks that every
    /// erasure set has a quorum.
    fn check_pools(&mut self, paths: usize) -> Result<()> {
        let Layout { pools, drives, .. } = self.layout;
        // Tolerate a missing `pool.bin`: releases before 2022 do not write it, and MinIO does not restore it on a replaced drive.
        let content = match self.system_object("pool.bin") {
            Err(Error::Unreadable(_)) => None,
            result => result?,
        };
        let Some(content) = content else {
            self.layout.may_lack_pools = true;
            let message = format!("a pool may be missing: {paths} paths are given, but the pools found have {drives}");
            return if paths > drives { Err(Error::Unavailable(message)) } else { Ok(()) };
        };
        let expected =
            parse_pools(&content).ok_or_else(|| unreadable("MinIO's list of pools (pool.bin) is malformed"))?;
        if expected.len() > pools {
            let count = expected.len();
            return Err(Error::Unavailable(format!(
                "a pool is missing: MinIO last ran with the {count} pools {expected:?}, but the drives belong to {pools}; \
                 name the drives of all pools"
            )));
        }
        Ok(())
    }

    fn record_uncreated_buckets(&self) -> Result<()> {
        let all = BTreeSet::from_iter(self.buckets()?);
        for set in &self.sets {
            let uncreated = Arc::new(&all - &buckets_of_set(set, list_buckets)?);
            for drive in &set.drives {
                drive.uncreated_buckets.get_or_init(|| uncreated.clone());
            }
        }
        Ok(())
    }

    /// Refuses the parent directory of MinIO's drives, which would otherwise be copied as a plain tree of shard files.
    fn check_no_nested_drives(&self) -> Result<()> {
        let drive = &self.sets[0].drives[0];
        for bucket in self.buckets()? {
            // Ignore errors here. An unreadable directory is reported later, when it is used as a bucket.
            if let Ok(Lookup::Found(())) = drive.look_up(&bucket, SYSTEM_DIRECTORY, |_| Ok(Some(()))) {
                let message =
                    format!("{}/{bucket} is a MinIO drive; name the drives instead of their parent", drive.name);
                return Err(Error::Unavailable(message));
            }
        }
        Ok(())
    }

    /// In filesystem mode and in a plain tree, forbids reading the files at or below these paths, even through another name.
    pub fn protect(&mut self, paths: &BTreeSet<PathBuf>) {
        // Also protect each file in these directories, because a hard link reaches a file without its directory.
        let entries = paths.iter().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
        let paths = entries.filter(|path| path.is_file()).chain(paths.iter().cloned());
        self.protected.extend(paths.filter_map(|path| rustix::fs::stat(path).ok()));
    }

    fn require_unprotected(&self, bucket: &str, key: &str) -> Result<()> {
        let is_protected =
            |found: Stat| self.protected.iter().any(|it| (it.st_dev, it.st_ino) == (found.st_dev, found.st_ino));
        let found = self.sets[0].drives[0].require(bucket, "", |top| {
            let mut passed = vec![top.stat("..")?, top.stat(".")?];
            let mut inner = None;
            for name in key.split_terminator('/') {
                let directory = inner.as_ref().unwrap_or(top);
                if directory.stat(SYSTEM_DIRECTORY)?.is_some() {
                    return Ok(Some(true));
                }
                passed.push(directory.stat(name)?);
                if directory.file_type(name)? != Some(FileType::Directory) {
                    break;
                }
                inner = directory.child(name)?;
            }
            Ok(Some(passed.into_iter().flatten().any(is_protected)))
        })?;
        if found == Some(true) {
            Err(unreadable("it is a file of this server or on a drive of MinIO, and no object"))
        } else {
            Ok(())
        }
    }

    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The names are sorted.
    pub fn buckets(&self) -> Result<Vec<String>> {
        self.buckets_among(list_buckets)
    }

    pub fn check_bucket(&self, bucket: &str) -> Result<()> {
        check_bucket_name(bucket)?;
        let found = self.buckets_among(|root| Ok(Vec::from_iter(root.child(bucket)?.map(|_| bucket.to_owned()))))?;
        if found.is_empty() { Err(Error::NoSuchBucket(bucket.to_owned())) } else { Ok(()) }
    }

    fn buckets_among(&self, list: impl Fn(&Directory) -> io::Result<Vec<String>>) -> Result<Vec<String>> {
        let mut buckets = BTreeSet::new();
        for set in &self.sets {
            buckets.extend(buckets_of_set(set, &list)?);
        }
        Ok(Vec::from_iter(buckets))
    }

    /// Returns `NoSuchBucket` in place of a quorum error if the bucket does not exist. A drive without the bucket counts as
    /// offline, so a lookup in a missing bucket first appears as a lack of quorum.
    pub(crate) fn explain(&self, bucket: &str, error: Error) -> Error {
        let may_be_absent = matches!(error, Error::Unavailable(_)) && bucket != SYSTEM_DIRECTORY;
        if may_be_absent { self.check_bucket(bucket).err().unwrap_or(error) } else { error }
    }

    /// A key that does not exist, or cannot exist, has no versions.
    pub fn key(&self, bucket: &str, key: &str) -> Result<Key> {
        check_bucket_name(bucket)?;
        self.find(bucket, key).map_err(|error| self.explain(bucket, error))
    }

    /// Like [`Self::key`], but also accepts `.minio.sys` as the bucket.
    pub(crate) fn find(&self, bucket: &str, key: &str) -> Result<Key> {
        match self.layout.kind {
            _ if !self.can_exist(key) => Ok(Key::default()),
            Kind::Erasure => ErasureKey::read(&self.sets, bucket, key)?.resolve(&self.secrets),
            Kind::Filesystem | Kind::Plain => {
                if bucket != SYSTEM_DIRECTORY {
                    self.require_unprotected(bucket, key)?;
                }
                file_key::read(&self.sets[0].drives[0], bucket, key, &self.secrets)
            }
        }
    }

    /// Whether the source could store this key, under a valid path that no other key maps to.
    pub(crate) fn can_exist(&self, key: &str) -> bool {
        key.len() <= KEY_BYTES_MAX
            && key.strip_suffix('/').unwrap_or(key).split('/').all(|name| is_name(name) && !self.is_hidden(name))
            && !(self.layout.kind == Kind::Erasure && key.ends_with(FOLDER_SUFFIX))
    }

    /// Hides Cairn's and MinIO's directories at any depth of a plain tree, because they can hold a server's secrets. Ignores
    /// case, as some filesystems do.
    pub(crate) fn is_hidden(&self, name: &str) -> bool {
        self.layout.kind == Kind::Plain
            && [CAIRN_DIRECTORY, SYSTEM_DIRECTORY].iter().any(|it| it.eq_ignore_ascii_case(name))
    }

    /// The content of one of MinIO's own objects.
    pub(crate) fn system_object(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let read = || {
            let found = self.find(SYSTEM_DIRECTORY, key)?;
            let Some(version) = found.versions.first().filter(|it| !it.is_delete_marker) else { return Ok(None) };
            if version.size > SYSTEM_OBJECT_BYTES_MAX {
                return Err(unreadable(format_args!("it is longer than the limit of {SYSTEM_OBJECT_BYTES_MAX} bytes")));
            }
            let mut content = Vec::new();
            for block in Reader::new(version, 0..version.size)? {
                content.extend_from_slice(&block?);
            }
            Ok(Some(content))
        };
        read().map_err(|error| error.about(format_args!("{SYSTEM_DIRECTORY}/{key}")))
    }
}

//! Lists the keys of a bucket in S3 order.
//!
//! A subdirectory `a` stands both for the key `a` and for the keys below `a/`. These are separate entries, because `a-b` sorts
//! between them. A directory is read in no particular order, so each scan of it keeps only a window: the next entries in key
//! order. A large directory is scanned again for each window.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustix::fs::FileType;

use crate::directory::split_path;
use crate::drive::Lookup;
use crate::drives::{KEY_BYTES_MAX, check_bucket_name};
use crate::erasure_key::{FOLDER_SUFFIX, LEGACY_META_FILE, META_FILE, key_path};
use crate::error::{Result, unreadable};
use crate::{Drives, Kind};

/// How many entries the first scan of a directory keeps: enough for one page of a listing.
const WINDOW_MIN: usize = 2048;

/// How many entries later scans keep, over all directory levels together: about 40 MiB with names of ordinary length.
const WINDOW_MAX: usize = 256 << 10;

/// Yields the names of candidate keys in ascending order, and ends after an error.
#[derive(Debug)]
pub struct Walk {
    drives: Arc<Drives>,
    cursor: Option<Cursor>,
}

#[derive(Debug)]
pub(crate) struct Cursor {
    bucket: String,
    filter: Filter,
    /// The directories from the outermost to the current one.
    levels: Vec<Level>,
}

#[derive(Debug)]
struct Filter {
    prefix: String,
    after: String,
    skipped: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Key,
    Subtree,
    /// A file whose name is not UTF-8.
    Invalid,
}

/// A path in the bucket, and its role. The path of a subtree ends with a slash.
type Entry = (String, Role);

#[derive(Debug)]
struct Level {
    path: String,
    /// The indexes of the erasure sets that may have this directory.
    sets: Vec<usize>,
    /// The next entries, each with the sets that have it.
    window: BTreeMap<Entry, Vec<usize>>,
    /// The last entry of the previous window. The next scan of the directory keeps only the entries after it.
    scanned_to: Option<Entry>,
    has_more: bool,
}

impl Drives {
    /// The keys with this prefix that are greater than `after`. A key may turn out to have no version that MinIO would serve. A
    /// new walk scans the directories on its path, so reuse the walk for successive pages of a listing.
    pub fn walk(self: &Arc<Self>, bucket: &str, prefix: &str, after: Option<&str>) -> Walk {
        Walk { drives: self.clone(), cursor: Some(Cursor::new(self, bucket, prefix, after)) }
    }
}

impl Walk {
    /// Skips all remaining keys with this prefix, without reading their directories.
    pub fn skip_prefix(&mut self, prefix: &str) {
        if let Some(Cursor { filter, .. }) = &mut self.cursor {
            filter.skipped.retain(|skipped| *skipped > filter.after || filter.after.starts_with(skipped));
            filter.skipped.push(prefix.to_owned());
        }
    }
}

impl Iterator for Walk {
    type Item = Result<String>;

    fn next(&mut self) -> Option<Result<String>> {
        let cursor = self.cursor.as_mut()?;
        let next = check_bucket_name(&cursor.bucket).and_then(|()| cursor.next(&self.drives));
        next.map_err(|error| self.drives.explain(&cursor.bucket, error)).inspect_err(|_| self.cursor = None).transpose()
    }
}

impl Filter {
    fn accepts(&self, path: &str, role: Role) -> bool {
        let contains = |bound: &str| role == Role::Subtree && bound.starts_with(path);
        (path.starts_with(&self.prefix) || contains(&self.prefix))
            && (*path > *self.after || contains(&self.after))
            && !self.skipped.iter().any(|skipped| path.starts_with(skipped))
    }
}

impl Cursor {
    /// Begins in the deepest directory that the prefix names, so that its ancestors are not scanned.
    pub fn new(drives: &Drives, bucket: &str, prefix: &str, after: Option<&str>) -> Self {
        let path = &prefix[..prefix.len() - split_path(prefix).1.len()];
        let mut level = Level::new(path.to_owned(), (0..drives.sets.len()).collect());
        if drives.can_exist(path) {
            level.window.insert((path.to_owned(), Role::Key), level.sets.clone());
        } else {
            level.has_more = path.is_empty();
        }
        let filter = Filter { prefix: prefix.into(), after: after.unwrap_or_default().into(), skipped: Vec::new() };
        Self { bucket: bucket.to_owned(), filter, levels: vec![level] }
    }

    pub fn next(&mut self, drives: &Drives) -> Result<Option<String>> {
        while let Some((level, outer)) = self.levels.split_last_mut() {
            if level.window.is_empty() && !level.has_more || !self.filter.accepts(&level.path, Role::Subtree) {
                self.levels.pop();
                continue;
            }
            let Some(((path, role), sets)) = level.window.pop_first() else {
                let free = WINDOW_MAX.saturating_sub(outer.iter().map(|level| level.window.len()).sum());
                let capacity = if level.scanned_to.is_some() { free.max(WINDOW_MIN) } else { WINDOW_MIN };
                level.scan(drives, &self.bucket, &self.filter, capacity)?;
                continue;
            };
            if !self.filter.accepts(&path, role) {
                continue;
            }
            if role == Role::Invalid || path.len() > KEY_BYTES_MAX {
                // In an erasure set, skip such a path: it is not an object but, for example, the data directory of a long key.
                if drives.layout.kind != Kind::Erasure {
                    return Err(unreadable(format_args!(
                        "{path:?} cannot be a key, which is UTF-8 of at most {KEY_BYTES_MAX} bytes; rename the file"
                    )));
                }
            } else if role == Role::Subtree {
                self.levels.push(Level::new(path, sets));
            } else if self.is_candidate(drives, &path, &sets)? {
                self.filter.after.clone_from(&path);
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    /// Whether to list the key. A key that a damaged drive may hold is listed, so that its lookup reports the damage.
    fn is_candidate(&self, drives: &Drives, key: &str, sets: &[usize]) -> Result<bool> {
        let is_erasure = drives.layout.kind == Kind::Erasure;
        if !is_erasure && !key.ends_with('/') {
            return Ok(true);
        }
        let path = if is_erasure { key_path(key) } else { key.to_owned() };
        let mut is_found = false;
        for &set in sets {
            let quorum = drives.sets[set].look_up(|drive| {
                if is_found {
                    return Ok(Lookup::Found(()));
                }
                let lookup = drive.look_up(&self.bucket, &path, |directory| match is_erasure {
                    true => Ok((directory.has_file(META_FILE)? || directory.has_file(LEGACY_META_FILE)?).then_some(())),
                    false => Ok(directory.is_empty()?.then_some(())),
                })?;
                is_found = matches!(lookup, Lookup::Found(()) | Lookup::Damaged(_));
                Ok(lookup)
            });
            if is_found {
                return Ok(true);
            }
            quorum?;
        }
        Ok(false)
    }
}

impl Level {
    fn new(path: String, sets: Vec<usize>) -> Self {
        Self { path, sets, window: BTreeMap::new(), scanned_to: None, has_more: true }
    }

    fn scan(&mut self, drives: &Drives, bucket: &str, filter: &Filter, capacity: usize) -> Result<()> {
        // Reused, so that an entry outside the window costs no allocation.
        let mut entry = (self.path.clone(), Role::Key);
        for &set in &self.sets {
            let mut offer = |name: &str, suffix: &str, role| {
                entry.0.truncate(self.path.len());
                entry.0.extend([name, suffix]);
                entry.1 = role;
                let end = self.window.last_key_value().filter(|_| self.window.len() == capacity);
                if end.is_some_and(|(end, _)| entry > *end)
                    || Some(&entry) <= self.scanned_to.as_ref()
                    || !filter.accepts(&entry.0, role)
                {
                    return;
                }
                let sets = self.window.entry(entry.clone()).or_default();
                if sets.last() != Some(&set) {
                    sets.push(set);
                }
                if self.window.len() > capacity {
                    self.window.pop_last();
                }
            };
            // The closure returns `None`, so that a drive counts toward the quorum only if it is complete. A listing implies that
            // unlisted keys do not exist, which a drive that is still being healed cannot show.
            drives.sets[set].look_up(|drive| {
                drive.look_up(bucket, &self.path, |directory| {
                    directory.list(|name, file_type| classify(drives, name, file_type, &mut offer)).map(|()| None::<()>)
                })
            })?;
        }
        self.has_more = self.window.len() == capacity;
        self.scanned_to = self.window.last_key_value().map(|(last, _)| last.clone());
        Ok(())
    }
}

/// Calls `offer` with each key or subtree that one name in a directory stands for.
fn classify(drives: &Drives, name: &[u8], file_type: FileType, offer: &mut impl FnMut(&str, &str, Role)) {
    let Ok(name) = str::from_utf8(name) else { return offer(&String::from_utf8_lossy(name), "", Role::Invalid) };
    if drives.is_hidden(name) {
        return;
    }
    let is_directory = file_type == FileType::Directory;
    if is_directory {
        offer(name, "/", Role::Subtree);
    }
    if drives.layout.kind != Kind::Erasure {
        offer(name, if is_directory { "/" } else { "" }, Role::Key);
    } else if file_type != FileType::RegularFile && name != FOLDER_SUFFIX {
        match name.strip_suffix(FOLDER_SUFFIX) {
            Some(folder) => offer(folder, "/", Role::Key),
            None => offer(name, "", Role::Key),
        }
    }
}

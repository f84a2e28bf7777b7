//! Lists a migration source that consists of files. It keeps its position between pages, so each directory is read once.

use std::collections::VecDeque;

use cairn_minio_drives::{Drives, Error, Walk};
use cairn_s3_client::S3Error;

use crate::files::{FileBucket, listed};
use crate::object::SourceKey;

/// The first page is the smallest, because many listings need only one entry.
const PAGE_KEYS_MIN: usize = 4;
const PAGE_KEYS_MAX: usize = 128;

/// A page ends after the key that brings it to this many versions.
const PAGE_VERSIONS_MAX: usize = 4096;

#[derive(Debug)]
pub enum Entry {
    Key(SourceKey),
    CommonPrefix(String),
}

#[derive(Debug, Clone)]
struct Query {
    bucket: FileBucket,
    all_versions: bool,
    prefix: String,
    delimiter: Option<String>,
    /// The last key that was examined. If a listing starts after a key inside a common prefix, it still yields that prefix.
    after: Option<String>,
    has_ended: bool,
}

pub struct FileKeys {
    query: Query,
    /// The current position in the directories. `None` at first and after a call that failed or was dropped; a new walk then
    /// starts after `query.after`.
    walk: Option<Walk>,
    entries: VecDeque<Entry>,
    page_keys: usize,
}

cairn_core::opaque_debug!(FileKeys, query);

impl FileKeys {
    pub(crate) fn new(bucket: FileBucket, all_versions: bool, after: Option<String>) -> Self {
        let query = Query { bucket, all_versions, prefix: String::new(), delimiter: None, after, has_ended: false };
        Self { query, walk: None, entries: VecDeque::new(), page_keys: PAGE_KEYS_MIN }
    }

    pub(crate) fn within(self, prefix: &str, delimiter: Option<&str>) -> Self {
        let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty()).map(str::to_owned);
        Self { query: Query { prefix: prefix.to_owned(), delimiter, ..self.query }, ..self }
    }

    /// Returns the next entry. Skips keys that have no versions, no problem and no leftovers.
    pub(crate) async fn next(&mut self) -> Result<Option<Entry>, S3Error> {
        while self.entries.is_empty() && !self.query.has_ended {
            let mut query = self.query.clone();
            let walk = self.walk.take();
            let page_keys = self.page_keys;
            let page = self.query.bucket.run(move |drives, bucket| {
                let mut walk = walk.unwrap_or_else(|| drives.walk(bucket, &query.prefix, query.after.as_deref()));
                let entries = query.read_page(drives, &mut walk, page_keys)?;
                Ok((query, Some(walk), entries))
            });
            (self.query, self.walk, self.entries) = page.await?;
            self.page_keys = (2 * page_keys).min(PAGE_KEYS_MAX);
        }
        Ok(self.entries.pop_front())
    }
}

impl Query {
    fn read_page(&mut self, drives: &Drives, walk: &mut Walk, keys_max: usize) -> Result<VecDeque<Entry>, Error> {
        let mut entries = VecDeque::new();
        let mut versions = 0;
        for _ in 0..keys_max {
            let Some(name) = walk.next().transpose()? else {
                self.has_ended = true;
                break;
            };
            let key = self.read_key(drives, name)?;
            let may_exist = !key.versions.is_empty() || key.problem.is_some();
            versions += key.versions.len();
            self.after = Some(key.name.clone());
            match self.common_prefix(&key.name) {
                Some(common) if may_exist => {
                    walk.skip_prefix(common);
                    entries.push_back(Entry::CommonPrefix(common.to_owned()));
                }
                None if may_exist || key.has_leftovers => entries.push_back(Entry::Key(key)),
                _ => {}
            }
            if versions >= PAGE_VERSIONS_MAX {
                break;
            }
        }
        Ok(entries)
    }

    fn read_key(&self, drives: &Drives, name: String) -> Result<SourceKey, Error> {
        let mut key = SourceKey { name, ..SourceKey::default() };
        match self.bucket.read_key(drives, &key.name) {
            Ok(Some(found)) => {
                key.versions = listed(&key.name, &found.versions, self.all_versions);
                key.has_leftovers = found.has_leftovers;
            }
            Ok(None) => {}
            Err(error @ Error::Unreadable(_)) => key.problem = Some(error.to_string()),
            Err(error) => return Err(error),
        }
        Ok(key)
    }

    fn common_prefix<'a>(&self, key: &'a str) -> Option<&'a str> {
        let delimiter = self.delimiter.as_deref()?;
        let position = key.strip_prefix(&self.prefix)?.find(delimiter)?;
        Some(&key[..self.prefix.len() + position + delimiter.len()])
    }
}

//! The listing of an S3 source, read one key at a time.

use std::collections::VecDeque;

use cairn_s3_client::{ErrorKind, ListQuery, Listed, RemoteBucket, S3Error, VersionMarker};
use cairn_state_machine::rows::migration::{MigrationSettings, RANKS_MAX};

/// A listing that yields the versions of each key together, newest first.
#[derive(Debug)]
pub struct S3Keys {
    bucket: RemoteBucket,
    all_versions: bool,
    prefix: String,
    page_size: Option<usize>,
    /// Where the next page starts. For current versions, `version` holds the continuation token.
    marker: Option<VersionMarker>,
    entries: VecDeque<Listed>,
    last_key: Option<String>,
    has_ended: bool,
}

impl S3Keys {
    pub fn new(bucket: RemoteBucket, all_versions: bool, after: Option<String>) -> Self {
        let marker = after.clone().map(|key| VersionMarker { key, version: None });
        let (prefix, entries) = (String::new(), VecDeque::new());
        Self { bucket, all_versions, prefix, page_size: None, marker, entries, last_key: after, has_ended: false }
    }

    /// The versions that one key has now.
    pub async fn versions(
        bucket: RemoteBucket,
        settings: &MigrationSettings,
        key: &str,
    ) -> Result<Vec<Listed>, S3Error> {
        let mut keys =
            Self { prefix: key.into(), page_size: Some(100), ..Self::new(bucket, settings.all_versions, None) };
        Ok(keys.next().await?.filter(|versions| versions[0].key == key).unwrap_or_default())
    }

    /// The next key's versions, at most [`RANKS_MAX`] + 1 of them. After an error, the call can be repeated.
    pub async fn next(&mut self) -> Result<Option<Vec<Listed>>, S3Error> {
        // The versions of the first key may continue on the next page, so read until another key follows.
        while !self.has_ended && self.entries.front().map(|it| &it.key) == self.entries.back().map(|it| &it.key) {
            self.entries.truncate(usize::from(RANKS_MAX) + 1);
            self.read_page().await?;
        }
        let Some(first) = self.entries.front() else { return Ok(None) };
        // The job's cursor and its merge with the local keys both require ascending keys.
        if self.last_key.as_ref().is_some_and(|last| *last >= first.key) {
            return Err(S3Error::new(ErrorKind::Configuration, "the source does not list its keys in ascending order"));
        }
        let count = self.entries.iter().take_while(|entry| entry.key == first.key).count();
        self.last_key = Some(first.key.clone());
        Ok(Some(self.entries.drain(..count).collect()))
    }

    async fn read_page(&mut self) -> Result<(), S3Error> {
        let (prefix, max_keys, marker) = (self.prefix.as_str(), self.page_size, self.marker.as_ref());
        let (entries, next) = if self.all_versions {
            let page = self.bucket.list_versions(prefix, marker, max_keys).await?;
            (page.versions, page.next)
        } else {
            let token = marker.and_then(|marker| marker.version.as_deref());
            let start_after = marker.filter(|_| token.is_none()).map(|marker| marker.key.as_str());
            let page = self.bucket.list(ListQuery { prefix, delimiter: None, start_after, token, max_keys }).await?;
            (page.objects, page.next.map(|token| VersionMarker { key: String::new(), version: Some(token) }))
        };
        // Some servers repeat the key that a listing should start after.
        self.entries.extend(entries.into_iter().filter(|entry| Some(&entry.key) != self.last_key.as_ref()));
        (self.has_ended, self.marker) = (next.is_none(), next);
        Ok(())
    }
}

//! Deletes the files of dropped tables.
//!
//! A purge first sets the directory's owner record to `purging`, and deletes files only while the record is unchanged. A restore
//! thus stops a purge by rewriting the record. The record stays afterward, so that a delayed commit cannot adopt the emptied
//! directory.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;

use super::Catalog;
use crate::PARALLEL_REQUESTS;
use crate::batch::{Action, Batch, Expected, MEMBERS_MAX};
use crate::error::{Error, Result};
use crate::names::{Directory, FILES_PREFIX, Identifier, Kind};
use crate::records::OwnerRecord;
use crate::store::{Depth, LISTED_BYTES_MAX, Stored};

/// How long a drop request spends on deleting the table's files. Clients time out after about a minute.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A directory that has files but no catalog entry. Its table was dropped, or is still being created.
#[derive(Debug, Clone, Serialize)]
pub struct DroppedDirectory {
    pub directory: Directory,
    /// Whether a purge has begun.
    pub is_purging: bool,
    pub files: u64,
    pub bytes: u64,
    /// The time of its newest file, in RFC 3339.
    pub last_written: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Purged {
    pub files: u64,
    pub bytes: u64,
}

fn owned(directory: &Directory) -> Error {
    Error::Invalid(format!("The directory {directory} belongs to a table or view, which must be dropped first"))
}

impl Catalog<'_> {
    /// Drops a table and deletes its files. Succeeds even if some files remain; `cairn tables ls --dropped` shows those.
    pub(crate) async fn drop_and_purge(&self, id: &Identifier) -> Result<()> {
        let (directory, mark) = self.retry(&|| Box::pin(self.try_drop_and_mark(id))).await?;
        let failure = match tokio::time::timeout(PURGE_TIMEOUT, self.delete_files(&directory, mark, &|_| ())).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(timeout) => timeout.to_string(),
        };
        let bucket = self.store.bucket;
        tracing::info!(failure, %bucket, %directory, "a purge has left files; see `cairn tables purge --help`");
        Ok(())
    }

    async fn try_drop_and_mark(&self, id: &Identifier) -> Result<(Directory, Expected)> {
        let found = self.find(Kind::Table, id).await?;
        let loaded = self.load_found(Kind::Table, &found, 0).await?;
        // In a forked bucket, `gc.enabled=false` only protects the files of the source bucket. A purge does not touch those, so
        // ignore it.
        let is_protected = loaded.metadata.property("gc.enabled").is_some_and(|it| !it.eq_ignore_ascii_case("true"));
        if is_protected && loaded.metadata.source_bucket().is_none() {
            return Err(Error::Invalid(format!("Cannot purge {id}, because its property gc.enabled is false")));
        }
        let batch = Batch::of(found.key, found.expected, Action::Delete);
        let mark = self.mark(&loaded.directory, found.owner, batch).await?;
        Ok((loaded.directory, mark))
    }

    async fn mark(&self, directory: &Directory, owner: Expected, mut batch: Batch) -> Result<Expected> {
        batch.add(directory.owner_key(), owner, OwnerRecord::put(OwnerRecord::PURGING));
        let mark = self.store.commit(&batch).await?.remove(&directory.owner_key());
        mark.ok_or_else(|| Error::OutcomeUnknown("the response lacks a revision".into()))
    }

    async fn delete_files(
        &self,
        directory: &Directory,
        mark: Expected,
        progress: &(dyn Fn(Purged) + Sync),
    ) -> Result<Purged> {
        // Reserve memory for several copies of each key: it appears in the listing, the commit and the commit's response.
        let _memory = self.store.transport.reserve(4 * MEMBERS_MAX as u64 * LISTED_BYTES_MAX).await?;
        let mut purged = Purged::default();
        let mut token = None;
        loop {
            let page =
                self.store.list(&directory.prefix(), Depth::Recursive, token.as_deref(), MEMBERS_MAX - 1).await?;
            let mut batch = Batch::of(directory.owner_key(), mark.clone(), Action::Check);
            for file in page.files {
                purged = Purged { files: purged.files + 1, bytes: purged.bytes.saturating_add(file.bytes) };
                batch.add(file.key, Expected::Any, Action::Delete);
            }
            self.store.commit(&batch).await?;
            progress(purged);
            token = page.next;
            if token.is_none() {
                return Ok(purged);
            }
        }
    }

    /// Returns the owner record of a directory. Fails if the entry that the record names may still use the directory. A record
    /// can exist without its entry, if the entry was dropped while damaged.
    pub(super) async fn require_unowned(
        &self,
        directory: &Directory,
        batch: &mut Batch,
    ) -> Result<Stored<OwnerRecord>> {
        let owner = self.store.owner(directory).await?;
        if let Some(OwnerRecord { owner: key }) = owner.valid().filter(|it| Identifier::from_key(&it.owner).is_some()) {
            let entry = self.store.unverified_entry(key).await?;
            if entry.content.is_some() && entry.valid().is_none_or(|entry| entry.directory == *directory) {
                return Err(owned(directory));
            }
            batch.0.entry(key.clone()).or_insert((entry.expected, Action::Check));
        }
        Ok(owner)
    }

    /// The directories that catalog entries refer to, even those without an owner record. Fails if an entry is unreadable,
    /// because that entry could refer to any directory.
    async fn directories_in_use(&self) -> Result<BTreeSet<Directory>> {
        let read = |(kind, id): (Kind, Identifier)| async move {
            let entry = self.store.unverified_entry(&id.key(kind)).await?;
            Ok::<_, Error>(entry.content.transpose()?.map(|entry| entry.directory))
        };
        let entries = stream::iter(self.contents().await?.entries).map(read).buffered(PARALLEL_REQUESTS);
        Ok(entries.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
    }

    pub async fn dropped_directories(&self) -> Result<Vec<DroppedDirectory>> {
        let in_use = self.directories_in_use().await?;
        let mut dropped = Vec::new();
        for namespace in self.store.list_all(FILES_PREFIX, Depth::OneLevel).await?.prefixes {
            for prefix in self.store.list_all(&namespace, Depth::OneLevel).await?.prefixes {
                let Some(directory) = Directory::containing(&prefix).filter(|it| !in_use.contains(it)) else {
                    continue;
                };
                match self.describe(&directory).await {
                    Err(error) if error == owned(&directory) => {}
                    described => dropped.push(described?),
                }
            }
        }
        Ok(dropped)
    }

    async fn describe(&self, directory: &Directory) -> Result<DroppedDirectory> {
        let owner = self.require_unowned(directory, &mut Batch::default()).await?;
        let files = self.store.list_all(&directory.prefix(), Depth::Recursive).await?.files;
        Ok(DroppedDirectory {
            directory: directory.clone(),
            is_purging: owner.valid().is_some_and(|record| record.owner == OwnerRecord::PURGING),
            files: files.len() as u64,
            bytes: files.iter().map(|file| file.bytes).fold(0, u64::saturating_add),
            last_written: files.into_iter().map(|file| file.modified).max(),
        })
    }

    /// What [`Self::purge`] would delete. Fails if the directory is in use.
    pub async fn plan_purge(&self, directory: &Directory) -> Result<DroppedDirectory> {
        if self.directories_in_use().await?.contains(directory) {
            return Err(owned(directory));
        }
        self.describe(directory).await
    }

    pub async fn purge(&self, plan: &DroppedDirectory, progress: &(dyn Fn(Purged) + Sync)) -> Result<Purged> {
        let mut batch = Batch::default();
        let owner = self.require_unowned(&plan.directory, &mut batch).await?;
        let mark = self.mark(&plan.directory, owner.expected, batch).await?;
        self.delete_files(&plan.directory, mark, progress).await
    }
}

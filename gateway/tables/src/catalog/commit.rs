//! Commits changes to one or more tables, or to a view.
//!
//! ```text
//! for each table: read its entry and metadata -> check the requirements -> write a new metadata file
//! then one atomic commit, which replaces all entries if none has changed
//! ```
//! Clients delete their data files when a commit is refused. So a commit is refused only if it is known not to have taken
//! effect, neither now nor when the same request was sent before.

use std::collections::BTreeSet;

use super::{Catalog, Found, Loaded};
use crate::batch::{Action, Batch, Expected, MEMBERS_MAX};
use crate::error::{Error, Result};
use crate::metadata::{Change, Metadata};
use crate::names::{Directory, Identifier, Kind};
use crate::records::{self, Entry};

/// One attempt at a commit.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub batch: Batch,
    /// The new metadata files, which are deleted if the transaction is refused.
    written: Vec<String>,
    /// The deletions of old metadata files, which are sent if the transaction succeeds.
    cleanup: Batch,
}

impl Transaction {
    /// Schedules the deletion of an old metadata file. The deletion requires an unchanged owner record: a concurrent restore
    /// could make the file current again, and it would rewrite that record. Files that do not fit in one commit are left behind.
    fn add_obsolete(&mut self, key: &str, table: &Found) {
        if self.cleanup.0.len() + 2 <= MEMBERS_MAX {
            self.cleanup.add(table.entry.directory.owner_key(), table.owner.clone(), Action::Check);
            self.cleanup.add(key.to_owned(), Expected::Any, Action::Delete);
        }
    }
}

/// Names the next metadata file as Iceberg does, with a counter and a UUID.
fn next_metadata_path(previous: Option<&Entry>, random: [u8; 16]) -> String {
    let counter = |entry: &Entry| entry.metadata.rsplit('/').next()?.split('-').next()?.parse::<u32>().ok();
    let number = previous.and_then(counter).map_or(0, |number| number.saturating_add(1));
    let uuid = [0..4, 4..6, 6..8, 8..10, 10..16].map(|range| hex::encode(&random[range])).join("-");
    format!("metadata/{number:05}-{uuid}.metadata.json")
}

impl Catalog<'_> {
    /// Commits `changes` atomically, and returns the new metadata of one of the tables. `request_bytes` is the size of the
    /// request.
    pub(crate) async fn commit(
        &self,
        kind: Kind,
        changes: &[(Identifier, Change<'_>)],
        request_bytes: u64,
    ) -> Result<Loaded> {
        let mut names = BTreeSet::new();
        if let Some((id, _)) = changes.iter().find(|(id, _)| !names.insert(id)) {
            return Err(Error::Invalid(format!("The transaction names {id} twice")));
        }
        let refusal = match self.retry(&|| Box::pin(self.try_commit(kind, changes, request_bytes))).await {
            Err(error) if error.status() < 500 && changes.iter().any(|(_, change)| change.adds_snapshots()) => error,
            result => return result,
        };
        match self.find_committed(changes).await {
            Ok(Some(loaded)) => Ok(loaded),
            // The commit kept losing to concurrent ones, but its requirements still hold, so an earlier send of the same request
            // could yet succeed. Respond with 429, because clients keep their data files after that status.
            Ok(None) if refusal == Error::Stale => Err(Error::Throttled(refusal.to_string())),
            Ok(None) => Err(refusal),
            Err(error @ Error::OutcomeUnknown(_)) => Err(error),
            Err(error @ (Error::Stale | Error::Throttled(_) | Error::Unavailable(_))) => {
                Err(Error::OutcomeUnknown(error.to_string()))
            }
            Err(_) => Err(refusal),
        }
    }

    /// Detects a repeated request that was already committed: the tables then have the snapshots that it adds.
    async fn find_committed(&self, changes: &[(Identifier, Change<'_>)]) -> Result<Option<Loaded>> {
        let mut last = None;
        let mut is_contained = Vec::new();
        for (id, change) in changes {
            let Some(manifest_list) = change.manifest_list() else { continue };
            drop(last);
            last = match self.load_owner_of(manifest_list).await? {
                Some((name, table)) if self.compute(|| change.is_contained_in(&table.metadata)).await => {
                    if name != *id {
                        return Err(Error::OutcomeUnknown(format!(
                            "the snapshots of this request are in the table {name}"
                        )));
                    }
                    Some(table)
                }
                Some((name, table)) if self.compute(|| change.may_have_expired_from(&table.metadata)).await => {
                    return Err(Error::OutcomeUnknown(format!(
                        "snapshots of {name} have been expired since it was loaded"
                    )));
                }
                _ => None,
            };
            is_contained.push(last.is_some());
        }
        if is_contained.contains(&true) && is_contained.contains(&false) {
            return Err(Error::OutcomeUnknown("only some of the tables have the snapshots of this request".into()));
        }
        Ok(last)
    }

    /// Loads the table whose directory contains the file at `url`. The name in the request is not used, because the table may
    /// have been renamed since the request was first sent.
    async fn load_owner_of(&self, url: &str) -> Result<Option<(Identifier, Loaded)>> {
        let Some(directory) = self.key_of(url).and_then(Directory::containing) else { return Ok(None) };
        let owner = self.store.owner(&directory).await?;
        let Some((kind, id)) = owner.valid().and_then(|it| Identifier::from_key(&it.owner)) else { return Ok(None) };
        match self.load(kind, &id).await {
            Ok(loaded) if loaded.directory == directory => Ok(Some((id, loaded))),
            Ok(_) | Err(Error::NoSuchEntry(..) | Error::Damaged { .. }) => {
                self.store.require_unchanged(&directory.owner_key(), &owner.expected).await.map(|()| None)
            }
            Err(error) => Err(error),
        }
    }

    async fn try_commit(&self, kind: Kind, changes: &[(Identifier, Change<'_>)], request_bytes: u64) -> Result<Loaded> {
        let mut transaction = Transaction::default();
        let mut last = Err(Error::invalid("A transaction needs at least one table"));
        for (id, change) in changes {
            // Release the previous table's memory before waiting for the next table's.
            drop(last);
            last = match change.is_create() {
                true => Box::pin(self.prepare_creation(kind, id, change, request_bytes, &mut transaction)).await,
                false => Box::pin(self.prepare_update(kind, id, change, request_bytes, &mut transaction)).await,
            };
            if last.is_err() {
                self.store.discard(&transaction.written).await;
                break;
            }
        }
        let loaded = last?;
        self.finish(transaction).await?;
        Ok(loaded)
    }

    async fn prepare_update(
        &self,
        kind: Kind,
        id: &Identifier,
        change: &Change<'_>,
        request_bytes: u64,
        transaction: &mut Transaction,
    ) -> Result<Loaded> {
        let found = self.find(kind, id).await?;
        let Loaded { directory, metadata, memory, .. } = self.load_found(kind, &found, request_bytes).await?;
        let mut url = self.url(&found.entry.metadata_key());
        let applied = self
            .compute(|| change.apply(Some((metadata, &url)), &self.environment(&self.location(&directory))))
            .await?;
        let mut action = Action::Check;
        if applied.is_changed {
            self.require_manifest_lists(&applied.manifest_lists, &directory).await?;
            let entry = self.write_metadata(&directory, Some(&found.entry), &applied.metadata, transaction).await?;
            url = self.url(&entry.metadata_key());
            action = Action::Put(records::encode(&entry));
            for key in applied.obsolete_files.iter().filter_map(|url| self.key_within(url, &directory)) {
                transaction.add_obsolete(key, &found);
            }
        }
        transaction.batch.add(found.key, found.expected, action);
        transaction.batch.add(directory.owner_key(), found.owner, Action::Check);
        Ok(Loaded { directory, metadata_url: Some(url), metadata: applied.metadata, memory })
    }

    /// Commits a staged table, in the directory to which the client has written its files.
    async fn prepare_creation(
        &self,
        kind: Kind,
        id: &Identifier,
        change: &Change<'_>,
        request_bytes: u64,
        transaction: &mut Transaction,
    ) -> Result<Loaded> {
        let key = id.key(kind);
        if self.store.expected(&key).await? != Expected::Absent {
            return Err(Error::Conflict(format!("Requirement failed: table already exists: {id}")));
        }
        self.claim_name(kind, id, &mut transaction.batch).await?;
        let staged = change.requested_location().and_then(|url| Directory::containing(self.key_of(url)?));
        let directory = staged.unwrap_or_else(|| Directory::new(id.namespace(), self.random()));
        self.claim_directory(&directory, &key, &mut transaction.batch).await?;
        let memory = self.reserve_for(request_bytes).await?;
        let applied = self.compute(|| change.apply(None, &self.environment(&self.location(&directory)))).await?;
        self.require_manifest_lists(&applied.manifest_lists, &directory).await?;
        let entry = self.write_metadata(&directory, None, &applied.metadata, transaction).await?;
        transaction.batch.add(key, Expected::Absent, Action::Put(records::encode(&entry)));
        Ok(Loaded {
            directory,
            metadata_url: Some(self.url(&entry.metadata_key())),
            metadata: applied.metadata,
            memory,
        })
    }

    fn key_within<'u>(&self, url: &'u str, directory: &Directory) -> Option<&'u str> {
        self.key_of(url).filter(|key| key.starts_with(&directory.prefix()))
    }

    /// Checks that the new manifest lists exist in the table's directory. This detects a client that wrote to another server or
    /// bucket.
    async fn require_manifest_lists(&self, urls: &[String], directory: &Directory) -> Result<()> {
        for url in urls {
            let missing = || Error::Invalid(format!("The table's directory has no manifest list {url}"));
            self.store.size(self.key_within(url, directory).ok_or_else(missing)?).await?.ok_or_else(missing)?;
        }
        Ok(())
    }

    /// Stores a metadata file, and returns the catalog entry that points to it.
    pub(super) async fn write_metadata(
        &self,
        directory: &Directory,
        previous: Option<&Entry>,
        metadata: &Metadata,
        transaction: &mut Transaction,
    ) -> Result<Entry> {
        let entry = Entry { directory: directory.clone(), metadata: next_metadata_path(previous, self.random()) };
        self.store.put(&entry.metadata_key(), self.compute(|| metadata.to_json()).await?.into()).await?;
        transaction.written.push(entry.metadata_key());
        Ok(entry)
    }

    pub(super) async fn finish(&self, transaction: Transaction) -> Result<()> {
        let result = self.store.commit(&transaction.batch).await.map(drop);
        match &result {
            Ok(()) if !transaction.cleanup.0.is_empty() => {
                if let Err(error) = self.store.commit(&transaction.cleanup).await {
                    tracing::debug!(%error, "cannot delete old metadata files");
                }
            }
            Ok(()) | Err(Error::OutcomeUnknown(_)) => {}
            Err(_) => self.store.discard(&transaction.written).await,
        }
        result
    }
}

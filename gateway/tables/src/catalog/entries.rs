//! Creates, registers, renames and drops tables and views. A catalog entry and its directory's owner record always change
//! together.

use super::commit::Transaction;
use super::{Catalog, Loaded};
use crate::batch::{Action, Batch, Expected};
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::names::{Directory, Identifier, Kind};
use crate::records::{self, Entry, OwnerRecord};

impl Catalog<'_> {
    /// Adds to `batch` the conditions for a new entry: the namespace exists, and has no table or view with this name.
    pub(super) async fn claim_name(&self, kind: Kind, id: &Identifier, batch: &mut Batch) -> Result<()> {
        match self.occupant(kind, id, batch).await? {
            None => Ok(()),
            Some(found) if found == kind => Err(Error::AlreadyExists(format!("{kind:?} already exists: {id}"))),
            Some(found) => Err(Error::AlreadyExists(format!("{found:?} with same name already exists: {id}"))),
        }
    }

    /// Like [`Self::claim_name`], but if the name is taken, returns the kind of entry that has it instead of an error.
    async fn occupant(&self, kind: Kind, id: &Identifier, batch: &mut Batch) -> Result<Option<Kind>> {
        self.require_namespace(id.namespace()).await?;
        for kind in Kind::ALL {
            if self.store.expected(&id.key(kind)).await? != Expected::Absent {
                return Ok(Some(kind));
            }
        }
        batch.add_to_namespace(id.namespace());
        batch.add(id.key(kind.other()), Expected::Absent, Action::Check);
        Ok(None)
    }

    /// Makes the entry at `key` the owner of a directory that the client has chosen.
    pub(super) async fn claim_directory(&self, directory: &Directory, key: &str, batch: &mut Batch) -> Result<()> {
        let owner = self.require_unowned(directory, batch).await?;
        let is_marked = owner.valid().is_some_and(|record| Identifier::from_key(&record.owner).is_none());
        if is_marked || batch.0.contains_key(&directory.owner_key()) {
            return Err(Error::Invalid(format!("The directory {directory} is in use, or has been purged")));
        }
        batch.add(directory.owner_key(), owner.expected, OwnerRecord::put(key));
        Ok(())
    }

    /// Creates a table or view. With `is_staged`, only returns a directory and metadata: nothing is stored until the client
    /// commits.
    pub(crate) async fn create(&self, kind: Kind, id: &Identifier, request: &[u8], is_staged: bool) -> Result<Loaded> {
        self.retry(&|| Box::pin(self.try_create(kind, id, request, is_staged))).await
    }

    async fn try_create(&self, kind: Kind, id: &Identifier, request: &[u8], is_staged: bool) -> Result<Loaded> {
        let mut transaction = Transaction::default();
        self.claim_name(kind, id, &mut transaction.batch).await?;
        let memory = self.reserve_for(request.len() as u64).await?;
        let directory = Directory::new(id.namespace(), self.random());
        let metadata =
            self.compute(|| Metadata::create(kind, request, &self.environment(&self.location(&directory)))).await?;
        if is_staged {
            return Ok(Loaded { directory, metadata_url: None, metadata, memory });
        }
        let entry = self.write_metadata(&directory, None, &metadata, &mut transaction).await?;
        transaction.batch.add(directory.owner_key(), Expected::Absent, OwnerRecord::put(&id.key(kind)));
        transaction.batch.add(id.key(kind), Expected::Absent, Action::Put(records::encode(&entry)));
        self.finish(transaction).await?;
        Ok(Loaded { directory, metadata_url: Some(self.url(&entry.metadata_key())), metadata, memory })
    }

    /// Makes a catalog entry for an existing metadata file. With `overwrite`, it replaces an entry with the same name.
    pub(crate) async fn register(&self, kind: Kind, id: &Identifier, url: &str, overwrite: bool) -> Result<Loaded> {
        self.retry(&|| Box::pin(self.try_register(kind, id, url, overwrite))).await
    }

    async fn try_register(&self, kind: Kind, id: &Identifier, url: &str, overwrite: bool) -> Result<Loaded> {
        let mut batch = Batch::default();
        let slot = self.store.slot(kind, id).await?;
        if !overwrite || slot.entry.content.is_none() {
            self.claim_name(kind, id, &mut batch).await?;
        }
        let entry = self.entry_for(url).ok_or_else(|| {
            Error::invalid(
                "Only a metadata file in a directory of this warehouse can be registered. Import other tables with \
                 CREATE TABLE AS SELECT",
            )
        })?;
        let former = slot.entry.valid().map(|former| &former.directory);
        if former == Some(&entry.directory) {
            // Rewrite the owner record to change its revision. An earlier commit's pending cleanup then cannot delete the
            // registered file.
            batch.add(entry.directory.owner_key(), slot.owner, OwnerRecord::put(&id.key(kind)));
        } else {
            self.claim_directory(&entry.directory, &id.key(kind), &mut batch).await?;
            if let Some(former) = former {
                batch.add(former.owner_key(), slot.owner, Action::Delete);
            }
        }
        let loaded = self.read_metadata(kind, &entry, 0).await?;
        batch.add(entry.metadata_key(), Expected::Present, Action::Check);
        batch.add(id.key(kind), slot.entry.expected, Action::Put(records::encode(&entry)));
        self.store.commit(&batch).await?;
        Ok(loaded)
    }

    fn entry_for(&self, metadata_url: &str) -> Option<Entry> {
        let key = self.key_of(metadata_url)?;
        let directory = Directory::containing(key)?;
        Some(Entry { metadata: key.strip_prefix(&directory.prefix())?.to_owned(), directory })
    }

    /// Renames a table or view. Its files stay in their directory.
    pub(crate) async fn rename(&self, kind: Kind, from: &Identifier, to: &Identifier) -> Result<()> {
        self.retry(&|| Box::pin(self.try_rename(kind, from, to))).await
    }

    async fn try_rename(&self, kind: Kind, from: &Identifier, to: &Identifier) -> Result<()> {
        let found = self.find(kind, from).await?;
        if from == to {
            return Ok(());
        }
        let mut batch = Batch::of(found.key, found.expected, Action::Delete);
        if let Some(occupant) = self.occupant(kind, to, &mut batch).await? {
            return Err(Error::AlreadyExists(format!("Cannot rename {from} to {to}. {occupant:?} already exists")));
        }
        batch.add(to.key(kind), Expected::Absent, Action::Put(records::encode(&found.entry)));
        batch.add(found.entry.directory.owner_key(), found.owner, OwnerRecord::put(&to.key(kind)));
        self.store.commit(&batch).await.map(drop)
    }

    /// Removes the catalog entry of a table or view, even if the entry is damaged. The files are kept.
    pub(crate) async fn drop_entry(&self, kind: Kind, id: &Identifier) -> Result<()> {
        self.retry(&|| Box::pin(self.try_drop(kind, id))).await
    }

    async fn try_drop(&self, kind: Kind, id: &Identifier) -> Result<()> {
        let slot = self.store.slot(kind, id).await?;
        let mut batch = Batch::of(id.key(kind), slot.entry.expected, Action::Delete);
        if let Ok(entry) = slot.entry.content.ok_or_else(|| Error::NoSuchEntry(kind, id.to_string()))? {
            batch.add(entry.directory.owner_key(), slot.owner, Action::Delete);
        }
        self.store.commit(&batch).await.map(drop)
    }

    pub(crate) async fn require_entry(&self, kind: Kind, id: &Identifier) -> Result<()> {
        match self.store.expected(&id.key(kind)).await? {
            Expected::Absent => Err(Error::NoSuchEntry(kind, id.to_string())),
            _ => Ok(()),
        }
    }
}

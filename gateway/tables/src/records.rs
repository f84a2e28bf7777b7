//! The documents that the catalog stores besides Iceberg's own files. Any S3 client can write them, so they are not trusted.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_core::units::KIB;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::batch::{Action, Expected};
use crate::error::{Error, Result};
use crate::names::{Directory, Identifier, Kind, Namespace};
use crate::store::{Store, Stored};

pub const RECORD_BYTES_MAX: u64 = 16 * KIB;

const FORMAT: u32 = 1;

pub type Properties = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceRecord {
    pub properties: Properties,
}

/// The catalog entry of a table or a view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub directory: Directory,
    /// The path of the current metadata file within the directory.
    pub metadata: String,
}

impl Entry {
    pub fn metadata_key(&self) -> String {
        self.directory.prefix() + &self.metadata
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerRecord {
    /// The key of the catalog entry that owns the directory, or else [`Self::PURGING`] or [`Self::RESTORING`].
    pub owner: String,
}

impl OwnerRecord {
    pub const PURGING: &str = "purging";
    pub const RESTORING: &str = "restoring";

    pub fn put(owner: &str) -> Action {
        Action::Put(encode(&Self { owner: owner.to_owned() }))
    }
}

pub fn encode(record: &impl Serialize) -> String {
    let mut document = serde_json::to_value(record).expect("a record has only strings as keys");
    document["format"] = FORMAT.into();
    document.to_string()
}

fn decode<T: DeserializeOwned>(key: &str, stored: Stored<Bytes>) -> Stored<T> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let parse = |body: Bytes| match serde_json::from_slice(&body) {
        Ok(Header { format: FORMAT }) => serde_json::from_slice(&body).map_err(|error| Error::damaged(key, error)),
        Ok(Header { format }) => Err(Error::damaged(key, format!("this release does not know its format {format}"))),
        Err(error) => Err(Error::damaged(key, error)),
    };
    Stored { expected: stored.expected, content: stored.content.map(|body| parse(body?)) }
}

/// What is stored under one table or view name. The entry is valid only if the owner record of its directory points back to the
/// entry.
#[derive(Debug, Clone)]
pub struct Slot {
    pub entry: Stored<Entry>,
    /// The commit condition that the owner record is unchanged. Meaningful only if the entry is valid.
    pub owner: Expected,
}

impl Store<'_> {
    pub async fn namespace(&self, namespace: &Namespace) -> Result<Stored<NamespaceRecord>> {
        let key = namespace.key();
        Ok(decode(&key, self.get(&key, RECORD_BYTES_MAX).await?))
    }

    /// Reads a small object, and returns the commit condition that the object is still unchanged.
    pub async fn expected(&self, key: &str) -> Result<Expected> {
        Ok(self.get(key, RECORD_BYTES_MAX).await?.expected)
    }

    pub async fn owner(&self, directory: &Directory) -> Result<Stored<OwnerRecord>> {
        let key = directory.owner_key();
        Ok(decode(&key, self.get(&key, RECORD_BYTES_MAX).await?))
    }

    /// Reads a catalog entry without checking that its directory's owner record points back to it.
    pub async fn unverified_entry(&self, key: &str) -> Result<Stored<Entry>> {
        Ok(decode(key, self.get(key, RECORD_BYTES_MAX).await?))
    }

    pub async fn slot(&self, kind: Kind, id: &Identifier) -> Result<Slot> {
        let key = id.key(kind);
        let mut entry = self.unverified_entry(&key).await?;
        let Some(Entry { directory, .. }) = entry.valid() else { return Ok(Slot { entry, owner: Expected::Absent }) };
        let owner = self.owner(directory).await?;
        if owner.valid().is_none_or(|record| record.owner != key) {
            // A rename or a drop between the two reads also causes a mismatch. Rule that out before reporting damage.
            self.require_unchanged(&key, &entry.expected).await?;
            let reason = format!("the owner record {} does not name it", directory.owner_key());
            entry.content = Some(Err(Error::damaged(&key, reason)));
        }
        Ok(Slot { entry, owner: owner.expected })
    }

    pub async fn require_unchanged(&self, key: &str, expected: &Expected) -> Result<()> {
        if self.expected(key).await? == *expected { Ok(()) } else { Err(Error::Stale) }
    }
}

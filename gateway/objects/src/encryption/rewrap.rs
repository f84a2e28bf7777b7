//! The steps of a master key rotation: find the wrapped data keys in the metadata, and wrap them with another master key.

use core::ops::ControlFlow;

use cairn_core::{BucketId, ObjectKey};
use cairn_metadata::query::{StoredAs, StoredVersion, walk_tables};
use cairn_state_machine::operation::{Rewrap, RewrapTarget};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::VersionKind;
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Operation, Row, RowError, RowSource};

use crate::MasterKeys;
use crate::encryption::KeyManager;
use crate::encryption::key_service::Envelope;
use crate::error::ObjectError;

/// The tables that contain data keys, in the order in which a key usually moves through them: completing an upload makes it the
/// newest version, and an overwrite makes that an older version or a past row.
const TABLES: [Table; 4] = [Table::Upload, Table::Object, Table::OlderVersion, Table::Past];

/// A master key, or one version of it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MasterKeyId {
    pub name: String,
    /// The version in the key service; `None` for a key from the key file.
    pub version: Option<u32>,
}

impl MasterKeyId {
    /// The master key that wraps a data key; `None` for SSE-C.
    pub fn of(encryption: &Encryption) -> Option<Self> {
        let version = Envelope::parse(&encryption.wrapped_key).map(|envelope| envelope.version);
        Some(Self { name: encryption.master.clone()?, version })
    }

    /// Whether a rotation from the master key named `from` to the master key `to` must rewrap the data keys that `self` wraps.
    pub fn is_replaced(&self, from: &str, to: &Self) -> bool {
        let is_current = match (self.version, to.version) {
            (Some(version), Some(latest)) => version >= latest,
            (version, latest) => version == latest,
        };
        self.name == from && !(self.name == to.name && is_current)
    }
}

/// A data key that is wrapped with a master key, and the version, past row or upload that stores it.
#[derive(Debug)]
pub struct StoredKey {
    pub bucket: BucketId,
    pub key: ObjectKey,
    pub target: RewrapTarget,
    pub master: MasterKeyId,
    encryption: Encryption,
}

impl StoredKey {
    /// Whether the key file has a master key of the right name that nevertheless cannot unwrap this data key.
    pub fn has_other_master(&self, keys: &MasterKeys) -> bool {
        let named = keys.named(&self.master.name).filter(|_| self.master.version.is_none());
        named.is_some_and(|key| key.unwrap_key(&self.encryption.wrapped_key).is_none())
    }
}

/// A position in the scan of all versions, past rows and uploads. A scan is complete only if all of its steps read the same view.
#[derive(Debug, Default)]
pub struct KeyScan {
    /// The key of the next row.
    from: Vec<u8>,
    is_finished: bool,
}

impl KeyScan {
    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Reads at most `rows_max` rows, and returns their data keys.
    pub fn step(&mut self, rows: &dyn RowSource, rows_max: usize) -> Result<Vec<StoredKey>, RowError> {
        if self.is_finished {
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        let next = walk_tables(rows, &TABLES, None, &self.from, |table, key, value| {
            if found.len() == rows_max {
                return Ok(ControlFlow::Break(()));
            }
            found.push(stored_key(table, key, value)?);
            Ok(ControlFlow::Continue(()))
        })?;
        *self = Self { is_finished: next.is_none(), from: next.unwrap_or_default() };
        Ok(found.into_iter().flatten().collect())
    }
}

fn stored_key(table: Table, row_key: &[u8], value: &[u8]) -> Result<Option<StoredKey>, RowError> {
    let (bucket, key, target, encryption) = match table {
        Table::Upload => {
            let (bucket, key, upload) = UploadRow::parse_key(row_key)?;
            (bucket, key, RewrapTarget::Upload(upload), UploadRow::decode(row_key, value)?.encryption)
        }
        _ => {
            let StoredVersion { bucket, key, row, stored_as } = StoredVersion::decode(table, row_key, value)?;
            let VersionKind::Object { attributes, .. } = row.kind else { return Ok(None) };
            let target = match stored_as {
                StoredAs::Newest | StoredAs::Older => RewrapTarget::Version(row.version),
                StoredAs::Removed(id) | StoredAs::Superseded(id) => RewrapTarget::Past(id),
            };
            (bucket, key, target, attributes.encryption)
        }
    };
    Ok(encryption.and_then(|encryption| {
        Some(StoredKey { bucket, key, target, master: MasterKeyId::of(&encryption)?, encryption })
    }))
}

impl KeyManager {
    /// Builds the operation that moves a data key to the master key named `to`.
    pub async fn rewrap(&self, stored: StoredKey, to: &str) -> Result<Operation, ObjectError> {
        let StoredKey { bucket, key, target, master, encryption: from } = stored;
        let data = self.unwrap_with_master_key(&master.name, &from.wrapped_key).await?;
        let to = self.wrap_with_master_key(from.holder, to.to_owned(), &data).await?;
        Ok(Operation::RewrapKey(Rewrap { bucket, key, target, from, to }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewrap_to_the_same_name_replaces_only_other_versions() {
        let id = |name: &str, version| MasterKeyId { name: name.into(), version };
        for (stored, to, expected) in [
            (id("a", None), id("b", None), true),
            (id("c", None), id("b", None), false),
            (id("a", Some(3)), id("b", Some(1)), true),
            (id("a", None), id("a", None), false),
            (id("a", Some(1)), id("a", None), true),
            (id("a", Some(1)), id("a", Some(2)), true),
            (id("a", Some(2)), id("a", Some(2)), false),
            (id("a", Some(3)), id("a", Some(2)), false),
        ] {
            assert_eq!(stored.is_replaced("a", &to), expected, "{stored:?} to {to:?}");
        }
    }
}

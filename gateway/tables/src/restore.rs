//! Brings tables back to an earlier moment, from an alias of their bucket.
//!
//! ```text
//! plan -> (the caller takes a snapshot) -> stop purges -> copy files -> replace the entries -> copy files again
//! ```
//! Entries are replaced only if they are as the plan found them, so the snapshot has every state that a restore replaces. No file is
//! deleted. A restore that was interrupted can be run again.

mod files;
mod plan;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use self::files::Lost;
use crate::batch::{Action, Batch, Expected};
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::names::{Directory, Identifier, Kind, Namespace};
use crate::records::OwnerRecord;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// The table, view or namespace existed at the restore point, and does not exist now.
    Recreate,
    /// It has changed, or is damaged.
    Revert,
    /// Only files are missing or changed.
    Repair,
    /// The item did not exist at the restore point. Its files are kept.
    Drop,
}

#[derive(Debug, Clone, Serialize)]
pub struct PlannedEntry {
    pub kind: Kind,
    pub identifier: Identifier,
    pub effect: Effect,
    /// The files to copy.
    pub files: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Serialize)]
pub struct PlannedNamespace {
    pub namespace: Namespace,
    pub effect: Effect,
}

/// A table or view that is not restored, because it was already damaged at the restore point.
#[derive(Debug, Clone, Serialize)]
pub struct Skipped {
    pub identifier: Identifier,
    pub reason: String,
}

#[derive(Debug, Default, Serialize)]
pub struct Plan {
    pub entries: Vec<PlannedEntry>,
    pub namespaces: Vec<PlannedNamespace>,
    pub skipped: Vec<Skipped>,
    /// Whether all tables and views change in one commit. Otherwise they change one by one.
    pub is_atomic: bool,
    /// The directories to which files are copied.
    #[serde(skip)]
    directories: Vec<Directory>,
    /// The `directories` that no catalog entry owns now, so that a purge could empty them, each with the state of its owner
    /// record.
    #[serde(skip)]
    unowned: Vec<(Directory, Expected)>,
    #[serde(skip)]
    commits: Vec<Batch>,
}

impl Plan {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.namespaces.is_empty()
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Restore<'a> {
    pub present: Catalog<'a>,
    /// The same bucket at the restore point. The alias must name a log index, so that its content is fixed.
    pub past: Catalog<'a>,
    /// The keys that the bucket's diff reports as changed since the restore point. Comparing ETags alone would miss changed
    /// attributes and MD5 collisions.
    pub overwritten: &'a BTreeSet<String>,
}

impl Restore<'_> {
    /// Executes the plan. `progress` receives the number of files that were just copied. Fails with [`Error::Stale`] if an
    /// affected table has changed since it was planned. Errors that concern only one file or namespace are returned in `Ok`,
    /// because otherwise any client with write access could block the restore.
    pub async fn execute(&self, plan: &Plan, progress: &(dyn Fn(u64) + Sync)) -> Result<Vec<Error>> {
        let mut own_changes = BTreeMap::new();
        for (directory, owner) in &plan.unowned {
            let claim = Batch::of(directory.owner_key(), owner.clone(), OwnerRecord::put(OwnerRecord::RESTORING));
            self.commit(claim, &mut own_changes).await?;
        }
        let mut uncopied = self.copy_files(&plan.directories, Lost::MissingOrChanged, progress).await?;
        for batch in &plan.commits {
            self.commit(batch.clone(), &mut own_changes).await?;
        }
        // Copy again. Until the entries were replaced, query engines may have deleted the first copies as expired or orphaned
        // files.
        uncopied.extend(self.copy_files(&plan.directories, Lost::Missing, progress).await?);
        let mut failures = Vec::from_iter(uncopied.into_values());
        for PlannedNamespace { namespace, effect } in plan.namespaces.iter().rev() {
            if *effect == Effect::Drop {
                match self.present.drop_namespace(namespace).await {
                    Err(Error::NoSuchNamespace(_)) => {}
                    Err(error @ Error::NamespaceNotEmpty { .. }) => failures.push(error),
                    dropped => dropped?,
                }
            }
        }
        Ok(failures)
    }

    /// Commits a batch. A key that this restore has already changed is expected in its new state, not in the state that the plan
    /// found.
    async fn commit(&self, mut batch: Batch, own_changes: &mut BTreeMap<String, Expected>) -> Result<()> {
        for (key, (expected, action)) in &mut batch.0 {
            // The guard of a namespace (an empty object) keeps its planned condition, because other writers may change its
            // revision at any time.
            if let Some(changed) = own_changes.get(key).filter(|_| *action != Action::Put(String::new())) {
                *expected = changed.clone();
            }
        }
        own_changes.extend(self.present.store.commit(&batch).await?);
        let deleted = batch.0.into_iter().filter(|(_, (_, action))| *action == Action::Delete);
        own_changes.extend(deleted.map(|(key, _)| (key, Expected::Absent)));
        Ok(())
    }
}

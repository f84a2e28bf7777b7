//! Compares the catalog with its state at the restore point, and derives the commits of a restore.
//!
//! A directory has at most one catalog entry, so restoring the former name of a renamed table must also remove its new name.
//! Names that share a directory, then or now, form a **group**, which is restored together. The relation is symmetric, so undoing
//! a restore affects the same names.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::units::OBJECT_KEY_BYTES_MAX;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::files::Lost;
use super::{Effect, Plan, PlannedEntry, PlannedNamespace, Restore, Skipped};
use crate::PARALLEL_REQUESTS;
use crate::batch::{Action, Batch, Expected, MEMBERS_MAX};
use crate::error::{Error, Result};
use crate::names::{Directory, Identifier, Kind, Namespace};
use crate::records::{self, Entry, OwnerRecord, Slot};
use crate::store::Store;

/// The state of one table or view name at the restore point and now.
#[derive(Debug)]
struct Comparison {
    id: Identifier,
    /// The entry at the restore point, or `None` if there was none. An error is always [`Error::Damaged`].
    past: Result<Option<Former>>,
    /// The current state of the name as a table and as a view. After damage, both keys can hold an object.
    present: Vec<(Kind, Slot)>,
    /// The names that now have the former directory of `id`, or formerly had its present directory.
    links: Vec<Identifier>,
}

#[derive(Debug)]
struct Former {
    kind: Kind,
    entry: Entry,
    /// The present state of the directory's owner record.
    owner: Expected,
    has_owner: bool,
    lost_files: u64,
    lost_bytes: u64,
}

/// The state of a directory's owner record, and the table or view that owns the directory, if any.
async fn owner_of(store: &Store<'_>, directory: &Directory) -> Result<(Expected, Option<Identifier>)> {
    let record = store.owner(directory).await?;
    let Some((kind, id)) = record.valid().and_then(|it| Identifier::from_key(&it.owner)) else {
        return Ok((record.expected, None));
    };
    let entry = store.unverified_entry(&id.key(kind)).await?;
    Ok((record.expected, entry.valid().is_some_and(|entry| entry.directory == *directory).then_some(id)))
}

impl Restore<'_> {
    /// Plans the restore of one table or view, or of the whole warehouse. It changes nothing.
    pub async fn plan(&self, only: Option<&Identifier>) -> Result<Plan> {
        self.past.require_warehouse().await?;
        let mut names = BTreeSet::from_iter(only.cloned());
        let mut namespaces = BTreeSet::new();
        if only.is_none() {
            for contents in [self.past.contents().await?, self.present.contents().await?] {
                names.extend(contents.entries.into_iter().map(|(_, id)| id));
                namespaces.extend(contents.namespaces);
            }
        }
        let comparisons = self.compare_all(names).await?;
        if let Some(id) = only.filter(|id| comparisons[*id].never_existed()) {
            return Err(Error::Invalid(format!("There is no table or view {id}, and there was none at that moment")));
        }
        let restored = comparisons.values().filter(|it| matches!(it.past, Ok(Some(_))));
        let needed = BTreeSet::from_iter(restored.flat_map(|it| it.id.namespace().ancestors()));
        let mut plan = Plan::default();
        for namespace in namespaces.union(&needed) {
            self.plan_namespace(namespace, needed.contains(namespace), only.is_none(), &mut plan).await?;
        }
        for group in groups(comparisons) {
            plan.add_group(group)?;
        }
        plan.commits = merge_if_small(plan.commits);
        plan.is_atomic = plan.commits.len() <= 1;
        Ok(plan)
    }

    async fn compare_all(&self, mut names: BTreeSet<Identifier>) -> Result<BTreeMap<Identifier, Comparison>> {
        let mut all = BTreeMap::new();
        while !names.is_empty() {
            let compare = |id: Identifier| async move { self.present.retry(&|| Box::pin(self.compare(&id))).await };
            let compared: Vec<_> = stream::iter(names).map(compare).buffered(PARALLEL_REQUESTS).try_collect().await?;
            names = compared.iter().flat_map(|it| it.links.clone()).collect();
            all.extend(compared.into_iter().map(|it| (it.id.clone(), it)));
            names.retain(|id| !all.contains_key(id));
        }
        Ok(all)
    }

    async fn compare(&self, id: &Identifier) -> Result<Comparison> {
        let mut links = Vec::new();
        let mut present = Vec::new();
        for kind in Kind::ALL {
            let slot = self.present.store.slot(kind, id).await?;
            if let Some(entry) = slot.entry.valid() {
                links.extend(owner_of(&self.past.store, &entry.directory).await?.1);
            }
            present.push((kind, slot));
        }
        let past = match self.former(id, &mut links).await {
            Err(damage @ Error::Damaged { .. }) => Err(damage),
            former => Ok(former?),
        };
        Ok(Comparison { id: id.clone(), past, present, links })
    }

    async fn former(&self, id: &Identifier, links: &mut Vec<Identifier>) -> Result<Option<Former>> {
        for kind in Kind::ALL {
            let Some(entry) = self.past.store.slot(kind, id).await?.entry.content.transpose()? else { continue };
            let (owner, name) = owner_of(&self.present.store, &entry.directory).await?;
            let has_owner = name.is_some();
            links.extend(name);
            // Refuse a past state that is itself damaged, as after an attack. It must not replace a table that has since been
            // repaired.
            self.require_intact_past(kind, &entry).await?;
            let lost = self.lost_files(&entry.directory, Lost::MissingOrChanged).await?;
            let lost_bytes = lost.iter().map(|file| file.bytes).fold(0, u64::saturating_add);
            return Ok(Some(Former { kind, entry, owner, has_owner, lost_files: lost.len() as u64, lost_bytes }));
        }
        Ok(None)
    }

    /// Checks the past metadata file, and that its current manifest list exists. The catalog cannot read manifests, so the files
    /// that they list are not checked.
    async fn require_intact_past(&self, kind: Kind, entry: &Entry) -> Result<()> {
        let url = self.past.read_metadata(kind, entry, 0).await?.metadata.current_manifest_list().unwrap_or_default();
        match url.find(&entry.directory.prefix()).map(|start| &url[start..]) {
            Some(key) if key.len() > OBJECT_KEY_BYTES_MAX || self.past.store.size(key).await?.is_none() => {
                Err(Error::damaged(key, "it does not exist"))
            }
            _ => Ok(()),
        }
    }

    /// Plans the restore of a namespace. `is_needed`: a restored table is in it. `is_whole`: the whole warehouse is restored.
    /// Unless `is_whole`, an intact namespace keeps its present properties.
    async fn plan_namespace(
        &self,
        namespace: &Namespace,
        is_needed: bool,
        is_whole: bool,
        plan: &mut Plan,
    ) -> Result<()> {
        let past = self.past.store.namespace(namespace).await?;
        let present = self.present.store.namespace(namespace).await?;
        let wanted = if is_whole { past.valid().or(present.valid()) } else { present.valid().or(past.valid()) };
        let effect = if past.content.is_none() && !is_needed {
            Effect::Drop
        } else if wanted.is_some() && wanted == present.valid() && self.present.has_guard(namespace).await? {
            return Ok(());
        } else {
            let mut batch = Batch::default();
            let document = records::encode(&wanted.cloned().unwrap_or_default());
            batch.put_namespace(namespace, present.expected, document);
            plan.commits.push(batch);
            if present.content.is_some() { Effect::Revert } else { Effect::Recreate }
        };
        plan.namespaces.push(PlannedNamespace { namespace: namespace.clone(), effect });
        Ok(())
    }
}

fn groups(mut comparisons: BTreeMap<Identifier, Comparison>) -> Vec<Vec<Comparison>> {
    let mut groups = Vec::new();
    while let Some(first) = comparisons.keys().next() {
        let mut pending = vec![first.clone()];
        let mut group = Vec::new();
        while let Some(id) = pending.pop() {
            if let Some(comparison) = comparisons.remove(&id) {
                pending.extend_from_slice(&comparison.links);
                group.push(comparison);
            }
        }
        groups.push(group);
    }
    groups
}

/// Combines consecutive commits into one if that is within the limits. A key keeps its first condition and its last change.
fn merge_if_small(commits: Vec<Batch>) -> Vec<Batch> {
    let mut merged = Batch::default();
    for (key, (expected, action)) in commits.iter().flat_map(|batch| &batch.0) {
        let member = merged.0.entry(key.clone()).or_insert((expected.clone(), Action::Check));
        if *action != Action::Check {
            member.1 = action.clone();
        }
    }
    let fits = (1..=MEMBERS_MAX).contains(&merged.0.len()) && merged.document().is_ok_and(|it| it.len() < 512 << 10);
    if fits { vec![merged] } else { commits }
}

impl Comparison {
    fn never_existed(&self) -> bool {
        matches!(self.past, Ok(None)) && self.present.iter().all(|(_, slot)| slot.entry.content.is_none())
    }

    fn former(&self) -> Option<&Former> {
        self.past.as_ref().ok()?.as_ref()
    }

    fn effect(&self, kind: Kind, slot: &Slot) -> Option<Effect> {
        match (self.former().filter(|former| former.kind == kind), &slot.entry.content) {
            (None, None) => None,
            (None, Some(_)) => Some(Effect::Drop),
            (Some(_), None) => Some(Effect::Recreate),
            (Some(former), Some(Ok(entry))) if former.entry == *entry => {
                (former.lost_files > 0).then_some(Effect::Repair)
            }
            (Some(_), Some(_)) => Some(Effect::Revert),
        }
    }

    /// The commit that restores the former catalog entry. It must run after the name and the directory are freed.
    fn addition(&self, former: &Former) -> Batch {
        let key = self.id.key(former.kind);
        let mut batch = Batch::of(former.entry.directory.owner_key(), former.owner.clone(), OwnerRecord::put(&key));
        for (kind, slot) in &self.present {
            let action = if *kind == former.kind { Action::Put(records::encode(&former.entry)) } else { Action::Check };
            batch.add(self.id.key(*kind), slot.entry.expected.clone(), action);
        }
        if former.has_owner {
            // Require that the metadata file still exists: until the owner record changes, the cleanup of an earlier commit can
            // delete the file.
            batch.add(former.entry.metadata_key(), Expected::Present, Action::Check);
        }
        batch.add_to_namespace(self.id.namespace());
        batch
    }
}

/// Whether the entries and owner records that were read for `group` agree. A rename between the reads makes them disagree.
fn is_consistent(group: &[Comparison]) -> bool {
    let slots = group.iter().flat_map(|it| &it.present);
    let owners = BTreeMap::from_iter(slots.filter_map(|(_, it)| Some((&it.entry.valid()?.directory, &it.owner))));
    let mut formers = group.iter().filter_map(Comparison::former);
    formers.all(|it| owners.get(&it.entry.directory).copied() == it.has_owner.then_some(&it.owner))
}

impl Plan {
    /// If a name in `group` was damaged at the restore point, keeps only the names that were intact then, and the names that must
    /// release a directory to them.
    fn skip_damaged(&mut self, group: &mut Vec<Comparison>) {
        let Some(damage) = group.iter().find_map(|it| it.past.as_ref().err()).cloned() else { return };
        let needed = BTreeSet::from_iter(group.iter().filter_map(|it| Some(it.former()?.entry.directory.clone())));
        group.retain(|it| {
            let mut entries = it.present.iter().filter_map(|(_, slot)| slot.entry.valid());
            let is_kept = it.former().is_some() || entries.any(|entry| needed.contains(&entry.directory));
            if let Some(Error::Damaged { key, reason }) = it.past.as_ref().err().or((!is_kept).then_some(&damage)) {
                self.skipped.push(Skipped { identifier: it.id.clone(), reason: format!("{key}: {reason}") });
            }
            is_kept
        });
    }

    fn add_group(&mut self, mut group: Vec<Comparison>) -> Result<()> {
        self.skip_damaged(&mut group);
        if !is_consistent(&group) {
            return Err(Error::Stale);
        }
        let mut removals = Vec::new();
        let mut additions = Vec::new();
        for comparison in &group {
            for (kind, slot) in &comparison.present {
                let Some(effect) = comparison.effect(*kind, slot) else { continue };
                if matches!(effect, Effect::Drop | Effect::Revert) {
                    let mut removal = Batch::of(comparison.id.key(*kind), slot.entry.expected.clone(), Action::Delete);
                    if let Some(entry) = slot.entry.valid() {
                        removal.add(entry.directory.owner_key(), slot.owner.clone(), Action::Delete);
                    }
                    removals.push(removal);
                }
                let former = comparison.former().filter(|_| effect != Effect::Drop);
                if let Some(former) = former {
                    let directory = &former.entry.directory;
                    self.directories.push(directory.clone());
                    self.unowned.extend((!former.has_owner).then(|| (directory.clone(), former.owner.clone())));
                    additions.push(match effect {
                        // Fails if the table has been dropped since the plan.
                        Effect::Repair => Batch::of(directory.owner_key(), former.owner.clone(), Action::Check),
                        _ => comparison.addition(former),
                    });
                }
                let (files, bytes) = former.map_or((0, 0), |former| (former.lost_files, former.lost_bytes));
                self.entries.push(PlannedEntry {
                    kind: *kind,
                    identifier: comparison.id.clone(),
                    effect,
                    files,
                    bytes,
                });
            }
        }
        self.commits.extend(merge_if_small([removals, additions].concat()));
        Ok(())
    }
}

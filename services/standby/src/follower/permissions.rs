//! Copies what decides about access, ahead of any data: identities, and the access settings of buckets. Targets come with them.

use std::collections::{BTreeMap, BTreeSet};

use cairn_state_machine::operation::{HistoryChange, Received, TargetChange};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::job::{JobRow, JobState};
use cairn_state_machine::rows::target::TargetRow;
use cairn_state_machine::rows::upload::UploadRow;
use cairn_state_machine::{Operation, Outcome, Row};

use super::buckets::{Work, is_same_bucket};
use super::{Backlog, Follower};
use crate::job::CLOSE_LAG;
use crate::protocol::Catalog;
use crate::settings::{AccountChange, is_site_key, setting};
use crate::{Result, paired_site, parts};

const ABORTS_PER_STEP: usize = 512;

impl Follower {
    /// Applies the catalog, unless that is done, and finds the buckets that need a round. A rejected change stops nothing else.
    pub(super) async fn copy_permissions(&mut self) -> Result<()> {
        let Some(&Backlog { equal_at, .. }) = self.permissions.as_ref() else { return Ok(()) };
        // Do this first, because no round that is running may count as current if a later step fails.
        for name in Vec::from_iter(self.running.keys().cloned()) {
            self.add_to_backlog(name, equal_at);
        }
        self.end_own_work().await?;
        let view = self.standby.view().await?;
        let mut own = self.standby.catalog(&view, &self.site)?;
        own.leave_out(&self.arriving);
        let mut changes = self.restrict_buckets(&own);
        changes.extend(self.standby.plan_identities(&view, &own, &self.catalog)?);
        let mut problems = Vec::new();
        for (name, row) in self.catalog.targets.iter().filter(|(name, row)| own.targets.get(*name) != Some(row)) {
            match self.standby.plan_target(&view, name, row) {
                Ok(change) => changes.push(change),
                Err(error) => problems.push(error.to_string()),
            }
        }
        for id in self.catalog.keys.keys() {
            if is_site_key(&view, id)? {
                problems.push(format!("{id} is the site key of the standby; remove the primary's key with this id"));
            }
        }
        drop(view);
        problems.extend(self.receive_for_accounts(changes, &own).await?);
        let waited = equal_at.map_or(self.started.elapsed(), |mark| self.standby.deps.clock.elapsed().since(mark.sent));
        if waited > CLOSE_LAG {
            for account in &self.arriving {
                problems.push(format!(
                    "account {}: its identities and settings are still arriving",
                    self.account_name(*account, &own)
                ));
            }
        }
        self.old_targets = own.targets.into_keys().filter(|name| !self.catalog.targets.contains_key(name)).collect();

        let view = self.standby.view().await?;
        let names: BTreeSet<_> =
            own.buckets.into_values().map(|settings| settings.name).chain(self.ids.keys().cloned()).collect();
        for name in names {
            if !matches!(self.plan(&view, &name), Ok(Work::None)) {
                self.add_to_backlog(name, equal_at);
            }
        }
        let is_complete = problems.is_empty() && self.arriving.is_empty();
        self.permissions = if is_complete { None } else { Some(Backlog { equal_at, problems }) };
        Ok(())
    }

    /// A change of a bucket's access settings can both remove and grant access. The removal must not wait for the round, and the
    /// grant must not apply to objects that the round deletes. The bucket therefore serves only its owner until the round has ended.
    fn restrict_buckets(&mut self, own: &Catalog) -> Vec<AccountChange> {
        let mut changes = Vec::new();
        if !self.standby.has_version_13() {
            return changes;
        }
        for (id, local) in &own.buckets {
            let account = parts::owner(&local.owner);
            let is_restricted = local.is_owner_only.is_some();
            let permissions = match self.wanted(&local.name) {
                Some((_, wanted)) if is_same_bucket(wanted, &local.name, &local.owner, local.created) => {
                    if wanted.permissions() == local.permissions() && (is_restricted || wanted.is_owner_only.is_none())
                    {
                        continue;
                    }
                    wanted.permissions()
                }
                None if self.arriving.contains(&account) => continue,
                _ if is_restricted => continue,
                // The primary has deleted the bucket.
                _ => local.permissions(),
            };
            changes.push((account, Received::Permissions(*id, permissions)));
            if let Some(running) = self.running.get_mut(&local.name) {
                running.was_restricted = true;
            }
        }
        changes
    }

    /// Returns one problem for each account with a rejected change.
    async fn receive_for_accounts(&self, changes: Vec<AccountChange>, own: &Catalog) -> Result<Vec<String>> {
        let (accounts, operations): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .map(|(account, change)| (account, Operation::Receive(self.site.fence(), change)))
            .unzip();
        let mut rejections = BTreeMap::new();
        for (account, outcome) in accounts.into_iter().zip(self.standby.propose(operations).await?) {
            if let Outcome::Rejected(rejection) = outcome {
                rejections.entry(account).or_insert(rejection);
            }
        }
        Ok(rejections
            .into_iter()
            .map(|(id, rejection)| format!("account {}: {rejection}", self.account_name(id, own)))
            .collect())
    }

    fn account_name(&self, id: EntityId, own: &Catalog) -> String {
        match self.catalog.entities.get(&id).or(own.entities.get(&id)) {
            Some(account) => account.entity.name.clone(),
            None => id.to_string(),
        }
    }

    pub(super) async fn remove_old_targets(&mut self) -> Result<()> {
        if self.old_targets.is_empty() {
            return Ok(());
        }
        let view = self.standby.view().await?;
        let mut removals = Vec::new();
        for name in self.old_targets.clone() {
            match TargetRow::get(&view, &name)? {
                Some(row) if row.users == 0 => {
                    removals.push(setting(row.account, Operation::Target(name, TargetChange::Remove)).1)
                }
                Some(_) => {}
                None => {
                    self.old_targets.remove(&name);
                }
            }
        }
        self.receive(removals).await
    }

    /// Ends the rewinds, forks and multipart uploads that this site began as the primary, and cannot finish as a standby.
    async fn end_own_work(&self) -> Result<()> {
        loop {
            let view = self.standby.view().await?;
            let mut operations = Vec::new();
            for (bucket, job) in JobRow::all(&view)?.into_iter().filter(|(_, job)| job.state == JobState::Running) {
                operations
                    .push(Operation::History(bucket, HistoryChange::CancelJob { id: job.id, administrator: true }));
            }
            for ((bucket, key, upload), _) in UploadRow::page(&view, None, ABORTS_PER_STEP)? {
                operations.push(Operation::AbortUpload { bucket, key, upload });
            }
            // If this site was promoted since the pass began, the jobs and uploads are those of the new primary: leave them.
            if operations.is_empty() || paired_site(&view)?.fence() != self.site.fence() {
                return self.standby.track_buckets(&view).await;
            }
            self.standby.commit(operations).await?;
        }
    }
}

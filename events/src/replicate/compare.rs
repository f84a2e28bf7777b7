//! The comparison of a bucket with its replica. The listings only supply the keys; each key is then compared by itself, in
//! its current state, so writes during a pass do no harm.

use std::collections::BTreeSet;

use cairn_core::ObjectKey;
use cairn_metadata::query::{self, ListEntry, ListRequest, ListStart};
use cairn_s3_client::{ErrorKind, ListQuery, S3Error};
use cairn_state_machine::Row;
use cairn_state_machine::batch::RELEASE_0_2_VERSION;
use cairn_state_machine::operation::{ComparisonStep, ConsumerChange, PROGRESS_KEYS_MAX};
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::cluster::ClusterRow;
use cairn_state_machine::rows::consumer::{Comparison, ComparisonCause, ConsumerRow, Difference, Rules};
use cairn_state_machine::rows::replication::Stamp;

use super::Worker;
use super::key::{Cause, Repair};
use super::marker::{CHECK_INTERVAL, FOREIGN_WRITES_DELAY, MarkerError};
use crate::backoff::Backoff;
use crate::error::WorkerError;

/// The most keys from each side, so that a step's differences fit in one report.
const PAGE_KEYS: usize = PROGRESS_KEYS_MAX / 2;

/// The most consecutive pages of a remote listing that may have no key.
const EMPTY_PAGES_MAX: usize = 10_000;

/// Keys, and the last key that they cover unless the listing has ended.
type Page = (BTreeSet<String>, Option<String>);

impl Worker<'_> {
    /// Replaces the last comparison, which a rollback or a correction of the time has made obsolete even if it is still running.
    pub(super) async fn replace_comparison(&self) -> Result<(), WorkerError> {
        // Once the comparison has started, the token of the lost history would be taken for that of a clone.
        while let Err(error) = self.check_marker().await {
            match error {
                MarkerError::Worker(error) => return Err(error),
                MarkerError::Target(_) => self.reporter.failed(error.to_string()),
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let view = self.deps.client.read().await?;
        let row = self.row(&view)?;
        let is_needed = query::needs_comparison(&view, self.id.0, &row)?;
        let was_rolled_back = query::predates_rollback(&view, &row)?;
        let is_upgraded = ClusterRow::get(&view, &())?.is_some_and(|it| it.machine_version >= RELEASE_0_2_VERSION);
        drop(view);
        let Some(obsolete) = row.comparison.clone().filter(|_| is_needed) else { return Ok(()) };
        if !was_rolled_back {
            return self.propose(ConsumerChange::CompareLocks).await;
        }
        let end = Some(ComparisonStep { id: obsolete.id, after: None, compared: 0, differences: Vec::new() });
        if is_upgraded {
            return self
                .report(|progress| {
                    progress.comparison = end;
                    progress.gap = true;
                })
                .await;
        }
        // Release 0.1.0 could take over a recorded pass, and would delete. So the pass runs in memory, and a verification follows.
        let mut pass = Comparison { cause: ComparisonCause::Gap, repair: true, after: None, ..obsolete };
        while let Some(after) = self.compare_page(&row, &pass).await?.after {
            pass.after = Some(after);
        }
        self.report(|progress| progress.comparison = end).await?;
        self.propose(ConsumerChange::Compare { repair: false }).await
    }

    pub(super) async fn compare_page(
        &self,
        row: &ConsumerRow,
        pass: &Comparison,
    ) -> Result<ComparisonStep, WorkerError> {
        let (prefix, after) = (common_prefix(row), pass.after.as_deref());
        let mismatch = row.mismatch();
        if after.is_none() && mismatch.is_some_and(|it| it.is_foreign) {
            tokio::time::sleep(FOREIGN_WRITES_DELAY).await;
        }
        let (mut keys, remote_end) = self.list_remote(prefix, after).await;
        let (local, local_end) = self.list_local(prefix, after)?;
        let end = local_end.into_iter().chain(remote_end).min();
        keys.extend(local);
        keys.retain(|key| end.as_ref().is_none_or(|end| key <= end));
        let bucket = BucketRow::get(&self.deps.client.read_stale(), &self.id.0)?;
        let repair = match pass.cause {
            _ if !pass.repair => Repair::Nothing,
            _ if bucket.is_none() => Repair::Objects,
            // After a mismatch, only a repair that an administrator has asked for since may delete.
            cause if mismatch.is_some_and(|it| cause != ComparisonCause::Verify || pass.id.index <= it.index) => {
                Repair::Objects
            }
            // The target may be the source of the migration, so what others wrote there must stay.
            ComparisonCause::Verify if bucket.is_some_and(|bucket| bucket.migration.is_some()) => Repair::Gap,
            ComparisonCause::Verify => Repair::All,
            // A change of the rules replaces the comparison that a gap has started.
            ComparisonCause::Configured if row.last_gap.is_none() => Repair::Objects,
            ComparisonCause::Configured | ComparisonCause::Gap => Repair::Gap,
        };
        let cause = Cause::Comparison(Stamp::new(pass.started, pass.id), repair);
        // A key that Cairn cannot hold was not replicated from here.
        let tasks = keys.into_iter().filter_map(|key| ObjectKey::new(key).ok()).map(|key| async move {
            let finding = self.replicate(&key, cause).await?;
            Ok::<_, WorkerError>(finding.map(|(kind, repaired)| Difference {
                key: key.as_str().into(),
                kind,
                repaired,
            }))
        });
        let findings = futures::future::try_join_all(tasks).await?;
        let compared = findings.len() as u64;
        Ok(ComparisonStep { id: pass.id, after: end, compared, differences: findings.into_iter().flatten().collect() })
    }

    fn list_local(&self, prefix: &str, after: Option<&str>) -> Result<Page, WorkerError> {
        let start_after = after.map(|key| ListStart::Key(key.to_owned()));
        let request = ListRequest { bucket: self.id.0, prefix, delimiter: None, start_after, limit: PAGE_KEYS };
        let page = query::list(&self.deps.client.read_stale(), &request)?;
        let keys = page.entries.into_iter().map(|entry| match entry {
            ListEntry::Object { key, .. } => key.as_str().to_owned(),
            ListEntry::CommonPrefix(prefix) => prefix,
        });
        Ok((keys.collect(), page.next.map(|(ListStart::Key(key) | ListStart::CommonPrefix(key))| key)))
    }

    /// Waits until the target responds.
    async fn list_remote(&self, prefix: &str, after: Option<&str>) -> Page {
        let mut backoff = Backoff::new(self.deps.entropy.clone());
        loop {
            let permit = self.target.breaker.admit().await;
            match self.try_list_remote(prefix, after).await {
                Ok(page) => {
                    permit.succeeded();
                    self.reporter.clear_error();
                    return page;
                }
                Err(error) => {
                    permit.failed();
                    self.reporter.failed(format!("cannot list the replica: {error}"));
                    backoff.wait().await;
                }
            }
        }
    }

    /// Only keys after `after` count, so that the pass advances whatever the server returns.
    async fn try_list_remote(&self, prefix: &str, after: Option<&str>) -> Result<Page, S3Error> {
        let (_slot, mut token) = (self.slots(1).await, None);
        for _ in 0..EMPTY_PAGES_MAX {
            let (start_after, max_keys) = (after, Some(PAGE_KEYS));
            let query = ListQuery { prefix, delimiter: None, start_after, token: token.as_deref(), max_keys };
            let page = self.remote.list(query).await?;
            let keys = page.objects.into_iter().map(|object| object.key);
            let keys: BTreeSet<_> =
                keys.filter(|key| Some(key.as_str()) > after && ObjectKey::new(key).is_ok()).collect();
            if page.next.is_none() && keys.len() <= PAGE_KEYS {
                return Ok((keys, None));
            }
            if let Some(end) = keys.iter().take(PAGE_KEYS).next_back().cloned() {
                return Ok((keys, Some(end)));
            }
            token = page.next;
        }
        Err(S3Error::new(ErrorKind::Configuration, "the listing does not advance"))
    }
}

/// The longest prefix of all keys that the rules can select.
fn common_prefix(row: &ConsumerRow) -> &str {
    let Rules::Replication(rules) = &row.rules else { return "" };
    let common = rules.iter().map(|rule| rule.filter.prefix()).reduce(|one, other| {
        let shared = one.chars().zip(other.chars()).take_while(|(one, other)| one == other);
        &one[..shared.map(|(character, _)| character.len_utf8()).sum()]
    });
    common.unwrap_or_default()
}

//! Compares a bucket with its replica, page by page (`docs/design/replication.md`). A key counts as equal if its last change is known to be delivered
//! and its size and ETag agree in both listings. Every other key is examined individually, in its current state, so writes during
//! a comparison do no harm.

use std::collections::{BTreeMap, BTreeSet};

use cairn_core::{ObjectKey, VersionId};
use cairn_metadata::query::{self, ListEntry, ListRequest, ListStart};
use cairn_s3_client::{ErrorKind, ListQuery, Listed, S3Error};
use cairn_state_machine::operation::{ComparisonStep, ConsumerChange, PROGRESS_KEYS_MAX};
use cairn_state_machine::rows::consumer::{Comparison, ComparisonCause, ConsumerRow, Difference, Rules};
use cairn_state_machine::rows::object::ObjectRow;

use super::Worker;
use super::decide::Trigger;
use super::observe::Cause;
use crate::backoff::Backoff;
use crate::error::WorkerError;

/// The most keys per page, in the local and in the remote listing. S3 returns no more in one response.
const PAGE_KEYS: usize = 1000;

/// The most consecutive pages of a remote listing that may have no key.
const EMPTY_PAGES_MAX: usize = 10_000;

/// The time from the end of one comparison to the start of the next.
const DAY_MS: u64 = 86_400_000;

/// A page of a listing: its keys, and the last key that it covers (`None` if the listing has ended).
type Page<T> = (BTreeMap<String, T>, Option<String>);

impl Worker<'_> {
    /// Replaces the comparison in `row`, even if it is still running, if a rollback or a correction of the time has made it obsolete.
    pub(super) async fn replace_obsolete_comparison(&self, row: &ConsumerRow) -> Result<(), WorkerError> {
        let view = self.deps.client.read().await?;
        let is_needed = query::needs_comparison(&view, (self.id.0, &self.id.1), row)?;
        let was_rolled_back = query::predates_rollback(&view, row)?;
        drop(view);
        let Some(obsolete) = row.comparison.as_ref().filter(|_| is_needed) else { return Ok(()) };
        if !was_rolled_back {
            return self.propose(ConsumerChange::CompareLocks).await;
        }
        let end = Some(ComparisonStep { id: obsolete.id, after: None, compared: 0, differences: Vec::new() });
        self.report(|progress| {
            progress.comparison = end;
            progress.gap = true;
        })
        .await
    }

    /// Starts a comparison that only reports, if the last one ended a day ago. It is the only way to notice that other clients
    /// have changed the replica.
    pub(super) async fn start_daily_comparison(&self) -> Result<(), WorkerError> {
        let row = self.row(&self.deps.client.read().await?)?;
        let now = self.deps.client.estimated_time();
        // Use `abs_diff`, because the last comparison seems to be in the future after the clock has been set back.
        if row.comparison.as_ref().and_then(|pass| pass.finished).is_none_or(|it| it.0.abs_diff(now.0) < DAY_MS) {
            return Ok(());
        }
        self.propose(ConsumerChange::CompareListings { repair: false }).await?;
        // A rollback or a time correction just before the proposal needs a comparison that also sends objects. Check for that
        // with the row from before the proposal, because the new comparison in the current row would hide it.
        self.replace_obsolete_comparison(&row).await
    }

    /// Compares the next page of keys with the replica. Returns the steps to report, in order.
    pub(super) async fn compare_page(
        &self,
        row: &ConsumerRow,
        pass: &Comparison,
    ) -> Result<Vec<ComparisonStep>, WorkerError> {
        let (prefix, after) = (common_prefix(row), pass.after.as_deref());
        let trigger = match pass.cause {
            _ if !pass.repair => Trigger::Report,
            ComparisonCause::Verify => Trigger::Repair,
            ComparisonCause::Configured if row.last_gap.is_none() => Trigger::Fill,
            // If the feed has ever had a gap, treat a comparison for new rules as one for a gap, because it may have replaced
            // that one.
            ComparisonCause::Configured | ComparisonCause::Gap => Trigger::Gap,
        };
        if after.is_none() && trigger != Trigger::Repair {
            self.plan.clear();
        }
        let (remote, remote_end) = self.list_remote(prefix, after).await;
        let (local, local_end) = self.list_local(prefix, after)?;
        let end = local_end.into_iter().chain(remote_end).min();
        let mut keys: BTreeSet<_> = local.keys().chain(remote.keys()).cloned().collect();
        keys.retain(|key| end.as_ref().is_none_or(|end| key <= end));
        let equal = self.equal_in_listings(local, remote, pass.delivered_through).await;
        let cause = Cause { trigger, position: pass.id, time: pass.started };
        // Skip a key that is invalid in Cairn: it cannot have been replicated from here.
        let tasks = keys.difference(&equal).filter_map(|key| ObjectKey::new(key).ok()).map(|key| async move {
            let finding = self.replicate(&key, cause).await?;
            Ok::<_, WorkerError>(finding.map(|(kind, repaired)| Difference {
                key: key.as_str().into(),
                kind,
                repaired,
            }))
        });
        let findings = futures::future::try_join_all(tasks).await?;
        Ok(steps(pass.id, &keys, findings.into_iter().flatten().collect(), end))
    }

    /// The keys that the two listings show to be equal, so they need no request. Empty if `delivered_through` is `None`, as in a
    /// deep comparison, which examines every key.
    async fn equal_in_listings(
        &self,
        mut local: BTreeMap<String, ObjectRow>,
        remote: BTreeMap<String, Listed>,
        delivered_through: Option<VersionId>,
    ) -> BTreeSet<String> {
        local.retain(|_, row| delivered_through.is_some_and(|delivered| row.revision() <= delivered));
        if let Err(error) = self.deps.objects.keys().reveal_etags(local.values_mut().collect()).await {
            tracing::debug!(%error, "cannot decrypt an ETag; comparing each key of the page by itself");
            return BTreeSet::new();
        }
        local.retain(|key, row| {
            let both = row.object().zip(remote.get(key));
            both.is_some_and(|((ours, _), theirs)| ours.size == theirs.size && ours.etag.to_string() == theirs.etag)
        });
        local.into_keys().collect()
    }

    fn list_local(&self, prefix: &str, after: Option<&str>) -> Result<Page<ObjectRow>, WorkerError> {
        let start_after = after.map(|key| ListStart::Key(key.to_owned()));
        let request = ListRequest { bucket: self.id.0, prefix, delimiter: None, start_after, limit: PAGE_KEYS };
        let page = query::list(&self.deps.client.read_stale(), &request)?;
        let keys = page.entries.into_iter().filter_map(|entry| match entry {
            ListEntry::Object { key, row } => Some((key.as_str().to_owned(), row)),
            ListEntry::CommonPrefix(_) => None,
        });
        Ok((keys.collect(), page.next.map(|(ListStart::Key(key) | ListStart::CommonPrefix(key))| key)))
    }

    /// Lists the next page of the replica, retrying until the target responds.
    async fn list_remote(&self, prefix: &str, after: Option<&str>) -> Page<Listed> {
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

    /// Ignores keys that do not sort after `after`, so that the comparison advances even if the server returns them.
    async fn try_list_remote(&self, prefix: &str, after: Option<&str>) -> Result<Page<Listed>, S3Error> {
        let mut token = None;
        for _ in 0..EMPTY_PAGES_MAX {
            let (start_after, max_keys) = (after, Some(PAGE_KEYS));
            let query = ListQuery { prefix, delimiter: None, start_after, token: token.as_deref(), max_keys };
            let page = self.remote.list(query).await?;
            let keys = page.objects.into_iter().map(|object| (object.key.clone(), object));
            let keys: BTreeMap<_, _> =
                keys.filter(|(key, _)| Some(key.as_str()) > after && ObjectKey::new(key).is_ok()).collect();
            if page.next.is_none() && keys.len() <= PAGE_KEYS {
                return Ok((keys, None));
            }
            if let Some(end) = keys.keys().take(PAGE_KEYS).next_back().cloned() {
                return Ok((keys, Some(end)));
            }
            token = page.next;
        }
        Err(S3Error::new(ErrorKind::Configuration, "the listing does not advance"))
    }
}

/// Divides the result of a page into steps whose differences fit in one report. `differences` are in key order.
fn steps(
    id: VersionId,
    keys: &BTreeSet<String>,
    mut differences: Vec<Difference>,
    end: Option<String>,
) -> Vec<ComparisonStep> {
    let mut steps = Vec::new();
    let mut keys = keys.iter().peekable();
    while differences.len() > PROGRESS_KEYS_MAX {
        let last = differences[PROGRESS_KEYS_MAX - 1].key.clone();
        let compared = std::iter::from_fn(|| keys.next_if(|key| **key <= last)).count() as u64;
        let differences = differences.drain(..PROGRESS_KEYS_MAX).collect();
        steps.push(ComparisonStep { id, after: Some(last), compared, differences });
    }
    steps.push(ComparisonStep { id, after: end, compared: keys.count() as u64, differences });
    steps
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

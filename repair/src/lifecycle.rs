//! Applies the expirations in the lifecycle rules of buckets. [`transition`] applies the transitions.
//!
//! ```text
//! daily, and when the rules change:
//! page through a bucket's versions and uploads -> expired by the quorum-confirmed time -> DeleteObject, AbortUpload
//! ```
//!
//! Expiry is decided on slightly stale rows, so each deletion names an exact version or has conditions on the current
//! one. It is rejected if the object has changed in the meantime or is locked. No progress is persisted: the next
//! leader walks the bucket again. Accounts take turns page by page, and each has its buckets walked one after the other.

pub(crate) mod transition;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{BucketId, Clock, LogIndex, ObjectKey, VersionId, WallTime};
use cairn_metadata::Client;
use cairn_metadata::query::{
    self, UploadsEntry, UploadsRequest, UploadsStart, VersionEntry, VersionRequest, VersionStart,
};
use cairn_state_machine::operation::{Conditions, EtagCondition, VersionChoice};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::clock::{ClockRow, StoredDate};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow};
use cairn_state_machine::rows::lifecycle::{
    Day, FilterInput, LifecycleRule, LifecycleVersion, current_expiration, noncurrent_expiration, upload_expiration,
};
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio_util::sync::CancellationToken;

use crate::error::RepairError;
use crate::lease;
use crate::recovery::is_recovering;
use crate::round_robin::RoundRobin;

/// Number of entries examined, and deleted, at a time. Other requests wait while a log entry is applied.
const PAGE: usize = 250;

/// The pause after a page, as a multiple of its duration, to give clients priority.
const BACKOFF_FACTOR: u32 = 1;

#[derive(Debug, Clone)]
pub(crate) struct LifecycleWorker {
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    /// The length of a day in the rules.
    pub(crate) day: Day,
    pub(crate) interval: Duration,
    pub(crate) stop: CancellationToken,
}

/// The latest walk over a bucket. One that takes longer than a day is completed before the next begins.
#[derive(Debug)]
struct Walk {
    day: u64,
    rules: Vec<LifecycleRule>,
    cursor: BucketCursor,
    deleted: usize,
}

impl LifecycleWorker {
    pub(crate) async fn run(self) {
        let mut walks = BTreeMap::new();
        let mut queue = RoundRobin::new();
        let mut has_more = false;
        while self.sleep(if has_more { Duration::ZERO } else { self.interval }).await {
            has_more = self.pass(&mut walks, &mut queue).await.unwrap_or_else(|error| {
                tracing::warn!(error = &error as &dyn std::error::Error, "cannot apply lifecycle rules; retrying");
                false
            });
        }
    }

    async fn sleep(&self, duration: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            () = tokio::time::sleep(duration) => true,
        }
    }

    /// Reads the rules, and applies them for up to one interval. Returns whether work is left.
    async fn pass(
        &self,
        walks: &mut BTreeMap<BucketId, Walk>,
        queue: &mut RoundRobin<BucketId>,
    ) -> Result<bool, RepairError> {
        // During a recovery, the operator must first be able to repeat the changes to rules and locks that were lost.
        if !lease::is_held(&self.client)? || is_recovering(&self.client)? {
            // Start from scratch if this daemon becomes the leader again.
            walks.clear();
            return Ok(false);
        }
        let now = self.client.confirmed_time();
        let day = self.day.number(now);
        let all = rules_by_bucket(&self.client.read_stale())?;
        walks.retain(|bucket, walk| all.get(bucket) == Some(&walk.rules) && (!walk.cursor.ended || walk.day == day));
        for (bucket, rules) in all {
            walks.entry(bucket).or_insert(Walk { day, rules, cursor: BucketCursor::new(bucket), deleted: 0 });
        }
        let unfinished = walks.iter().filter(|(_, walk)| !walk.cursor.ended).map(|(bucket, _)| *bucket).collect();
        queue.refresh(&self.client.read_stale(), unfinished, |bucket| Some(*bucket))?;
        let pass_started = self.clock.elapsed();
        while let Some((account, bucket)) = queue.pop() {
            let started = self.clock.elapsed();
            let walk = walks.get_mut(&bucket).expect("each queued bucket has a walk");
            match self.process_page(walk, now).await {
                Ok(()) if !walk.cursor.ended => queue.push_front(account, bucket),
                Ok(()) if walk.deleted > 0 => tracing::info!(%bucket, gone = walk.deleted, "applied lifecycle rules"),
                Ok(()) => {}
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(%bucket, error, "cannot apply the lifecycle rules of a bucket; retrying");
                    // The cursor has passed the page, so the next pass starts this walk again.
                    walks.remove(&bucket);
                }
            }
            if !self.sleep(self.clock.elapsed().since(started) * BACKOFF_FACTOR).await
                || !lease::is_held(&self.client)?
                || self.clock.elapsed().since(pass_started) >= self.interval
            {
                break;
            }
        }
        Ok(!queue.is_empty())
    }

    async fn process_page(&self, walk: &mut Walk, now: WallTime) -> Result<(), RepairError> {
        let view = self.client.read().await?;
        // The date may have been set back since the pass began.
        let now = now.min(self.client.confirmed_time());
        let clock = ClockRow::read(&view)?;
        let operations =
            walk.cursor.page(&view, ExpiryPolicy { rules: &walk.rules, day: self.day, now, clock: &clock })?;
        drop(view);
        if !operations.is_empty() {
            let outcomes = self.client.propose(operations).await?;
            walk.deleted += outcomes.iter().filter(|outcome| !matches!(outcome, Outcome::Rejected(_))).count();
        }
        Ok(())
    }
}

fn rules_by_bucket(rows: &impl RowSource) -> Result<BTreeMap<BucketId, Vec<LifecycleRule>>, RowError> {
    let mut found = BTreeMap::new();
    BucketConfigRow::scan(rows, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Lifecycle(rules) = row.config {
            found.insert(bucket, rules);
        }
        ControlFlow::Continue(())
    })?;
    // During a migration, a delete marker may only seem to be the last version of its key.
    MigrationRow::scan(rows, &[Table::Migration as u8], |bucket, migration| {
        if migration.state.is_open() {
            found.remove(&bucket);
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

#[derive(Debug, Clone, Copy)]
struct ExpiryPolicy<'r> {
    rules: &'r [LifecycleRule],
    day: Day,
    now: WallTime,
    clock: &'r ClockRow,
}

impl ExpiryPolicy<'_> {
    /// The longest prefix common to all enabled rules.
    fn prefix(&self) -> &str {
        let mut prefixes = self.rules.iter().filter(|rule| rule.enabled).map(|rule| rule.filter.prefix());
        let first = prefixes.next().unwrap_or_default();
        prefixes.fold(first, |common, other| {
            let pairs = common.char_indices().zip(other.chars());
            let same = pairs.take_while(|((_, one), other)| one == other).last();
            same.map_or("", |((at, char), _)| &common[..at + char.len_utf8()])
        })
    }
}

/// The previous version visited. The next version of the same key became noncurrent when this one was created.
#[derive(Debug, Clone)]
struct PreviousVersion {
    key: ObjectKey,
    modified: StoredDate,
    index: LogIndex,
    /// Number of noncurrent versions of the key visited so far.
    older: u32,
}

/// A cursor over a bucket: first all versions, then all uploads.
#[derive(Debug)]
struct BucketCursor {
    bucket: BucketId,
    versions: Option<VersionStart>,
    previous: Option<PreviousVersion>,
    /// The last current version that was visited.
    current: Option<VersionId>,
    uploads: Option<UploadsStart>,
    versions_ended: bool,
    ended: bool,
}

impl BucketCursor {
    fn new(bucket: BucketId) -> Self {
        Self {
            bucket,
            versions: None,
            previous: None,
            current: None,
            uploads: None,
            versions_ended: false,
            ended: false,
        }
    }

    fn page(&mut self, rows: &impl RowSource, policy: ExpiryPolicy<'_>) -> Result<Vec<Operation>, RowError> {
        let Some(bucket) = BucketRow::get(rows, &self.bucket)?.filter(|_| policy.rules.iter().any(|rule| rule.enabled))
        else {
            self.ended = true;
            return Ok(Vec::new());
        };
        if self.versions_ended {
            self.uploads_page(rows, policy)
        } else {
            self.versions_page(rows, policy, bucket.versioning)
        }
    }

    fn versions_page(
        &mut self,
        rows: &impl RowSource,
        policy: ExpiryPolicy<'_>,
        versioning: Versioning,
    ) -> Result<Vec<Operation>, RowError> {
        let (bucket, start_after) = (self.bucket, self.versions.take());
        let request = VersionRequest { bucket, prefix: policy.prefix(), delimiter: None, start_after, limit: PAGE };
        let page = query::list_versions(rows, &request)?;
        if let Some(VersionEntry::Version { key, row, latest: false }) = page.entries.first() {
            self.recount(rows, policy.rules, key, row.version)?;
        }
        let mut operations = Vec::new();
        for entry in page.entries {
            let VersionEntry::Version { key, row, latest } = entry else { continue };
            let expiry = if latest {
                self.current = Some(row.version);
                self.expire_current(rows, policy, versioning, &key, &row)?
            } else {
                self.is_noncurrent_expired(policy, &key, &row)
                    .then_some((VersionChoice::Exactly(row.version), Conditions::default()))
            };
            let older = match &self.previous {
                Some(previous) if !latest && previous.key == key => previous.older + 1,
                _ => 0,
            };
            self.previous =
                Some(PreviousVersion { key: key.clone(), modified: row.modified, index: row.version.index, older });
            if let Some((version, conditions)) = expiry {
                operations.push(Operation::DeleteObject { bucket, key, version, conditions, bypass: None });
            }
        }
        self.versions_ended = page.next.is_none();
        self.versions = page.next;
        Ok(operations)
    }

    /// Corrects what the cursor remembers when a page begins within a key, at `next`. Clients may have deleted its newer versions
    /// while other accounts had their turns.
    fn recount(
        &mut self,
        rows: &impl RowSource,
        rules: &[LifecycleRule],
        key: &ObjectKey,
        next: VersionId,
    ) -> Result<(), RowError> {
        // The remembered count is an upper bound, so a rule that keeps a page more than that deletes nothing from this page.
        let reachable = self.previous.as_ref().map_or(0, |previous| previous.older).saturating_add(PAGE as u32);
        let kept = rules.iter().filter_map(|rule| rule.noncurrent.as_ref()?.newer_versions);
        let kept_max = kept.filter(|kept| *kept <= reachable).max().unwrap_or(0);
        let mut request = VersionRequest {
            bucket: self.bucket,
            prefix: key.as_str(),
            delimiter: None,
            start_after: None,
            limit: PAGE,
        };
        let mut remaining = 0u32;
        'count: loop {
            let page = query::list_versions(rows, &request)?;
            for entry in page.entries {
                let VersionEntry::Version { key: listed, row, .. } = entry else { continue };
                if listed != *key || row.version <= next {
                    break 'count;
                }
                remaining += u32::from(Some(row.version) <= self.current);
            }
            // Each rule decides the same with the remembered count as with the exact one.
            if remaining > kept_max {
                return Ok(());
            }
            let Some(start) = page.next else { break };
            request.start_after = Some(start);
        }
        // If none of the visited versions remains, `next` may have been current since.
        self.previous = self
            .previous
            .take()
            .filter(|_| remaining > 0)
            .map(|previous| PreviousVersion { older: remaining - 1, ..previous });
        Ok(())
    }

    /// If the current version of a key has expired, returns how to delete it.
    fn expire_current(
        &self,
        rows: &impl RowSource,
        policy: ExpiryPolicy<'_>,
        versioning: Versioning,
        key: &ObjectKey,
        row: &ObjectRow,
    ) -> Result<Option<(VersionChoice, Conditions)>, RowError> {
        if current_expiration(policy.rules, policy.day, key.as_str(), version_info(row, row.period_start(policy.clock)))
            .is_none_or(|(time, _)| time > policy.now)
        {
            return Ok(None);
        }
        let exactly = (VersionChoice::Exactly(row.version), Conditions::default());
        Ok(match row.object() {
            None => is_only_version(rows, self.bucket, key, row.version)?.then_some(exactly),
            Some(_) if versioning == Versioning::Off => Some(exactly),
            // In a versioned bucket this adds a delete marker, provided that the version is still current.
            Some((attributes, _)) => {
                let conditions = Conditions {
                    if_match: Some(EtagCondition::OneOf(vec![attributes.etag])),
                    size: Some(attributes.size),
                    modified: Some(row.modified.displayed()),
                    ..Conditions::default()
                };
                Some((VersionChoice::Newest, conditions))
            }
        })
    }

    fn is_noncurrent_expired(&self, policy: ExpiryPolicy<'_>, key: &ObjectKey, row: &ObjectRow) -> bool {
        // The successor was just visited, unless it has been deleted since. In that case the next walk decides.
        let Some(previous) = self.previous.as_ref().filter(|previous| previous.key == *key) else { return false };
        let expiry = noncurrent_expiration(
            policy.rules,
            policy.day,
            key.as_str(),
            version_info(row, policy.clock.period_start(previous.modified, previous.index)),
            previous.older,
        );
        expiry.is_some_and(|time| time <= policy.now)
    }

    fn uploads_page(&mut self, rows: &impl RowSource, policy: ExpiryPolicy<'_>) -> Result<Vec<Operation>, RowError> {
        let (bucket, start_after) = (self.bucket, self.uploads.take());
        let request = UploadsRequest { bucket, prefix: policy.prefix(), delimiter: None, start_after, limit: PAGE };
        let page = query::list_uploads(rows, &request)?;
        let mut operations = Vec::new();
        for entry in page.entries {
            let UploadsEntry::Upload { key, upload, row } = entry else { continue };
            let expiry = upload_expiration(
                policy.rules,
                policy.day,
                key.as_str(),
                policy.clock.period_start(row.initiated, upload.0.index),
            );
            if expiry.is_some_and(|(time, _)| time <= policy.now) {
                operations.push(Operation::AbortUpload { bucket, key, upload });
            }
        }
        self.ended = page.next.is_none();
        self.uploads = page.next;
        Ok(operations)
    }
}

fn version_info(row: &ObjectRow, since: WallTime) -> LifecycleVersion<'_> {
    LifecycleVersion { object: row.object().map(|(attributes, _)| FilterInput::from(attributes)), since }
}

fn is_only_version(
    rows: &impl RowSource,
    bucket: BucketId,
    key: &ObjectKey,
    version: VersionId,
) -> Result<bool, RowError> {
    let start_after = Some(VersionStart::Version { key: key.as_str().to_owned(), version });
    let request = VersionRequest { bucket, prefix: key.as_str(), delimiter: None, start_after, limit: 1 };
    let next = query::list_versions(rows, &request)?.entries.into_iter().next();
    Ok(!matches!(next, Some(VersionEntry::Version { key: next, .. }) if next == *key))
}

#[cfg(test)]
mod tests {
    use cairn_state_machine::MapRows;
    use cairn_state_machine::rows::lifecycle::{LifecycleFilter, NoncurrentExpiration};
    use cairn_state_machine::rows::object::{OlderVersionRow, VersionKind};

    use super::*;

    const BUCKET: BucketId = BucketId(1 << 16);

    /// The versions of one key, at these ascending log indexes.
    fn versions(indexes: &[u64]) -> MapRows {
        let key = ObjectKey::new("key").unwrap();
        let encode = |index: &u64| {
            let version = VersionId { index: LogIndex(*index), ordinal: 0 };
            let row = ObjectRow {
                version,
                null: false,
                modified: WallTime(1).into(),
                kind: VersionKind::DeleteMarker,
                older_null: None,
                writer: None,
                since: None,
                origin: None,
            };
            if Some(index) == indexes.last() {
                (ObjectRow::key(&(BUCKET, key.clone())), row.encode())
            } else {
                (OlderVersionRow::key(&(BUCKET, key.clone(), version)), OlderVersionRow(row).encode())
            }
        };
        MapRows(indexes.iter().map(encode).collect())
    }

    fn rule_that_keeps(newer_versions: u32) -> LifecycleRule {
        LifecycleRule {
            id: String::new(),
            enabled: true,
            filter: LifecycleFilter::default(),
            expiration: None,
            noncurrent: Some(NoncurrentExpiration { days: Some(1), newer_versions: Some(newer_versions) }),
            abort_uploads_days: None,
            transitions: None,
        }
    }

    #[test]
    fn rule_that_keeps_more_than_a_page_uses_the_present_count() {
        let rules = [rule_that_keeps(2 * PAGE as u32)];
        let policy =
            ExpiryPolicy { rules: &rules, day: Day::default(), now: WallTime(1 << 40), clock: &ClockRow::default() };
        let newest = 2 * PAGE as u64 + 11;
        for (deleted, expired) in [(0, 10), (4, 6), (100, 0)] {
            let mut cursor = BucketCursor::new(BUCKET);
            let mut page = |newest: u64| {
                let rows = versions(&(1..=newest).collect::<Vec<_>>());
                cursor.versions_page(&rows, policy, Versioning::Enabled).unwrap().len()
            };
            assert_eq!([page(newest), page(newest), page(newest - deleted)], [0, 0, expired], "{deleted}");
        }
    }

    #[test]
    fn versions_deleted_between_pages_do_not_count_as_kept() {
        let rules = [rule_that_keeps(2)];
        let policy =
            ExpiryPolicy { rules: &rules, day: Day::default(), now: WallTime(1 << 40), clock: &ClockRow::default() };
        let newest = PAGE as u64 + 3;
        for (newer, expired) in
            [(vec![newest - 2, newest - 1, newest], 3), (vec![newest], 1), (vec![], 0), (vec![newest + 1], 0)]
        {
            let mut cursor = BucketCursor::new(BUCKET);
            let mut page =
                |indexes: Vec<u64>| cursor.versions_page(&versions(&indexes), policy, Versioning::Enabled).unwrap();
            assert_eq!(page((1..=newest).collect()).len(), PAGE - 3);
            assert_eq!(page([&[1, 2, 3], &newer[..]].concat()).len(), expired, "{newer:?}");
        }
    }

    #[test]
    fn walk_is_limited_to_common_rule_prefix() {
        let rule = |enabled, prefix: Option<&str>| LifecycleRule {
            id: String::new(),
            enabled,
            filter: LifecycleFilter { prefix: prefix.map(str::to_owned), ..LifecycleFilter::default() },
            expiration: None,
            noncurrent: None,
            abort_uploads_days: None,
            transitions: None,
        };
        for (rules, prefix) in [
            (vec![rule(true, Some("logs/a")), rule(true, Some("logs/b")), rule(false, None)], "logs/"),
            (vec![rule(true, Some("ä1")), rule(true, Some("ä"))], "ä"),
            (vec![rule(true, Some("a")), rule(true, Some("b"))], ""),
            (vec![rule(true, Some("a")), rule(true, None)], ""),
            (vec![], ""),
        ] {
            let policy =
                ExpiryPolicy { rules: &rules, day: Day::default(), now: WallTime(0), clock: &ClockRow::default() };
            assert_eq!(policy.prefix(), prefix);
        }
    }
}

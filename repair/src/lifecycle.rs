//! Applies the lifecycle rules of buckets.
//!
//! ```text
//! daily, and when the rules change:
//! page through a bucket's versions and uploads -> expired by the quorum-confirmed time -> DeleteObject, AbortUpload
//! ```
//!
//! Expiry is decided on slightly stale rows, so each deletion names an exact version or has conditions on the current
//! one. It is rejected if the object has changed in the meantime or is locked. No progress is persisted: the next
//! leader walks the bucket again.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use cairn_core::{BucketId, Clock, ObjectKey, VersionId, WallTime};
use cairn_metadata::Client;
use cairn_metadata::query::{
    self, UploadsEntry, UploadsRequest, UploadsStart, VersionEntry, VersionRequest, VersionStart,
};
use cairn_state_machine::operation::{Conditions, EtagCondition, VersionChoice};
use cairn_state_machine::row::Table;
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow};
use cairn_state_machine::rows::lifecycle::{Day, LifecycleRule, Looks, Seen, newest_goes, older_goes, upload_goes};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::{Operation, Outcome, Row, RowError, RowSource};
use tokio_util::sync::CancellationToken;

use crate::error::RepairError;
use crate::lease;

/// Number of entries examined, and deleted, at a time. Other requests wait while a log entry is applied.
const PAGE: usize = 250;

/// The pause after a page, as a multiple of its duration, to give clients priority.
const REST_FACTOR: u32 = 1;

/// The lifecycle task.
#[derive(Debug)]
pub(crate) struct Lifecycles {
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    /// The length of a day in the rules.
    pub(crate) day: Day,
    /// Interval between checks for work.
    pub(crate) interval: Duration,
    pub(crate) stop: CancellationToken,
}

/// The day and rules for which a bucket was last processed.
#[derive(Debug, PartialEq, Eq)]
struct Walked {
    day: u64,
    rules: Vec<LifecycleRule>,
}

impl Lifecycles {
    /// Runs until the daemon stops.
    pub(crate) async fn run(self) {
        let mut walked = BTreeMap::new();
        while self.rest(self.interval).await {
            if let Err(error) = self.pass(&mut walked).await {
                tracing::warn!(error = &error as &dyn std::error::Error, "cannot apply lifecycle rules; retrying");
            }
        }
    }

    async fn rest(&self, long: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            () = tokio::time::sleep(long) => true,
        }
    }

    async fn pass(&self, walked: &mut BTreeMap<BucketId, Walked>) -> Result<(), RepairError> {
        if !lease::holds(&self.client)? {
            // Start from scratch if this daemon becomes the leader again.
            walked.clear();
            return Ok(());
        }
        let now = self.client.sure_time();
        let rules = configured(&self.client.read_stale())?;
        walked.retain(|bucket, _| rules.contains_key(bucket));
        for (bucket, rules) in rules {
            let wanted = Walked { day: self.day.number(now), rules };
            if walked.get(&bucket) == Some(&wanted) {
                continue;
            }
            if !self.bucket(bucket, Due { rules: &wanted.rules, day: self.day, now }).await? {
                return Ok(());
            }
            walked.insert(bucket, wanted);
        }
        Ok(())
    }

    /// Processes one bucket. Returns whether it reached the end.
    async fn bucket(&self, bucket: BucketId, due: Due<'_>) -> Result<bool, RepairError> {
        let (mut walk, mut gone) = (Walk::new(bucket), 0);
        while !walk.ended {
            let began = self.clock.elapsed();
            let view = self.client.read().await?;
            let operations = walk.page(&view, due)?;
            drop(view);
            if !operations.is_empty() {
                let outcomes = self.client.propose(operations).await?;
                gone += outcomes.iter().filter(|outcome| !matches!(outcome, Outcome::Refused(_))).count();
            }
            if !self.rest(self.clock.elapsed().since(began) * REST_FACTOR).await || !lease::holds(&self.client)? {
                return Ok(false);
            }
        }
        if gone > 0 {
            tracing::info!(%bucket, gone, "applied lifecycle rules");
        }
        Ok(true)
    }
}

/// The lifecycle rules of every bucket that has any.
fn configured(rows: &impl RowSource) -> Result<BTreeMap<BucketId, Vec<LifecycleRule>>, RowError> {
    let mut found = BTreeMap::new();
    BucketConfigRow::scan(rows, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Lifecycle(rules) = row.config {
            found.insert(bucket, rules);
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// The inputs that determine what has expired.
#[derive(Debug, Clone, Copy)]
struct Due<'r> {
    rules: &'r [LifecycleRule],
    day: Day,
    now: WallTime,
}

impl Due<'_> {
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
struct Before {
    key: ObjectKey,
    modified: WallTime,
    /// Number of noncurrent versions of the key visited so far.
    older: u32,
}

/// A cursor over a bucket: first all versions, then all uploads.
#[derive(Debug)]
struct Walk {
    bucket: BucketId,
    versions: Option<VersionStart>,
    before: Option<Before>,
    uploads: Option<UploadsStart>,
    versions_ended: bool,
    ended: bool,
}

impl Walk {
    fn new(bucket: BucketId) -> Self {
        Self { bucket, versions: None, before: None, uploads: None, versions_ended: false, ended: false }
    }

    /// Returns the operations for the expired entries of the next page.
    fn page(&mut self, rows: &impl RowSource, due: Due<'_>) -> Result<Vec<Operation>, RowError> {
        let Some(bucket) = BucketRow::get(rows, &self.bucket)?.filter(|_| due.rules.iter().any(|rule| rule.enabled))
        else {
            self.ended = true;
            return Ok(Vec::new());
        };
        if self.versions_ended {
            self.uploads_page(rows, due)
        } else {
            self.versions_page(rows, due, bucket.versioning)
        }
    }

    fn versions_page(
        &mut self,
        rows: &impl RowSource,
        due: Due<'_>,
        versioning: Versioning,
    ) -> Result<Vec<Operation>, RowError> {
        let (bucket, start_after) = (self.bucket, self.versions.take());
        let request = VersionRequest { bucket, prefix: due.prefix(), delimiter: None, start_after, limit: PAGE };
        let page = query::list_versions(rows, &request)?;
        let mut operations = Vec::new();
        for entry in page.entries {
            let VersionEntry::Version { key, row, latest } = entry else { continue };
            let goes = if latest {
                self.newest(rows, due, versioning, &key, &row)?
            } else {
                self.older(due, &key, &row).then_some((VersionChoice::Exactly(row.version), Conditions::default()))
            };
            let older = match &self.before {
                Some(before) if !latest && before.key == key => before.older + 1,
                _ => 0,
            };
            self.before = Some(Before { key: key.clone(), modified: row.modified, older });
            if let Some((version, conditions)) = goes {
                operations.push(Operation::DeleteObject { bucket, key, version, conditions, bypass: None });
            }
        }
        self.versions_ended = page.next.is_none();
        self.versions = page.next;
        Ok(operations)
    }

    /// If the current version of a key has expired, returns how to delete it.
    fn newest(
        &self,
        rows: &impl RowSource,
        due: Due<'_>,
        versioning: Versioning,
        key: &ObjectKey,
        row: &ObjectRow,
    ) -> Result<Option<(VersionChoice, Conditions)>, RowError> {
        if newest_goes(due.rules, due.day, key.as_str(), seen(row, row.modified)).is_none_or(|(time, _)| time > due.now)
        {
            return Ok(None);
        }
        let exactly = (VersionChoice::Exactly(row.version), Conditions::default());
        Ok(match row.object() {
            None => is_alone(rows, self.bucket, key, row.version)?.then_some(exactly),
            Some(_) if versioning == Versioning::Off => Some(exactly),
            // In a versioned bucket this adds a delete marker, provided that the version is still current.
            Some((attributes, _)) => {
                let conditions = Conditions {
                    if_match: Some(EtagCondition::OneOf(vec![attributes.etag])),
                    size: Some(attributes.size),
                    modified: Some(row.modified),
                    ..Conditions::default()
                };
                Some((VersionChoice::Newest, conditions))
            }
        })
    }

    fn older(&self, due: Due<'_>, key: &ObjectKey, row: &ObjectRow) -> bool {
        // The successor was just visited, unless it has been deleted since. In that case the next walk decides.
        let Some(before) = self.before.as_ref().filter(|before| before.key == *key) else { return false };
        let goes = older_goes(due.rules, due.day, key.as_str(), seen(row, before.modified), before.older);
        goes.is_some_and(|time| time <= due.now)
    }

    fn uploads_page(&mut self, rows: &impl RowSource, due: Due<'_>) -> Result<Vec<Operation>, RowError> {
        let (bucket, start_after) = (self.bucket, self.uploads.take());
        let request = UploadsRequest { bucket, prefix: due.prefix(), delimiter: None, start_after, limit: PAGE };
        let page = query::list_uploads(rows, &request)?;
        let mut operations = Vec::new();
        for entry in page.entries {
            let UploadsEntry::Upload { key, upload, row } = entry else { continue };
            let goes = upload_goes(due.rules, due.day, key.as_str(), row.initiated);
            if goes.is_some_and(|(time, _)| time <= due.now) {
                operations.push(Operation::AbortUpload { bucket, key, upload });
            }
        }
        self.ended = page.next.is_none();
        self.uploads = page.next;
        Ok(operations)
    }
}

fn seen(row: &ObjectRow, since: WallTime) -> Seen<'_> {
    Seen { object: row.object().map(|(attributes, _)| Looks::from(attributes)), since }
}

/// Whether the current `version` is the key's only version.
fn is_alone(rows: &impl RowSource, bucket: BucketId, key: &ObjectKey, version: VersionId) -> Result<bool, RowError> {
    let start_after = Some(VersionStart::Version { key: key.as_str().to_owned(), version });
    let request = VersionRequest { bucket, prefix: key.as_str(), delimiter: None, start_after, limit: 1 };
    let next = query::list_versions(rows, &request)?.entries.into_iter().next();
    Ok(!matches!(next, Some(VersionEntry::Version { key: next, .. }) if next == *key))
}

#[cfg(test)]
mod tests {
    use cairn_state_machine::rows::lifecycle::LifecycleFilter;

    use super::*;

    #[test]
    fn walk_is_limited_to_common_rule_prefix() {
        let rule = |enabled, prefix: Option<&str>| LifecycleRule {
            id: String::new(),
            enabled,
            filter: LifecycleFilter { prefix: prefix.map(str::to_owned), ..LifecycleFilter::default() },
            expiration: None,
            noncurrent: None,
            abort_uploads_days: None,
        };
        for (rules, prefix) in [
            (vec![rule(true, Some("logs/a")), rule(true, Some("logs/b")), rule(false, None)], "logs/"),
            (vec![rule(true, Some("ä1")), rule(true, Some("ä"))], "ä"),
            (vec![rule(true, Some("a")), rule(true, Some("b"))], ""),
            (vec![rule(true, Some("a")), rule(true, None)], ""),
            (vec![], ""),
        ] {
            let due = Due { rules: &rules, day: Day::default(), now: WallTime(0) };
            assert_eq!(due.prefix(), prefix);
        }
    }
}

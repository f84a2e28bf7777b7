//! What goes by itself: the lifecycle rules of buckets, carried out.
//!
//! ```text
//! each day, and when rules have changed:
//! versions and uploads of a bucket, in pages -> what is due by the sure time -> DeleteObject, AbortUpload
//! ```
//!
//! What is due is decided by rows that are a moment old, so each deletion names what it means: a version, or what the newest one
//! must be. Whatever somebody has changed meanwhile is refused, and so is what a lock keeps. A daemon that ends in the midst of
//! it leaves nothing to be remembered: the next one walks again.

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

/// How many entries are looked at at a time, and go at once: other requests wait while one entry of the log is applied.
const PAGE: usize = 250;

/// How many times as long as a page took it rests behind it: readers and writers come first.
const REST_FACTOR: u32 = 1;

/// The task.
#[derive(Debug)]
pub(crate) struct Lifecycles {
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    /// How long the days of rules are.
    pub(crate) day: Day,
    /// How long between two looks whether there is something to do.
    pub(crate) interval: Duration,
    pub(crate) stop: CancellationToken,
}

/// What a bucket was last walked through for.
#[derive(Debug, PartialEq, Eq)]
struct Walked {
    day: u64,
    rules: Vec<LifecycleRule>,
}

impl Lifecycles {
    /// Looks now and then, until told to stop.
    pub(crate) async fn run(self) {
        let mut walked = BTreeMap::new();
        while self.rest(self.interval).await {
            if let Err(error) = self.pass(&mut walked).await {
                tracing::warn!(error = &error as &dyn std::error::Error, "what is due to go stays for the moment");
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
            // Whoever leads next begins anew.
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

    /// One walk over a bucket; whether it came to its end.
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
            tracing::info!(%bucket, gone, "went by the bucket's lifecycle");
        }
        Ok(true)
    }
}

/// The rules of all buckets that have some.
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

/// By what it is decided what goes.
#[derive(Debug, Clone, Copy)]
struct Due<'r> {
    rules: &'r [LifecycleRule],
    day: Day,
    now: WallTime,
}

impl Due<'_> {
    /// What the keys of everything that can be due begin with.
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

/// The version that was looked at last: the age of the next one of its key is counted from when it came.
#[derive(Debug, Clone)]
struct Before {
    key: ObjectKey,
    modified: WallTime,
    /// How many older versions of the key were seen.
    older: u32,
}

/// Where a walk over a bucket stands: first all versions, then all uploads.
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

    /// What is due of the next page.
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

    /// How the newest version of a key is to be deleted, if it is due.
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
            // Where versions are kept it stays as an older one behind a marker, if it is still the newest.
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
        // The walk has seen the version that took its place, unless that went meanwhile: then the next walk judges.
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

/// Whether a key has no other version than this, its newest.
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
    fn only_keys_that_a_rule_can_mean_are_looked_at() {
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

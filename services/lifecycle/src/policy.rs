//! Finds the buckets whose lifecycle rules are due, and reads the rules and the time for each page of a bucket's walk.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_core::{BucketId, WallTime};
use cairn_metadata::{View, query};
use cairn_metadata_jobs::Due;
use cairn_repair::{RepairError, RewriteContext};
use cairn_state_machine::rows::bucket::{BucketRow, Versioning};
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::lifecycle::{Day, LifecycleRule};
use cairn_state_machine::rows::migration::MigrationRow;
use cairn_state_machine::{Row, RowError, Table};

/// Selects the rules that a walk applies.
pub(crate) type RuleFilter = fn(&LifecycleRule) -> bool;

/// The buckets with an enabled rule that `applies`. A walk that takes longer than a day is completed before the next begins.
pub(crate) fn due(context: &RewriteContext, applies: RuleFilter) -> Result<BTreeMap<BucketId, Due>, RowError> {
    let client = &context.stripes.client;
    let period = Some(context.config.lifecycle_day.number(client.confirmed_time()));
    let rows = client.read_stale();
    let mut found = BTreeMap::new();
    BucketConfigRow::scan(&rows, &[Table::BucketConfig as u8], |(bucket, _), row| {
        if let BucketConfig::Lifecycle(rules) = &row.config
            && rules.iter().any(|rule| rule.enabled && applies(rule))
        {
            let digest = *blake3::hash(&row.encode()).as_bytes().first_chunk().expect("a hash has 32 bytes");
            found.insert(bucket, Due { settings: u64::from_le_bytes(digest), period });
        }
        ControlFlow::Continue(())
    })?;
    // Skip buckets that are being migrated. A delete marker there may seem to be the only version of its key just because the
    // older versions have not been imported yet.
    for (bucket, migration) in MigrationRow::all(&rows)? {
        if migration.state.is_open() {
            found.remove(&bucket);
        }
    }
    // If the lifecycle day is shortened, keep the server active. Days are measured by the log's time, and an idle server writes
    // only one log entry per hour.
    if !found.is_empty() && context.config.lifecycle_day != Day::default() {
        client.idle().record_activity();
    }
    Ok(found)
}

#[derive(Debug)]
pub struct Policy {
    pub bucket: BucketId,
    pub versioning: Versioning,
    pub has_object_lock: bool,
    pub has_catalog: bool,
    pub rules: Vec<LifecycleRule>,
    pub day: Day,
    /// The quorum-confirmed time.
    pub now: WallTime,
    pub clock: ClockRow,
}

impl Policy {
    /// Opens the view for a page, and reads the rules in it. `None` if they no longer apply.
    pub(crate) async fn open(context: &RewriteContext, bucket: BucketId) -> Result<Option<(View, Self)>, RepairError> {
        let client = &context.stripes.client;
        // Use the earlier of two readings, because the time may step either way while the view is opened.
        let before = client.confirmed_time();
        let view = client.read().await?;
        let now = client.confirmed_time().min(before);
        let config = BucketConfigRow::get(&view, &(bucket, ConfigKind::Lifecycle))?.map(|row| row.config);
        let Some(BucketConfig::Lifecycle(rules)) = config else { return Ok(None) };
        let Some(row) = BucketRow::get(&view, &bucket)? else { return Ok(None) };
        if MigrationRow::get(&view, &bucket)?.is_some_and(|migration| migration.state.is_open()) {
            return Ok(None);
        }
        let policy = Self {
            bucket,
            versioning: row.versioning,
            has_object_lock: row.lock.is_some(),
            has_catalog: query::has_catalog(&view, bucket)?,
            rules,
            day: context.config.lifecycle_day,
            now,
            clock: ClockRow::read(&view)?,
        };
        Ok(Some((view, policy)))
    }

    /// Whether the bucket still has these rules, and has not been given Object Lock.
    pub(crate) fn is_current(&self, rows: &View) -> Result<bool, RowError> {
        let config = BucketConfigRow::get(rows, &(self.bucket, ConfigKind::Lifecycle))?.map(|row| row.config);
        Ok(matches!(config, Some(BucketConfig::Lifecycle(rules)) if rules == self.rules)
            && BucketRow::get(rows, &self.bucket)?.is_some_and(|row| row.lock.is_some() == self.has_object_lock))
    }

    /// The number of the day of the earliest of `times`.
    pub(crate) fn first_day(&self, times: impl IntoIterator<Item = WallTime>) -> u64 {
        times.into_iter().min().map_or(u64::MAX, |time| self.day.number(time))
    }

    /// The longest prefix common to the enabled rules that `applies` selects, if there are any.
    pub fn prefix(&self, applies: RuleFilter) -> Option<&str> {
        let prefixes = self.rules.iter().filter(|rule| rule.enabled && applies(rule)).map(|rule| rule.filter.prefix());
        prefixes.reduce(|common, other| {
            let pairs = common.char_indices().zip(other.chars());
            let same = pairs.take_while(|((_, one), other)| one == other).last();
            same.map_or("", |((at, char), _)| &common[..at + char.len_utf8()])
        })
    }
}

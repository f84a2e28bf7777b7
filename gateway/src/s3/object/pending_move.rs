//! Keeps a copy from sharing data that is about to move to a weaker profile, or that the external backup excludes.
//!
//! A move to another profile skips shared data, but checks for sharing only once, before it reads the data. If a copy began to
//! share the data after that check, it would be moved too, and get less redundancy than its own profile requires.

use cairn_core::{BucketId, ObjectKey, WallTime};
use cairn_metadata::query;
use cairn_objects::ObjectVersion;
use cairn_state_machine::rows::backup::BucketBackup;
use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::clock::ClockRow;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::lifecycle::{FilterInput, LifecycleVersion, due_classes};
use cairn_state_machine::rows::object::{Attributes, ObjectRow};
use cairn_state_machine::rows::profile::ProfileId;
use cairn_state_machine::{Row, RowError};

use crate::context::Context;

/// A transition that becomes due within this time counts as pending. It is longer than a copy takes from this check to its
/// commit.
const MARGIN_MILLIS: u64 = 3_600_000;

struct Candidate<'a> {
    bucket: BucketId,
    key: &'a ObjectKey,
    attributes: &'a Attributes,
    created: WallTime,
    is_current: bool,
}

/// Whether the external backup excludes the bucket of the source.
pub fn is_excluded(context: &Context, source: &ObjectVersion) -> Result<bool, RowError> {
    let bucket = BucketRow::get(&context.client.read_stale(), &source.bucket)?;
    Ok(bucket.is_some_and(|row| row.backup == Some(BucketBackup::Excluded)))
}

/// Whether a profile change or a transition may soon leave the source with less redundancy than `profile`.
pub fn weakens_source(context: &Context, source: &ObjectVersion, profile: ProfileId) -> Result<bool, RowError> {
    // Use the latest local rows, because the source's own view may show the past.
    let rows = context.client.read_stale();
    let current = ObjectRow::get(&rows, &(source.bucket, source.key.clone()))?;
    let candidate = Candidate {
        bucket: source.bucket,
        key: &source.key,
        attributes: &source.attributes,
        created: ClockRow::read(&rows)?.corrected(source.modified, source.version.index),
        is_current: current.is_some_and(|row| row.version == source.version),
    };
    weakens(context, &candidate, profile)
}

/// Like [`weakens_source`], for an object that is being written now.
pub fn weakens_new_object(
    context: &Context,
    bucket: BucketId,
    key: &ObjectKey,
    attributes: &Attributes,
) -> Result<bool, RowError> {
    let created = context.client.confirmed_time();
    weakens(context, &Candidate { bucket, key, attributes, created, is_current: true }, attributes.profile)
}

fn weakens(context: &Context, candidate: &Candidate<'_>, profile: ProfileId) -> Result<bool, RowError> {
    let rows = context.client.read_stale();
    let config = |kind| BucketConfigRow::get(&rows, &(candidate.bucket, kind)).map(|row| row.map(|row| row.config));
    let change = match config(ConfigKind::Profile)? {
        Some(BucketConfig::Profile(chosen)) if !chosen.reencoded => Some(chosen.profile),
        _ => None,
    };
    let rules = match config(ConfigKind::Lifecycle)? {
        Some(BucketConfig::Lifecycle(rules)) => rules,
        _ => Vec::new(),
    };
    // Measure the version's age from its creation. The age of a noncurrent version really counts from when it was replaced, so a
    // transition may seem due too early. That errs on the safe side.
    let version = LifecycleVersion { object: Some(FilterInput::from(candidate.attributes)), since: candidate.created };
    let soon = WallTime(context.client.confirmed_time().0.saturating_add(MARGIN_MILLIS));
    let classes =
        due_classes(&rules, context.lifecycle_day, soon, candidate.key.as_str(), version, candidate.is_current);
    if change.is_none() && classes.is_empty() {
        return Ok(false);
    }
    // `query::profiles` omits remote classes, so a pending move to one is ignored here. The state machine detects that race
    // itself.
    let profiles = query::profiles(&rows)?;
    let Some((_, required)) = profiles.iter().find(|(id, _)| *id == profile) else { return Ok(false) };
    let mut targets = profiles.iter().filter(|(id, row)| change == Some(*id) || classes.contains(&row.class.as_str()));
    Ok(targets.any(|(_, row)| row.is_weaker_than(required)))
}

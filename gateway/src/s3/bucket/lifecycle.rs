//! The lifecycle configuration of a bucket, and the expiration headers derived from it. The repair daemon executes the
//! rules.

mod transitions;

use std::collections::BTreeSet;

use cairn_core::{BucketId, ObjectKey, VersionId, WallTime};
use cairn_metadata::query;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::clock::{ClockRow, StoredDate};
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::lifecycle::{
    Expiration, FilterForm, FilterInput, LIFECYCLE_RULES_MAX, LifecycleFilter, LifecycleRule, LifecycleVersion,
    NoncurrentExpiration, TABLES_PREFIX, current_expiration, upload_expiration,
};
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::{RowError, RowSource};
use s3s::dto::{
    AbortIncompleteMultipartUpload, BucketLifecycleConfiguration, ExpirationStatus,
    GetBucketLifecycleConfigurationOutput, LifecycleExpiration, LifecycleRule as S3Rule, LifecycleRuleAndOperator,
    LifecycleRuleFilter, NoncurrentVersionExpiration, PutBucketLifecycleConfigurationInput,
    PutBucketLifecycleConfigurationOutput, Tag, Timestamp,
};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::http::url_encoding;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// The S3 limit for a rule id.
const ID_CHARS_MAX: usize = 255;

pub const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// The longest period of a rule: about 2,700 years, so that every due date has a year of four digits.
const DAYS_MAX: u32 = 1_000_000;

pub fn get(decision: &Decision) -> Result<GetBucketLifecycleConfigurationOutput, GatewayError> {
    let rules = rules(decision.view(), decision.bucket())?;
    if rules.is_empty() {
        return Err(s3_error!(NoSuchLifecycleConfiguration, "The lifecycle configuration does not exist").into());
    }
    Ok(GetBucketLifecycleConfigurationOutput {
        transition_default_minimum_object_size: Some(transitions::minimum_size(&rules)),
        rules: Some(rules.into_iter().map(to_s3).collect()),
    })
}

pub async fn put(
    mut authorized: AuthorizedWrite,
    input: PutBucketLifecycleConfigurationInput,
) -> Result<PutBucketLifecycleConfigurationOutput, GatewayError> {
    let sent = input.lifecycle_configuration.map(|configuration| configuration.rules).unwrap_or_default();
    let mut rules = parse(sent)?;
    transitions::set_minimum_size(&mut rules, input.transition_default_minimum_object_size.as_ref());
    transitions::validate_classes(&rules, authorized.peek().await?)?;
    let transition_default_minimum_object_size = Some(transitions::minimum_size(&rules));
    authorized.put_config(BucketConfig::Lifecycle(rules)).await?;
    Ok(PutBucketLifecycleConfigurationOutput { transition_default_minimum_object_size })
}

pub(super) fn normalize(sent: BucketLifecycleConfiguration) -> S3Result<BucketLifecycleConfiguration> {
    Ok(BucketLifecycleConfiguration { rules: parse(sent.rules)?.into_iter().map(to_s3).collect() })
}

fn parse(sent: Vec<S3Rule>) -> S3Result<Vec<LifecycleRule>> {
    if sent.is_empty() || sent.len() > LIFECYCLE_RULES_MAX {
        return Err(s3_error!(MalformedXML));
    }
    let mut rules = sent.into_iter().map(from_s3).collect::<S3Result<Vec<_>>>()?;
    assign_ids(rules.iter_mut().map(|rule| &mut rule.id).collect())?;
    if rules.iter().map(LifecycleRule::weight).sum::<usize>() > CONFIG_BYTES_MAX - 64 {
        return Err(s3_error!(InvalidRequest, "The lifecycle configuration exceeds 64 KiB."));
    }
    Ok(rules)
}

pub async fn delete(mut authorized: AuthorizedWrite) -> Result<(), GatewayError> {
    if authorized.peek().await?.config(ConfigKind::Lifecycle)?.is_none() {
        return Ok(());
    }
    authorized.remove_config(ConfigKind::Lifecycle).await
}

fn rules(rows: &impl RowSource, bucket: BucketId) -> Result<Vec<LifecycleRule>, RowError> {
    match BucketConfigRow::get(rows, &(bucket, ConfigKind::Lifecycle))?.map(|row| row.config) {
        Some(BucketConfig::Lifecycle(rules)) => Ok(rules),
        _ => Ok(Vec::new()),
    }
}

impl Context {
    /// The `x-amz-expiration` value for the current version of a key.
    pub fn expiration(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        key: &ObjectKey,
        attributes: &Attributes,
        modified: StoredDate,
        version: VersionId,
    ) -> Result<Option<String>, RowError> {
        let rules = rules(rows, bucket)?;
        if rules.is_empty() || (key.as_str().starts_with(TABLES_PREFIX) && query::has_catalog(rows, bucket)?) {
            return Ok(None);
        }
        let since = ClockRow::read(rows)?.corrected(modified, version.index);
        let newest = LifecycleVersion { object: Some(FilterInput::from(attributes)), since };
        let due = current_expiration(&rules, self.lifecycle_day, key.as_str(), newest);
        Ok(due.map(|(time, rule)| {
            let date = httpdate::fmt_http_date(time.to_system());
            format!("expiry-date=\"{date}\", rule-id=\"{}\"", url_encoding::encode(&rule.id))
        }))
    }

    /// The `x-amz-expiration` value for a version that was just written. Errors only omit the header, because the write
    /// has already succeeded.
    pub async fn new_object_expiration(&self, bucket: BucketId, key: &ObjectKey, version: VersionId) -> Option<String> {
        self.expiration_of_version(bucket, key, version).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot determine the expiration of a new version");
            None
        })
    }

    /// Reads the version's row only if the bucket has rules.
    async fn expiration_of_version(
        &self,
        bucket: BucketId,
        key: &ObjectKey,
        version: VersionId,
    ) -> Result<Option<String>, GatewayError> {
        let mut view = self.client.read_stale();
        if rules(&view, bucket)?.is_empty() {
            return Ok(None);
        }
        let mut row = query::version(&view, bucket, key, VersionChoice::Exactly(version))?;
        if row.is_none() {
            // The leader has applied the write, but this node has not yet.
            view = self.client.read().await?;
            row = query::version(&view, bucket, key, VersionChoice::Exactly(version))?;
        }
        let Some(row) = row else { return Ok(None) };
        let Some((attributes, _)) = row.object() else { return Ok(None) };
        Ok(self.expiration(&view, bucket, key, attributes, row.modified, version)?)
    }

    /// When an upload will be aborted, and the id of the rule.
    pub fn abort_rule(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        key: &ObjectKey,
        initiated: WallTime,
    ) -> Result<Option<(Timestamp, String)>, RowError> {
        let rules = rules(rows, bucket)?;
        let due = upload_expiration(&rules, self.lifecycle_day, key.as_str(), initiated);
        Ok(due.map(|(time, rule)| (names::timestamp(time), url_encoding::encode(&rule.id))))
    }
}

pub(super) fn parse_id(id: Option<String>) -> S3Result<String> {
    let id = Some(id.unwrap_or_default()).filter(|id| id.chars().count() <= ID_CHARS_MAX);
    id.ok_or_else(|| s3_error!(InvalidArgument, "ID length should not exceed allowed limit of {ID_CHARS_MAX}"))
}

/// Checks that rule ids are unique, and generates the missing ones.
pub fn assign_ids(ids: Vec<&mut String>) -> S3Result<()> {
    let mut taken: BTreeSet<String> = BTreeSet::new();
    for id in ids.iter().filter(|id| !id.is_empty()) {
        if !taken.insert(id.to_string()) {
            return Err(s3_error!(InvalidArgument, "Rule ID must be unique. Found same ID for more than one rule"));
        }
    }
    let mut free = (1..).map(|number: u32| format!("rule-{number}")).filter(|name| !taken.contains(name));
    for id in ids.into_iter().filter(|id| id.is_empty()) {
        *id = free.next().expect("the range is unbounded");
    }
    Ok(())
}

fn positive(number: i32, what: &str) -> S3Result<u32> {
    let positive = u32::try_from(number).ok().filter(|number| *number > 0);
    positive.ok_or_else(|| s3_error!(InvalidArgument, "{what} must be a positive integer"))
}

fn period(days: i32, what: &str) -> S3Result<u32> {
    let days = Some(positive(days, what)?).filter(|days| *days <= DAYS_MAX);
    days.ok_or_else(|| s3_error!(InvalidArgument, "{what} must not exceed {DAYS_MAX}"))
}

pub fn from_s3(rule: S3Rule) -> S3Result<LifecycleRule> {
    let S3Rule {
        abort_incomplete_multipart_upload,
        expiration,
        filter,
        id,
        noncurrent_version_expiration,
        noncurrent_version_transitions,
        prefix,
        status,
        transitions,
    } = rule;
    let id = parse_id(id)?;
    let enabled = match status.as_str() {
        ExpirationStatus::ENABLED => true,
        ExpirationStatus::DISABLED => false,
        _ => return Err(s3_error!(MalformedXML)),
    };
    let filter = filter_from_s3(filter, prefix)?;
    let parsed = LifecycleRule {
        id,
        enabled,
        expiration: expiration.map(parse_expiration).transpose()?,
        noncurrent: noncurrent_version_expiration.map(parse_noncurrent).transpose()?,
        abort_uploads_days: abort_incomplete_multipart_upload.map(parse_abort_days).transpose()?,
        filter,
        transitions: transitions::parse(transitions, noncurrent_version_transitions)?,
    };
    validate_rule(&parsed)?;
    transitions::validate_order(&parsed)?;
    Ok(parsed)
}

/// Checks that a rule has an action, and that its actions are compatible with its filter.
fn validate_rule(rule: &LifecycleRule) -> S3Result<()> {
    if rule.expiration.is_none()
        && rule.noncurrent.is_none()
        && rule.abort_uploads_days.is_none()
        && rule.transitions.is_none()
    {
        return Err(s3_error!(InvalidRequest, "At least one action needs to be specified in a rule"));
    }
    if rule.filter.requires_object() {
        if rule.abort_uploads_days.is_some() {
            return Err(s3_error!(InvalidRequest, "AbortIncompleteMultipartUpload cannot be specified with Tags."));
        }
        if rule.expiration == Some(Expiration::ExpiredDeleteMarkers) {
            return Err(s3_error!(InvalidRequest, "ExpiredObjectDeleteMarker cannot be specified with Tags."));
        }
    }
    Ok(())
}

fn parse_expiration(sent: LifecycleExpiration) -> S3Result<Expiration> {
    match (sent.days, sent.date, sent.expired_object_delete_marker) {
        (Some(days), None, None) => Ok(Expiration::Days(period(days, "'Days' for Expiration action")?)),
        (None, Some(date), None) => Ok(Expiration::Date(midnight(date)?)),
        (None, None, Some(true)) => Ok(Expiration::ExpiredDeleteMarkers),
        (None, None, Some(false)) => Ok(Expiration::Never),
        _ => Err(s3_error!(MalformedXML)),
    }
}

fn midnight(date: Timestamp) -> S3Result<WallTime> {
    let date = time::OffsetDateTime::from(date).unix_timestamp_nanos() / 1_000_000;
    let date = u64::try_from(date).ok().filter(|date| date % DAY_MILLIS == 0);
    let date = date.ok_or_else(|| s3_error!(InvalidArgument, "'Date' must be at midnight GMT"))?;
    if WallTime(date) > WallTime::LATEST {
        return Err(s3_error!(InvalidArgument, "'Date' must be before the year 10000"));
    }
    Ok(WallTime(date))
}

fn parse_noncurrent(sent: NoncurrentVersionExpiration) -> S3Result<NoncurrentExpiration> {
    let NoncurrentVersionExpiration { newer_noncurrent_versions, noncurrent_days } = sent;
    if newer_noncurrent_versions.is_none() && noncurrent_days.is_none() {
        return Err(s3_error!(MalformedXML));
    }
    let what = "'NoncurrentDays' for NoncurrentVersionExpiration action";
    Ok(NoncurrentExpiration {
        days: noncurrent_days.map(|days| period(days, what)).transpose()?,
        newer_versions: newer_noncurrent_versions
            .map(|count| positive(count, "'NewerNoncurrentVersions'"))
            .transpose()?,
    })
}

fn parse_abort_days(sent: AbortIncompleteMultipartUpload) -> S3Result<u32> {
    let days = sent.days_after_initiation.ok_or_else(|| s3_error!(MalformedXML))?;
    period(days, "'DaysAfterInitiation' for AbortIncompleteMultipartUpload action")
}

/// A rule has either a filter or, in the old form, a prefix.
pub(super) fn filter_from_s3(filter: Option<LifecycleRuleFilter>, prefix: Option<String>) -> S3Result<LifecycleFilter> {
    match (filter, prefix) {
        (Some(filter), None) => parse_filter(filter),
        (None, prefix @ Some(_)) => {
            Ok(LifecycleFilter { form: FilterForm::Prefix, prefix, ..LifecycleFilter::default() })
        }
        _ => Err(s3_error!(MalformedXML)),
    }
}

fn parse_filter(sent: LifecycleRuleFilter) -> S3Result<LifecycleFilter> {
    let LifecycleRuleFilter { and, object_size_greater_than, object_size_less_than, prefix, tag } = sent;
    let alone = [
        object_size_greater_than.is_some(),
        object_size_less_than.is_some(),
        prefix.is_some(),
        tag.is_some(),
        and.is_some(),
    ];
    if alone.into_iter().filter(|present| *present).count() > 1 {
        return Err(s3_error!(MalformedXML));
    }
    let (form, sent) = match and {
        Some(and) => (FilterForm::And, and),
        None => {
            let tags = tag.map(|tag| vec![tag]);
            (
                FilterForm::One,
                LifecycleRuleAndOperator { object_size_greater_than, object_size_less_than, prefix, tags },
            )
        }
    };
    let pair = |tag: Tag| match (tag.key, tag.value) {
        (Some(name), Some(value)) => Ok((name, value)),
        _ => Err(s3_error!(MalformedXML)),
    };
    let tags = sent.tags.unwrap_or_default().into_iter().map(pair).collect::<S3Result<Vec<_>>>()?;
    let names: BTreeSet<_> = tags.iter().map(|(name, _)| name).collect();
    if names.len() < tags.len() {
        return Err(s3_error!(InvalidRequest, "Duplicate Tag Keys are not allowed."));
    }
    let bytes = |bytes: Option<i64>| {
        let bytes = bytes.map(u64::try_from).transpose();
        bytes.map_err(|_| s3_error!(InvalidRequest, "An object size must not be negative."))
    };
    Ok(LifecycleFilter {
        form,
        prefix: sent.prefix,
        tags,
        bytes_above: bytes(sent.object_size_greater_than)?,
        bytes_below: bytes(sent.object_size_less_than)?,
    })
}

pub fn to_s3(rule: LifecycleRule) -> S3Rule {
    let days = |days: u32| i32::try_from(days).expect("the value was parsed from this type");
    let expiration = rule.expiration.map(|expiration| match expiration {
        Expiration::Days(sent) => LifecycleExpiration { days: Some(days(sent)), ..LifecycleExpiration::default() },
        Expiration::Date(date) => {
            LifecycleExpiration { date: Some(names::timestamp(date)), ..LifecycleExpiration::default() }
        }
        Expiration::ExpiredDeleteMarkers | Expiration::Never => LifecycleExpiration {
            expired_object_delete_marker: Some(expiration == Expiration::ExpiredDeleteMarkers),
            ..LifecycleExpiration::default()
        },
    });
    let (transitions, noncurrent_version_transitions) = transitions::to_s3(rule.transitions());
    let status = if rule.enabled { ExpirationStatus::ENABLED } else { ExpirationStatus::DISABLED };
    let prefix = if rule.filter.form == FilterForm::Prefix { rule.filter.prefix.clone() } else { None };
    S3Rule {
        abort_incomplete_multipart_upload: rule
            .abort_uploads_days
            .map(|sent| AbortIncompleteMultipartUpload { days_after_initiation: Some(days(sent)) }),
        expiration,
        filter: filter_to_s3(rule.filter),
        id: Some(rule.id),
        noncurrent_version_expiration: rule.noncurrent.map(|noncurrent| NoncurrentVersionExpiration {
            newer_noncurrent_versions: noncurrent.newer_versions.map(days),
            noncurrent_days: noncurrent.days.map(days),
        }),
        noncurrent_version_transitions,
        prefix,
        status: ExpirationStatus::from_static(status),
        transitions,
    }
}

pub(super) fn filter_to_s3(filter: LifecycleFilter) -> Option<LifecycleRuleFilter> {
    let LifecycleFilter { form, prefix, tags, bytes_above, bytes_below } = filter;
    let bytes = |bytes: u64| i64::try_from(bytes).expect("the value was parsed from this type");
    let (object_size_greater_than, object_size_less_than) = (bytes_above.map(bytes), bytes_below.map(bytes));
    let mut tags = tags.into_iter().map(|(name, value)| Tag { key: Some(name), value: Some(value) });
    match form {
        FilterForm::Prefix => None,
        FilterForm::One => Some(LifecycleRuleFilter {
            and: None,
            object_size_greater_than,
            object_size_less_than,
            prefix,
            tag: tags.next(),
        }),
        FilterForm::And => {
            let tags: Vec<_> = tags.collect();
            let tags = (!tags.is_empty()).then_some(tags);
            let and = LifecycleRuleAndOperator { object_size_greater_than, object_size_less_than, prefix, tags };
            Some(LifecycleRuleFilter { and: Some(and), ..LifecycleRuleFilter::default() })
        }
    }
}

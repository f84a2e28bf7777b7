//! Lifecycle rules of a bucket: put, told, taken away, and what they mean for an object, as answers say it. The repair daemon
//! carries them out.

use std::collections::BTreeSet;

use cairn_core::{BucketId, ObjectKey, VersionId, WallTime};
use cairn_metadata::query;
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::config::{BucketConfig, BucketConfigRow, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::lifecycle::{
    Expiration, FilterForm, LIFECYCLE_RULES_MAX, LifecycleFilter, LifecycleRule, Looks, NoncurrentExpiration, Seen,
    newest_goes, upload_goes,
};
use cairn_state_machine::rows::object::Attributes;
use cairn_state_machine::{RowError, RowSource};
use s3s::dto::{
    AbortIncompleteMultipartUpload, ExpirationStatus, GetBucketLifecycleConfigurationOutput, LifecycleExpiration,
    LifecycleRule as SentRule, LifecycleRuleAndOperator, LifecycleRuleFilter, NoncurrentVersionExpiration,
    PutBucketLifecycleConfigurationInput, PutBucketLifecycleConfigurationOutput, Tag, Timestamp,
    TransitionDefaultMinimumObjectSize,
};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::http::url_encoding;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// The longest name of a rule: what S3 allows.
const ID_CHARS_MAX: usize = 255;

const DAY_MILLIS: u64 = 24 * 3600 * 1000;

/// The longest period of a rule: about 2,700 years, so that every due date has a year of four digits.
const DAYS_MAX: u32 = 1_000_000;

/// Says which rules a bucket has.
pub fn get(decision: &Decision) -> Result<GetBucketLifecycleConfigurationOutput, GatewayError> {
    let rules = rules(decision.view(), decision.bucket())?;
    if rules.is_empty() {
        return Err(s3_error!(NoSuchLifecycleConfiguration, "The lifecycle configuration does not exist").into());
    }
    Ok(GetBucketLifecycleConfigurationOutput {
        rules: Some(rules.into_iter().map(shown).collect()),
        transition_default_minimum_object_size: Some(default_minimum()),
    })
}

/// Gives a bucket these rules and no others.
pub async fn put(
    mut authorized: AuthorizedWrite,
    input: PutBucketLifecycleConfigurationInput,
) -> Result<PutBucketLifecycleConfigurationOutput, GatewayError> {
    let sent = input.lifecycle_configuration.map(|configuration| configuration.rules).unwrap_or_default();
    if sent.is_empty() || sent.len() > LIFECYCLE_RULES_MAX {
        return Err(s3_error!(MalformedXML).into());
    }
    let mut rules = sent.into_iter().map(understood).collect::<S3Result<Vec<_>>>()?;
    name_all(&mut rules)?;
    if rules.iter().map(LifecycleRule::weight).sum::<usize>() > CONFIG_BYTES_MAX - 64 {
        return Err(s3_error!(InvalidRequest, "The lifecycle configuration has more than 64 KiB.").into());
    }
    authorized.put_config(BucketConfig::Lifecycle(rules)).await?;
    Ok(PutBucketLifecycleConfigurationOutput { transition_default_minimum_object_size: Some(default_minimum()) })
}

/// Takes all rules away. That there are none is no error.
pub async fn delete(mut authorized: AuthorizedWrite) -> Result<(), GatewayError> {
    if authorized.peek().await?.config(ConfigKind::Lifecycle)?.is_none() {
        return Ok(());
    }
    authorized.remove_config(ConfigKind::Lifecycle).await
}

/// Nothing is ever moved to another storage class, so AWS's own default is as true as anything.
fn default_minimum() -> TransitionDefaultMinimumObjectSize {
    TransitionDefaultMinimumObjectSize::from_static(TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K)
}

fn rules(rows: &impl RowSource, bucket: BucketId) -> Result<Vec<LifecycleRule>, RowError> {
    match BucketConfigRow::get(rows, &(bucket, ConfigKind::Lifecycle))?.map(|row| row.config) {
        Some(BucketConfig::Lifecycle(rules)) => Ok(rules),
        _ => Ok(Vec::new()),
    }
}

impl Context {
    /// When the newest version of a key goes by itself, as `x-amz-expiration` says it.
    pub fn expiration(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        key: &ObjectKey,
        (attributes, since): (&Attributes, WallTime),
    ) -> Result<Option<String>, RowError> {
        let rules = rules(rows, bucket)?;
        let newest = Seen { object: Some(Looks::from(attributes)), since };
        let due = newest_goes(&rules, self.lifecycle_day, key.as_str(), newest);
        Ok(due.map(|(time, rule)| {
            let date = httpdate::fmt_http_date(time.to_system());
            format!("expiry-date=\"{date}\", rule-id=\"{}\"", url_encoding::encode(&rule.id))
        }))
    }

    /// The same of a version that was just made. It stands, whatever comes of this: what cannot be told now is left out, and
    /// never makes an error of a write that has happened.
    pub async fn new_object_expiration(&self, bucket: BucketId, key: &ObjectKey, version: VersionId) -> Option<String> {
        self.expiration_of_version(bucket, key, version).await.unwrap_or_else(|fault| {
            tracing::debug!(%fault, "it is not told when a new version goes");
            None
        })
    }

    /// What the version is stands in the rows, which are read only where there are rules.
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
            // The leader has applied it, and this node has not yet.
            view = self.client.read().await?;
            row = query::version(&view, bucket, key, VersionChoice::Exactly(version))?;
        }
        let Some(row) = row else { return Ok(None) };
        let Some((attributes, _)) = row.object() else { return Ok(None) };
        Ok(self.expiration(&view, bucket, key, (attributes, row.modified))?)
    }

    /// When an upload is given up, and by which rule.
    pub fn abort_rule(
        &self,
        rows: &impl RowSource,
        bucket: BucketId,
        key: &ObjectKey,
        initiated: WallTime,
    ) -> Result<Option<(Timestamp, String)>, RowError> {
        let rules = rules(rows, bucket)?;
        let due = upload_goes(&rules, self.lifecycle_day, key.as_str(), initiated);
        Ok(due.map(|(time, rule)| (names::timestamp(time), url_encoding::encode(&rule.id))))
    }
}

/// Gives names to rules without one. No two have the same.
fn name_all(rules: &mut [LifecycleRule]) -> S3Result<()> {
    let mut taken: BTreeSet<String> = BTreeSet::new();
    for rule in rules.iter().filter(|rule| !rule.id.is_empty()) {
        if !taken.insert(rule.id.clone()) {
            return Err(s3_error!(InvalidArgument, "Rule ID must be unique. Found same ID for more than one rule"));
        }
    }
    let mut free = (1..).map(|number: u32| format!("rule-{number}")).filter(|name| !taken.contains(name));
    for rule in rules.iter_mut().filter(|rule| rule.id.is_empty()) {
        rule.id = free.next().expect("numbers have no end");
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

fn understood(rule: SentRule) -> S3Result<LifecycleRule> {
    let SentRule {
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
    let moves = transitions.is_some_and(|list| !list.is_empty())
        || noncurrent_version_transitions.is_some_and(|list| !list.is_empty());
    if moves {
        return Err(s3_error!(NotImplemented, "Transitions to other storage classes are not implemented."));
    }
    let id = id.unwrap_or_default();
    if id.chars().count() > ID_CHARS_MAX {
        return Err(s3_error!(InvalidArgument, "ID length should not exceed allowed limit of {ID_CHARS_MAX}"));
    }
    let enabled = match status.as_str() {
        ExpirationStatus::ENABLED => true,
        ExpirationStatus::DISABLED => false,
        _ => return Err(s3_error!(MalformedXML)),
    };
    let filter = match (filter, prefix) {
        (Some(filter), None) => filter_of(filter)?,
        (None, Some(prefix)) => {
            LifecycleFilter { form: FilterForm::Prefix, prefix: Some(prefix), ..LifecycleFilter::default() }
        }
        _ => return Err(s3_error!(MalformedXML)),
    };
    let understood = LifecycleRule {
        id,
        enabled,
        expiration: expiration.map(expiration_of).transpose()?,
        noncurrent: noncurrent_version_expiration.map(noncurrent_of).transpose()?,
        abort_uploads_days: abort_incomplete_multipart_upload.map(abortion_of).transpose()?,
        filter,
    };
    judge(&understood)?;
    Ok(understood)
}

/// Whether a rule does something, and only what can be done to what it means.
fn judge(rule: &LifecycleRule) -> S3Result<()> {
    if rule.expiration.is_none() && rule.noncurrent.is_none() && rule.abort_uploads_days.is_none() {
        return Err(s3_error!(InvalidRequest, "At least one action needs to be specified in a rule"));
    }
    if rule.filter.is_of_objects() {
        if rule.abort_uploads_days.is_some() {
            return Err(s3_error!(InvalidRequest, "AbortIncompleteMultipartUpload cannot be specified with Tags."));
        }
        if rule.expiration == Some(Expiration::LoneMarkers) {
            return Err(s3_error!(InvalidRequest, "ExpiredObjectDeleteMarker cannot be specified with Tags."));
        }
    }
    Ok(())
}

fn expiration_of(sent: LifecycleExpiration) -> S3Result<Expiration> {
    match (sent.days, sent.date, sent.expired_object_delete_marker) {
        (Some(days), None, None) => Ok(Expiration::Days(period(days, "'Days' for Expiration action")?)),
        (None, Some(date), None) => {
            let date = time::OffsetDateTime::from(date).unix_timestamp_nanos() / 1_000_000;
            let date = u64::try_from(date).ok().filter(|date| date % DAY_MILLIS == 0);
            let date = date.ok_or_else(|| s3_error!(InvalidArgument, "'Date' must be at midnight GMT"))?;
            if WallTime(date) > WallTime::LATEST {
                return Err(s3_error!(InvalidArgument, "'Date' must be before the year 10000"));
            }
            Ok(Expiration::Date(WallTime(date)))
        }
        (None, None, Some(true)) => Ok(Expiration::LoneMarkers),
        (None, None, Some(false)) => Ok(Expiration::Never),
        _ => Err(s3_error!(MalformedXML)),
    }
}

fn noncurrent_of(sent: NoncurrentVersionExpiration) -> S3Result<NoncurrentExpiration> {
    let NoncurrentVersionExpiration { newer_noncurrent_versions, noncurrent_days } = sent;
    if newer_noncurrent_versions.is_none() && noncurrent_days.is_none() {
        return Err(s3_error!(MalformedXML));
    }
    let what = "'NoncurrentDays' for NoncurrentVersionExpiration action";
    Ok(NoncurrentExpiration {
        days: noncurrent_days.map(|days| period(days, what)).transpose()?,
        kept: newer_noncurrent_versions.map(|kept| positive(kept, "'NewerNoncurrentVersions'")).transpose()?,
    })
}

fn abortion_of(sent: AbortIncompleteMultipartUpload) -> S3Result<u32> {
    let days = sent.days_after_initiation.ok_or_else(|| s3_error!(MalformedXML))?;
    period(days, "'DaysAfterInitiation' for AbortIncompleteMultipartUpload action")
}

fn filter_of(sent: LifecycleRuleFilter) -> S3Result<LifecycleFilter> {
    let LifecycleRuleFilter { and, object_size_greater_than, object_size_less_than, prefix, tag } = sent;
    let alone = [
        object_size_greater_than.is_some(),
        object_size_less_than.is_some(),
        prefix.is_some(),
        tag.is_some(),
        and.is_some(),
    ];
    if alone.into_iter().filter(|said| *said).count() > 1 {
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
        bytes.map_err(|_| s3_error!(InvalidRequest, "A size of objects must not be negative."))
    };
    Ok(LifecycleFilter {
        form,
        prefix: sent.prefix,
        tags,
        bytes_above: bytes(sent.object_size_greater_than)?,
        bytes_below: bytes(sent.object_size_less_than)?,
    })
}

fn shown(rule: LifecycleRule) -> SentRule {
    let days = |days: u32| i32::try_from(days).expect("it came as one");
    let expiration = rule.expiration.map(|expiration| match expiration {
        Expiration::Days(sent) => LifecycleExpiration { days: Some(days(sent)), ..LifecycleExpiration::default() },
        Expiration::Date(date) => {
            LifecycleExpiration { date: Some(names::timestamp(date)), ..LifecycleExpiration::default() }
        }
        Expiration::LoneMarkers | Expiration::Never => LifecycleExpiration {
            expired_object_delete_marker: Some(expiration == Expiration::LoneMarkers),
            ..LifecycleExpiration::default()
        },
    });
    let status = if rule.enabled { ExpirationStatus::ENABLED } else { ExpirationStatus::DISABLED };
    let prefix = if rule.filter.form == FilterForm::Prefix { rule.filter.prefix.clone() } else { None };
    SentRule {
        abort_incomplete_multipart_upload: rule
            .abort_uploads_days
            .map(|sent| AbortIncompleteMultipartUpload { days_after_initiation: Some(days(sent)) }),
        expiration,
        filter: filter_shown(rule.filter),
        id: Some(rule.id),
        noncurrent_version_expiration: rule.noncurrent.map(|noncurrent| NoncurrentVersionExpiration {
            newer_noncurrent_versions: noncurrent.kept.map(days),
            noncurrent_days: noncurrent.days.map(days),
        }),
        noncurrent_version_transitions: None,
        prefix,
        status: ExpirationStatus::from_static(status),
        transitions: None,
    }
}

fn filter_shown(filter: LifecycleFilter) -> Option<LifecycleRuleFilter> {
    let LifecycleFilter { form, prefix, tags, bytes_above, bytes_below } = filter;
    let bytes = |bytes: u64| i64::try_from(bytes).expect("it came as one");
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

#[cfg(test)]
mod tests {
    use super::*;

    fn sent() -> SentRule {
        SentRule {
            abort_incomplete_multipart_upload: None,
            expiration: Some(LifecycleExpiration { days: Some(7), ..LifecycleExpiration::default() }),
            filter: Some(LifecycleRuleFilter::default()),
            id: Some("rule".into()),
            noncurrent_version_expiration: None,
            noncurrent_version_transitions: None,
            prefix: None,
            status: ExpirationStatus::from_static(ExpirationStatus::ENABLED),
            transitions: None,
        }
    }

    fn tag(name: &str) -> Tag {
        Tag { key: Some(name.into()), value: Some("v".into()) }
    }

    fn and(tags: Vec<Tag>) -> Option<LifecycleRuleFilter> {
        let and = LifecycleRuleAndOperator { prefix: Some("p".into()), tags: Some(tags), ..Default::default() };
        Some(LifecycleRuleFilter { and: Some(and), ..LifecycleRuleFilter::default() })
    }

    fn expiring(expiration: LifecycleExpiration) -> SentRule {
        SentRule { expiration: Some(expiration), ..sent() }
    }

    #[test]
    fn rules_are_shown_as_they_were_sent() {
        let prefix = LifecycleRuleFilter { prefix: Some("a/".into()), ..LifecycleRuleFilter::default() };
        let noncurrent = NoncurrentVersionExpiration { newer_noncurrent_versions: Some(3), noncurrent_days: Some(5) };
        let midnight = names::timestamp(WallTime(20_000 * DAY_MILLIS));
        for rule in [
            sent(),
            SentRule { filter: Some(prefix), ..sent() },
            SentRule { filter: and(vec![tag("a"), tag("b")]), ..sent() },
            SentRule { filter: None, prefix: Some(String::new()), ..sent() },
            SentRule { expiration: None, noncurrent_version_expiration: Some(noncurrent), ..sent() },
            expiring(LifecycleExpiration { date: Some(midnight), ..LifecycleExpiration::default() }),
            expiring(LifecycleExpiration { expired_object_delete_marker: Some(true), ..Default::default() }),
            expiring(LifecycleExpiration { expired_object_delete_marker: Some(false), ..Default::default() }),
            SentRule {
                abort_incomplete_multipart_upload: Some(AbortIncompleteMultipartUpload {
                    days_after_initiation: Some(1),
                }),
                status: ExpirationStatus::from_static(ExpirationStatus::DISABLED),
                ..sent()
            },
        ] {
            assert_eq!(shown(understood(rule.clone()).unwrap()), rule);
        }
    }

    /// As AWS answers them, by what was recorded there.
    #[test]
    fn what_is_no_rule_is_refused() {
        let noon = names::timestamp(WallTime(20_000 * DAY_MILLIS + DAY_MILLIS / 2));
        let both = LifecycleRuleFilter { prefix: Some(String::new()), ..and(vec![]).unwrap() };
        let nothing = NoncurrentVersionExpiration::default();
        let transition = s3s::dto::Transition::default();
        for (rule, code) in [
            (SentRule { filter: None, ..sent() }, "MalformedXML"),
            (SentRule { filter: Some(both), ..sent() }, "MalformedXML"),
            (SentRule { noncurrent_version_expiration: Some(nothing), ..sent() }, "MalformedXML"),
            (SentRule { status: ExpirationStatus::from("on".to_owned()), ..sent() }, "MalformedXML"),
            (expiring(LifecycleExpiration::default()), "MalformedXML"),
            (
                expiring(LifecycleExpiration {
                    days: Some(1),
                    expired_object_delete_marker: Some(true),
                    ..Default::default()
                }),
                "MalformedXML",
            ),
            (expiring(LifecycleExpiration { days: Some(0), ..Default::default() }), "InvalidArgument"),
            (expiring(LifecycleExpiration { date: Some(noon), ..Default::default() }), "InvalidArgument"),
            (SentRule { id: Some("x".repeat(256)), ..sent() }, "InvalidArgument"),
            (SentRule { filter: and(vec![tag("a"), tag("a")]), ..sent() }, "InvalidRequest"),
            (SentRule { expiration: None, ..sent() }, "InvalidRequest"),
            (SentRule { transitions: Some(vec![transition]), ..sent() }, "NotImplemented"),
        ] {
            assert_eq!(understood(rule.clone()).unwrap_err().code().as_str(), code, "{rule:?}");
        }
    }

    #[test]
    fn every_rule_has_a_name_of_its_own() {
        let named = |ids: &[&str]| {
            let rules = ids.iter().map(|id| understood(SentRule { id: Some((*id).into()), ..sent() }).unwrap());
            let mut rules: Vec<_> = rules.collect();
            name_all(&mut rules).map(|()| rules.into_iter().map(|rule| rule.id).collect::<Vec<_>>())
        };
        assert_eq!(named(&["", "rule-1", ""]).unwrap(), ["rule-2", "rule-1", "rule-3"]);
        assert_eq!(named(&["a", "a"]).unwrap_err().code().as_str(), "InvalidArgument");
    }
}

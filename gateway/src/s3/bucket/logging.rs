//! PutBucketLogging and GetBucketLogging, and the keys of log objects. The module `recording` delivers the logs.

use cairn_core::{BucketName, ObjectKey, WallTime};
use cairn_metadata::query;
use cairn_state_machine::Operation;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use cairn_state_machine::rows::logging::{BucketLogging, LogKeyFormat};
use s3s::dto::{
    BucketLoggingStatus, GetBucketLoggingOutput, LoggingEnabled, PartitionDateSource, PartitionedPrefix, SimplePrefix,
    TargetObjectKeyFormat,
};
use s3s::{S3Result, s3_error};
use time::UtcDateTime;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::authz::log_delivery::{self, no_such_target};
use crate::context::Context;
use crate::http::request_notes::LoggedBucket;
use crate::protocol::error::GatewayError;
use crate::protocol::names::DEFAULT_REGION;

/// The longest prefix of log object keys, as in AWS. It leaves room for the generated rest of the key.
const PREFIX_BYTES_MAX: usize = 512;

pub fn get(decision: &Decision) -> Result<GetBucketLoggingOutput, GatewayError> {
    let Some(BucketConfig::Logging(config)) = decision.config(ConfigKind::Logging)? else {
        return Ok(GetBucketLoggingOutput::default());
    };
    Ok(GetBucketLoggingOutput { logging_enabled: Some(to_s3(&config.target_name, config.prefix, config.key_format)) })
}

fn to_s3(target: &BucketName, prefix: String, key_format: LogKeyFormat) -> LoggingEnabled {
    let date_source = match key_format {
        LogKeyFormat::Simple | LogKeyFormat::Unspecified => None,
        LogKeyFormat::EventTime => Some(PartitionDateSource::from_static(PartitionDateSource::EVENT_TIME)),
        LogKeyFormat::DeliveryTime => Some(PartitionDateSource::from_static(PartitionDateSource::DELIVERY_TIME)),
    };
    let format = TargetObjectKeyFormat {
        simple_prefix: date_source.is_none().then_some(SimplePrefix {}),
        partitioned_prefix: date_source.map(|source| PartitionedPrefix { partition_date_source: Some(source) }),
    };
    LoggingEnabled {
        target_bucket: target.to_string(),
        target_grants: None,
        target_object_key_format: (key_format != LogKeyFormat::Unspecified).then_some(format),
        target_prefix: prefix,
    }
}

/// Enables or disables logging. `TargetGrants` are not stored: log objects belong to the bucket owner alone.
pub async fn put(
    context: &Context,
    mut authorized: AuthorizedWrite,
    status: BucketLoggingStatus,
) -> Result<(), GatewayError> {
    let Some(enabled) = status.logging_enabled else { return authorized.remove_config(ConfigKind::Logging).await };
    let (target_name, prefix, key_format) = parse(enabled)?;
    let build = |decision: &Decision| {
        let (view, id, now) = (decision.view(), decision.bucket(), context.clock.wall());
        let (target, _) = query::bucket_by_name(view, &target_name)?.ok_or_else(no_such_target)?;
        let config = BucketLogging { target, target_name: target_name.clone(), prefix: prefix.clone(), key_format };
        let (name, account) = (decision.target().row.name.clone(), decision.bucket_access()?.account);
        let source = LoggedBucket { id, name, account, config };
        log_delivery::authorize(decision.configs(), view, &source, &log_key(context, &source, now, 0)?, now)?;
        Ok(Operation::PutBucketConfig { id, config: BucketConfig::Logging(source.config) })
    };
    authorized.change_bucket(build).await
}

pub(super) fn normalize(sent: BucketLoggingStatus) -> S3Result<BucketLoggingStatus> {
    let parsed = sent.logging_enabled.map(parse).transpose()?;
    Ok(BucketLoggingStatus { logging_enabled: parsed.map(|(target, prefix, format)| to_s3(&target, prefix, format)) })
}

fn parse(enabled: LoggingEnabled) -> S3Result<(BucketName, String, LogKeyFormat)> {
    let key_format =
        enabled.target_object_key_format.as_ref().map_or(Ok(LogKeyFormat::Unspecified), parse_key_format)?;
    let prefix = enabled.target_prefix;
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(s3_error!(InvalidArgument, "The target prefix is longer than {PREFIX_BYTES_MAX} bytes."));
    }
    let target_name = BucketName::new(enabled.target_bucket).map_err(|_| no_such_target())?;
    Ok((target_name, prefix, key_format))
}

fn parse_key_format(format: &TargetObjectKeyFormat) -> S3Result<LogKeyFormat> {
    let Some(partitioned) = &format.partitioned_prefix else { return Ok(LogKeyFormat::Simple) };
    match (&format.simple_prefix, partitioned.partition_date_source.as_ref().map(PartitionDateSource::as_str)) {
        (None, None | Some(PartitionDateSource::EVENT_TIME)) => Ok(LogKeyFormat::EventTime),
        (None, Some(PartitionDateSource::DELIVERY_TIME)) => Ok(LogKeyFormat::DeliveryTime),
        _ => Err(s3_error!(MalformedXML)),
    }
}

/// The key of a log object that is delivered now. `event` is the time of a request in it; the `EventTime` format uses its date.
pub fn log_key(context: &Context, source: &LoggedBucket, event: WallTime, unique: u64) -> S3Result<ObjectKey> {
    let (BucketLogging { prefix, key_format, .. }, now) = (&source.config, context.clock.wall());
    let region = context.region.as_deref().unwrap_or(DEFAULT_REGION);
    let partition = |time| {
        let day = format_time(time, format_description!("[year]/[month]/[day]"));
        format!("{}/{region}/{}/{day}/", source.account, source.name)
    };
    let second = format_time(now, format_description!("[year]-[month]-[day]-[hour]-[minute]-[second]"));
    let name = match key_format {
        LogKeyFormat::Simple | LogKeyFormat::Unspecified => second,
        LogKeyFormat::DeliveryTime => partition(now) + &second,
        LogKeyFormat::EventTime => {
            partition(event) + &format_time(event, format_description!("[year]-[month]-[day]-00-00-00"))
        }
    };
    ObjectKey::new(format!("{prefix}{name}-{unique:016X}")).map_err(|_| s3_error!(KeyTooLongError))
}

pub fn format_time(time: WallTime, format: &[BorrowedFormatItem<'_>]) -> String {
    let time = UtcDateTime::from_unix_timestamp_nanos(i128::from(time.as_millis()) * 1_000_000);
    time.unwrap_or(UtcDateTime::MAX).format(format).expect("a UTC time has every component of the format")
}

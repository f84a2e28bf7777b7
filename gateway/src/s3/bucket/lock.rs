//! The Object Lock configuration of a bucket, including its default retention.

use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::lock::{BucketLock, DefaultRetention, Period};
use s3s::dto::{
    DefaultRetention as S3Retention, GetObjectLockConfigurationOutput, ObjectLockConfiguration, ObjectLockEnabled,
    ObjectLockRule, PutObjectLockConfigurationInput,
};
use s3s::{S3Error, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::{GatewayError, custom_error};
use crate::s3::object::lock::{mode_to_s3, parse_mode};

pub fn get(decision: &Decision) -> Result<GetObjectLockConfigurationOutput, GatewayError> {
    let row = &decision.target().row;
    let lock = row.lock.ok_or_else(|| {
        s3_error!(ObjectLockConfigurationNotFoundError, "Object Lock configuration does not exist for this bucket")
    })?;
    Ok(GetObjectLockConfigurationOutput { object_lock_configuration: Some(to_s3(&lock)) })
}

/// Enables Object Lock, or changes the default retention.
pub async fn put(mut authorized: AuthorizedWrite, input: PutObjectLockConfigurationInput) -> Result<(), GatewayError> {
    if input.token.is_some() {
        return Err(s3_error!(NotImplemented, "The header x-amz-bucket-object-lock-token is not implemented.").into());
    }
    let lock = from_s3(input.object_lock_configuration)?;
    authorized.change_bucket(|decision| Ok(Operation::LockBucket { id: decision.bucket(), lock })).await
}

pub(super) fn normalize(sent: ObjectLockConfiguration) -> S3Result<ObjectLockConfiguration> {
    Ok(to_s3(&from_s3(Some(sent))?))
}

pub fn to_s3(lock: &BucketLock) -> ObjectLockConfiguration {
    let rule = lock.default.map(|default| {
        let (days, years) = match default.period {
            Period::Days(days) => (Some(days), None),
            Period::Years(years) => (None, Some(years)),
        };
        let number = |number: Option<u32>| number.and_then(|number| i32::try_from(number).ok());
        let (mode, days, years) = (Some(mode_to_s3(default.mode)), number(days), number(years));
        ObjectLockRule { default_retention: Some(S3Retention { days, mode, years }) }
    });
    let enabled = ObjectLockEnabled::from_static(ObjectLockEnabled::ENABLED);
    ObjectLockConfiguration { object_lock_enabled: Some(enabled), rule }
}

pub fn from_s3(configuration: Option<ObjectLockConfiguration>) -> S3Result<BucketLock> {
    let configuration = configuration.ok_or_else(|| s3_error!(MissingRequestBodyError))?;
    let enabled = configuration.object_lock_enabled.as_ref().map(ObjectLockEnabled::as_str);
    if enabled != Some(ObjectLockEnabled::ENABLED) {
        return Err(s3_error!(MalformedXML));
    }
    let Some(rule) = configuration.rule else { return Ok(BucketLock::default()) };
    let S3Retention { days, mode, years } = rule.default_retention.ok_or_else(|| s3_error!(MalformedXML))?;
    let mode = parse_mode(mode.as_ref().map(s3s::dto::ObjectLockRetentionMode::as_str))?;
    let period = match (days, years) {
        (Some(days), None) => u32::try_from(days).map(Period::Days),
        (None, Some(years)) => u32::try_from(years).map(Period::Years),
        _ => return Err(s3_error!(MalformedXML)),
    };
    let default = DefaultRetention { mode, period: period.map_err(|_| invalid_period())? };
    default.days().ok_or_else(invalid_period)?;
    Ok(BucketLock { default: Some(default) })
}

fn invalid_period() -> S3Error {
    let message = "Default retention period must be at least one day and at most a hundred years.";
    custom_error(http::StatusCode::BAD_REQUEST, "InvalidRetentionPeriod", message.into())
}

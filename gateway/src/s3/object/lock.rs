//! Retention and legal holds of object versions. This module translates requests, and the state machine enforces the
//! locks.

use cairn_core::WallTime;
use cairn_state_machine::Outcome;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::lock::{Bypass, Retention, RetentionMode, VersionLock};
use s3s::dto::{
    GetObjectLegalHoldOutput, GetObjectRetentionOutput, ObjectLockLegalHold, ObjectLockLegalHoldStatus,
    ObjectLockRetention, ObjectLockRetentionMode, PutObjectLegalHoldInput, PutObjectRetentionInput, Timestamp,
};
use s3s::{S3Error, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::protocol::error::{GatewayError, custom_error, missing_lock_configuration, unexpected};
use crate::protocol::names;

pub fn parse_mode(name: Option<&str>) -> S3Result<RetentionMode> {
    match name {
        Some(ObjectLockRetentionMode::GOVERNANCE) => Ok(RetentionMode::Governance),
        Some(ObjectLockRetentionMode::COMPLIANCE) => Ok(RetentionMode::Compliance),
        _ => Err(s3_error!(MalformedXML)),
    }
}

pub fn mode_to_s3(mode: RetentionMode) -> ObjectLockRetentionMode {
    ObjectLockRetentionMode::from_static(names::retention_mode_name(mode))
}

fn parse_legal_hold(status: Option<&str>) -> Option<bool> {
    match status {
        Some(ObjectLockLegalHoldStatus::ON) => Some(true),
        Some(ObjectLockLegalHoldStatus::OFF) => Some(false),
        _ => None,
    }
}

pub fn legal_hold_to_s3(held: bool) -> ObjectLockLegalHoldStatus {
    ObjectLockLegalHoldStatus::from_static(if held {
        ObjectLockLegalHoldStatus::ON
    } else {
        ObjectLockLegalHoldStatus::OFF
    })
}

/// Parses the `x-amz-object-lock-*` headers of a new object. Returns `None` if there are none.
pub fn from_headers(mode: Option<&str>, until: Option<Timestamp>, hold: Option<&str>) -> S3Result<Option<VersionLock>> {
    let invalid = |what: &str| s3_error!(InvalidArgument, "{what}");
    let retention = match (mode, until) {
        (None, None) => None,
        (Some(mode), Some(until)) => {
            let mode = parse_mode(Some(mode)).map_err(|_| invalid("Unknown wormMode directive."))?;
            Some(Retention { mode, until: parse_retain_until(until)? })
        }
        _ => {
            return Err(invalid(
                "x-amz-object-lock-retain-until-date and x-amz-object-lock-mode must both be supplied",
            ));
        }
    };
    let legal_hold = match hold {
        None => None,
        Some(_) => Some(parse_legal_hold(hold).ok_or_else(|| invalid("Legal Hold must be either of 'ON' or 'OFF'"))?),
    };
    let lock = VersionLock { retention, legal_hold };
    Ok((lock != VersionLock::default()).then_some(lock))
}

fn parse_retain_until(time: Timestamp) -> S3Result<WallTime> {
    let millis = time::OffsetDateTime::from(time).unix_timestamp_nanos() / 1_000_000;
    let until = u64::try_from(millis).map(WallTime).map_err(|_| date_in_past())?;
    if until > WallTime::LATEST {
        return Err(s3_error!(InvalidArgument, "The retain until date must be before the year 10000."));
    }
    Ok(until)
}

fn date_in_past() -> S3Error {
    s3_error!(InvalidArgument, "The retain until date must be in the future!")
}

pub fn require_future_date(lock: Option<&VersionLock>, now: WallTime) -> S3Result<()> {
    match lock.and_then(|lock| lock.retention) {
        Some(retention) if retention.until <= now => Err(date_in_past()),
        _ => Ok(()),
    }
}

/// Converts `x-amz-bypass-governance-retention`. Authorization has already checked the permission.
pub fn bypass(requested: Option<bool>) -> Option<Bypass> {
    requested.unwrap_or(false).then_some(Bypass::Governance)
}

pub fn get_retention(decision: &Decision) -> Result<GetObjectRetentionOutput, GatewayError> {
    let lock = lock_of(decision)?;
    let Retention { mode, until } = lock.retention.ok_or_else(no_lock_error)?;
    let retain_until_date = Some(names::timestamp(until));
    Ok(GetObjectRetentionOutput {
        retention: Some(ObjectLockRetention { mode: Some(mode_to_s3(mode)), retain_until_date }),
    })
}

pub fn get_legal_hold(decision: &Decision) -> Result<GetObjectLegalHoldOutput, GatewayError> {
    let lock = lock_of(decision)?;
    let held = lock.legal_hold.ok_or_else(no_lock_error)?;
    Ok(GetObjectLegalHoldOutput { legal_hold: Some(ObjectLockLegalHold { status: Some(legal_hold_to_s3(held)) }) })
}

fn no_lock_error() -> S3Error {
    let message = "The specified object does not have a ObjectLock configuration";
    custom_error(http::StatusCode::NOT_FOUND, "NoSuchObjectLockConfiguration", message.into())
}

fn lock_of(decision: &Decision) -> Result<VersionLock, GatewayError> {
    let attributes = decision.object()?.attributes;
    decision.target().row.lock.ok_or_else(missing_lock_configuration)?;
    Ok(attributes.lock.unwrap_or_default())
}

/// Sets the retention of a version. An empty document removes it, if that is allowed.
pub async fn put_retention(
    context: &Context,
    mut authorized: AuthorizedWrite,
    input: PutObjectRetentionInput,
) -> Result<Option<String>, GatewayError> {
    let retention = match input.retention {
        None => return Err(s3_error!(MissingRequestBodyError).into()),
        Some(ObjectLockRetention { mode: None, retain_until_date: None }) => None,
        Some(ObjectLockRetention { mode, retain_until_date: Some(until) }) => {
            let mode = parse_mode(mode.as_ref().map(ObjectLockRetentionMode::as_str))?;
            Some(Retention { mode, until: parse_retain_until(until)? })
        }
        Some(_) => return Err(s3_error!(MalformedXML).into()),
    };
    authorized.body_lock = Some(VersionLock { retention, legal_hold: None });
    require_future_date(authorized.body_lock.as_ref(), context.clock.wall())?;
    let decision = authorized.peek().await?;
    let (bucket, key, version) = (decision.bucket(), decision.target().key()?, decision.version()?);
    let bypass = bypass(input.bypass_governance_retention);
    commit_lock_change(authorized, Operation::SetRetention { bucket, key, version, retention, bypass }).await
}

pub async fn put_legal_hold(
    mut authorized: AuthorizedWrite,
    input: PutObjectLegalHoldInput,
) -> Result<Option<String>, GatewayError> {
    let status = input.legal_hold.ok_or_else(|| s3_error!(MissingRequestBodyError))?.status;
    let held = parse_legal_hold(status.as_ref().map(ObjectLockLegalHoldStatus::as_str));
    let held = held.ok_or_else(|| s3_error!(MalformedXML))?;
    authorized.body_lock = Some(VersionLock { retention: None, legal_hold: Some(held) });
    let decision = authorized.peek().await?;
    let (bucket, key, version) = (decision.bucket(), decision.target().key()?, decision.version()?);
    commit_lock_change(authorized, Operation::SetLegalHold { bucket, key, version, held }).await
}

async fn commit_lock_change(
    mut authorized: AuthorizedWrite,
    operation: Operation,
) -> Result<Option<String>, GatewayError> {
    match authorized.commit(|_| Ok(operation.clone())).await? {
        outcome @ Outcome::AttributesUpdated { null, .. } => Ok(outcome.version_id().filter(|_| !null)),
        other => Err(unexpected("an Object Lock change", &other)),
    }
}

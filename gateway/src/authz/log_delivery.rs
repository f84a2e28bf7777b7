//! Authorizes the logging service to write the server access logs of a bucket to its target bucket.

use cairn_core::{ObjectKey, WallTime};
use cairn_iam::condition_keys::KeyValues;
use cairn_iam::policy::S3_ARN_PREFIX;
use cairn_iam::{Denial, Reason, Request, Verdict, acl};
use cairn_metadata::View;
use cairn_state_machine::Row;
use cairn_state_machine::operation::Guard;
use cairn_state_machine::rows::bucket::BucketRow;
use s3s::s3_error;

use crate::authz::bucket_access::AccessConfigCache;
use crate::http::request_notes::LoggedBucket;
use crate::operations::requirements::PUT;
use crate::protocol::error::GatewayError;

const SERVICE: &str = "logging.s3.amazonaws.com";

pub fn no_such_target() -> GatewayError {
    s3_error!(InvalidTargetBucketForLogging, "The target bucket for logging does not exist").into()
}

/// Returns the guard for writing the log object `key`. It is called when logging is enabled, and again for each delivery.
pub fn authorize(
    configs: &AccessConfigCache,
    view: &View,
    source: &LoggedBucket,
    key: &ObjectKey,
    now: WallTime,
) -> Result<Guard, GatewayError> {
    let id = source.config.target;
    let row = BucketRow::get(view, &id)?.ok_or_else(no_such_target)?;
    let target = configs.get(view, id, &row)?;
    if target.account != source.account {
        let message = "The owner for the bucket to be logged and the target bucket must be the same.";
        return Err(s3_error!(InvalidTargetBucketForLogging, "{message}").into());
    }
    let (mut context, seconds) = (KeyValues::default(), (now.as_millis() / 1000).to_string());
    context.add("aws:SourceArn", format!("{S3_ARN_PREFIX}{}", source.name));
    context.add("aws:SourceAccount", source.account.to_string());
    context.add("aws:SecureTransport", "true");
    context.add("aws:PrincipalIsAWSService", "true");
    context.add("aws:PrincipalServiceName", SERVICE);
    context.add("aws:CurrentTime", &seconds);
    context.add("aws:EpochTime", seconds);
    context.add("s3:x-amz-acl", "bucket-owner-full-control");
    let resource = |key: &str| format!("{S3_ARN_PREFIX}{}/{key}", row.name);
    let evaluate = |key: &str| {
        let request =
            Request { action: PUT.action, resource: &resource(key), account: target.account, context: &context };
        target.policy().map(|policy| policy.evaluate_service(SERVICE, &request))
    };
    let by_acl = target.acls_enabled() && target.acl().is_some_and(acl::permits_log_delivery);
    let reason = match evaluate(key.as_str()) {
        Some(verdict) if verdict.is_explicit_deny() => Some(verdict.reason),
        Some(Verdict { allowed: true, .. }) => None,
        // Also accept an `Allow` for the prefix itself, without a wildcard, because policies that were written for Ceph have that
        // form.
        _ if by_acl || evaluate(&source.config.prefix).is_some_and(|verdict| verdict.allowed) => None,
        _ => Some(Reason::NoResourceGrant),
    };
    if let Some(reason) = reason {
        let (caller, action, resource) = (SERVICE.into(), PUT.action.into(), resource(key.as_str()));
        return Err(Box::new(Denial { caller, action, resource, reason, disclose: true, advice: None }).into());
    }
    Ok(Guard { decided_at: view.index(), access_key: None, bucket: Some(id), object: None, entities: Vec::new() })
}

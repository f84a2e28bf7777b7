//! Evaluates a hypothetical request, for `cairn policy check`.

use std::sync::Arc;

use cairn_admin_api::api::identity::{CheckRequest, Decision, Kind, MissingAllow};
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::BucketName;
use cairn_iam::condition_keys::{self, KeyValues};
use cairn_iam::policy::{PolicyKind, S3_ARN_PREFIX};
use cairn_iam::{Principal, Reason};
use cairn_identity::{Access, Caller, Directory};
use cairn_metadata::query;
use serde_json::json;

use super::{entity_kind, select_account};
use crate::api_error::{AdminError, Result, invalid, unavailable};

/// Bounds the cost of a check: each condition searches all values, and a policy's step budget does not count that work.
const CONTEXT_VALUES_MAX: usize = 256;

pub async fn check(directory: Arc<Directory>, caller: Caller, request: CheckRequest) -> Result<Decision> {
    directory.run(&caller, |access| Ok(decide(access, &request))).await?
}

fn decide(access: &mut Access<'_>, request: &CheckRequest) -> Result<Decision> {
    if request.kind == Kind::Policy {
        return Err(invalid("only a user, a group or a role can be checked"));
    }
    select_account(access, request.account.as_deref())?;
    let subject = access.open(entity_kind(request.kind), &request.name, "iam:SimulatePrincipalPolicy")?;
    let action = full_action(access, &request.action)?;
    let resource = match request.resource.as_str() {
        text if text == "*" || text.starts_with("arn:") => text.to_owned(),
        path => format!("{S3_ARN_PREFIX}{}", path.trim_start_matches("s3://")),
    };
    authorize_bucket(access, &resource)?;
    let keys = context(access, &request.context)?;
    let principal =
        Principal::simulate(access.view(), subject, cairn_objects::transfer::charge).map_err(unavailable)?;
    let verdict =
        cairn_gateway::explain(access.view(), &principal, (&action, &resource), &keys).map_err(unavailable)?;
    let missing = match verdict.reason {
        Reason::NoIdentityPolicy => Some(MissingAllow::IdentityPolicy),
        Reason::NoResourceGrant => Some(MissingAllow::ResourcePolicy),
        _ => None,
    };
    let (principal, reason) = (principal.arn().to_owned(), verdict.reason.to_string());
    Ok(Decision { allowed: verdict.allowed, principal, action, resource, reason, missing })
}

/// Adds the service prefix, such as `s3:`. A misspelled action is an error, because "denied" would mislead.
fn full_action(access: &Access<'_>, text: &str) -> Result<String> {
    let action = if text.contains(':') { text.to_owned() } else { format!("s3:{text}") };
    // Also accept the name of an S3 operation, as traces show it, and convert it to its action.
    let action = cairn_gateway::action_of(text).map_or(action, str::to_owned);
    let policy =
        json!({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": action, "Resource": "*"}]});
    if action.contains(['*', '?']) || access.parse_policy(&policy.to_string(), PolicyKind::Identity).is_err() {
        return Err(invalid(format_args!("{text} is not an action; examples are GetObject and s3:ListBucket")));
    }
    Ok(action)
}

/// Requires `cairn:GetAccount` if the bucket belongs to another account. Otherwise a caller could work out that bucket's policy
/// from repeated checks with different condition values.
fn authorize_bucket(access: &Access<'_>, resource: &str) -> Result<()> {
    let name = resource.strip_prefix(S3_ARN_PREFIX).and_then(|path| BucketName::new(path.split('/').next()?).ok());
    let Some(name) = name else { return Ok(()) };
    let owner = query::bucket_by_name(access.view(), &name)?.map(|(_, row)| row.owner);
    if owner.is_some_and(|owner| Some(owner.as_str()) != access.principal().owner_id())
        && access.caller().authorize_cluster("cairn:GetAccount").is_err()
    {
        let message = format!("bucket {name} belongs to another account, so checking it requires cairn:GetAccount");
        return Err(AdminError(ApiError::new(ErrorCode::AccessDenied, message)));
    }
    Ok(())
}

fn context(access: &Access<'_>, given: &[(String, String)]) -> Result<KeyValues> {
    if given.len() > CONTEXT_VALUES_MAX {
        return Err(invalid(format_args!("a check has at most {CONTEXT_VALUES_MAX} values of condition keys")));
    }
    if let Some((key, _)) = given.iter().find(|(key, _)| !condition_keys::is_supported(key)) {
        return Err(invalid(format_args!("unknown condition key {key}")));
    }
    let mut keys = KeyValues(given.to_vec());
    for time in ["aws:CurrentTime", "aws:EpochTime"] {
        if !given.iter().any(|(key, _)| key.eq_ignore_ascii_case(time)) {
            keys.add(time, (access.now().as_millis() / 1000).to_string());
        }
    }
    Ok(keys)
}

//! Evaluates a hypothetical request with the code that evaluates real ones, for `cairn policy check`.

use cairn_iam::condition_keys::KeyValues;
use cairn_iam::policy::S3_ARN_PREFIX;
use cairn_iam::{Principal, Request, ResourceGrant, Verdict, history};
use cairn_metadata::{View, query};
use cairn_state_machine::rows::identity::EntityId;
use http::{HeaderMap, Uri};

use crate::authz::bucket_access::{AccessConfig, AccessConfigCache, ObjectRef};
use crate::authz::request_context::RequestContext;
use crate::operations::requirements::{self, RequiredGrant};
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// Whether `principal` may perform `action` on the ARN `resource`, and why. If the bucket exists, its policy and ACLs are
/// evaluated too. `keys` supplies the values of condition keys.
pub fn explain(
    view: &View,
    principal: &Principal,
    (action, resource): (&str, &str),
    keys: &KeyValues,
) -> Result<Verdict, GatewayError> {
    let path = resource.strip_prefix(S3_ARN_PREFIX).unwrap_or_default();
    let (bucket, key) = path.split_once('/').map_or((path, None), |(bucket, key)| (bucket, Some(key)));
    let bucket = names::bucket(bucket).ok().map(|name| query::bucket_by_name(view, &name)).transpose()?.flatten();
    if let Some((id, row)) = bucket.as_ref().filter(|_| history::is_bucket_action(action)) {
        let account = AccessConfig::read(view, *id, row)?.account;
        let grant = ResourceGrant { account: principal.account() == Some(account), ..ResourceGrant::default() };
        return Ok(principal.evaluate(&Request { action, resource, account, context: keys }, grant));
    }
    let requirement =
        requirements::for_action(action).filter(|requirement| requirement.grant != RequiredGrant::Account);
    let (Some((id, row)), Some(requirement)) = (bucket, requirement) else {
        let is_cluster_action = action.to_ascii_lowercase().starts_with("cairn:") && !history::is_bucket_action(action);
        let account = principal.account().filter(|_| !is_cluster_action).unwrap_or(EntityId::DEFAULT_ACCOUNT);
        let grant = ResourceGrant { account: principal.account() == Some(account), ..ResourceGrant::default() };
        return Ok(principal.evaluate(&Request { action, resource, account, context: keys }, grant));
    };
    let (uri, headers, bucket_access) =
        (Uri::default(), HeaderMap::new(), AccessConfigCache::default().get(view, id, &row)?);
    let context = RequestContext::new(action, &uri, &headers, principal, None, row.created);
    let context = RequestContext { given: Some(keys), ..context };
    let subject = key.map(|key| ObjectRef { key, version: None, upload: None });
    let attributes = bucket_access.attributes(&requirement, subject, &context)?;
    bucket_access.evaluate(&requirement, subject, attributes.as_ref(), &context)
}

/// The action that an S3 operation requires, such as `s3:ListBucket` for `ListObjectsV2`.
pub fn action_of(operation: &str) -> Option<&'static str> {
    requirements::for_operation(operation).map(|requirement| requirement.action)
}

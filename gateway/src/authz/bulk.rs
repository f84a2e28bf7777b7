//! Applies `Deny` statements to forks and rewinds, which reach many objects without a request for each (`docs/design/identity.md#indirect-access`).
//!
//! These jobs need their `cairn:` action instead of an `Allow` for each object. They are refused if a `Deny` could apply to any
//! object that they could reach, whether or not such an object exists.

use cairn_core::{BucketId, BucketName};
use cairn_iam::condition_keys::{ConditionContext, ConditionValue, KeyValues};
use cairn_iam::policy::S3_ARN_PREFIX;
use cairn_iam::{Denial, Request, ResourceGrant, history};
use cairn_identity::Caller;
use cairn_metadata::View;
use cairn_state_machine::rows::bucket::BucketRow;

use crate::authz::bucket_access::AccessConfig;
use crate::authz::request_context::CONNECTION_KEYS;
use crate::operations::requirements::{
    DELETE, DELETE_OBJECT_TAGS, GET, GET_OBJECT_TAGS, LIST, LIST_VERSIONS, PUT, PUT_OBJECT_ACL, PUT_OBJECT_TAGS,
};
use crate::protocol::error::GatewayError;

#[derive(Debug, Clone, Copy)]
pub enum BulkAccess<'a> {
    /// Forks the bucket under this name. That exposes every version under the policies that apply to the new name.
    Fork(&'a BucketName),
    /// Restores the keys with this prefix, with their earlier tags and ACLs.
    Rewind(&'a str),
}

/// A context that stands for any object. It has the connection's condition keys, and reports all other `s3:` keys as unknown, so
/// that a `Deny` that tests them applies.
struct AnyObject<'a>(&'a KeyValues);

impl ConditionContext for AnyObject<'_> {
    fn get(&self, key: &str) -> ConditionValue {
        let is_of_connection = CONNECTION_KEYS.iter().any(|known| known.eq_ignore_ascii_case(key));
        if !is_of_connection && key.to_ascii_lowercase().starts_with("s3:") {
            ConditionValue::Unknown
        } else {
            self.0.get(key)
        }
    }

    fn parsed_bytes(&self) -> usize {
        0
    }
}

impl BulkAccess<'_> {
    /// Returns [`GatewayError::Denied`] with the first statement that could apply. The bucket may be a deleted one.
    pub fn check(self, view: &View, caller: &Caller, id: BucketId, row: &BucketRow) -> Result<(), GatewayError> {
        let principal = &caller.principal;
        if principal.is_root() {
            return Ok(());
        }
        let config = AccessConfig::read(view, id, row)?;
        let context = &AnyObject(&caller.context);
        let check_objects = |action: &str, bucket: &BucketName, prefix: &str| -> Result<(), GatewayError> {
            let resource = &format!("{S3_ARN_PREFIX}{bucket}/{prefix}");
            let request = Request { action, resource, account: config.account, context };
            let policy = config.policy().filter(|_| *bucket == row.name);
            let Some(reason) = principal.find_deny_below(&request, policy) else { return Ok(()) };
            Err(Denial::new(principal, &Request { resource: &format!("{resource}*"), ..request }, reason).into())
        };
        let check_bucket = |action: &str, grant: ResourceGrant<'_>| -> Result<(), GatewayError> {
            let resource = &format!("{S3_ARN_PREFIX}{}", row.name);
            let request = Request { action, resource, account: config.account, context };
            let verdict = principal.evaluate(&request, grant);
            if verdict.is_explicit_deny() {
                return Err(Denial::new(principal, &request, verdict.reason).into());
            }
            Ok(())
        };
        // Forks and rewinds expose the past without an alias, so check `READ_HISTORY`. Pass no bucket policy, because it does not
        // apply to `cairn:` actions.
        check_bucket(history::READ_HISTORY, ResourceGrant::default())?;
        let prefix = if let Self::Rewind(prefix) = self { prefix } else { "" };
        for action in [GET.action, GET.version_action, GET_OBJECT_TAGS.action, GET_OBJECT_TAGS.version_action] {
            check_objects(action, &row.name, prefix)?;
        }
        let Self::Fork(name) = self else {
            let writes = [PUT, DELETE, PUT_OBJECT_TAGS, DELETE_OBJECT_TAGS, PUT_OBJECT_ACL];
            return writes.iter().try_for_each(|write| check_objects(write.action, &row.name, prefix));
        };
        for action in [LIST.action, LIST_VERSIONS.action] {
            check_bucket(action, ResourceGrant { policy: config.policy(), ..ResourceGrant::default() })?;
        }
        check_objects(PUT.action, name, "")
    }
}

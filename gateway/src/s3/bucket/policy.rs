//! Policies of buckets: put, told, taken away, and whether they let the public in. What they say to a request stands in
//! [`cairn_iam::policy`].

use cairn_iam::acl;
use cairn_iam::policy::Policy;
use cairn_objects::transfer;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use s3s::dto::{GetBucketPolicyOutput, GetBucketPolicyStatusOutput, PolicyStatus, PutBucketPolicyInput};
use s3s::s3_error;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;

/// Tells the policy as it was sent.
pub fn get(decision: &Decision) -> Result<GetBucketPolicyOutput, GatewayError> {
    let Some(BucketConfig::Policy(policy)) = decision.config(ConfigKind::Policy)? else {
        return Err(s3_error!(NoSuchBucketPolicy, "The bucket policy does not exist").into());
    };
    Ok(GetBucketPolicyOutput { policy: Some(policy) })
}

/// Says whether the public may do anything here, by the policy or by the bucket's list.
pub fn status(decision: &Decision) -> Result<GetBucketPolicyStatusOutput, GatewayError> {
    let bucket_access = decision.bucket_access()?;
    let by_list = bucket_access.acls_enabled()
        && !bucket_access.block.ignore_acls
        && bucket_access.acl().is_some_and(|acl| acl::is_public(&acl.grants));
    let by_policy = !bucket_access.block.restrict && bucket_access.policy().is_some_and(Policy::is_public);
    Ok(GetBucketPolicyStatusOutput { policy_status: Some(PolicyStatus { is_public: Some(by_list || by_policy) }) })
}

/// Gives a bucket this policy and no other.
pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketPolicyInput) -> Result<(), GatewayError> {
    let change = |decision: &Decision| {
        let policy = Policy::parse(&input.policy, decision.target().row.name.as_str(), transfer::charge)?;
        if decision.bucket_access()?.block.block_policy && policy.is_public() {
            return Err(s3_error!(AccessDenied, "Public policies are blocked.").into());
        }
        Ok(Operation::PutBucketConfig { id: decision.bucket(), config: BucketConfig::Policy(input.policy.clone()) })
    };
    authorized.change_bucket(change).await
}

//! GetBucketPolicy, PutBucketPolicy and GetBucketPolicyStatus. [`cairn_iam::policy`] evaluates policies.

use cairn_iam::policy::{Policy, PolicyKind};
use cairn_objects::transfer;
use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use s3s::dto::{GetBucketPolicyOutput, GetBucketPolicyStatusOutput, PolicyStatus, PutBucketPolicyInput};
use s3s::s3_error;

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;

/// Returns the policy exactly as it was sent.
pub fn get(decision: &Decision) -> Result<GetBucketPolicyOutput, GatewayError> {
    let Some(BucketConfig::Policy(policy)) = decision.config(ConfigKind::Policy)? else {
        return Err(s3_error!(NoSuchBucketPolicy, "The bucket policy does not exist").into());
    };
    Ok(GetBucketPolicyOutput { policy: Some(policy) })
}

/// Reports whether the bucket is public through its policy or its ACL.
pub fn status(decision: &Decision) -> Result<GetBucketPolicyStatusOutput, GatewayError> {
    let is_public = decision.bucket_access()?.is_public();
    Ok(GetBucketPolicyStatusOutput { policy_status: Some(PolicyStatus { is_public: Some(is_public) }) })
}

pub async fn put(mut authorized: AuthorizedWrite, input: PutBucketPolicyInput) -> Result<(), GatewayError> {
    let change = |decision: &Decision| {
        let (kind, bucket_access) =
            (PolicyKind::Bucket(decision.target().row.name.as_str()), decision.bucket_access()?);
        let policy = Policy::parse(&input.policy, kind, bucket_access.account, transfer::charge)?;
        policy.check_version(decision.machine_version()?)?;
        if bucket_access.block.block_policy && policy.is_public() {
            return Err(s3_error!(AccessDenied, "Public policies are blocked by the BlockPublicPolicy setting.").into());
        }
        Ok(Operation::PutBucketConfig { id: decision.bucket(), config: BucketConfig::Policy(input.policy.clone()) })
    };
    authorized.change_bucket(change).await
}

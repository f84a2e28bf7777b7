//! Policies of buckets: put, told, taken away, and whether they let the public in. What they say to a request stands in
//! [`crate::authority::policy`].

use cairn_state_machine::operation::Operation;
use cairn_state_machine::rows::config::{BucketConfig, ConfigKind};
use s3s::dto::{GetBucketPolicyOutput, GetBucketPolicyStatusOutput, PolicyStatus, PutBucketPolicyInput};
use s3s::s3_error;

use crate::authority::authorized::Authorized;
use crate::authority::decision::Decision;
use crate::authority::lists;
use crate::authority::policy::Policy;
use crate::fault::Fault;

/// Tells the policy as it was sent.
pub fn get(decision: &Decision) -> Result<GetBucketPolicyOutput, Fault> {
    let Some(BucketConfig::Policy(policy)) = decision.config(ConfigKind::Policy)? else {
        return Err(s3_error!(NoSuchBucketPolicy, "The bucket policy does not exist").into());
    };
    Ok(GetBucketPolicyOutput { policy: Some(policy) })
}

/// Says whether the public may do anything here, by the policy or by the bucket's list.
pub fn status(decision: &Decision) -> Result<GetBucketPolicyStatusOutput, Fault> {
    let situation = decision.situation()?;
    let by_list = situation.lists_count()
        && !situation.block.ignore_acls
        && situation.acl().is_some_and(|acl| lists::is_public(&acl.grants));
    let by_policy = !situation.block.restrict && situation.policy().is_some_and(Policy::is_public);
    Ok(GetBucketPolicyStatusOutput { policy_status: Some(PolicyStatus { is_public: Some(by_list || by_policy) }) })
}

/// Gives a bucket this policy and no other.
pub async fn put(mut authorized: Authorized, input: PutBucketPolicyInput) -> Result<(), Fault> {
    let change = |decision: &Decision| {
        let policy = Policy::parse(&input.policy, decision.target().row.name.as_str())?;
        if decision.situation()?.block.block_policy && policy.is_public() {
            return Err(s3_error!(AccessDenied, "Public policies are blocked.").into());
        }
        Ok(Operation::PutBucketConfig { id: decision.bucket(), config: BucketConfig::Policy(input.policy.clone()) })
    };
    authorized.change_bucket(change).await
}

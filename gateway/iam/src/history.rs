//! The actions for the history, the change feed and the atomic commits of a bucket.
//!
//! Unlike other `cairn:` actions, most of these have a bucket as their resource. Only identity policies of the bucket's account
//! grant them: `s3:*` does not, and a bucket policy or an ACL cannot.

use cairn_state_machine::rows::bucket::BucketRow;
use cairn_state_machine::rows::identity::EntityId;

use crate::condition_keys::ConditionContext;
use crate::evaluation::{Denial, Reason, Request};
use crate::policy::S3_ARN_PREFIX;
use crate::principal::Principal;

/// Allows reading the past through aliases, diffs and rewind plans. The ordinary S3 permission is also required.
pub const READ_HISTORY: &str = "cairn:ReadHistory";
/// Allows reading the change feed. `s3:ListBucket` is also required.
pub const READ_CHANGES: &str = "cairn:ReadChanges";
/// Allows viewing the history settings, the snapshots, the rewind or fork job, and deleted buckets.
pub const GET_HISTORY: &str = "cairn:GetHistory";
pub const PUT_HISTORY: &str = "cairn:PutHistory";
pub const CREATE_SNAPSHOT: &str = "cairn:CreateSnapshot";
pub const DELETE_SNAPSHOT: &str = "cairn:DeleteSnapshot";
pub const REWIND_BUCKET: &str = "cairn:RewindBucket";
pub const FORK_BUCKET: &str = "cairn:ForkBucket";
pub const UNDELETE_BUCKET: &str = "cairn:UndeleteBucket";
/// Allows sending an atomic commit. Each change in the commit also requires its own S3 permission.
pub const COMMIT: &str = "cairn:Commit";

/// An action on the cluster. It allows weakening the guarantees of a bucket's history, deleting protected snapshots, and reading
/// removed versions that were locked.
pub const OVERRIDE_HISTORY: &str = "cairn:OverrideHistory";
/// The resource of this action is the cluster, not a bucket.
pub const PURGE_HISTORY: &str = "cairn:PurgeHistory";
/// The resource of this action is the cluster, not a bucket.
pub const SET_DEFAULT_HISTORY: &str = "cairn:SetDefaultHistory";

pub(crate) const BUCKET_ACTIONS: [&str; 10] = [
    READ_HISTORY,
    READ_CHANGES,
    GET_HISTORY,
    PUT_HISTORY,
    CREATE_SNAPSHOT,
    DELETE_SNAPSHOT,
    REWIND_BUCKET,
    FORK_BUCKET,
    UNDELETE_BUCKET,
    COMMIT,
];

pub(crate) const CLUSTER_ACTIONS: [&str; 3] = [OVERRIDE_HISTORY, PURGE_HISTORY, SET_DEFAULT_HISTORY];

/// Whether `action`, ignoring case, is a `cairn:` action whose resource is a bucket and not the cluster.
pub fn is_bucket_action(action: &str) -> bool {
    BUCKET_ACTIONS.iter().any(|known| known.eq_ignore_ascii_case(action))
}

impl Principal {
    /// Authorizes a `cairn:` action on a bucket, which may be a deleted one. The root of the bucket's account and the cluster's
    /// root need no policy. All other principals of other accounts, and anonymous callers, are denied.
    pub fn authorize_bucket(
        &self,
        action: &str,
        bucket: &BucketRow,
        context: &dyn ConditionContext,
    ) -> Result<(), Box<Denial>> {
        let (resource, owner) = (&format!("{S3_ARN_PREFIX}{}", bucket.name), bucket.owner.parse::<EntityId>().ok());
        let request = Request { action, resource, account: owner.unwrap_or(EntityId::DEFAULT_ACCOUNT), context };
        if owner.is_none() && !self.is_root() {
            return Err(Denial::new(self, &request, Reason::Rule("the owner of the bucket is not an account")));
        }
        self.authorize(&request)
    }

    /// Whether the principal has [`OVERRIDE_HISTORY`] on the cluster. A statement whose resources are buckets does not grant it.
    pub fn is_history_administrator(&self, context: &dyn ConditionContext) -> bool {
        let request = Request { action: OVERRIDE_HISTORY, resource: "*", account: EntityId::DEFAULT_ACCOUNT, context };
        self.authorize(&request).is_ok()
    }
}

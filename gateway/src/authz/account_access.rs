//! Authorizes ListBuckets and CreateBucket, which concern the caller's account and no existing bucket.

use cairn_core::WallTime;
use cairn_iam::policy::S3_ARN_PREFIX;
use cairn_iam::{Denial, Principal, Request, ResourceGrant};
use cairn_metadata::View;
use cairn_state_machine::operation::Guard;
use cairn_state_machine::rows::bucket::BucketRow;
use http::{HeaderMap, Uri};
use s3s::s3_error;

use crate::authz::request_context::RequestContext;
use crate::http::headers::text;
use crate::http::peer::Peer;
use crate::protocol::error::GatewayError;
use crate::protocol::grants;

const LIST: &str = "s3:ListAllMyBuckets";

/// A signed request for the caller's account.
#[derive(Debug, Clone)]
pub struct AccountAccess {
    pub principal: Principal,
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) peer: Option<Peer>,
    pub(super) received: WallTime,
}

impl AccountAccess {
    /// Evaluates `action` on a bucket. The outer error is for an anonymous caller. The inner error is a denial, with a flag that
    /// is set if a `Deny` statement caused it.
    fn check(&self, action: &str, bucket: &str) -> Result<Result<(), (Box<Denial>, bool)>, GatewayError> {
        let account = self.principal.account().ok_or_else(|| s3_error!(AccessDenied))?;
        let context = RequestContext::new(action, &self.uri, &self.headers, &self.principal, self.peer, self.received);
        let request = Request { action, resource: &format!("{S3_ARN_PREFIX}{bucket}"), account, context: &context };
        let verdict = self.principal.evaluate(&request, ResourceGrant { account: true, ..ResourceGrant::default() });
        let explicit = verdict.is_explicit_deny();
        Ok(if verdict.allowed {
            Ok(())
        } else {
            Err((Denial::new(&self.principal, &request, verdict.reason), explicit))
        })
    }

    /// Authorizes the creation of a bucket with the settings in the request's headers, according to `view`.
    pub fn authorize_create(&mut self, view: &View, bucket: &str) -> Result<Guard, GatewayError> {
        self.principal = self.principal.refresh((view, view.index()))?;
        let locked =
            text(&self.headers, "x-amz-bucket-object-lock-enabled").is_some_and(|it| it.eq_ignore_ascii_case("true"));
        let actions = [
            ("s3:CreateBucket", true),
            ("s3:PutBucketAcl", grants::shares_in_headers(&self.headers)),
            ("s3:PutBucketObjectLockConfiguration", locked),
        ];
        for (action, _) in actions.into_iter().filter(|(_, required)| *required) {
            self.check(action, bucket)?.map_err(|(denial, _)| denial)?;
        }
        Ok(self.principal.guard(view.index()))
    }

    /// Authorizes ListBuckets in `view`. Returns true if the caller may see all buckets of the account, and false if it has
    /// `s3:ListAllMyBuckets` only for some. AWS denies such a caller; Cairn lists those buckets.
    pub fn authorize_list(&mut self, view: &View) -> Result<bool, GatewayError> {
        self.principal = self.principal.refresh((view, view.index()))?;
        match self.check(LIST, "*")? {
            Ok(()) => Ok(true),
            Err((_, false)) if self.principal.may_allow(LIST) => Ok(false),
            Err((denial, _)) => Err(denial.into()),
        }
    }

    /// Whether a listing shows a bucket. `all` is the result of [`Self::authorize_list`]. Root sees the buckets of all accounts.
    pub fn is_visible(&self, row: &BucketRow, all: bool) -> bool {
        self.principal.is_root()
            || (self.principal.owner_id() == Some(&row.owner)
                && (all || matches!(self.check(LIST, row.name.as_str()), Ok(Ok(())))))
    }
}

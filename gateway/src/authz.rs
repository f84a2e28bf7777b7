//! Authorization: decides whether a principal may perform an operation, before the request body is read.
//!
//! ```text
//! principal, refreshed in a linearizable view -> the operation's requirements -> policies and ACLs -> Decision, or a Denial with its reason
//! ```
//! Anything that cannot be read or parsed grants nothing. [`Authorizer::authorize`] returns a [`Decision`], which is the only way for an
//! operation to reach a bucket or an object (ADR 0055). Policies and ACLs are evaluated by `cairn-iam`.

pub mod account_access;
pub mod authorized_write;
pub mod bucket_access;
pub mod bulk;
pub mod decision;
pub mod explain;
mod implied;
pub mod log_delivery;
pub mod read_through;
pub mod request_context;

use std::sync::Arc;

use cairn_core::Clock;
use cairn_iam::Principal;
use cairn_metadata::Client;
use cairn_objects::BATCHED_BYTES_MAX;
use cairn_state_machine::rows::limit::{LimitScope, RateLimit};
use http::{HeaderMap, Method, Uri};
use s3s::path::S3Path;
use s3s::s3_error;

use self::account_access::AccountAccess;
use self::authorized_write::{AuthorizedWrite, RequestHead};
use self::bucket_access::AccessConfigCache;
use self::decision::Decision;
use self::read_through::Sources;
use self::request_context::RequestContext;
use crate::http::headers::text;
use crate::http::peer::Peer;
use crate::http::request_notes;
use crate::operations::requirements::RequiredGrant;
use crate::operations::{self, BodyKind, ExistingObject};
use crate::protocol::alias;
use crate::protocol::error::{GatewayError, signature_required};

#[derive(Debug, Clone, Copy)]
pub struct AccessRequest<'r> {
    pub operation: &'r str,
    pub method: &'r Method,
    pub path: &'r S3Path,
    pub uri: &'r Uri,
    pub headers: &'r HeaderMap,
    pub peer: Option<Peer>,
}

/// An authorized request. The access check stores it in the request's extensions, where the handler takes it from.
#[derive(Debug, Clone)]
pub enum Authorization {
    /// ListBuckets and CreateBucket, which concern no existing bucket.
    Account(AccountAccess),
    Read(Decision),
    Write(AuthorizedWrite),
}

#[derive(Debug, Clone)]
pub struct Authorizer {
    pub configs: Arc<AccessConfigCache>,
    pub client: Client,
    /// The source of time for policy conditions.
    pub clock: Arc<dyn Clock>,
    pub sources: Sources,
}

/// The warehouse to read from, if the request's credentials were vended for a table of a fork or an alias.
fn redirect(principal: &Principal, operation: &str) -> Result<Option<String>, GatewayError> {
    let Some(warehouse) = principal.session().and_then(|session| session.redirect.as_ref()) else { return Ok(None) };
    match operation {
        "GetObject" | "HeadObject" => Ok(Some(warehouse.clone())),
        // The key's session policy would deny these writes anyway, but its error would wrongly suggest granting more access.
        "PutObject" | "CreateMultipartUpload" => {
            Err(s3_error!(AccessDenied, "This key is for a table that is read-only in {warehouse}.").into())
        }
        _ => Ok(None),
    }
}

impl Authorizer {
    /// Authorizes `principal` for a request whose operation has been validated. If its body is an XML or JSON document, the
    /// request is authorized again once that has arrived. If the source of a migration must be contacted, `throttle` is first
    /// called to apply the request's rate limits.
    pub async fn authorize(
        &self,
        principal: Principal,
        request: AccessRequest<'_>,
        throttle: impl FnOnce(Vec<(LimitScope, RateLimit)>) -> Result<(), GatewayError>,
    ) -> Result<Authorization, GatewayError> {
        let AccessRequest { method, path, uri, headers, peer, .. } = request;
        let spec = operations::find(request.operation)?;
        let operation = spec.name;
        let has_document = matches!(spec.body, BodyKind::Document(_));
        let received = self.clock.wall();
        alias::check_operation(path.get_bucket_name().unwrap_or_default(), method, operation, spec.serves_alias)?;
        if spec.requirement.grant == RequiredGrant::Account {
            principal.account().ok_or_else(signature_required)?;
            let mut access = AccountAccess { principal, uri: uri.clone(), headers: headers.clone(), peer, received };
            // The handlers of these operations authorize them later, in the view that they act on. CreateBucket is also checked
            // here, so that it is denied before its body is read.
            if let Some(bucket) = path.get_bucket_name() {
                access.authorize_create(&self.client.read().await?, bucket)?;
            }
            return Ok(Authorization::Account(access));
        }
        let path = (path.get_bucket_name().ok_or_else(|| s3_error!(AccessDenied))?, path.get_object_key());
        // The bucket name is replaced before the request is authorized, so a redirect grants no extra access.
        let redirect = redirect(&principal, operation)?;
        let path = (redirect.as_deref().unwrap_or(path.0), path.1);
        let mut request_context = RequestContext::new(operation, uri, headers, &principal, peer, received);
        // Policy conditions can test the bodies of these operations, so the check is provisional until the body arrives.
        request_context.provisional =
            matches!(operation, "PutObjectTagging" | "PutObjectRetention" | "PutObjectLegalHold");
        let provisional = self.decide_provisionally(path, &request_context);
        let is_provisional = provisional.is_some();
        let decision = match provisional {
            Some(decision) => decision,
            None => self.decide(path, &request_context, throttle).await?,
        };
        if matches!(*method, Method::GET | Method::HEAD) {
            return Ok(Authorization::Read(decision));
        }
        if spec.existing_object == ExistingObject::Modified
            && let Err(missing) = decision.object()
        {
            // Report the missing object now, unless the caller was allowed only on the assumption that the unread body will
            // satisfy a policy condition. Such a caller must not learn yet whether the object exists.
            let strict = RequestContext { provisional: false, ..request_context.clone() };
            if !request_context.provisional || decision.for_member(path.1.unwrap_or_default(), strict).is_ok() {
                return Err(missing);
            }
        }
        let key = path.1.map(str::to_owned);
        let head =
            RequestHead { principal, operation, key, uri: uri.clone(), headers: headers.clone(), peer, received };
        let mut authorized = AuthorizedWrite::new(self.client.clone(), head, decision);
        if has_document {
            authorized.await_body();
        }
        if is_provisional {
            authorized.mark_provisional(self.clone(), path.0);
        }
        Ok(Authorization::Write(authorized))
    }

    /// Decides in a linearizable view.
    async fn decide(
        &self,
        path: (&str, Option<&str>),
        request_context: &RequestContext<'_>,
        throttle: impl FnOnce(Vec<(LimitScope, RateLimit)>) -> Result<(), GatewayError>,
    ) -> Result<Decision, GatewayError> {
        let view = self.client.read().await?;
        match Decision::make(&self.configs, view.clone(), path, request_context) {
            Ok(decision) if !decision.involves_migration() => Ok(decision),
            // Decide again with the source of a migration, if there is one. A denial needs this too, because it may be due to an
            // object that has not been copied yet.
            first @ (Ok(_) | Err(GatewayError::Denied(_))) => {
                let authorizer = (&self.client, &self.configs);
                Box::pin(self.sources.decide(authorizer, (first, view), path, request_context, throttle)).await
            }
            Err(error) => Err(error),
        }
    }

    /// Authorizes a small PutObject from the possibly stale local rows, which saves a Raft ReadIndex. It never denies
    /// a request: `None` means that the caller must decide in a linearizable view.
    fn decide_provisionally(
        &self,
        path: (&str, Option<&str>),
        request_context: &RequestContext<'_>,
    ) -> Option<Decision> {
        let RequestContext { operation, principal, headers, .. } = request_context;
        // Exclude anonymous requests. Authenticating a signed request ensures that the local rows are recent; nothing does that
        // for others.
        if *operation != "PutObject" || principal.account().is_none() {
            return None;
        }
        let length: u64 = text(headers, "content-length")?.parse().ok()?;
        // Exclude other storage classes and grant headers. They depend on the rows of profiles and of other accounts, and the
        // write's guard would not detect that those were stale.
        let is_guarded = text(headers, "x-amz-storage-class").is_none_or(|class| class == "STANDARD")
            && !headers.keys().any(|name| name.as_str().starts_with("x-amz-grant-"));
        // `If-Match` needs a linearizable read anyway, so a provisional decision would save nothing.
        if length > BATCHED_BYTES_MAX || !is_guarded || headers.contains_key("if-match") {
            return None;
        }
        match Decision::make(&self.configs, self.client.read_provisional()?, path, request_context) {
            Ok(decision) if !decision.involves_migration() => Some(decision),
            Ok(_) | Err(_) => {
                request_notes::forget_decision();
                None
            }
        }
    }
}

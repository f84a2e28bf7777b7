//! Routes `/.cairn/v1/...` to the admin API. Requests need a [`signature`] for this API, and each endpoint requires an action.
//!
//! This shadows no S3 path: a bucket name cannot begin with a dot, and virtual-hosted requests never match. The node
//! supplies the implementation as an [`AdminApi`].
//!
//! MinIO's admin API takes the same route. Its paths do shadow some keys of a bucket named `minio`.

pub mod diagnostics;
pub mod signature;

use std::sync::Arc;

use bytes::Bytes;
use cairn_identity::Caller;
use cairn_metadata::Client;
use cairn_objects::transfer;
use http::{Extensions, HeaderMap, Method, Request, Response, StatusCode, Uri, request};
use s3s::route::S3Route;
use s3s::{Body, HttpResponse, S3Request, S3Response, S3Result, s3_error};

use crate::authn::{Authenticator, VerifiedKey};
use crate::authz::request_context::connection_keys;
use crate::http::body::BodyMonitor;
use crate::http::body::document::{self, DocumentLimits};
use crate::http::host::Hosts;
use crate::http::{metrics, request_notes};
use crate::protocol::error::{GatewayError, signature_required};
use crate::request::rate_limits::RateLimits;

pub const ADMIN_PREFIX: &str = "/.cairn/v1/";

pub const MINIO_ADMIN_PREFIX: &str = "/minio/admin/v3/";

pub const ADMIN_BODY_BYTES_MAX: u64 = 1024 * 1024;

/// Parsing can take 16 times the size of the body: a JSON array element of 2 bytes becomes 32 bytes.
const BODY_LIMITS: DocumentLimits = DocumentLimits::new(ADMIN_BODY_BYTES_MAX, 16);

/// What an admin request requires of its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminPermission {
    /// This `cairn:` action. The gateway checks it before and after it reads the body.
    Cluster(&'static str),
    /// The handler checks the actions on the identities or the bucket that the request names. The gateway only authenticates.
    Identity,
}

#[async_trait::async_trait]
pub trait AdminApi: Send + Sync + 'static {
    /// The permission that a request requires. `path` starts with [`ADMIN_PREFIX`] or [`MINIO_ADMIN_PREFIX`], but may name no
    /// existing endpoint.
    fn permission(&self, method: &Method, path: &str) -> AdminPermission;

    /// Serves a request that has passed the check for [`Self::permission`]. Its extensions contain the [`Caller`]. Below
    /// [`MINIO_ADMIN_PREFIX`] they also contain the caller's [`SecretKey`](crate::SecretKey), with which bodies are encrypted.
    async fn call(&self, request: Request<Bytes>) -> Response<Bytes>;

    /// The response to a request below `/minio/` that is for an unsupported service of MinIO. The caller is not authenticated.
    fn refuse_minio(&self, _method: &Method, _path: &str) -> Option<Response<Bytes>> {
        None
    }

    /// Whether to accept a request from the paired site (the primary or its standby) and read its body. `None` if the request
    /// does not claim to come from that site.
    fn admits_site(&self, _head: &request::Parts) -> Option<bool> {
        None
    }

    /// Whether this primary has learned that the other site has replaced it, but has not been able to record that.
    fn is_superseded(&self) -> bool {
        false
    }

    /// Serves a request from the other site of a pair. The response holds its own memory reservation.
    async fn call_from_site(&self, _message: Bytes) -> Result<Bytes, StatusCode> {
        Err(StatusCode::FORBIDDEN)
    }

    /// A JSON report from local state if this node has no quorum, and `None` if it has one. The caller's key was checked
    /// only against rows that may be stale: see [`diagnostics`].
    async fn report_without_quorum(&self) -> Option<Bytes> {
        None
    }
}

pub struct AdminRoute {
    pub api: Arc<dyn AdminApi>,
    pub authenticator: Arc<Authenticator>,
    pub client: Client,
    pub rate_limits: RateLimits,
}

impl AdminRoute {
    /// Checks the permission that a request requires against the current rows.
    async fn authorize(&self, caller: Caller, method: &Method, uri: &Uri) -> Result<Caller, GatewayError> {
        let Caller { principal, context } = caller;
        // Use the local rows for root's GET requests, so that root can inspect the cluster during an election.
        let principal = if principal.is_root() && method == Method::GET {
            let view = self.client.read_stale();
            principal.refresh((&view, view.index()))?
        } else {
            let view = self.client.read().await?;
            principal.refresh((&view, view.index()))?
        };
        let caller = Caller { principal, context };
        if let AdminPermission::Cluster(action) = self.api.permission(method, uri.path()) {
            caller.authorize_cluster(action)?;
        }
        Ok(caller)
    }
}

cairn_core::opaque_debug!(AdminRoute);

pub fn is_match(hosts: &Hosts, uri: &Uri, headers: &HeaderMap) -> bool {
    // In a virtual-hosted request, the whole path is an object key.
    [ADMIN_PREFIX, MINIO_ADMIN_PREFIX].iter().any(|prefix| uri.path().starts_with(prefix))
        && hosts.bucket_name(headers, uri).is_none()
}

pub async fn serve_site(
    api: &dyn AdminApi,
    is_admitted: bool,
    body: Body,
    monitor: &BodyMonitor,
) -> S3Result<HttpResponse> {
    if !is_admitted {
        return Err(s3_error!(AccessDenied));
    }
    monitor.buffer(BODY_LIMITS);
    match api.call_from_site(document::read(body).await?).await {
        Ok(message) => Ok(HttpResponse::new(Body::http_body_unsync(http_body_util::Full::new(message)))),
        Err(StatusCode::FORBIDDEN) => Err(s3_error!(AccessDenied)),
        Err(_) => Err(s3_error!(ServiceUnavailable)),
    }
}

pub fn refuse_minio(api: &dyn AdminApi, hosts: &Hosts, head: &request::Parts) -> Option<Response<Bytes>> {
    let is_match = head.uri.path().starts_with("/minio/") && hosts.bucket_name(&head.headers, &head.uri).is_none();
    is_match.then(|| api.refuse_minio(&head.method, head.uri.path()))?
}

#[async_trait::async_trait]
impl S3Route for AdminRoute {
    fn is_match(&self, _: &Method, uri: &Uri, headers: &HeaderMap, _: &mut Extensions) -> bool {
        is_match(&self.authenticator.hosts, uri, headers)
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        if let Some(monitor) = request.extensions.get::<Arc<BodyMonitor>>() {
            monitor.set_operation(metrics::ADMINISTRATION);
            monitor.buffer(BODY_LIMITS);
        }
        if let AdminPermission::Cluster(action) = self.api.permission(&request.method, request.uri.path()) {
            request_notes::operation(action);
        }
        let credentials = request.credentials.as_ref().ok_or_else(signature_required)?;
        let key = VerifiedKey { access_key: credentials.access_key.clone() };
        let principal = self.authenticator.authenticate(Some(&key), request.extensions.get()).await?;
        let context =
            connection_keys(&request.headers, request.extensions.get().copied(), self.authenticator.clock.wall());
        let caller = self.authorize(Caller { principal, context }, &request.method, &request.uri).await?;
        if request.uri.path().starts_with(MINIO_ADMIN_PREFIX) {
            signature::check_unambiguous(&self.client.read_stale(), &request.headers)?;
        }
        // Rate limits apply to a tenant's requests about its identities, but never to the administration of the cluster.
        if self.api.permission(&request.method, request.uri.path()) == AdminPermission::Identity {
            self.rate_limits.count(caller.principal.rate_limits().to_vec(), None)?;
        }
        request.extensions.insert(caller);
        Ok(())
    }

    async fn call(&self, mut request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let body = document::read(request.input).await?;
        // Authorize again, because the caller may have lost its key or its permission while the body arrived.
        let caller = request.extensions.remove().ok_or_else(|| s3_error!(InternalError))?;
        let mut forwarded = Request::new(body);
        forwarded.extensions_mut().insert(self.authorize(caller, &request.method, &request.uri).await?);
        if let Some(credentials) = request.credentials.filter(|_| request.uri.path().starts_with(MINIO_ADMIN_PREFIX)) {
            forwarded.extensions_mut().insert(credentials.secret_key);
        }
        (*forwarded.method_mut(), *forwarded.uri_mut()) = (request.method, request.uri);
        *forwarded.headers_mut() = request.headers;
        // Only endpoints with `AdminPermission::Identity` are scheduled fairly among accounts. Cluster administration never
        // waits.
        let takes_turns = self.api.permission(forwarded.method(), forwarded.uri().path()) == AdminPermission::Identity;
        let is_read = forwarded.method() == Method::GET;
        if takes_turns && !is_read {
            // A write waits for its account's turn only once, before it starts, so that its proposal is not delayed midway.
            transfer::take_turn().await;
        }
        let calling = self.api.call(forwarded);
        let result = if takes_turns && is_read { transfer::in_turns(calling).await } else { calling.await };
        let (head, body) = result.into_parts();
        let mut response = S3Response::with_status(Body::from(body), head.status);
        response.headers = head.headers;
        Ok(response)
    }
}

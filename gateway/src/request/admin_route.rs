//! Routes `/.cairn/v1/...` to the admin API. Requests must be signed with a root key, in the same way as S3 requests.
//!
//! This shadows no S3 path: a bucket name cannot begin with a dot, and virtual-hosted requests never match. The node
//! supplies the implementation as an [`AdminApi`].

pub mod diagnostics;

use std::sync::Arc;

use bytes::Bytes;
use cairn_iam::Principal;
use http::{Extensions, HeaderMap, Method, Request, Response, Uri};
use s3s::auth::Credentials;
use s3s::route::S3Route;
use s3s::{Body, S3Request, S3Response, S3Result, s3_error};

use crate::authn::{Authenticator, VerifiedKey};
use crate::http::body::{BodyError, BodyMonitor};
use crate::http::host::Hosts;
use crate::http::metrics;

pub const ADMIN_PREFIX: &str = "/.cairn/v1/";

pub const ADMIN_BODY_BYTES_MAX: u64 = 1024 * 1024;

/// Serves admin requests. Every caller has been authenticated with a root key.
#[async_trait::async_trait]
pub trait AdminApi: Send + Sync + 'static {
    /// Serves one request, whose path starts with [`ADMIN_PREFIX`].
    async fn call(&self, request: Request<Bytes>) -> Response<Bytes>;

    /// A JSON report from local state if this node has no quorum, and `None` if it has one. The caller's root key was checked
    /// only against rows that may be stale: see [`diagnostics`].
    async fn report_without_quorum(&self) -> Option<Bytes> {
        None
    }
}

pub struct AdminRoute {
    pub api: Arc<dyn AdminApi>,
    pub authenticator: Arc<Authenticator>,
}

impl AdminRoute {
    async fn authenticate(&self, credentials: Option<&Credentials>) -> S3Result<Principal> {
        let key = credentials.map(|credentials| VerifiedKey { access_key: credentials.access_key.clone() });
        self.authenticator.authenticate(key.as_ref()).await
    }
}

cairn_core::opaque_debug!(AdminRoute);

pub fn is_match(hosts: &Hosts, uri: &Uri, headers: &HeaderMap) -> bool {
    // In a virtual-hosted request, the whole path is an object key.
    uri.path().starts_with(ADMIN_PREFIX) && hosts.bucket_name(headers, uri).is_none()
}

#[async_trait::async_trait]
impl S3Route for AdminRoute {
    fn is_match(&self, _: &Method, uri: &Uri, headers: &HeaderMap, _: &mut Extensions) -> bool {
        is_match(&self.authenticator.hosts, uri, headers)
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        if let Some(monitor) = request.extensions.get::<Arc<BodyMonitor>>() {
            monitor.set_operation(metrics::ADMINISTRATION);
        }
        let credentials = request.credentials.as_ref().ok_or_else(|| s3_error!(AccessDenied))?;
        let principal = self.authenticate(Some(credentials)).await?;
        if !principal.identity.is_root() {
            return Err(s3_error!(AccessDenied, "The admin API requires a root access key."));
        }
        request.extensions.insert(principal);
        Ok(())
    }

    async fn call(&self, mut request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let limit = usize::try_from(ADMIN_BODY_BYTES_MAX).expect("1 MiB fits in usize");
        let body = request.input.store_all_limited(limit).await.map_err(|error| BodyError::classify(&*error))?;
        // The key may have been removed or replaced while the body arrived.
        let current = self.authenticate(request.credentials.as_ref()).await?;
        if request.extensions.get::<Principal>().is_none_or(|admitted| admitted.key != current.key) {
            return Err(s3_error!(InvalidAccessKeyId));
        }
        let mut forwarded = Request::new(body);
        (*forwarded.method_mut(), *forwarded.uri_mut()) = (request.method, request.uri);
        *forwarded.headers_mut() = request.headers;
        let (head, body) = self.api.call(forwarded).await.into_parts();
        let mut response = S3Response::with_status(Body::from(body), head.status);
        response.headers = head.headers;
        Ok(response)
    }
}

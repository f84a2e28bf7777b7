//! The custom s3s route: admin requests, S3 Control, Cairn's subresources, and requests that must be normalized before s3s can
//! dispatch them.

use http::{Extensions, HeaderMap, Method, Uri};
use s3s::route::S3Route;
use s3s::service::S3Service;
use s3s::{Body, S3Request, S3Response, S3Result};

use crate::http::host::Hosts;
use crate::protocol::response;
use crate::request::admin_route::{self, AdminRoute};
use crate::request::normalize::{is_needed, normalize};
use crate::request::subresource::{self, Subresources};
use crate::s3::control;

/// Requests that s3s verifies but does not dispatch.
#[derive(Debug)]
pub struct Routes {
    pub admin: AdminRoute,
    pub subresources: Subresources,
    /// Serves normalized requests and the subrequests of S3 Control.
    pub verified: S3Service,
}

pub fn is_routed(hosts: &Hosts, method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    admin_route::is_match(hosts, uri, headers)
        || control::is_match(uri, headers)
        || subresource::operation(method, uri).is_some()
        || is_needed(method, uri, headers)
}

#[async_trait::async_trait]
impl S3Route for Routes {
    fn is_match(&self, method: &Method, uri: &Uri, headers: &HeaderMap, _: &mut Extensions) -> bool {
        is_routed(&self.admin.authenticator.hosts, method, uri, headers)
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        if self.admin.is_match(&request.method, &request.uri, &request.headers, &mut request.extensions) {
            return self.admin.check_access(request).await;
        }
        // Authorization happens after normalization, as for any other request.
        Ok(())
    }

    async fn call(&self, mut request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        if self.admin.is_match(&request.method, &request.uri, &request.headers, &mut request.extensions) {
            return self.admin.call(request).await;
        }
        if control::is_match(&request.uri, &request.headers) {
            return Ok(control::call(&self.verified, request).await);
        }
        if let Some(operation) = subresource::operation(&request.method, &request.uri) {
            return Box::pin(self.subresources.call(operation, request)).await;
        }
        let (head, body) = response::call(&self.verified, normalize(request)?).await.into_parts();
        let mut response = S3Response::with_status(body, head.status);
        response.headers = head.headers;
        response.extensions = head.extensions;
        Ok(response)
    }
}

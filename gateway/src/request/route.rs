//! The custom s3s route: admin requests, S3 Control, and requests that must be normalized before s3s can dispatch them.

use http::{Extensions, HeaderMap, Method, Uri};
use s3s::route::S3Route;
use s3s::service::S3Service;
use s3s::{Body, S3Request, S3Response, S3Result};

use crate::http::host::Hosts;
use crate::protocol::response;
use crate::request::admin_route::{self, AdminRoute};
use crate::request::normalize::{is_needed, normalize};
use crate::s3::control;

/// What s3s verifies and then hands to us: requests to the administration and to S3 Control, and those that are to be mended.
#[derive(Debug)]
pub struct Routes {
    /// The way to the administration.
    pub admin: AdminRoute,
    /// Answers mended requests, and what others become.
    pub verified: S3Service,
}

/// Whether one of the [`Routes`] wants a request.
pub fn is_routed(hosts: &Hosts, method: &Method, uri: &Uri, headers: &HeaderMap) -> bool {
    admin_route::is_match(hosts, uri, headers) || control::is_match(uri, headers) || is_needed(method, uri, headers)
}

#[async_trait::async_trait]
impl S3Route for Routes {
    fn is_match(&self, method: &Method, uri: &Uri, headers: &HeaderMap, _: &mut Extensions) -> bool {
        is_routed(&self.admin.hosts, method, uri, headers)
    }

    async fn check_access(&self, request: &mut S3Request<Body>) -> S3Result<()> {
        if self.admin.is_match(&request.method, &request.uri, &request.headers, &mut request.extensions) {
            return self.admin.check_access(request).await;
        }
        // What the caller may do, or nobody, is judged behind the mending, as for everyone else.
        Ok(())
    }

    async fn call(&self, mut request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        if self.admin.is_match(&request.method, &request.uri, &request.headers, &mut request.extensions) {
            return self.admin.call(request).await;
        }
        if control::is_match(&request.uri, &request.headers) {
            return Ok(control::call(&self.verified, request).await);
        }
        let (head, body) = response::call(&self.verified, normalize(request)?).await.into_parts();
        let mut answer = S3Response::with_status(body, head.status);
        answer.headers = head.headers;
        answer.extensions = head.extensions;
        Ok(answer)
    }
}

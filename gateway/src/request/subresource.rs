//! Routes the subresources of Cairn and MinIO, which s3s cannot dispatch.
//!
//! s3s verifies the signature. The request then passes the same admission as an S3 operation.

use std::sync::Arc;

use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Uri};
use s3s::path::{S3Path, parse_virtual_hosted_style};
use s3s::{Body, S3Error, S3Request, S3Response, S3Result, s3_error};

use crate::authn::VerifiedKey;
use crate::authz::Authorization::{Read, Write};
use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::{AccessRequest, Authorization};
use crate::context::Context;
use crate::http::body::{BodyMonitor, document};
use crate::http::{query_string, url_encoding};
use crate::operations::{BodyKind, OperationSpec, Route, extensions};
use crate::protocol::error::GatewayError;
use crate::request::admission::{self, Admission};
use crate::s3::atomic;
use crate::s3::bucket::changes::ChangeFeed;
use crate::s3::bucket::listen;

#[derive(Debug)]
pub struct Subresources {
    pub admission: Admission,
    pub feed: ChangeFeed,
    pub context: Arc<Context>,
}

/// The operation, if the request is for a Cairn or MinIO subresource. A wrong method gives `None`, and validation rejects it.
pub fn operation(method: &Method, uri: &Uri) -> Option<&'static OperationSpec> {
    let route = match *method {
        Method::GET => Route::Get,
        Method::POST => Route::Post,
        _ => return None,
    };
    let pairs =
        query_string::pairs(uri.query().filter(|query| query.contains("cairn-") || query.contains("events="))?).ok()?;
    let is_sent = |parameter: &str| pairs.iter().any(|pair| pair.name == parameter);
    extensions::SPECS.iter().find(|spec| spec.route == route && spec.subresource.is_some_and(is_sent))
}

/// Generates `dispatch` from the rows of the table of operations.
macro_rules! implement {
    ($($name:ident {
        |$route:pat_param, $authorization:pat_param, $request:pat_param, $body:pat_param| $handler:expr
    })*) => {
        async fn dispatch(
            &self,
            authorization: Authorization,
            request: AccessRequest<'_>,
            body: Body,
        ) -> Result<S3Response<Body>, GatewayError> {
            match (request.operation, self, authorization, request, body) {
                $((stringify!($name), $route, $authorization, $request, $body) => $handler,)*
                _ => Err(s3_error!(InternalError, "The request was not authorized.").into()),
            }
        }
    };
}

impl Subresources {
    extensions::handlers!();

    /// Serves a request whose signature, if it has one, has been verified.
    pub async fn call(&self, spec: &OperationSpec, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let S3Request { input: mut body, method, uri, headers, extensions, credentials, .. } = request;
        if matches!(spec.body, BodyKind::None) {
            // Drop an unexpected body, or its read buffers would stay allocated during a long poll.
            body = Body::empty();
        }
        let host_bucket = self.admission.authenticator.hosts.bucket_name(&headers, &uri);
        let path = url_encoding::decode(uri.path()).ok_or_else(|| s3_error!(InvalidURI))?;
        let operation = spec.name;
        let path = match parse_virtual_hosted_style(host_bucket.as_deref(), &path) {
            Ok(path @ S3Path::Bucket { .. }) => path,
            Ok(_) => return Err(s3_error!(InvalidRequest, "{operation} must be sent to a bucket.")),
            Err(_) => return Err(s3_error!(InvalidBucketName)),
        };
        let key = credentials.map(|credentials| VerifiedKey { access_key: credentials.access_key });
        let monitor = extensions.get::<Arc<BodyMonitor>>().map(Arc::as_ref);
        let peer = extensions.get().copied();
        let request = AccessRequest { operation, method: &method, path: &path, uri: &uri, headers: &headers, peer };
        let (spec, admitted) = self.admission.admit(key.as_ref(), extensions.get(), request, monitor).await?;
        admission::expect_document(spec, &headers, monitor)?;
        Ok(self.dispatch(admitted, request, body).await?)
    }
}

async fn commit(
    context: &Context,
    write: AuthorizedWrite,
    headers: &HeaderMap,
    body: Body,
) -> Result<S3Response<Body>, GatewayError> {
    if headers.keys().any(|name| name.as_str().starts_with("if-")) {
        return Err(s3_error!(InvalidRequest, "The conditions of a commit belong in its members.").into());
    }
    let body = document::read(body).await.map_err(S3Error::from)?;
    let result = Box::pin(atomic::commit::commit(context, write, body)).await?;
    let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
    Ok(S3Response::with_headers(Body::from(result.to_string()), headers))
}

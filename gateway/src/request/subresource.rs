//! Routes the subresources of Cairn and MinIO, which s3s cannot dispatch.
//!
//! s3s verifies the signature. The request then passes the same admission as an S3 operation.

use std::sync::Arc;

use cairn_state_machine::rows::replica_marker::MarkerToken;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Uri};
use s3s::path::{S3Path, parse_virtual_hosted_style};
use s3s::{Body, S3Request, S3Response, S3Result, s3_error};

use crate::authn::VerifiedKey;
use crate::authz::{AccessRequest, Authorization};
use crate::context::Context;
use crate::http::body::{BodyMonitor, document};
use crate::http::{query_string, url_encoding};
use crate::request::admission::{self, Admission};
use crate::s3::atomic::commit;
use crate::s3::bucket::changes::ChangeFeed;
use crate::s3::bucket::{listen, replica_marker};

/// The method, the query parameter and the name of each operation.
const OPERATIONS: [(Method, &str, &str); 5] = [
    (Method::GET, "cairn-changes", "GetChanges"),
    (Method::POST, "cairn-commit", "Commit"),
    (Method::GET, "events", listen::OPERATION),
    (Method::GET, MarkerToken::PARAMETER, replica_marker::GET),
    (Method::POST, MarkerToken::PARAMETER, replica_marker::PUT),
];

#[derive(Debug)]
pub struct Subresources {
    pub admission: Admission,
    pub feed: ChangeFeed,
    pub context: Arc<Context>,
}

/// The operation, if the request is for one of these subresources. With any other method, validation rejects the parameter.
pub fn operation(method: &Method, uri: &Uri) -> Option<&'static str> {
    let pairs =
        query_string::pairs(uri.query().filter(|query| query.contains("cairn-") || query.contains("events="))?).ok()?;
    let is_sent = |parameter: &str| pairs.iter().any(|pair| pair.name == parameter);
    OPERATIONS.iter().find(|(expected, parameter, _)| expected == method && is_sent(parameter)).map(|it| it.2)
}

impl Subresources {
    /// Serves a request whose signature, if it has one, has been verified.
    pub async fn call(&self, operation: &'static str, request: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let S3Request { input: body, method, uri, headers, extensions, credentials, .. } = request;
        let host_bucket = self.admission.authenticator.hosts.bucket_name(&headers, &uri);
        let path = url_encoding::decode(uri.path()).ok_or_else(|| s3_error!(InvalidURI))?;
        let is_marker = matches!(operation, replica_marker::GET | replica_marker::PUT);
        let path = match parse_virtual_hosted_style(host_bucket.as_deref(), &path) {
            Ok(path @ S3Path::Object { .. }) if is_marker => path,
            Ok(_) if is_marker => return Err(s3_error!(InvalidRequest, "{operation} needs the name of a marker.")),
            Ok(path @ S3Path::Bucket { .. }) => path,
            Ok(_) => return Err(s3_error!(InvalidRequest, "{operation} must be sent to a bucket.")),
            Err(_) => return Err(s3_error!(InvalidBucketName)),
        };
        let key = credentials.map(|credentials| VerifiedKey { access_key: credentials.access_key });
        let (monitor, peer) = (extensions.get::<Arc<BodyMonitor>>().map(Arc::as_ref), extensions.get().copied());
        let request = AccessRequest { operation, method: &method, path: &path, uri: &uri, headers: &headers, peer };
        let (spec, admitted) = self.admission.admit((key.as_ref(), extensions.get()), request, monitor).await?;
        admission::expect_document(spec, &headers, monitor)?;
        let has_condition = headers.keys().any(|name| name.as_str().starts_with("if-"));
        match admitted {
            Authorization::Read(decision) if is_marker => Ok(replica_marker::get(&self.context, &decision)?),
            Authorization::Write(authorized) if is_marker => {
                Ok(Box::pin(replica_marker::put(&self.context, authorized, &uri)).await?)
            }
            Authorization::Read(decision) if operation == listen::OPERATION => {
                Ok(Box::pin(listen::listen(&self.feed, self.context.region.as_deref(), decision, request)).await?)
            }
            Authorization::Read(decision) => Ok(self.feed.get(decision, request).await?),
            Authorization::Write(authorized) => {
                if has_condition {
                    return Err(s3_error!(InvalidRequest, "The conditions of a commit belong in its members."));
                }
                let body = document::read(body).await?;
                let result = Box::pin(commit::commit(&self.context, authorized, body)).await?;
                let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
                Ok(S3Response::with_headers(Body::from(result.to_string()), headers))
            }
            Authorization::Account(_) => Err(s3_error!(InternalError)),
        }
    }
}

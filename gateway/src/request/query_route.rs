//! Routes the query APIs of IAM and STS, which share the S3 port and have their own signatures and error format.
//!
//! ```text
//! GET or POST / -> the key exists -> read the body -> verify the signature -> authenticate -> QueryApi::call
//! ```
//! The action is in the body and the signature covers the body, so the body is read before either is known. It is small, and
//! arrives within the anonymous share. The memory for parsing it is charged to the caller.

use std::sync::Arc;

use cairn_core::units::KIB;
use cairn_identity::query::{Call, Parameters, QueryApi, QueryError, Service};
use cairn_identity::{Caller, IdentityError};
use cairn_objects::transfer;
use http::{HeaderValue, Method, StatusCode, header, request};
use s3s::{Body, HttpResponse, S3Error};

use crate::authn::query_signature::{self, QuerySignature};
use crate::authn::session_token::SessionToken;
use crate::authn::{Authenticator, VerifiedKey};
use crate::authz::request_context::connection_keys;
use crate::http::body::document::{self, DocumentLimits};
use crate::http::body::{BodyMonitor, QueryCall};
use crate::http::host::Hosts;
use crate::http::{metrics, query_string, request_id, request_notes, url_encoding};
use crate::protocol::error::GatewayError;
use crate::request::rate_limits::RateLimits;

/// Enough for the longest policy with every byte escaped.
const BODY_BYTES_MAX: u64 = 128 * KIB;

const PARSE_MEMORY_PER_BYTE: u64 = 4;

#[derive(Debug)]
pub struct QueryRoute {
    pub api: QueryApi,
    pub authenticator: Arc<Authenticator>,
    pub rate_limits: RateLimits,
}

/// Whether a request is for IAM or STS. Without a bucket, S3 has only ListBuckets at `/`, which is a GET without `Action`.
pub fn is_match(hosts: &Hosts, head: &request::Parts) -> bool {
    if head.uri.path() != "/" || !matches!(head.method, Method::GET | Method::POST) {
        return false;
    }
    let content_type = head.headers.get(header::CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
    let has_parameters = (head.method == Method::POST
        && content_type.starts_with(b"application/x-www-form-urlencoded"))
        || head.uri.query().is_some_and(|query| query.split('&').any(|pair| pair.starts_with("Action=")));
    query_signature::service(head).is_some()
        || (has_parameters && hosts.bucket_name(&head.headers, &head.uri).is_none())
}

fn query_error(error: impl Into<GatewayError>) -> QueryError {
    match error.into() {
        GatewayError::Credential(error) => IdentityError::from(error).into(),
        error => {
            let error = S3Error::from(error);
            let (status, code) = match (error.status_code(), error.code().as_str()) {
                (_, "SlowDown") => (StatusCode::SERVICE_UNAVAILABLE, "Throttling"),
                (_, "InvalidAccessKeyId") => (StatusCode::FORBIDDEN, "InvalidClientTokenId"),
                (status, code) => (status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), code),
            };
            QueryError::new(status.as_u16(), code, error.message().unwrap_or(code))
        }
    }
}

fn malformed() -> QueryError {
    QueryError::new(400, "MalformedQueryString", "the parameters are not percent-encoded UTF-8")
}

/// The parameters in the query, except those of the signature, and in the body. The content type is ignored, because it need not
/// be signed.
fn parameters(query: &[(&str, &str)], body: &[u8]) -> Result<Parameters, QueryError> {
    let mut parameters = Parameters::default();
    for (name, value) in query {
        if !name.get(.."x-amz-".len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case("x-amz-")) {
            parameters.insert(name, value)?;
        }
    }
    for pair in str::from_utf8(body).map_err(|_| malformed())?.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let (name, value) = url_encoding::decode(name).zip(url_encoding::decode(value)).ok_or_else(malformed)?;
        parameters.insert(&name, &value)?;
    }
    Ok(parameters)
}

impl QueryRoute {
    pub async fn serve(&self, head: request::Parts, body: Body, monitor: &BodyMonitor) -> HttpResponse {
        // Only actions of STS can be called without a signature.
        let service = query_signature::service(&head).unwrap_or(Service::Sts);
        monitor.set_operation(if service == Service::Iam { metrics::IAM } else { metrics::STS });
        let id = request_id::current().map(|id| id.to_string()).unwrap_or_default();
        let (status, document) = match self.call(&head, body, monitor, &id).await {
            Ok(document) => (StatusCode::OK, document),
            Err(error) => {
                if let Some(denial) = &error.denial {
                    request_notes::policy_denial(denial);
                }
                (StatusCode::from_u16(error.status).expect("the status has three digits"), error.document(service, &id))
            }
        };
        let mut response = HttpResponse::new(Body::from(document));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/xml"));
        // The response to a GET can contain credentials.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert("x-amzn-requestid", HeaderValue::try_from(id).expect("hex digits are a valid header value"));
        response
    }

    async fn call(
        &self,
        head: &request::Parts,
        body: Body,
        monitor: &BodyMonitor,
        id: &str,
    ) -> Result<String, QueryError> {
        let Authenticator { keys, clock, budgets, .. } = &*self.authenticator;
        let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).map_err(|_| malformed())?;
        let query: Vec<(&str, &str)> = pairs.iter().map(|pair| (&*pair.name, &*pair.value)).collect();
        let signature = QuerySignature::from_request(head, &query, Service::ALL.map(Service::name), clock.wall())?;
        if let Some(signature) = &signature {
            keys.secret(signature.access_key()).await.map_err(query_error)?;
        }
        monitor.buffer(DocumentLimits::new(BODY_BYTES_MAX, 0));
        let body = document::read(body).await.map_err(query_error)?;
        let principal = match &signature {
            Some(signature) => {
                // Read the secret again, because it may have been replaced while the body arrived.
                let secret = keys.secret(signature.access_key()).await.map_err(query_error)?;
                signature.verify(&head.method, head.uri.path(), &query, &body, secret.expose())?;
                let key = VerifiedKey { access_key: signature.access_key().to_owned() };
                self.authenticator.authenticate(Some(&key), SessionToken::from_request(head).as_ref()).await
            }
            None => self.authenticator.authenticate(None, None).await,
        };
        let principal = principal.map_err(query_error)?;
        // Skip this when a read is executed again: it already counted against the rate limits, and still holds its memory.
        if monitor.query_call().is_none() {
            self.rate_limits.count(principal.rate_limits().to_vec(), None).map_err(query_error)?;
            let parsed_bytes = body.len() as u64 * PARSE_MEMORY_PER_BYTE;
            document::reserve_parse(monitor, &budgets.parse, parsed_bytes).await.map_err(query_error)?;
        }
        let call = Call::new(parameters(&query, &body)?, signature.and_then(|signature| signature.service()))?;
        monitor.set_query_call(if call.is_iam_read() { QueryCall::Read(body) } else { QueryCall::Write });
        request_notes::operation(&call.action);
        let context = connection_keys(&head.headers, head.extensions.get().copied(), clock.wall());
        let caller = Caller { principal, context };
        let calling = Box::pin(self.api.call(&caller, &call, id));
        if call.is_iam_read() { transfer::in_turns(calling).await } else { calling.await }
    }
}

//! Routes `/_iceberg/` to the Iceberg REST catalog of `cairn-tables` (`docs/design/history.md#the-iceberg-catalog`). No bucket can have this name.
//!
//! ```text
//! bearer token or SigV4 -> the caller and its secret -> rest::Call -> S3 subrequests, signed as the caller
//! ```
//! The route authorizes nothing itself. Each subrequest passes admission like any other request of that caller.

mod oauth;
mod subrequests;

use std::sync::Arc;

use bytes::Bytes;
use cairn_core::Entropy;
use cairn_iam::{CredentialError, Principal};
use cairn_identity::Directory;
use cairn_identity::login::{LoginError, Logins};
use cairn_identity::query::QueryError;
use cairn_objects::transfer;
use cairn_tables::rest::{BODY_BYTES_MAX, Call, DELEGATION_HEADER, MEMORY_PER_BODY_BYTE, Reply, Route};
use cairn_tables::{Catalog, Error, Result};
use http::{HeaderValue, Method, StatusCode, header, request};
use http_body_util::Full;
use s3s::auth::SecretKey;
use s3s::{Body, HttpResponse, S3Error};

use self::subrequests::Subrequests;
use crate::authn::VerifiedKey;
use crate::authn::query_signature::QuerySignature;
use crate::authn::session_token::SessionToken;
use crate::http::body::BodyMonitor;
use crate::http::body::document::{self, DocumentLimits};
use crate::http::headers::text;
use crate::http::host::Hosts;
use crate::http::{metrics, query_string, request_notes, url_encoding};
use crate::protocol::error::GatewayError;
use crate::request::service::Service;

const PREFIX: &str = "/_iceberg";

/// The SigV4 service names that Iceberg clients sign with. S3, IAM and STS accept neither.
const SERVICES: [&str; 2] = ["s3tables", "execute-api"];

pub struct CatalogRoute {
    pub logins: Logins,
    pub directory: Arc<Directory>,
    pub entropy: Arc<dyn Entropy>,
    /// The S3 endpoint that clients receive with vended credentials. By default it is the host of the request.
    pub s3_url: Option<String>,
}

cairn_core::opaque_debug!(CatalogRoute);

/// An authenticated caller, with the secrets for signing subrequests on its behalf.
struct Credentials {
    principal: Principal,
    secret: SecretKey,
    token: Option<SessionToken>,
}

pub fn is_match(hosts: &Hosts, head: &request::Parts) -> bool {
    head.uri.path().strip_prefix(PREFIX).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        && hosts.bucket_name(&head.headers, &head.uri).is_none()
}

fn catalog_error(error: impl Into<GatewayError>) -> Error {
    let error = match error.into() {
        GatewayError::Credential(error) if !matches!(error, CredentialError::Rows(_)) => {
            return Error::Unauthenticated(error.to_string());
        }
        error => S3Error::from(error),
    };
    let message = error.message().unwrap_or(error.code().as_str()).to_owned();
    match (error.status_code().map(|status| status.as_u16()), error.code().as_str()) {
        // Report these errors as retryable. The request itself is valid, and may be the retry of a table commit.
        (_, "SlowDown" | "RequestTimeout" | "IncompleteBody") => Error::Throttled(message),
        (Some(403), _) => Error::Forbidden(message),
        (Some(400..500), _) => Error::Invalid(message),
        _ => Error::Unavailable(message),
    }
}

fn login_error(error: LoginError) -> Error {
    match error.status() {
        _ if matches!(error, LoginError::Expired) => Error::Unauthenticated(
            "The token is invalid or has expired. Give the client the credential ACCESS_KEY:SECRET_KEY, or use SigV4"
                .into(),
        ),
        401 => Error::Unauthenticated(error.to_string()),
        429 => Error::Throttled(error.to_string()),
        _ => Error::Unavailable(error.to_string()),
    }
}

fn signature_error(error: QueryError) -> Error {
    Error::Unauthenticated(error.message)
}

pub async fn serve(service: &Service, head: request::Parts, body: Body, monitor: &BodyMonitor) -> HttpResponse {
    monitor.set_operation(metrics::ICEBERG);
    let path = &head.uri.path()[PREFIX.len()..];
    let is_login = head.method == Method::POST && path == oauth::PATH;
    let result = match Route::parse(&head.method, path, head.uri.query().unwrap_or_default()) {
        Ok(route) => Box::pin(call(service, &route, &head, body, monitor)).await.map_err(|error| route.report(error)),
        Err(_) if is_login => Box::pin(oauth::grant(service, &head, body, monitor)).await,
        Err(error) => Err(error),
    };
    let error = match result {
        Ok(reply) if reply.as_ref().is_empty() => return respond(StatusCode::NO_CONTENT, reply),
        Ok(reply) => return respond(StatusCode::OK, reply),
        Err(error) => error,
    };
    if matches!(error, Error::Unauthenticated(_) | Error::Forbidden(_)) {
        request_notes::denial(&error);
    }
    let status = StatusCode::from_u16(error.status()).expect("the status has three digits");
    respond(status, if is_login { oauth::error_document(&error) } else { error.document() }.into())
}

fn respond(status: StatusCode, reply: Reply) -> HttpResponse {
    // Send the reply as a streamed body, because its memory is already reserved. A buffered body would need another reservation,
    // and would be replaced by an error if that failed, even after a successful commit.
    let mut response = HttpResponse::new(Body::http_body(Full::new(Bytes::from_owner(reply))));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    // The response can contain credentials, so it must not be cached.
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if status == StatusCode::TOO_MANY_REQUESTS {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

async fn call(
    service: &Service,
    route: &Route,
    head: &request::Parts,
    body: Body,
    monitor: &BodyMonitor,
) -> Result<Reply> {
    request_notes::operation(route.name);
    // Reserve no memory for parsing here. The subrequests wait for memory from the same budget, and could deadlock with this
    // request.
    monitor.buffer(DocumentLimits::new(BODY_BYTES_MAX, 0));
    let (credentials, body) = match authorization(head, "bearer") {
        Some(token) => (check_token(service, token).await?, document::read(body).await.map_err(catalog_error)?),
        None => check_signature(service, head, body).await?,
    };
    let bytes = body.len() as u64 * MEMORY_PER_BODY_BYTE;
    let reserve = || service.budgets.request.try_reserve(bytes).ok_or_else(subrequests::out_of_memory);
    let _memory = (bytes > transfer::UNRESERVED_BYTES).then(reserve).transpose()?;
    let subrequests = Subrequests { service, head, credentials, warehouse: route.warehouse() };
    let catalog = Catalog::new(&subrequests, route.warehouse(), &*service.clock, &*service.catalog.entropy)?;
    let delegation = text(&head.headers, DELEGATION_HEADER);
    Box::pin(Call { route, body: &body, catalog, vendor: &subrequests, delegation }.execute()).await
}

/// What follows the scheme in the `Authorization` header.
fn authorization<'h>(head: &'h request::Parts, scheme: &str) -> Option<&'h str> {
    let (sent, rest) = text(&head.headers, "authorization")?.split_once(' ')?;
    sent.eq_ignore_ascii_case(scheme).then_some(rest)
}

async fn check_token(service: &Service, token: &str) -> Result<Credentials> {
    let (key, secret) = {
        let login = service.catalog.logins.with_catalog_token(token).await.map_err(login_error)?;
        let (access_key, secret) = login.key();
        (VerifiedKey { access_key: access_key.to_owned() }, SecretKey::from(secret))
    };
    let principal = service.authenticator.authenticate(Some(&key), None).await.map_err(catalog_error)?;
    Ok(Credentials { principal, secret, token: None })
}

/// Verifies a SigV4 signature. The signature covers the body, so the body must be read before the caller is authenticated. Its
/// memory is therefore charged to the share of anonymous callers.
async fn check_signature(service: &Service, head: &request::Parts, body: Body) -> Result<(Credentials, Bytes)> {
    let malformed = || Error::invalid("The URL of a signed request must be percent-encoded, with %20 for a space");
    let pairs = query_string::pairs(head.uri.query().unwrap_or_default()).map_err(|_| malformed())?;
    let query = Vec::from_iter(pairs.iter().map(|pair| (&*pair.name, &*pair.value)));
    let signature = QuerySignature::from_request(head, &query, SERVICES, service.clock.wall());
    let signature = signature.map_err(signature_error)?.filter(|_| head.headers.contains_key(header::AUTHORIZATION));
    let signature = signature.ok_or_else(|| {
        Error::Unauthenticated("The Authorization header must have an OAuth token, or SigV4 for s3tables".into())
    })?;
    // Some clients percent-encode the path once for the signature and others twice, so try both forms. A signature cannot become
    // valid for another table that way, because names contain no `%`, and a path with `+` is refused.
    let path = head.uri.path();
    let decoded = url_encoding::decode(path).filter(|_| !path.contains('+')).ok_or_else(malformed)?;
    let authenticator = &service.authenticator;
    let secret = authenticator.keys.secret(signature.access_key()).await.map_err(catalog_error)?;
    let body = document::read(body).await.map_err(catalog_error)?;
    // `secret` may have been replaced while the body arrived. That is safe: the subrequests are signed with it, and then all
    // fail.
    let verify = |path: &str| signature.verify(&head.method, path, &query, &body, secret.expose());
    verify(path).or_else(|_| verify(&decoded)).map_err(signature_error)?;
    let key = VerifiedKey { access_key: signature.access_key().to_owned() };
    let token = SessionToken::from_request(head);
    let principal = authenticator.authenticate(Some(&key), token.as_ref()).await.map_err(catalog_error)?;
    Ok((Credentials { principal, secret, token }, body))
}

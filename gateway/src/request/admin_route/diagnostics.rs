//! The read-only diagnostic requests that are served without a quorum.
//!
//! ```text
//! GET status | nodes | raft -> root key in the local rows? -- yes -> quorum? -- yes -> the normal path, which authenticates again
//!                                         |                             +------ no --> 503 with a report from local state
//!                                         +-- no -> quorum? yes: the normal path; no: 403
//! ```
//! This is the only place where rows of unbounded age authenticate a request, and all that it can return is
//! that report, or the files of a bug report, which have no secrets.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_iam::SecretCipher;
use cairn_state_machine::rows::access_key::{ACCESS_KEY_ID_BYTES_MAX, AccessKeyRow};
use cairn_state_machine::{Row, RowSource};
use http::{HeaderValue, Method, StatusCode, header, request};
use s3s::{Body, HttpResponse, s3_error};

use crate::authn::sigv4::fast_verify::{SigV4Signature, SignatureContext};
use crate::authn::sigv4::signing_key::SigningKey;
use crate::http::body::BodyMonitor;
use crate::http::{metrics, query_string};
use crate::protocol::response;
use crate::request::admin_route::{ADMIN_PREFIX, AdminApi};
use crate::request::service::Service;

pub type Response = HttpResponse;

/// The paths below [`ADMIN_PREFIX`] that are served without a quorum.
const PATHS: [&str; 4] = ["status", "nodes", "raft", "report"];

/// If the local rows reject a request's key, they may be stale. This is how long the request then waits for current rows.
const CURRENT_ROWS_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Diagnostics {
    pub api: Arc<dyn AdminApi>,
    pub cipher: SecretCipher,
}

cairn_core::opaque_debug!(Diagnostics);

/// The result of checking a request against the local rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalCaller {
    /// The signature is valid and is that of a root key.
    Root,
    /// The key is unknown or is not a root key, or the signature is wrong.
    Rejected,
    /// The request is unsigned or presigned, or has a kind of signature that only the normal authentication verifies.
    Unverified,
}

pub fn is_match(head: &request::Parts) -> bool {
    head.uri.path().strip_prefix(ADMIN_PREFIX).is_some_and(|path| PATHS.contains(&path)) && head.method == Method::GET
}

/// Checks a request's signature against rows that may be stale.
pub fn authenticate(
    head: &request::Parts,
    context: SignatureContext<'_>,
    rows: &impl RowSource,
    cipher: &SecretCipher,
) -> LocalCaller {
    if !head.headers.contains_key(header::AUTHORIZATION) {
        return LocalCaller::Unverified;
    }
    let Ok(pairs) = query_string::pairs(head.uri.query().unwrap_or_default()) else { return LocalCaller::Unverified };
    let Some(signature) = SigV4Signature::from_request(head, &pairs, context) else { return LocalCaller::Unverified };
    if signature.access_key.is_empty() || signature.access_key.len() > ACCESS_KEY_ID_BYTES_MAX {
        return LocalCaller::Rejected;
    }
    let secret = match AccessKeyRow::get(rows, &signature.access_key.to_owned()) {
        Ok(Some(row)) if row.is_root() && row.active => {
            cipher.decrypt(signature.access_key, &row.encrypted_secret).map_err(|error| error.to_string())
        }
        Ok(_) => return LocalCaller::Rejected,
        Err(error) => Err(error.to_string()),
    };
    match secret {
        Ok(secret) if signature.verify(&SigningKey::derive(&secret, signature.day, signature.region)) => {
            LocalCaller::Root
        }
        Ok(_) => LocalCaller::Rejected,
        Err(error) => {
            tracing::error!(error, "cannot read an access key from the local metadata");
            LocalCaller::Rejected
        }
    }
}

/// The response for a caller that is not [`LocalCaller::Root`].
pub fn denied() -> HttpResponse {
    response::from_error(s3_error!(
        AccessDenied,
        "Without a quorum, the admin API requires a root access key. The key was checked against this node's local state, \
         which may be stale."
    ))
}

/// The response that carries a report. Its status is 503, so that no client mistakes it for the current state.
pub fn reported(report: Bytes) -> HttpResponse {
    let mut response = HttpResponse::new(Body::from(report));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Serves a diagnostic request if there is no quorum. `None` sends it down the normal path.
pub(crate) async fn serve(service: &Service, head: &request::Parts, monitor: &BodyMonitor) -> Option<HttpResponse> {
    if !super::is_match(&service.hosts, &head.uri, &head.headers) {
        return None;
    }
    let Diagnostics { api, cipher } = &service.diagnostics;
    let context = service.authenticator.signature_context(monitor.has_ended());
    let caller = authenticate(head, context, &service.client.read_stale(), cipher);
    let response = match caller {
        LocalCaller::Root if head.uri.path().ends_with("/report") => {
            api.report_without_quorum().await?;
            api.call(http::Request::from_parts(head.clone(), Bytes::new())).await.map(Body::from)
        }
        LocalCaller::Root => reported(api.report_without_quorum().await?),
        LocalCaller::Rejected => match tokio::time::timeout(CURRENT_ROWS_TIMEOUT, service.client.read()).await {
            Ok(Ok(_)) => return None,
            Ok(Err(_)) | Err(_) => denied(),
        },
        LocalCaller::Unverified => return None,
    };
    monitor.set_operation(metrics::ADMINISTRATION);
    Some(response)
}

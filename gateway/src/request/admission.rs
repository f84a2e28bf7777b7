//! Admission of an S3 request, before its body is read: authentication, validation, authorization and rate limits, in this order.

use std::sync::Arc;

use cairn_iam::PrincipalKind;
use cairn_objects::{ObjectError, transfer};
use cairn_state_machine::Rejection;
use cairn_state_machine::rows::standby::{SWITCH_DELAY, Site};
use http::{HeaderMap, Method, Uri};
use s3s::access::{S3Access, S3AccessContext};
use s3s::{S3Result, s3_error};
use sha2::{Digest as _, Sha256};

use crate::authn::session_token::SessionToken;
use crate::authn::{Authenticator, VerifiedKey};
use crate::authz::{AccessRequest, Authorization, Authorizer};
use crate::http::body::{BodyError, BodyMonitor};
use crate::http::peer::Peer;
use crate::http::{query_string, request_notes};
use crate::operations::parameters::RESPONSE_OVERRIDES;
use crate::operations::{BodyKind, OperationSpec};
use crate::protocol::checksum_headers;
use crate::protocol::error::GatewayError;
use crate::request::rate_limits::RateLimits;
use crate::request::validate;
use crate::s3::object::raw_headers::OriginalHeaders;

/// The checks that every S3 operation passes, whichever route its request takes.
#[derive(Debug, Clone)]
pub struct Admission {
    pub authenticator: Arc<Authenticator>,
    pub authorizer: Authorizer,
    pub rate_limits: RateLimits,
}

/// Rejects `response-*` overrides, which anonymous requests may not use.
fn reject_response_overrides(uri: &Uri) -> S3Result<()> {
    let overrides = query_string::pairs(uri.query().unwrap_or_default());
    if overrides.is_ok_and(|pairs| pairs.iter().any(|pair| RESPONSE_OVERRIDES.contains(&&*pair.name))) {
        return Err(s3_error!(
            InvalidRequest,
            "Request specific response headers cannot be used for anonymous GET requests."
        ));
    }
    Ok(())
}

/// Fails if this site does not accept writes. The state machine checks that too, but failing early saves the client from sending
/// its body.
async fn require_primary(Authorizer { client, clock, .. }: &Authorizer) -> Result<(), GatewayError> {
    if Site::write_refusal(&client.read_stale())?.is_none() {
        return Ok(());
    }
    let view = client.read().await?;
    let Some(refusal) = Site::write_refusal(&view)? else { return Ok(()) };
    if !Site::read(&view)?.is_some_and(|site| site.is_switching(clock.wall())) {
        return Err(refusal.into());
    }
    drop(view);
    tokio::time::sleep(SWITCH_DELAY).await;
    Err(Rejection::SwitchingSites.into())
}

impl Admission {
    /// Admits a request. `key` is the access key that signed it, or `None` for an anonymous request.
    pub async fn admit(
        &self,
        key: Option<&VerifiedKey>,
        token: Option<&SessionToken>,
        request: AccessRequest<'_>,
        monitor: Option<&BodyMonitor>,
    ) -> S3Result<(&'static OperationSpec, Authorization)> {
        let AccessRequest { operation, method, uri, headers, .. } = request;
        let principal = self.authenticator.authenticate(key, token).await;
        let principal = principal.inspect_err(|_| request_notes::operation(operation))?;
        if principal.kind() == PrincipalKind::Anonymous && matches!(operation, "GetObject" | "HeadObject") {
            reject_response_overrides(uri)?;
        }
        let spec = validate::validate(operation, uri, headers)?;
        if let Some(monitor) = monitor {
            monitor.set_operation(spec.name);
        }
        let throttle = |limits| self.rate_limits.count(limits, monitor);
        let is_write = !matches!(*method, Method::GET | Method::HEAD);
        let is_signed = principal.kind() != PrincipalKind::Anonymous;
        let authorized = self.authorizer.authorize(principal, request, throttle).await;
        // The bucket may exist at the primary, and not have arrived at this standby yet.
        if is_write && is_signed && matches!(authorized, Err(GatewayError::Object(ObjectError::NoSuchBucket))) {
            require_primary(&self.authorizer).await?;
        }
        let mut admitted = authorized?;
        // If the metadata is read-only, reject a write before its body is read. Do so only after authorization, so that the
        // cluster's state is not disclosed to unauthorized callers.
        if let Some(read_only) = self.authorizer.client.read_only()
            && is_write
        {
            return Err(GatewayError::from(ObjectError::NeedsOperator(read_only.to_string())).into());
        }
        if is_write {
            require_primary(&self.authorizer).await?;
        }
        self.rate_limits.admit(spec.name, &mut admitted, monitor).await?;
        if let Some(monitor) = monitor.filter(|_| matches!(spec.body, BodyKind::Object | BodyKind::Part)) {
            monitor.stream();
        }
        if *method == Method::GET && spec.name != "GetObject" {
            Box::pin(transfer::take_turn()).await;
        }
        Ok((spec, admitted))
    }
}

#[async_trait::async_trait]
impl S3Access for Admission {
    async fn check(&self, cx: &mut S3AccessContext<'_>) -> S3Result<()> {
        let key = match cx.credentials() {
            Some(credentials) => Some(VerifiedKey { access_key: credentials.access_key.clone() }),
            None => cx.extensions_mut().get().cloned(),
        };
        let monitor = cx.extensions_mut().get::<Arc<BodyMonitor>>().cloned();
        let token = cx.extensions_mut().get::<SessionToken>().cloned();
        let peer = cx.extensions_mut().get::<Peer>().copied();
        // Authorize a PUT with the headers as they were sent, because normalization may have replaced the copy source.
        let original = cx.extensions_mut().get::<OriginalHeaders>().cloned().filter(|_| cx.method() == Method::PUT);
        let request = AccessRequest {
            operation: cx.s3_op().name(),
            method: cx.method(),
            path: cx.s3_path(),
            uri: cx.uri(),
            headers: original.as_ref().map_or(cx.headers(), |sent| &sent.0),
            peer,
        };
        let (spec, admitted) = self.admit(key.as_ref(), token.as_ref(), request, monitor.as_deref()).await?;
        cx.extensions_mut().insert(admitted);
        expect_document(spec, cx.headers(), monitor.as_deref())
    }
}

/// If the operation has a document as its body, makes the monitor bound it, reserve memory for it and verify its digests.
pub fn expect_document(spec: &OperationSpec, headers: &HeaderMap, monitor: Option<&BodyMonitor>) -> S3Result<()> {
    let BodyKind::Document(limits) = spec.body else { return Ok(()) };
    let expected_digests = match spec.name {
        // The checksum headers of this operation describe the whole object, so check only the MD5 of the body.
        "CompleteMultipartUpload" => checksum_headers::md5_only(headers)?,
        _ => checksum_headers::from_headers(headers)?,
    };
    let sha256 = match headers.get("x-amz-content-sha256").map(|value| value.as_bytes()) {
        Some(value) if value.starts_with(b"STREAMING-") => {
            return Err(s3_error!(
                InvalidRequest,
                "x-amz-content-sha256 can declare chunks only for an object or a part."
            ));
        }
        Some(value) if value != b"UNSIGNED-PAYLOAD" => {
            let mut sha256 = [0; 32];
            hex::decode_to_slice(value, &mut sha256)
                .map_err(|_| s3_error!(InvalidRequest, "x-amz-content-sha256 is malformed."))?;
            Some(sha256)
        }
        _ => None,
    };
    // The service attaches a monitor to every request. Without it, the body could not be verified.
    let monitor = monitor.ok_or_else(|| s3_error!(InternalError))?;
    // Report a wrong SHA-256 of an empty body here, because s3s would report it as an internal error.
    if monitor.has_ended() && sha256.is_some_and(|expected| expected != Sha256::digest([])[..]) {
        return Err(BodyError::Sha256.into());
    }
    monitor.expect(expected_digests, sha256, limits.bytes_max);
    monitor.buffer(limits);
    Ok(())
}

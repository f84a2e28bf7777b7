//! Admission of an S3 request, before its body is read: authentication, validation and authorization, in this order.

use std::sync::Arc;

use cairn_iam::Identity;
use cairn_objects::ObjectError;
use http::{Method, Uri};
use s3s::access::{S3Access, S3AccessContext};
use s3s::{S3Result, s3_error};
use sha2::{Digest as _, Sha256};

use crate::authn::{Authenticator, VerifiedKey};
use crate::authz::{AccessRequest, Authorization, Authorizer};
use crate::http::body::document::DocumentLimits;
use crate::http::body::{BodyError, BodyMonitor};
use crate::http::peer::Peer;
use crate::http::query_string;
use crate::protocol::error::GatewayError;
use crate::request::validate;
use crate::request::validate::operations::{BodyKind, OperationSpec};

/// The checks that every S3 operation passes, whichever route its request takes.
#[derive(Debug, Clone)]
pub struct Admission {
    /// Determines the principal.
    pub authenticator: Arc<Authenticator>,
    /// Decides whether the principal may perform the operation.
    pub authorizer: Authorizer,
}

/// What someone without a signature hears who wants to choose the answer's headers.
fn judge_overrides(uri: &Uri) -> S3Result<()> {
    let overrides = query_string::pairs(uri.query().unwrap_or_default());
    if overrides.is_ok_and(|pairs| pairs.iter().any(|pair| pair.name.starts_with("response-"))) {
        return Err(s3_error!(
            InvalidRequest,
            "Request specific response headers cannot be used for anonymous GET requests."
        ));
    }
    Ok(())
}

impl Admission {
    /// Judges a request that was signed with this key, or with none.
    pub async fn admit(
        &self,
        key: Option<&VerifiedKey>,
        question: AccessRequest<'_>,
        watch: Option<&BodyMonitor>,
    ) -> S3Result<(&'static OperationSpec, Authorization)> {
        let AccessRequest { operation, method, uri, headers, .. } = question;
        let principal = self.authenticator.authenticate(key).await?;
        if principal.identity == Identity::Anonymous {
            judge_overrides(uri)?;
        }
        let shape = validate::validate(operation, uri, headers)?;
        if let Some(watch) = watch {
            watch.set_operation(shape.name);
        }
        let has_document = matches!(shape.body, BodyKind::Xml { .. });
        let admitted = self.authorizer.authorize(principal, shape.name, has_document, question).await?;
        // Before a byte of the body is read, and not before it is known that the asker may ask.
        if let Some(covered) = self.authorizer.client.covered()
            && !matches!(*method, Method::GET | Method::HEAD)
        {
            return Err(GatewayError::from(ObjectError::ReadOnly(covered.to_string())).into());
        }
        Ok((shape, admitted))
    }
}

#[async_trait::async_trait]
impl S3Access for Admission {
    async fn check(&self, cx: &mut S3AccessContext<'_>) -> S3Result<()> {
        let key = match cx.credentials() {
            Some(credentials) => Some(VerifiedKey { access_key: credentials.access_key.clone() }),
            None => cx.extensions_mut().get().cloned(),
        };
        let watch = cx.extensions_mut().get::<Arc<BodyMonitor>>().cloned();
        let peer = cx.extensions_mut().get::<Peer>().copied();
        let question = AccessRequest {
            operation: cx.s3_op().name(),
            method: cx.method(),
            path: cx.s3_path(),
            uri: cx.uri(),
            headers: cx.headers(),
            peer,
        };
        let (shape, admitted) = self.admit(key.as_ref(), question, watch.as_deref()).await?;
        match admitted {
            Authorization::Account(principal) => drop(cx.extensions_mut().insert(principal)),
            Authorization::Read(decision) => drop(cx.extensions_mut().insert(decision)),
            Authorization::Write(authorized) => drop(cx.extensions_mut().insert(authorized)),
        }
        if let BodyKind::Xml { bytes_max } = shape.body {
            let expected_digests = shape.expected_digests(cx.headers())?;
            let sha256 = match cx.headers().get("x-amz-content-sha256").map(|value| value.as_bytes()) {
                Some(value) if value.starts_with(b"STREAMING-") => {
                    return Err(s3_error!(NotImplemented, "aws-chunked XML bodies are not implemented."));
                }
                Some(value) if value != b"UNSIGNED-PAYLOAD" => {
                    let mut sha256 = [0; 32];
                    hex::decode_to_slice(value, &mut sha256)
                        .map_err(|_| s3_error!(InvalidRequest, "x-amz-content-sha256 is malformed."))?;
                    Some(sha256)
                }
                _ => None,
            };
            // Whoever carried the body in hung its watch here; without one nothing could be verified.
            let watch = watch.ok_or_else(|| s3_error!(InternalError))?;
            // s3s finds nothing to read, and calls the difference an error of ours.
            if watch.has_ended() && sha256.is_some_and(|promised| promised != Sha256::digest([])[..]) {
                return Err(BodyError::Sha256.into());
            }
            watch.expect(expected_digests, sha256, bytes_max);
            watch.buffer(DocumentLimits { bytes_max, memory_per_byte: shape.parse_memory(1) });
        }
        Ok(())
    }
}

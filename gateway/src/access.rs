//! What happens between a verified signature and the first byte of a body: who asks, for what, and may it be.

use std::net::IpAddr;
use std::sync::Arc;

use cairn_core::{Clock, ClusterId};
use cairn_metadata::{Client, authorship};
use http::{Extensions, HeaderMap, Method, Uri};
use s3s::access::{S3Access, S3AccessContext};
use s3s::path::S3Path;
use s3s::{S3Result, s3_error};
use sha2::{Digest as _, Sha256};

use crate::auth::AccessKeys;
use crate::authority::authorized::{Authorized, Principal, RequestHead};
use crate::authority::decision::Decision;
use crate::authority::demands::{self, Need};
use crate::authority::facts::Facts;
use crate::authority::{Identity, user_id};
use crate::body::document::Document;
use crate::body::{BodyFault, BodyWatch};
use crate::fault::Fault;
use crate::guard::{self, BodyKind, OperationShape};
use crate::query_string;

/// Whose signature was verified, where that was not s3s: the access key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The key's id.
    pub access_key: String,
}

/// From where a request comes, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The address at the other end of the connection.
    pub address: IpAddr,
    /// Whether the connection is encrypted.
    pub secure: bool,
}

/// What the addresses begin with under which the sender of a request finds us.
pub fn scheme(of_request: &Extensions) -> &'static str {
    if of_request.get::<Peer>().is_some_and(|peer| peer.secure) { "https" } else { "http" }
}

/// Judges every request before its body is read.
#[derive(Debug, Clone)]
pub struct Access {
    /// Which cluster this is.
    pub cluster: ClusterId,
    /// Who owns it.
    pub owner: String,
    /// The access keys.
    pub keys: Arc<AccessKeys>,
    /// The metadata.
    pub client: Client,
    /// Time.
    pub clock: Arc<dyn Clock>,
}

/// What a request wants.
#[derive(Debug, Clone, Copy)]
pub struct Question<'r> {
    /// What S3 calls the operation.
    pub operation: &'r str,
    /// Its method.
    pub method: &'r Method,
    /// The bucket and the key.
    pub path: &'r S3Path,
    /// Its address.
    pub uri: &'r Uri,
    /// Its headers.
    pub headers: &'r HeaderMap,
    /// From where it comes.
    pub peer: Option<Peer>,
}

/// An authorized request. The access check stores the content in the request's extensions, where the handler takes it from.
#[derive(Debug)]
pub enum Admitted {
    /// ListBuckets and CreateBucket, which concern no existing bucket.
    Account(Principal),
    /// A GET or HEAD request.
    Read(Decision),
    /// Any other request.
    Write(Authorized),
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

impl Access {
    /// Judges a request that was signed with this key, or with none.
    pub async fn admit(
        &self,
        access_key: Option<String>,
        question: Question<'_>,
        watch: Option<&BodyWatch>,
    ) -> S3Result<(&'static OperationShape, Admitted)> {
        let Question { operation, method, uri, headers, .. } = question;
        let principal = self.principal(access_key).await?;
        if principal.identity == Identity::Anonymous {
            judge_overrides(uri)?;
        }
        let shape = guard::judge(operation, uri, headers)?;
        if let Some(watch) = watch {
            watch.belongs_to(shape.name);
        }
        let admitted = self.authorize(principal, shape, question).await?;
        // Before a byte of the body is read, and not before it is known that the asker may ask.
        if let Some(covered) = self.client.covered()
            && !matches!(*method, Method::GET | Method::HEAD)
        {
            return Err(Fault::ReadOnly(covered.to_string()).into());
        }
        Ok((shape, admitted))
    }

    async fn principal(&self, access_key: Option<String>) -> S3Result<Principal> {
        let Some(access_key) = access_key else {
            authorship::sign("");
            return Ok(Principal { identity: Identity::Anonymous, key: None });
        };
        authorship::sign(&access_key);
        let row = self.keys.row(&access_key).await?.ok_or_else(|| s3_error!(InvalidAccessKeyId))?;
        let id = if row.root { self.owner.clone() } else { user_id(self.cluster, &access_key) };
        Ok(Principal { identity: Identity::User { id, access_key, root: row.root }, key: Some(row) })
    }

    async fn authorize(
        &self,
        principal: Principal,
        shape: &OperationShape,
        question: Question<'_>,
    ) -> Result<Admitted, Fault> {
        let Question { method, path, uri, headers, peer, .. } = question;
        let (operation, received) = (shape.name, self.clock.wall());
        if demands::of(operation).is_some_and(|demand| demand.need == Need::Signature) {
            principal.identity.id().ok_or_else(|| s3_error!(AccessDenied))?;
            return Ok(Admitted::Account(principal));
        }
        let path = (path.get_bucket_name().ok_or_else(|| s3_error!(AccessDenied))?, path.get_object_key());
        let facts = Facts::new(operation, uri, headers, &principal.identity, peer, received);
        // These writes read nothing that their guard does not cover, so a local view saves a round trip to the leader.
        let local = principal.identity.is_root() && matches!(operation, "PutObject" | "DeleteObject");
        let decide = |view| principal.check_key(&view).and_then(|()| Decision::make(self.cluster, view, path, &facts));
        let decision = match local.then(|| decide(self.client.read_stale()).ok()).flatten() {
            Some(decision) => decision,
            None => decide(self.client.read().await?)?,
        };
        if matches!(*method, Method::GET | Method::HEAD) {
            return Ok(Admitted::Read(decision));
        }
        if demands::amends_object(operation) {
            decision.object()?;
        }
        let (key, uri, headers) = (path.1.map(str::to_owned), uri.clone(), headers.clone());
        let head = RequestHead { principal, operation, key, uri, headers, peer, received };
        let mut authorized = Authorized::new(self.client.clone(), head, decision);
        if matches!(shape.body, BodyKind::Xml { .. }) {
            authorized.await_body();
        }
        Ok(Admitted::Write(authorized))
    }
}

/// How long a body is, as its client has declared.
pub fn declared_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(http::header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

#[async_trait::async_trait]
impl S3Access for Access {
    async fn check(&self, cx: &mut S3AccessContext<'_>) -> S3Result<()> {
        let access_key = match cx.credentials() {
            Some(credentials) => Some(credentials.access_key.clone()),
            None => cx.extensions_mut().get::<Caller>().map(|caller| caller.access_key.clone()),
        };
        let watch = cx.extensions_mut().get::<Arc<BodyWatch>>().cloned();
        let peer = cx.extensions_mut().get::<Peer>().copied();
        let question = Question {
            operation: cx.s3_op().name(),
            method: cx.method(),
            path: cx.s3_path(),
            uri: cx.uri(),
            headers: cx.headers(),
            peer,
        };
        let (shape, admitted) = self.admit(access_key, question, watch.as_deref()).await?;
        match admitted {
            Admitted::Account(principal) => drop(cx.extensions_mut().insert(principal)),
            Admitted::Read(decision) => drop(cx.extensions_mut().insert(decision)),
            Admitted::Write(authorized) => drop(cx.extensions_mut().insert(authorized)),
        }
        if let BodyKind::Xml { bytes_max } = shape.body {
            let promises = shape.promises(cx.headers())?;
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
                return Err(BodyFault::Sha256.into());
            }
            watch.expect(promises, sha256, bytes_max);
            watch.buffer(Document { bytes_max, memory_per_byte: shape.memory_of(1) });
        }
        Ok(())
    }
}

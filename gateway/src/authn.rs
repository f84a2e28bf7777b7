//! Authentication: determines the [`Principal`] of a request.
//!
//! ```text
//! request head -> Authenticator::verify -+-> common SigV4 signature, SigV2 ---+
//!                                        +-> any other SigV4: s3s verifies ---+-> VerifiedKey -> Authenticator::authenticate -> Principal
//!                                        +-> POST form: verify_form ----------+
//! ```
//! Signatures are verified in several places, because s3s must verify those that cover the body and a form carries its signature in
//! the body. Each of them yields only a [`VerifiedKey`], and [`Authenticator::authenticate`] alone turns that into a principal.

pub mod access_keys;
pub mod key_use;
pub mod post_policy;
pub mod post_signature;
pub mod query_signature;
pub mod s3s_config;
pub mod scheme;
pub mod session_token;
pub mod sigv2;
pub mod sigv4;

use std::sync::Arc;

use cairn_core::Clock;
use cairn_iam::{CredentialError, Principal};
use cairn_metadata::principal;
use cairn_objects::transfer;
use http::{Extensions, HeaderMap, Method, Uri, header, request};
use s3s::auth::SecretKey;
use s3s::{S3Result, s3_error};

use self::access_keys::AccessKeyCache;
use self::key_use::KeyUse;
use self::post_policy::PostPolicy;
use self::scheme::AuthScheme;
use self::session_token::SessionToken;
use self::sigv2::SigV2Signature;
use self::sigv4::fast_verify::{SigV4Signature, SignatureContext};
use crate::http::budgets::{Budgets, principal_bytes};
use crate::http::host::Hosts;
use crate::http::peer::{self, Signature, SignaturePlace};
use crate::http::query_string::{self, with_query};
use crate::http::request_notes;
use crate::protocol::error::GatewayError;
use crate::protocol::form::Form;
use crate::protocol::names::DEFAULT_REGION;

/// The access key whose signature of a request has been verified. It is passed on in the request's extensions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedKey {
    pub access_key: String,
}

/// The result of [`Authenticator::verify`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verification {
    /// A valid SigV4 signature has been replaced by a [`VerifiedKey`].
    SigV4,
    /// A valid SigV2 signature has been replaced by a [`VerifiedKey`].
    SigV2,
    /// s3s has to verify a SigV4 signature.
    Deferred,
    Anonymous,
    /// The request is a POST form, for [`Authenticator::verify_form`].
    Form,
}

/// Verifies signatures and resolves access keys to principals.
#[derive(Debug)]
pub struct Authenticator {
    pub keys: Arc<AccessKeyCache>,
    pub key_use: Arc<KeyUse>,
    /// The region that signatures must name. `None` accepts any region.
    pub region: Option<String>,
    pub allow_sigv2: bool,
    /// Finds the bucket of a virtual-hosted request, which SigV2 signs.
    pub hosts: Hosts,
    pub budgets: Arc<Budgets>,
    pub clock: Arc<dyn Clock>,
}

impl Authenticator {
    /// Returns the principal of a verified key, or the anonymous principal, and records it as the author of the current request.
    pub async fn authenticate(
        &self,
        key: Option<&VerifiedKey>,
        token: Option<&SessionToken>,
    ) -> Result<Principal, GatewayError> {
        let Some(VerifiedKey { access_key }) = key else {
            principal::set("", None);
            request_notes::principal(&Principal::ANONYMOUS);
            return token.map_or(Ok(Principal::ANONYMOUS), |_| Err(CredentialError::InvalidToken.into()));
        };
        request_notes::access_key(access_key);
        let now = self.clock.wall();
        let mut principal = self.keys.principal(access_key, token).await?;
        if principal.check_expiry(now).is_ok() {
            transfer::set_share(principal.share());
        }
        // A principal with large policies needs a memory reservation. Drop the principal while waiting for it, and load it again
        // afterward. Skip this if the request already holds memory: it has then been charged, and must not wait while it holds
        // memory.
        if let Some(bytes) = principal_bytes(&principal)
            && let Some(transfer) = transfer::current().filter(|transfer| !transfer.holds_memory())
        {
            drop(principal);
            transfer.hold(Box::pin(self.budgets.request.reserve(bytes)).await?);
            principal = self.keys.principal(access_key, token).await?;
        }
        principal::set(access_key, principal.recorded_name());
        request_notes::principal(&principal);
        principal.check_expiry(now)?;
        self.key_use.record(&principal, now);
        Ok(principal)
    }

    /// Verifies the signature in a request's head, or leaves it to s3s. `needs_s3s` selects requests whose SigV4 signature only s3s
    /// may verify.
    pub async fn verify(
        &self,
        head: &mut request::Parts,
        bodiless: bool,
        needs_s3s: fn(&Hosts, &Method, &Uri, &HeaderMap) -> bool,
    ) -> S3Result<Verification> {
        // Reject a malformed query here. s3s would accept it, and verify a signature that has skipped our validation.
        let parsed = query_string::pairs(head.uri.query().unwrap_or_default())?;
        let pairs = parsed.as_slice();
        match scheme::detect(head, pairs)? {
            AuthScheme::Form => return Ok(Verification::Form),
            AuthScheme::SigV2 => return Box::pin(self.verify_sigv2(head)).await.map(|()| Verification::SigV2),
            AuthScheme::SigV4OrAnonymous => {}
        }
        let described = sigv4::describe(&head.headers, pairs);
        peer::set_signature(&mut head.extensions, described);
        let mut is_confirmed = false;
        if let Some(signature) = SigV4Signature::parse(head, pairs, self.signature_context(bodiless))
            && self.keys.verify_signature(&signature).await?
        {
            is_confirmed = true;
            let uri = sigv4::fast_verify::query_without_signature(pairs)
                .map_or_else(|| head.uri.clone(), |query| with_query(&head.uri, &query));
            if signature.is_eligible && !needs_s3s(&self.hosts, &head.method, &uri, &head.headers) {
                let access_key = signature.access_key.to_owned();
                head.headers.remove(header::AUTHORIZATION);
                head.uri = uri;
                head.extensions.insert(VerifiedKey { access_key });
                return Ok(Verification::SigV4);
            }
        }
        sigv4::validate(head, pairs, self.region.as_deref().unwrap_or(DEFAULT_REGION))?;
        if described.is_none() {
            return Ok(Verification::Anonymous);
        }
        // Unless the signature was found valid above, bring the local rows up to date. They may lack the key's new secret, and
        // s3s would then reject a valid signature without a second try.
        if !is_confirmed {
            Box::pin(self.keys.read_linearizable()).await?;
        }
        sigv4::resolve_unsigned_headers(&mut head.headers, pairs)?;
        sigv4::fill_date_header(&mut head.headers);
        sigv4::fill_trailer_header(&mut head.headers);
        Ok(Verification::Deferred)
    }

    /// Verifies the signature of a POST form, and returns its key and policy. Returns `None` for an unsigned form.
    pub async fn verify_form(
        &self,
        form: &Form,
        extensions: &mut Extensions,
    ) -> S3Result<Option<(VerifiedKey, PostPolicy)>> {
        let Some(signed) = post_signature::from_form(form)? else { return Ok(None) };
        if signed.is_version_2() {
            self.require_sigv2()?;
        }
        signed.verify(self.secret(signed.access_key()).await?.expose(), self.region.as_deref())?;
        let signed_at = form.field(sigv4::DATE_HEADER).and_then(sigv2::parse_date);
        let described = Signature { is_version_2: signed.is_version_2(), place: SignaturePlace::Form, signed_at };
        peer::set_signature(extensions, Some(described));
        Ok(Some((VerifiedKey { access_key: signed.access_key().to_owned() }, post_policy::parse(signed.policy)?)))
    }

    /// The region and the current time against which a SigV4 signature is checked.
    pub fn signature_context(&self, bodiless: bool) -> SignatureContext<'_> {
        SignatureContext { bodiless, region: self.region.as_deref(), now: self.clock.wall() }
    }

    async fn verify_sigv2(&self, head: &mut request::Parts) -> S3Result<()> {
        self.require_sigv2()?;
        let bucket = self.hosts.bucket_name(&head.headers, &head.uri);
        let signature = SigV2Signature::from_request(head, bucket.as_deref(), self.clock.wall())?;
        signature.verify(self.secret(&signature.access_key).await?.expose())?;
        head.extensions.insert(VerifiedKey { access_key: signature.access_key.clone() });
        let in_header = head.headers.contains_key(header::AUTHORIZATION);
        let place = if in_header { SignaturePlace::Header } else { SignaturePlace::Query };
        peer::set_signature(&mut head.extensions, Some(Signature { is_version_2: true, place, signed_at: None }));
        signature.strip(head);
        scheme::reject_form(&head.method, &head.headers)
    }

    fn require_sigv2(&self) -> S3Result<()> {
        if self.allow_sigv2 {
            return Ok(());
        }
        Err(s3_error!(
            InvalidRequest,
            "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."
        ))
    }

    async fn secret(&self, access_key: &str) -> S3Result<SecretKey> {
        Ok(self.keys.secret(access_key).await?)
    }
}

//! SigV4 signatures of requests to IAM, STS and the Iceberg catalog, in the `Authorization` header or in the query.
//!
//! Unlike a signature for S3, such a signature always covers the hash of the body, which holds the parameters. IAM is a global
//! service for which clients sign with various regions, including the empty one, so any region is accepted.

use cairn_core::WallTime;
use cairn_identity::query::{QueryError, Service};
use http::{Method, header, request};
use s3s_sigv4::{AmzDate, AuthorizationV4, CredentialV4, Payload, PresignedUrlV4};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::authn::sigv4::{ALGORITHM, DATE_HEADER, EXPIRES_MAX, SKEW_SECONDS_MAX};
use crate::http::url_encoding;

const SIGNATURE: &str = "X-Amz-Signature";

/// A well-formed signature whose time is valid. It has not been verified yet.
#[derive(Debug)]
pub struct QuerySignature<'r> {
    credential: CredentialV4<'r>,
    date: AmzDate,
    headers: Vec<(&'r str, &'r str)>,
    signature: &'r str,
}

/// The service that the scope of a request's signature names, if that is IAM or STS.
pub fn service(head: &request::Parts) -> Option<Service> {
    let credential = match head.headers.get(header::AUTHORIZATION) {
        Some(value) => value.to_str().ok()?.split(',').next()?.into(),
        None => {
            url_encoding::decode(head.uri.query()?.split('&').find_map(|it| it.strip_prefix("X-Amz-Credential="))?)?
        }
    };
    let (_, name) = credential.strip_suffix("/aws4_request")?.rsplit_once('/')?;
    Service::ALL.into_iter().find(|service| service.name() == name)
}

fn incomplete(message: &str) -> QueryError {
    QueryError::new(400, "IncompleteSignature", message)
}

fn mismatch(message: &str) -> QueryError {
    QueryError::new(403, "SignatureDoesNotMatch", message)
}

fn signed_headers<'r>(head: &'r request::Parts, names: &[&'r str]) -> Result<Vec<(&'r str, &'r str)>, QueryError> {
    // Require strictly ascending names, which rules out duplicates. Repeating a name could make the canonical request far longer
    // than the request itself.
    if !names.contains(&"host") || !names.is_sorted_by(|left, right| left < right) {
        return Err(incomplete("SignedHeaders must be sorted and must include host"));
    }
    let mut headers = Vec::new();
    for name in names {
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) || !head.headers.contains_key(*name) {
            return Err(mismatch("a signed header is missing, or is not named in lower case"));
        }
        for value in head.headers.get_all(*name) {
            headers
                .push((*name, str::from_utf8(value.as_bytes()).map_err(|_| mismatch("a signed header is not UTF-8"))?));
        }
    }
    Ok(headers)
}

impl<'r> QuerySignature<'r> {
    /// Returns `None` for an unsigned request. `query` is the decoded query. The signature's scope must name one of `services`.
    pub fn from_request(
        head: &'r request::Parts,
        query: &'r [(&'r str, &'r str)],
        services: [&str; 2],
        now: WallTime,
    ) -> Result<Option<Self>, QueryError> {
        let (skew, in_query) = (i64::from(SKEW_SECONDS_MAX), query.iter().any(|(name, _)| *name == SIGNATURE));
        let mut in_header = head.headers.get_all(header::AUTHORIZATION).iter();
        let (fields, date, valid_for) = match (in_header.next(), in_header.next(), in_query) {
            (None, _, false) => return Ok(None),
            (Some(value), None, false) => {
                let fields = value.to_str().ok().and_then(|text| AuthorizationV4::parse(text).ok());
                let date = head.headers.get(DATE_HEADER).and_then(|value| AmzDate::parse(value.to_str().ok()?).ok());
                let fields = fields.ok_or_else(|| incomplete("the Authorization header is not a SigV4 signature"))?;
                (fields, date.ok_or_else(|| incomplete("the X-Amz-Date header is missing or malformed"))?, skew)
            }
            (None, _, true) => {
                let PresignedUrlV4 { algorithm, credential, amz_date, expires, signed_headers, signature } =
                    PresignedUrlV4::parse(query, EXPIRES_MAX as u32)
                        .map_err(|_| incomplete("an X-Amz-* parameter is missing or malformed"))?;
                let signed_headers = signed_headers.to_vec();
                (AuthorizationV4 { algorithm, credential, signed_headers, signature }, amz_date, expires.as_secs())
            }
            _ => return Err(incomplete("the request has more than one signature")),
        };
        let AuthorizationV4 { algorithm, credential, signed_headers: names, signature } = fields;
        if algorithm != ALGORITHM {
            return Err(incomplete("the algorithm must be AWS4-HMAC-SHA256"));
        }
        if !services.contains(&credential.aws_service) {
            return Err(mismatch(&format!("the credential must be scoped to the service {}", services.join(" or "))));
        }
        let signed_at = date.to_time().filter(|_| date.fmt_date().as_str() == credential.date);
        let signed_at =
            signed_at.ok_or_else(|| mismatch("X-Amz-Date is invalid or differs from the credential's date"))?;
        let age = (now.as_millis() / 1000) as i64 - signed_at.as_second();
        if !(-skew..valid_for).contains(&age) {
            // Keep this wording: the AWS SDKs recognize it, and adjust for the skew of their clock.
            return Err(mismatch(if age < 0 { "Signature not yet current" } else { "Signature expired" }));
        }
        Ok(Some(Self { credential, date, headers: signed_headers(head, &names)?, signature }))
    }

    pub fn access_key(&self) -> &'r str {
        self.credential.access_key_id
    }

    pub fn service(&self) -> Option<Service> {
        Service::ALL.into_iter().find(|service| service.name() == self.credential.aws_service)
    }

    /// Verifies the signature with `secret`. `path` is percent-encoded once more here, as SigV4 requires for services other than
    /// S3.
    pub fn verify(
        &self,
        method: &Method,
        path: &str,
        query: &[(&str, &str)],
        body: &[u8],
        secret: &str,
    ) -> Result<(), QueryError> {
        let query: Vec<_> = query.iter().copied().filter(|(name, _)| *name != SIGNATURE).collect();
        let (hash, region, service) =
            (hex::encode(Sha256::digest(body)), self.credential.aws_region, self.credential.aws_service);
        let (method, payload) = (method.as_str(), Payload::SingleChunk(&hash));
        let canonical = s3s_sigv4::create_canonical_request(method, path, &query, &self.headers, payload);
        let signed = s3s_sigv4::create_string_to_sign(&canonical, &self.date, region, service);
        let expected = s3s_sigv4::calculate_signature(&signed, secret, &self.date, region, service);
        let valid = bool::from(expected.as_bytes().ct_eq(self.signature.as_bytes()));
        valid.then_some(()).ok_or_else(|| mismatch("the signature does not match the request; check the secret key"))
    }
}

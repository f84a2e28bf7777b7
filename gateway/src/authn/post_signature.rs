//! Signatures of POST forms. A signature covers only the base64-encoded policy, which in turn constrains the fields.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit, Mac};
use s3s::{S3Error, S3Result, s3_error};
use sha1::Sha1;

use crate::authn::sigv4::signing_key::SigningKey;
use crate::protocol::form::Form;

pub const SIGV4_ALGORITHM: &str = "AWS4-HMAC-SHA256";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostSignature<'f> {
    pub policy: &'f str,
    key: Key<'f>,
    pub signature: &'f str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Key<'f> {
    Version2 { access_key: &'f str },
    Version4 { access_key: &'f str, date: &'f str, region: &'f str },
}

fn missing(field: &str) -> S3Error {
    s3_error!(
        InvalidArgument,
        "Bucket POST must contain a field named '{field}'.  If it is specified, please check the order of the fields."
    )
}

/// Extracts the signature of a form. Returns `None` if the form has no signature or policy field.
pub fn from_form(form: &Form) -> S3Result<Option<PostSignature<'_>>> {
    let required = |name: &'static str| form.field(name).ok_or_else(|| missing(name));
    let has_any = |names: &[&str]| names.iter().any(|name| form.field(name).is_some());
    let version_2 = has_any(&["awsaccesskeyid", "signature"]);
    let version_4 = has_any(&["x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-signature"]);
    let key = match (version_2, version_4) {
        (false, false) if form.field("policy").is_none() => return Ok(None),
        (true, true) => return Err(s3_error!(InvalidArgument, "Only one auth mechanism allowed.")),
        (false, true) => {
            if required("x-amz-algorithm")? != SIGV4_ALGORITHM {
                return Err(s3_error!(InvalidArgument, "x-amz-algorithm only supports {SIGV4_ALGORITHM}"));
            }
            let (credential, timestamp) = (required("x-amz-credential")?, required("x-amz-date")?);
            let scope: Vec<_> = credential.rsplitn(5, '/').collect();
            match scope[..] {
                ["aws4_request", "s3", region, date, access_key] if is_day_of(date, timestamp) => {
                    Key::Version4 { access_key, date, region }
                }
                _ => return Err(s3_error!(InvalidArgument, "x-amz-credential is malformed.")),
            }
        }
        _ => Key::Version2 { access_key: required("awsaccesskeyid")? },
    };
    let signature = required(if version_4 { "x-amz-signature" } else { "signature" })?;
    Ok(Some(PostSignature { policy: required("policy")?, key, signature }))
}

fn is_day_of(date: &str, timestamp: &str) -> bool {
    date.len() == 8 && date.bytes().all(|byte| byte.is_ascii_digit()) && timestamp.starts_with(date)
}

impl PostSignature<'_> {
    pub fn access_key(&self) -> &str {
        match self.key {
            Key::Version2 { access_key } | Key::Version4 { access_key, .. } => access_key,
        }
    }

    pub fn is_version_2(&self) -> bool {
        matches!(self.key, Key::Version2 { .. })
    }

    /// Verifies the signature in constant time, and the region if one is configured.
    pub fn verify(&self, secret: &str, expected_region: Option<&str>) -> S3Result<()> {
        let mismatch = || s3_error!(SignatureDoesNotMatch);
        match self.key {
            Key::Version2 { .. } => {
                let signature = BASE64.decode(self.signature).map_err(|_| mismatch())?;
                let key = secret.as_bytes();
                let mut mac = Hmac::<Sha1>::new_from_slice(key).expect("HMAC accepts keys of any length");
                mac.update(self.policy.as_bytes());
                mac.verify_slice(&signature).map_err(|_| mismatch())
            }
            Key::Version4 { date, region, .. } => {
                if expected_region.is_some_and(|expected_region| expected_region != region) {
                    return Err(s3_error!(InvalidArgument, "The region of x-amz-credential is wrong."));
                }
                let signature = hex::decode(self.signature).map_err(|_| mismatch())?;
                let valid = SigningKey::derive(secret, date, region).verify(self.policy.as_bytes(), &signature);
                if valid { Ok(()) } else { Err(mismatch()) }
            }
        }
    }
}

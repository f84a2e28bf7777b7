//! Parses the server-side encryption headers of a request.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_md5::Md5;
use cairn_objects::encryption::keys::{WrappingKey, decode_key};
use cairn_objects::encryption::{AES256, CustomerKey, EncryptionMode, EncryptionStatus, KMS};
use cairn_state_machine::rows::encryption::Encryption;
use http::HeaderMap;
use s3s::{S3Error, S3Result, s3_error};
use subtle::ConstantTimeEq;

use crate::http::headers::text;

pub const METHOD_HEADER: &str = "x-amz-server-side-encryption";

pub const KEY_ID_HEADER: &str = "x-amz-server-side-encryption-aws-kms-key-id";

/// The SSE-C headers: algorithm, key and key MD5.
pub const CUSTOMER_KEY_HEADERS: [&str; 3] = [
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-server-side-encryption-customer-key",
    "x-amz-server-side-encryption-customer-key-md5",
];

/// The SSE-C headers for the source of a copy.
pub const COPY_SOURCE_KEY_HEADERS: [&str; 3] = [
    "x-amz-copy-source-server-side-encryption-customer-algorithm",
    "x-amz-copy-source-server-side-encryption-customer-key",
    "x-amz-copy-source-server-side-encryption-customer-key-md5",
];

/// Dual-layer encryption (DSSE-KMS).
pub const KMS_DSSE: &str = "aws:kms:dsse";

fn must_provide(what: &str) -> S3Error {
    s3_error!(
        InvalidArgument,
        "Requests specifying Server Side Encryption with Customer provided keys must provide {what}."
    )
}

/// Checks that the encryption headers of UploadPart or CompleteMultipartUpload match the upload's encryption. AWS rejects such
/// headers, but other servers ignore them, so some clients send them.
///
/// The key id is not compared, because the upload's data key may since have been wrapped with another master key. The response
/// names the current one.
pub fn validate_repeated(headers: &HeaderMap, stored: Option<&Encryption>) -> S3Result<()> {
    let implied = text(headers, KEY_ID_HEADER).map(|_| KMS);
    let method = EncryptionStatus::new(stored, None).method;
    if [text(headers, METHOD_HEADER), implied].iter().all(|sent| sent.is_none() || *sent == method) {
        Ok(())
    } else {
        Err(s3_error!(InvalidArgument, "The encryption headers do not match those of the multipart upload."))
    }
}

/// Parses and verifies the SSE-C key in the given headers, if there is one.
pub fn customer_key(headers: &HeaderMap, names: &[&str; 3]) -> S3Result<Option<CustomerKey>> {
    let [algorithm, key, md5] = names.map(|name| text(headers, name));
    if algorithm.or(key).or(md5).is_none() {
        return Ok(None);
    }
    match algorithm {
        Some(AES256) => {}
        Some(_) => {
            return Err(s3_error!(
                InvalidEncryptionAlgorithmError,
                "The Encryption request you specified is not valid. Supported value: AES256."
            ));
        }
        None => return Err(must_provide("a valid encryption algorithm")),
    }
    let key = key.ok_or_else(|| must_provide("an appropriate secret key"))?;
    let key = decode_key(key)
        .ok_or_else(|| s3_error!(InvalidArgument, "The secret key was invalid for the specified algorithm."))?;
    let claimed_md5 = md5.ok_or_else(|| must_provide("the client calculated MD5 of the secret key"))?;
    let mut md5 = Md5::default();
    md5.update(&key[..]);
    let md5 = BASE64.encode(md5.finish());
    if !bool::from(claimed_md5.as_bytes().ct_eq(md5.as_bytes())) {
        return Err(s3_error!(
            InvalidArgument,
            "The calculated MD5 hash of the key did not match the hash that was provided."
        ));
    }
    Ok(Some(CustomerKey { wrapping: WrappingKey::from_customer_key(&key), md5 }))
}

/// The encryption mode that a write requests, or `None` for the bucket's default.
pub fn encryption_mode(headers: &HeaderMap) -> S3Result<Option<EncryptionMode>> {
    let (method, key) = (text(headers, METHOD_HEADER), text(headers, KEY_ID_HEADER));
    if method.is_some() && CUSTOMER_KEY_HEADERS.iter().any(|name| headers.contains_key(*name)) {
        return Err(s3_error!(
            InvalidArgument,
            "Server Side Encryption with Customer provided key is incompatible with the encryption method specified"
        ));
    }
    if key.is_some() && method.is_none_or(|method| method == AES256) {
        return Err(s3_error!(
            InvalidArgument,
            "Server Side Encryption with AWS KMS managed key requires HTTP header x-amz-server-side-encryption : \
                 aws:kms"
        ));
    }
    match method {
        None => Ok(customer_key(headers, &CUSTOMER_KEY_HEADERS)?.map(EncryptionMode::Customer)),
        Some(AES256) => Ok(Some(EncryptionMode::Server)),
        Some(KMS) => Ok(Some(EncryptionMode::Named(key.map(str::to_owned)))),
        Some(KMS_DSSE) => Err(s3_error!(NotImplemented, "{KMS_DSSE} is not implemented.")),
        Some(_) => Err(s3_error!(InvalidArgument, "The encryption method specified is not supported")),
    }
}

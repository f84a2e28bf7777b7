//! Accepts PUTs that disable an unsupported bucket feature.
//!
//! S3 has no DELETE for acceleration, ABAC or Requester Pays. Clients put an empty or default
//! configuration instead, which succeeds here and changes nothing. Enabling a feature fails with NotImplemented.

use s3s::dto::{
    AbacStatus, AccelerateConfiguration, BucketAbacStatus, BucketAccelerateStatus, Payer, RequestPaymentConfiguration,
};
use s3s::{S3Error, S3Result, s3_error};

fn not_implemented(what: &str) -> S3Error {
    s3_error!(NotImplemented, "{what} is not implemented.")
}

pub fn request_payment(configuration: &RequestPaymentConfiguration) -> S3Result<()> {
    match configuration.payer.as_str() {
        Payer::BUCKET_OWNER => Ok(()),
        Payer::REQUESTER => Err(not_implemented("Requester Pays")),
        _ => Err(s3_error!(MalformedXML)),
    }
}

pub fn acceleration(configuration: &AccelerateConfiguration) -> S3Result<()> {
    match configuration.status.as_ref().map(BucketAccelerateStatus::as_str) {
        Some(BucketAccelerateStatus::SUSPENDED) => Ok(()),
        Some(BucketAccelerateStatus::ENABLED) => Err(not_implemented("Acceleration")),
        _ => Err(s3_error!(MalformedXML)),
    }
}

pub fn abac(configuration: &AbacStatus) -> S3Result<()> {
    match configuration.status.as_ref().map(BucketAbacStatus::as_str) {
        Some(BucketAbacStatus::DISABLED) => Ok(()),
        Some(BucketAbacStatus::ENABLED) => Err(not_implemented("Attribute-based access control")),
        _ => Err(s3_error!(MalformedXML)),
    }
}

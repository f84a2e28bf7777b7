//! The errors for bucket configurations that do not exist.

use http::StatusCode;
use s3s::{S3Error, S3ErrorCode};

/// The error for a GET or DELETE of a configuration by id.
pub(crate) fn no_such_configuration() -> S3Error {
    let code = S3ErrorCode::Custom("NoSuchConfiguration".into());
    not_found(code, "The specified configuration does not exist.")
}

/// An error with status 404, for codes whose status s3s does not know.
pub(crate) fn not_found(code: S3ErrorCode, message: &'static str) -> S3Error {
    let mut error = S3Error::with_message(code, message);
    error.set_status_code(StatusCode::NOT_FOUND);
    error
}

//! The gateway's error type, and the one place where errors become S3 error codes.
//!
//! The object store, `cairn-iam` and the request body have typed errors of their own, which are all translated here.

use std::time::Duration;

use cairn_core::{LogIndex, WallTime};
use cairn_iam::policy::PolicyError;
use cairn_iam::{CredentialError, Denial};
use cairn_metadata::query::{Moment, MomentError};
use cairn_metadata::{ProposeError, ReadError};
use cairn_objects::budget::OutOfMemory;
use cairn_objects::checksum::{self, ChecksumError};
use cairn_objects::encryption::EncryptionError;
use cairn_objects::encryption::key_service::KeyServiceError;
use cairn_objects::{ObjectError, UploadError};

use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::{Outcome, Rejection, RowError};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use s3s::{S3Error, S3ErrorCode, s3_error};

use crate::http::body::BodyError;
use crate::http::request_notes;
use crate::protocol::{form, names};

#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    #[error(transparent)]
    Object(ObjectError),
    #[error(transparent)]
    Body(#[from] BodyError),
    /// The client's cached copy is current.
    #[error("not modified")]
    NotModified { etag: Etag, modified: WallTime },
    /// The range starts beyond the end of the object.
    #[error("the range lies outside of {size} bytes")]
    InvalidRange { size: u64 },
    #[error(
        "The rate limit of the {scope} is exceeded. Please reduce your request rate. The operator can raise the limit: see `cairn limit set --help`."
    )]
    Throttled { scope: &'static str, retry_after: Duration },
    #[error(transparent)]
    Credential(CredentialError),
    #[error(transparent)]
    Denied(#[from] Box<Denial>),
    #[error("{0}")]
    Request(S3Error),
}

impl From<ObjectError> for GatewayError {
    fn from(error: ObjectError) -> Self {
        match error {
            // This wraps an error of the gateway's own `Reauthorize`, which the object store called. Unwrap it to keep its S3
            // code.
            ObjectError::Unauthorized(cause) => match cause.downcast() {
                Ok(error) => *error,
                Err(cause) => Self::Object(ObjectError::Unauthorized(cause)),
            },
            error => Self::Object(error),
        }
    }
}

macro_rules! from_object_errors {
    ($($source:ty),*) => {$(
        impl From<$source> for GatewayError {
            fn from(error: $source) -> Self {
                Self::Object(error.into())
            }
        }
    )*};
}

from_object_errors!(ChecksumError, EncryptionError, OutOfMemory, ProposeError, ReadError, Rejection, RowError);

impl From<S3Error> for GatewayError {
    fn from(error: S3Error) -> Self {
        Self::Request(error)
    }
}

impl From<CredentialError> for GatewayError {
    fn from(error: CredentialError) -> Self {
        match error {
            CredentialError::Rows(error) => error.into(),
            error => Self::Credential(error),
        }
    }
}

fn credential_error(error: &CredentialError) -> S3Error {
    match error {
        CredentialError::UnknownKey => s3_error!(InvalidAccessKeyId),
        CredentialError::KeyDisabled | CredentialError::KeyExpired => {
            s3_error!(InvalidAccessKeyId, "Access denied: {error}.")
        }
        CredentialError::InvalidToken => s3_error!(InvalidToken),
        CredentialError::TokenExpired => s3_error!(ExpiredToken),
        CredentialError::SessionRevoked | CredentialError::TooManyPolicies => {
            s3_error!(AccessDenied, "Access denied: {error}.")
        }
        CredentialError::Policy { .. } | CredentialError::Rows(_) => {
            tracing::error!(%error, "cannot load the permissions of a caller");
            s3_error!(InternalError)
        }
    }
}

impl From<PolicyError> for GatewayError {
    fn from(error: PolicyError) -> Self {
        let mut error = S3Error::with_message(S3ErrorCode::MalformedPolicy, names::xml_text(error.to_string()));
        error.set_status_code(StatusCode::BAD_REQUEST);
        error.into()
    }
}

impl From<MomentError> for GatewayError {
    fn from(error: MomentError) -> Self {
        let message = format!("Cannot read the past: {error}.");
        Self::Request(match error {
            MomentError::NoHistory => custom_error(StatusCode::NOT_FOUND, "NoSuchHistory", message),
            MomentError::NoSuchSnapshot(_) => custom_error(StatusCode::NOT_FOUND, "NoSuchSnapshot", message),
            MomentError::Future { .. } | MomentError::Uncertain { .. } | MomentError::Migrating { .. } => {
                custom_error(StatusCode::BAD_REQUEST, "InvalidMoment", message)
            }
            MomentError::Expired { index, .. } => history_expired(message, index),
            MomentError::Lost(_) => custom_error(StatusCode::GONE, "HistoryExpired", message),
            MomentError::Rows(error) => return error.into(),
        })
    }
}

/// The error for a moment that has expired. A header names the oldest readable moment. It is given as a log index, because the
/// oldest readable time keeps advancing, and would have expired too before the client could use it.
fn history_expired(message: String, oldest: LogIndex) -> S3Error {
    gone("HistoryExpired", message, ("x-cairn-oldest-moment", &Moment::Index(oldest).to_string()))
}

/// An error with a code that s3s does not know.
pub fn custom_error(status: StatusCode, code: &'static str, message: String) -> S3Error {
    let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
    error.set_status_code(status);
    error
}

/// A 410 response, with a header that names the oldest position that can still be read.
pub fn gone(code: &'static str, message: String, (name, oldest): (&'static str, &str)) -> S3Error {
    let mut error = custom_error(StatusCode::GONE, code, message);
    error.set_headers(with_headers([(name, HeaderValue::try_from(oldest).expect("a position is printable ASCII"))]));
    error
}

/// The error for an unsigned request that no policy could allow.
pub fn signature_required() -> S3Error {
    request_notes::denial(&"the request is not signed, and this operation is never allowed to anonymous callers");
    s3_error!(AccessDenied, "Access Denied. This operation needs a signed request.")
}

pub fn unexpected(operation: &str, outcome: &Outcome) -> GatewayError {
    ObjectError::UnexpectedRejection(Rejection::Malformed {
        reason: format!("unexpected outcome of {operation}: {outcome:?}"),
    })
    .into()
}

/// Formats a time for `Last-Modified` and similar headers.
pub fn http_date(time: WallTime) -> HeaderValue {
    let text = httpdate::fmt_http_date(time.to_system());
    HeaderValue::try_from(text).expect("an HTTP date is a valid header value")
}

/// Formats an ETag as a quoted header value.
pub fn etag_header(etag: &Etag) -> HeaderValue {
    HeaderValue::try_from(format!("\"{etag}\"")).expect("hex digits are a valid header value")
}

impl From<GatewayError> for S3Error {
    fn from(error: GatewayError) -> Self {
        match &error {
            GatewayError::Denied(denial) => request_notes::policy_denial(denial),
            GatewayError::Credential(_) => request_notes::denial(&error),
            _ => {}
        }
        let error = match error {
            GatewayError::Object(error) => object_error(error),
            GatewayError::Body(error) => error.into(),
            GatewayError::Request(error) => error,
            GatewayError::Credential(error) => credential_error(&error),
            GatewayError::Denied(denial) if denial.disclose => {
                let advice = denial.advice.as_ref().map(|advice| format!(". {advice}")).unwrap_or_default();
                s3_error!(AccessDenied, "{}", names::xml_text(format!("{denial}{advice}")))
            }
            GatewayError::Denied(_) => s3_error!(AccessDenied),
            GatewayError::NotModified { etag, modified } => {
                let mut error = s3_error!(NotModified);
                let headers = [("etag", etag_header(&etag)), ("last-modified", http_date(modified))];
                error.set_headers(with_headers(headers));
                error
            }
            GatewayError::Throttled { retry_after, .. } => slow_down(&error.to_string(), retry_after),
            GatewayError::InvalidRange { size } => {
                let mut error = s3_error!(InvalidRange);
                let range = HeaderValue::try_from(format!("bytes */{size}")).expect("digits are a valid header value");
                error.set_headers(with_headers([("content-range", range)]));
                error
            }
        };
        request_notes::error_code(error.code().as_str());
        error
    }
}

fn object_error(error: ObjectError) -> S3Error {
    if error.needs_operator() {
        let cause = std::error::Error::source(&error).map(ToString::to_string);
        tracing::warn!(%error, cause, "request failed with a server error");
    }
    match error {
        ObjectError::NoSuchBucket => s3_error!(NoSuchBucket),
        ObjectError::NoSuchKey => s3_error!(NoSuchKey),
        ObjectError::DeleteMarker { version_id, named } => marker_error(&version_id, named),
        ObjectError::NoSuchVersion => s3_error!(NoSuchVersion),
        ObjectError::PreconditionFailed => s3_error!(PreconditionFailed),
        ObjectError::ConditionalConflict => s3_error!(
            ConditionalRequestConflict,
            "The object was replaced while this conditional request was in progress. Please try again."
        ),
        ObjectError::Rejected(rejection) => rejection_error(&rejection),
        ObjectError::Upload(UploadError::Incomplete) => BodyError::Incomplete.into(),
        ObjectError::Upload(UploadError::Overlong) => BodyError::Overlong.into(),
        ObjectError::Upload(UploadError::TooLarge) => BodyError::TooLarge.into(),
        ObjectError::Upload(UploadError::Stream(error)) => BodyError::classify(&*error).into(),
        ObjectError::Checksum(error) => checksum_error(error),
        ObjectError::Encryption(error) => encryption_error(error),
        ObjectError::Unauthorized(_) => s3_error!(AccessDenied),
        ObjectError::Busy => s3_error!(
            SlowDown,
            "Please reduce your request rate. The node is busy, or your share of its memory is in use. The operator can raise --memory or add nodes."
        ),
        ObjectError::Unknown(_) | ObjectError::Unavailable(_) | ObjectError::TooFewDrives(_) => {
            s3_error!(ServiceUnavailable)
        }
        ObjectError::Full => insufficient_capacity(),
        ObjectError::FullOfGarbage => slow_down(
            "The storage drives are full until the space of deleted data is freed. Please try again in a few seconds.",
            GARBAGE_RETRY_AFTER,
        ),
        ObjectError::NeedsOperator(reason) => s3_error!(ServiceUnavailable, "{reason}"),
        // Respond with 500 instead of 503, because a retry cannot help.
        ObjectError::Lost(_) => {
            s3_error!(InternalError, "The object is lost: too few of its chunks remain to reconstruct it.")
        }
        ObjectError::Unreadable(_) => {
            let mut error = s3_error!(InternalError, "The object is temporarily unreadable. Please try again later.");
            error.set_status_code(StatusCode::SERVICE_UNAVAILABLE);
            error
        }
        ObjectError::NoMasterKey { name } => no_such_master_key(&name),
        ObjectError::Rows(_) | ObjectError::UnexpectedRejection(_) => s3_error!(InternalError),
    }
}

fn rejection_error(rejection: &Rejection) -> S3Error {
    match rejection {
        Rejection::IsDeleteMarker => s3_error!(MethodNotAllowed),
        Rejection::Locked => s3_error!(AccessDenied, "Access Denied because object protected by object lock."),
        Rejection::ObjectLockNotEnabled => missing_lock_configuration(),
        Rejection::RemoteDataNotLocked => s3_error!(
            InvalidBucketState,
            "The bucket has used a remote storage class, so Object Lock requires that an administrator first locks the external backup."
        ),
        Rejection::VersioningRequired => s3_error!(
            InvalidBucketState,
            "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration"
        ),
        Rejection::QuotaExceeded { .. } | Rejection::EntityQuotaExceeded { .. } => {
            quota_exceeded(with_remedy(rejection, "`cairn limit set --help`"))
        }
        Rejection::HistoryFull { .. } => {
            quota_exceeded(with_remedy(rejection, "--limit in `cairn bucket history --help`"))
        }
        Rejection::UsageLimitExceeded { .. } | Rejection::ForeignUpload | Rejection::HistoryQuotaExceeded { .. } => {
            quota_exceeded(rejection.to_string())
        }
        Rejection::NoHistory => custom_error(StatusCode::NOT_FOUND, "NoSuchHistory", rejection.to_string()),
        Rejection::HistoryExpired { oldest } => history_expired(rejection.to_string(), *oldest),
        Rejection::AdministratorRequired { .. } => s3_error!(AccessDenied, "Access denied: {rejection}."),
        Rejection::JobRunning => s3_error!(OperationAborted, "Please try again later: {rejection}."),
        Rejection::Migrating => s3_error!(InvalidBucketState, "The request was refused: {rejection}."),
        Rejection::NotPrimary(_) => {
            custom_error(StatusCode::FORBIDDEN, "NotPrimary", format!("The request was refused: {rejection}."))
        }
        Rejection::BucketFilling | Rejection::BucketInRound | Rejection::SwitchingSites => {
            s3_error!(ServiceUnavailable, "Please try again later: {rejection}.")
        }
        Rejection::TargetUnavailable { .. } | Rejection::TargetUnsuitable { .. } | Rejection::LimitExceeded { .. } => {
            s3_error!(InvalidArgument, "Invalid configuration: {rejection}.")
        }
        Rejection::Superseded => custom_error(StatusCode::CONFLICT, "ReplicaSuperseded", rejection.to_string()),
        Rejection::TokenReused => {
            custom_error(StatusCode::BAD_REQUEST, "IdempotencyParameterMismatch", rejection.to_string())
        }
        Rejection::TooManyBuckets { .. } => {
            S3Error::with_message(S3ErrorCode::TooManyBuckets, with_remedy(rejection, "`cairn limit set --help`"))
        }
        Rejection::NoSuchUpload => s3_error!(NoSuchUpload),
        Rejection::BucketNotEmpty => s3_error!(BucketNotEmpty),
        Rejection::BucketExists { .. } => s3_error!(BucketAlreadyOwnedByYou),
        _ => s3_error!(InternalError),
    }
}

fn checksum_error(error: ChecksumError) -> S3Error {
    let name = |kind| checksum::name_and_length(kind).0;
    match error {
        ChecksumError::Md5Mismatch => {
            s3_error!(BadDigest, "The Content-MD5 you specified did not match what we received.")
        }
        ChecksumError::Mismatch(kind) => {
            let name = name(kind).to_ascii_uppercase();
            s3_error!(BadDigest, "The {name} you specified did not match the calculated checksum.")
        }
        ChecksumError::MissingTrailer => missing_trailer(),
        ChecksumError::UndeclaredTrailer => {
            let mut error = missing_trailer();
            error.set_message("The body ends with a checksum that x-amz-trailer does not declare.");
            error
        }
        ChecksumError::MalformedTrailer(kind) => {
            s3_error!(InvalidRequest, "Value for x-amz-checksum-{} trailing header is invalid.", name(kind))
        }
    }
}

fn encryption_error(error: EncryptionError) -> S3Error {
    match error {
        EncryptionError::NoMasterKeys => s3_error!(
            NotImplemented,
            "Server-side encryption requires a master key, and this server has none configured."
        ),
        EncryptionError::UnknownMasterKey(name) => no_such_master_key(&name),
        EncryptionError::KeyService { name, source } => match source {
            KeyServiceError::NoKey(_) => no_such_master_key(&name),
            KeyServiceError::Denied(_) => s3_error!(AccessDenied, "The key service denies the use of key '{name}'."),
            KeyServiceError::Unavailable(_) => s3_error!(ServiceUnavailable, "The key service is unavailable."),
        },
        EncryptionError::CustomerKeyRequired => s3_error!(
            InvalidRequest,
            "The object was stored using a form of Server Side Encryption. The correct parameters must be \
             provided to retrieve the object."
        ),
        EncryptionError::WrongCustomerKey => s3_error!(AccessDenied, "The SSE-C key is not the one of this object."),
        EncryptionError::CustomerKeyNotApplicable => {
            s3_error!(InvalidRequest, "The encryption parameters are not applicable to this object.")
        }
    }
}

impl From<BodyError> for S3Error {
    fn from(failure: BodyError) -> Self {
        match &failure {
            BodyError::Incomplete | BodyError::Overlong => s3_error!(IncompleteBody),
            BodyError::TooSlow => s3_error!(RequestTimeout),
            BodyError::OutOfMemory => s3_error!(
                SlowDown,
                "Please reduce your request rate. Your share of the node's memory is in use. The operator can raise --memory."
            ),
            BodyError::TooLarge => s3_error!(EntityTooLarge),
            BodyError::TooSmall => s3_error!(EntityTooSmall),
            BodyError::Form => form::malformed(),
            BodyError::Cdata => {
                s3_error!(NotImplemented, "CDATA sections are not implemented. Escape the text instead.")
            }
            BodyError::Xml => s3_error!(MalformedXML),
            BodyError::Sha256 => {
                let message = "The provided 'x-amz-content-sha256' header does not match what was computed.";
                custom_error(StatusCode::BAD_REQUEST, "XAmzContentSHA256Mismatch", message.into())
            }
            BodyError::ChunkSignature => s3_error!(SignatureDoesNotMatch),
            BodyError::Framing => s3_error!(IncompleteBody, "The request body terminated unexpectedly"),
            BodyError::Digest(error) => checksum_error(*error),
        }
    }
}

/// The error for retention and legal hold requests in a bucket without Object Lock.
pub fn missing_lock_configuration() -> S3Error {
    s3_error!(InvalidRequest, "Bucket is missing Object Lock Configuration")
}

fn no_such_master_key(name: &str) -> S3Error {
    let message = format!("This server has no master key named '{name}', or has a different key under that name.");
    custom_error(StatusCode::BAD_REQUEST, "KMS.NotFoundException", message)
}

/// The body ended without the trailer declared in `x-amz-trailer`.
fn missing_trailer() -> S3Error {
    let message =
        "The request contained trailing data that was not well-formed or did not conform to our published schema.";
    custom_error(StatusCode::BAD_REQUEST, "MalformedTrailerError", message.into())
}

/// With this pause, the five attempts of a typical SDK last about as long as garbage collection needs on a full drive.
const GARBAGE_RETRY_AFTER: Duration = Duration::from_secs(5);

fn slow_down(message: &str, retry_after: Duration) -> S3Error {
    let mut error = s3_error!(SlowDown, "{message}");
    let seconds = retry_after.as_secs_f64().ceil() as u64;
    // Also send `x-amz-retry-after`, or boto3 would retry too soon: it ignores `Retry-After`, and cannot see SlowDown in the response
    // to a HEAD.
    let millis = HeaderValue::from(seconds.saturating_mul(1000));
    error.set_headers(with_headers([("retry-after", HeaderValue::from(seconds)), ("x-amz-retry-after", millis)]));
    error
}

/// 507, because repeating the request does not help until space is freed.
fn insufficient_capacity() -> S3Error {
    let message = "The storage drives are full. Reads and deletes still work. `cairn status` says how to free space.";
    custom_error(StatusCode::INSUFFICIENT_STORAGE, "InsufficientCapacity", message.into())
}

/// AWS has no bucket quotas. This code is the one that other S3 servers use, and 403 keeps clients from retrying.
fn quota_exceeded(message: String) -> S3Error {
    custom_error(StatusCode::FORBIDDEN, "QuotaExceeded", message)
}

fn with_remedy(limit: &Rejection, help: &str) -> String {
    format!("{limit}; the operator can raise the limit: see {help}")
}

/// The error for reading a delete marker: NoSuchKey if it is the current version, and MethodNotAllowed if it was
/// requested by version id.
fn marker_error(version_id: &str, named: Option<WallTime>) -> S3Error {
    let version_id = HeaderValue::try_from(version_id).expect("a version id is a valid header value");
    let marker = [("x-amz-delete-marker", HeaderValue::from_static("true")), ("x-amz-version-id", version_id)];
    let mut headers = with_headers(marker);
    let mut error = match named {
        None => s3_error!(NoSuchKey),
        Some(modified) => {
            headers.insert(header::ALLOW, HeaderValue::from_static("DELETE"));
            headers.insert(header::LAST_MODIFIED, http_date(modified));
            s3_error!(MethodNotAllowed)
        }
    };
    error.set_headers(headers);
    error
}

/// Builds the headers of an error. It adds `Content-Type`, because s3s replaces all of its own headers with these.
fn with_headers<const N: usize>(headers: [(&'static str, HeaderValue); N]) -> HeaderMap {
    let xml = (header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    headers.into_iter().map(|(name, value)| (http::HeaderName::from_static(name), value)).chain([xml]).collect()
}

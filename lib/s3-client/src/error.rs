//! Failures of S3 requests, classified by what the caller should do.

use std::fmt::Display;

use bytes::Bytes;
use cairn_http_client::HttpError;
use http::Response;

use crate::xml::Element;

const QUOTED_CHARS_MAX: usize = 300;

/// Shortens a server's message, and makes it safe to show.
pub fn quote(text: &str, secrets: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    redact(text, secrets).chars().take(QUOTED_CHARS_MAX).collect()
}

/// Removes control characters, and credentials that the server has repeated.
pub fn redact(text: &str, secrets: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut text: String = text.chars().filter(|it| !it.is_control()).collect();
    for secret in secrets.into_iter().filter(|secret| !secret.as_ref().is_empty()) {
        text = text.replace(secret.as_ref(), "[redacted]");
    }
    text
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The server is down or overloaded. Retry later; the request may have taken effect.
    Transient,
    /// Every request will fail until an operator corrects the address, the credentials or the bucket.
    Configuration,
    /// The server refuses this object, and may accept others.
    Permanent,
    /// The key or version does not exist, or is a delete marker.
    NotFound,
    /// A condition failed: the object is not the expected one.
    Changed,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct S3Error {
    pub kind: ErrorKind,
    /// The HTTP status, or 0 without a response.
    pub status: u16,
    /// The S3 error code, or empty. A response to HEAD usually has none.
    pub code: String,
    /// The request needs Object Lock, which the bucket does not have.
    pub lacks_object_lock: bool,
    /// The response exceeded its bound.
    pub is_too_large: bool,
    message: String,
}

impl S3Error {
    pub fn new(kind: ErrorKind, message: impl Display) -> Self {
        Self {
            kind,
            status: 0,
            code: String::new(),
            lacks_object_lock: false,
            is_too_large: false,
            message: message.to_string(),
        }
    }

    pub(crate) fn without_response(error: HttpError) -> Self {
        match error {
            HttpError::Transport(_) | HttpError::Timeout(_) => Self::new(ErrorKind::Transient, error),
            HttpError::TooLarge(_) => Self { is_too_large: true, ..Self::new(ErrorKind::Configuration, error) },
        }
    }

    pub(crate) fn malformed(what: &str) -> Self {
        Self::new(ErrorKind::Configuration, format_args!("the response has no valid {what}; check the endpoint"))
    }

    pub(crate) fn from_response(response: &Response<Bytes>, names_object: bool, token: Option<&str>) -> Self {
        use ErrorKind::{Changed, Configuration, NotFound, Permanent, Transient};
        let quote = |text: &str| quote(text, token);
        let document = Element::parse(response.body()).filter(|it| it.name == "Error").unwrap_or_default();
        let header = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let code = quote(document.text("Code").or(header("x-minio-error-code")).unwrap_or_default());
        let status = response.status().as_u16();
        let is_delete_marker = header("x-amz-delete-marker") == Some("true");
        let (kind, advice) = match (status, code.as_str()) {
            (_, "NoSuchBucket") => (Configuration, "; create the bucket first"),
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken") => {
                (Configuration, "; check the S3 credentials")
            }
            (_, "AuthorizationHeaderMalformed") | (300..=303 | 305..=399, _) => {
                (Configuration, "; check the region and the endpoint")
            }
            (_, "RequestTimeTooSkewed") => (Configuration, "; check the clocks"),
            (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded" | "AccountProblem") => (Configuration, ""),
            (_, "RequestTimeout" | "BadDigest" | "IncompleteBody" | "NoSuchUpload" | "OperationAborted")
            | (_, "InternalError" | "SlowDown" | "ServiceUnavailable")
            | (408 | 429 | 500 | 502.., _) => (Transient, ""),
            (304 | 412, _) | (_, "ConditionalRequestConflict") => (Changed, ""),
            (_, "") if !response.body().is_empty() => (Configuration, "; the response is not from S3"),
            _ if !names_object => (Configuration, ""),
            (404, _) => (NotFound, ""),
            (405, _) if is_delete_marker => (NotFound, ""),
            _ => (Permanent, ""),
        };
        let message = match quote(document.text("Message").unwrap_or_default().trim_end_matches('.')) {
            text if text.is_empty() => format!("{} {code}", response.status()).trim_end().to_owned() + advice,
            text => format!("{status} {code}: {text}{advice}"),
        };
        // S3 has no error code for a bucket without Object Lock, so match the text of AWS's message, which other servers copy.
        let lacks_object_lock =
            kind == Permanent && message.replace(' ', "").contains("missingObjectLockConfiguration");
        Self { kind, status, code, lacks_object_lock, is_too_large: false, message }
    }
}

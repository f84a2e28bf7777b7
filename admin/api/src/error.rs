//! The error body of the admin API, and its stable codes.

use core::fmt::Display;

use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of every error response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// A stable code for programs.
    pub code: ErrorCode,
    /// An explanation for people. Its wording may change between releases.
    pub message: String,
}

/// The class of an error. It determines the HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// 400: the body or a parameter is malformed or invalid.
    InvalidRequest,
    /// 403: the caller lacks a permission, or its credential is no longer valid.
    AccessDenied,
    /// 404: the request names something that does not exist.
    NotFound,
    /// 404: no endpoint has this path.
    UnknownRoute,
    /// 405: the path does not support this method.
    MethodNotAllowed,
    /// 409: the operation is unsafe in the current state, or conflicts with a concurrent change.
    Conflict,
    /// 409: a long check is not complete, and nothing was changed. Repeat the request to continue it.
    StillChecking,
    /// 410: the moment is older than the bucket's history. The message names the oldest readable one.
    HistoryExpired,
    /// 503: the request cannot be served now. Retry, or try another node. A change may still have taken effect.
    Unavailable,
    /// 503: the node has no quorum. The body is a `NoQuorumReport`.
    NoQuorum,
    /// 503: the server restarts in order to serve this request. Repeat it.
    Restarting,
    /// 507: the metadata drives are full.
    InsufficientStorage,
    /// 500: an internal error.
    Internal,
}

impl ErrorCode {
    pub fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::AccessDenied => StatusCode::FORBIDDEN,
            Self::NotFound | Self::UnknownRoute => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::Conflict | Self::StillChecking => StatusCode::CONFLICT,
            Self::HistoryExpired => StatusCode::GONE,
            Self::Unavailable | Self::NoQuorum | Self::Restarting => StatusCode::SERVICE_UNAVAILABLE,
            Self::InsufficientStorage => StatusCode::INSUFFICIENT_STORAGE,
            Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl ApiError {
    pub fn new(code: ErrorCode, message: impl Display) -> Self {
        Self { code, message: message.to_string() }
    }

    pub fn invalid(message: impl Display) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    pub fn not_found(message: impl Display) -> Self {
        Self::new(ErrorCode::NotFound, message)
    }

    pub fn conflict(message: impl Display) -> Self {
        Self::new(ErrorCode::Conflict, message)
    }

    pub fn unavailable(message: impl Display) -> Self {
        Self::new(ErrorCode::Unavailable, message)
    }
}

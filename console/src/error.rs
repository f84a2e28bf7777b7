//! The error of a page or an action.

use core::fmt::Display;

use cairn_admin_api::ApiError;
use cairn_gateway::frontend::BodyError;
use cairn_identity::login::LoginError;
use http::StatusCode;

use crate::xml::Element;

pub type Result<T, E = Error> = core::result::Result<T, E>;

#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub status: StatusCode,
    /// The S3 error code, such as `NoSuchKey`. Empty for other errors.
    pub code: String,
    pub message: String,
}

impl Error {
    pub fn new(status: StatusCode, message: impl Display) -> Self {
        Self { status, code: String::new(), message: message.to_string() }
    }

    pub fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn internal(message: impl Display) -> Self {
        tracing::error!(error = %message, "a console request failed");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Reads an error response of the admin API or of S3. If the body is empty, as for HEAD, the message is the status text.
    pub fn from_response(status: StatusCode, body: &[u8]) -> Self {
        if let Ok(error) = serde_json::from_slice::<ApiError>(body) {
            return Self::new(status, error.message);
        }
        let document = Element::parse(body).unwrap_or_default();
        let code = document.text("Code").unwrap_or_default().to_owned();
        let message = document.text("Message").or(document.text("Code")).or(status.canonical_reason());
        Self { status, code, message: message.unwrap_or_default().to_owned() }
    }

    pub fn is_denied(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }

    /// The message with a capital letter and a final period.
    pub fn sentence(&self) -> String {
        let mut text = self.message.clone();
        let first_word = text.split(' ').next().unwrap_or_default().trim_end_matches([':', ',']);
        if first_word.bytes().all(|byte| byte.is_ascii_lowercase())
            && let Some(first) = text.get_mut(..1)
        {
            first.make_ascii_uppercase();
        }
        if !text.ends_with('.') {
            text.push('.');
        }
        text
    }
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::OutOfMemory => Self::new(StatusCode::SERVICE_UNAVAILABLE, error),
            _ => Self::invalid(error),
        }
    }
}

impl From<cairn_tables::Error> for Error {
    fn from(error: cairn_tables::Error) -> Self {
        Self::new(StatusCode::from_u16(error.status()).expect("the status has three digits"), error)
    }
}

impl From<LoginError> for Error {
    fn from(error: LoginError) -> Self {
        Self::new(StatusCode::from_u16(error.status()).expect("the status has three digits"), error)
    }
}

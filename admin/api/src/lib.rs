//! The admin API: its types, its table of endpoints, its errors, and a typed client. See the README for how to add an endpoint.

pub mod api;
pub mod client;
pub mod endpoints;
mod error;
pub mod format;
pub mod grant;
pub mod openapi;

pub use api::Empty;
pub use error::{ApiError, ErrorCode};

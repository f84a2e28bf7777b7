//! Finds the session token of a request that was signed with temporary credentials.
//!
//! A token is valid only with the access key that it was issued with, so it does not matter whether the signature covers it.

use std::sync::Arc;

use http::request;

use crate::http::query_string;

/// The name of the header, of the query parameter and of the form field, ignoring case.
pub const NAME: &str = "x-amz-security-token";

/// The undecrypted token of a request. It is passed on in the request's extensions.
#[derive(Clone, PartialEq, Eq)]
pub struct SessionToken(Arc<str>);

cairn_core::opaque_debug!(SessionToken);

impl SessionToken {
    /// Returns `None` for an empty token, which some clients send with a permanent key.
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(text.into()))
    }

    pub fn from_request(head: &request::Parts) -> Option<Self> {
        if let Some(value) = head.headers.get(NAME) {
            return Self::new(&String::from_utf8_lossy(value.as_bytes()));
        }
        let is_token = |pair: &&str| pair.split_once('=').is_some_and(|(name, _)| name.eq_ignore_ascii_case(NAME));
        Self::new(&query_string::pairs(head.uri.query()?.split('&').find(is_token)?).ok()?.first()?.value)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

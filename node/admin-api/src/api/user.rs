//! Users. A user is one access key; bucket policies and ACLs determine its permissions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a page of users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListUsersRequest {
    /// The `next` value of the previous page.
    pub after: Option<String>,
    /// The page size, from 1 to 1000; by default, 1000.
    pub limit: Option<usize>,
}

/// A page of users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserPage {
    /// The users, and any root keys that cannot be decrypted.
    pub users: Vec<User>,
    /// The `after` value for the next page; null on the last page.
    pub next: Option<String>,
}

/// A user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// The canonical user id.
    pub id: String,
    /// The access key.
    pub access_key: String,
    /// Whether its secret key was encrypted with another cluster secret.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub undecryptable: bool,
}

/// Selects a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserRequest {
    /// The access key.
    pub access_key: String,
}

/// A user with a newly generated secret key, which cannot be retrieved again.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct UserCredentials {
    /// The canonical user id.
    pub id: String,
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
}

cairn_core::opaque_debug!(UserCredentials, access_key);

impl Drop for UserCredentials {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.secret_key);
    }
}
